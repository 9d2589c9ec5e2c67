//! Connection options of the client commands (endpoints, timeouts, credentials), and the mapping of client errors to
//! exit codes.

use std::{
    ffi::OsString,
    fs::File,
    io::{self, Read as _},
    path::PathBuf,
    sync::{Arc, Once},
    time::{Duration, Instant},
};

use clap::Args;
use futures_util::future::BoxFuture;
use quorate::{Admin, Client, ClientBuilder, Error, MemberInfo, MemberStatus, Role, Tls};
use quorate_common::text;
use quorate_reports::shell_word;
use quorate_tls::{Certificates, Connector, Own, Sources};

use super::{
    exit::{self, Exit, Failure},
    namespace,
    output::{self, Format},
    signals::{LEAVING_MAX, Stop},
};
use crate::server_settings::{path, typed};

/// How long a command waits for its session to close before it exits and leaves the session to expire.
const CLOSE_MAX: Duration = Duration::from_secs(2);

/// Twice the interval at which members poll each other.
const PEER_POLL_MAX: Duration = Duration::from_secs(4);

const AUTH_FILE_BYTES_MAX: u64 = 4096;

const CHECK_QUORUM: &str = "run `quorate status` to check the members, or pass a larger --timeout";

/// The options of every command that connects to an ensemble.
#[derive(Args, Clone, Debug)]
pub(super) struct Ensemble {
    /// Comma-separated client endpoints of the ensemble
    #[arg(
        long,
        env = "QUORATE_ENDPOINT",
        value_name = "URL,...",
        value_delimiter = ',',
        default_value = "http://127.0.0.1:7101",
        help_heading = "Ensemble"
    )]
    endpoint: Vec<String>,

    /// Authenticate with the digest scheme, for nodes protected by an ACL
    #[arg(
        long,
        env = "QUORATE_AUTH",
        value_parser = typed::<String>(),
        value_name = "USER:PASSWORD",
        hide_env_values = true,
        help_heading = "Ensemble"
    )]
    auth: Option<String>,

    /// Read USER:PASSWORD from a file, which keeps it out of the process list; overrides --auth
    #[arg(long, value_parser = user_in, value_name = "FILE", help_heading = "Ensemble")]
    auth_file: Option<String>,

    /// CA certificates used to verify https:// endpoints [default: the system's trust store]
    #[arg(long, env = "QUORATE_TLS_CA", value_parser = path(), value_name = "FILE", help_heading = "Ensemble")]
    tls_ca: Option<PathBuf>,

    /// Client certificate, in PEM format
    #[arg(long, env = "QUORATE_TLS_CERT", value_parser = path(), value_name = "FILE", help_heading = "Ensemble")]
    tls_cert: Option<PathBuf>,

    /// Private key for --tls-cert
    #[arg(long, env = "QUORATE_TLS_KEY", value_parser = path(), value_name = "FILE", help_heading = "Ensemble")]
    tls_key: Option<PathBuf>,

    /// File that contains a bearer token; alternatively, set QUORATE_TOKEN to the token itself
    #[arg(long, env = "QUORATE_TOKEN_FILE", value_parser = path(), value_name = "FILE", help_heading = "Ensemble")]
    token_file: Option<PathBuf>,

    /// Timeout for each request
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration, help_heading = "Ensemble")]
    pub(super) timeout: Duration,

    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table", help_heading = "Ensemble")]
    pub(super) output: Format,
}

/// Reads `1s`, `500ms`, `2m`.
pub(super) fn duration(text: &str) -> Result<Duration, &'static str> {
    humantime::parse_duration(text).map_err(|_| "expected a number with a unit, such as 500ms, 10s or 5m")
}

/// Reads `USER:PASSWORD` from a file.
fn user_in(file: &str) -> io::Result<String> {
    let mut bytes = Vec::new();
    let read = File::open(file).and_then(|file| file.take(AUTH_FILE_BYTES_MAX + 1).read_to_end(&mut bytes));
    read.map_err(|error| io::Error::other(format!("cannot read the file: {error}; check its path and permissions")))?;
    let expected = "expected one line of UTF-8 in the form USER:PASSWORD, at most 4 KiB";
    let text = text::decode(&bytes).map_err(|error| io::Error::other(format!("{error}; {expected}")))?;
    let line = text.trim();
    let is_valid = bytes.len() as u64 <= AUTH_FILE_BYTES_MAX && line.contains(':') && !line.contains('\n');
    is_valid.then(|| line.to_owned()).ok_or_else(|| io::Error::other(expected))
}

impl Ensemble {
    /// The endpoints, separated by commas.
    pub(super) fn endpoints(&self) -> String {
        self.endpoint.join(",")
    }

    /// The environment variables that let a child process connect to the same ensemble and namespace.
    pub(super) fn environment(&self) -> impl Iterator<Item = (&'static str, OsString)> {
        let files = [
            ("QUORATE_TLS_CA", &self.tls_ca),
            ("QUORATE_TLS_CERT", &self.tls_cert),
            ("QUORATE_TLS_KEY", &self.tls_key),
            ("QUORATE_TOKEN_FILE", &self.token_file),
        ];
        let files = files.map(|(name, path)| Some((name, path.clone()?.into_os_string())));
        let prefix = namespace::prefix();
        let namespace = (!prefix.is_empty()).then(|| (namespace::VARIABLE, prefix.into()));
        [("QUORATE_ENDPOINT", self.endpoints().into())].into_iter().chain(files.into_iter().flatten()).chain(namespace)
    }

    /// The endpoints as parsed by the client.
    pub(super) fn endpoint_list(&self) -> Result<Vec<String>, Failure> {
        Ok(self.admin()?.endpoints())
    }

    /// `USER:PASSWORD`, if set.
    pub(super) fn user(&self) -> Option<&str> {
        self.auth_file.as_deref().or(self.auth.as_deref())
    }

    /// The same options with other endpoints.
    pub(super) fn with_endpoints(&self, endpoint: Vec<String>) -> Self {
        Self { endpoint, ..self.clone() }
    }

    /// A client for requests that need no session.
    pub(super) fn admin(&self) -> Result<Admin, Failure> {
        let admin = Admin::new(&self.endpoint)?.timeout(self.timeout).tls(self.tls()?);
        Ok(match (&self.token_file, self.user()) {
            (Some(file), _) => admin.token_file(file),
            (None, Some(user)) if std::env::var_os("QUORATE_TOKEN").is_none() => admin.user(user.as_bytes()),
            (None, _) => admin,
        })
    }

    /// The certificates for endpoints with `https://`.
    pub(super) fn tls(&self) -> Result<Tls, Failure> {
        let tls = match &self.tls_ca {
            Some(ca) => Tls::new().ca(ca),
            None => Tls::new(),
        };
        match (&self.tls_cert, &self.tls_key) {
            (None, None) => Ok(tls),
            (Some(certificate), Some(key)) => {
                self.warn_if_certificate_is_unused()?;
                Ok(tls.certificate(certificate, key))
            }
            (Some(file), None) | (None, Some(file)) => {
                Err(Failure::new(Exit::Usage, "--tls-cert and --tls-key must be passed together")
                    .context(format_args!("cannot load the client certificate from {} alone", file.display()))
                    .next(if self.tls_cert.is_some() {
                        "add --tls-key or QUORATE_TLS_KEY"
                    } else {
                        "add --tls-cert or QUORATE_TLS_CERT"
                    }))
            }
        }
    }

    fn warn_if_certificate_is_unused(&self) -> Result<(), Failure> {
        static WARNING: Once = Once::new();

        let has_socket = Admin::new(&self.endpoint)?.endpoints().iter().any(|endpoint| endpoint.starts_with("unix:"));
        let has_token = self.token_file.is_some() || std::env::var_os("QUORATE_TOKEN").is_some();
        if has_socket && !has_token && self.user().is_none() {
            WARNING.call_once(|| {
                output::message("warning: the client certificate is not used on a Unix socket; pass --token-file");
            });
        }
        Ok(())
    }

    /// Applies --timeout to a request.
    pub(super) async fn within<T>(&self, answer: impl Future<Output = T>) -> Result<T, Failure> {
        tokio::time::timeout(self.timeout, answer).await.map_err(|_| {
            let message =
                format!("`{}` timed out after {:?} waiting for {}", exit::command(), self.timeout, self.endpoints());
            Failure::new(Exit::TimedOut, message)
                .next(format!("{CHECK_QUORUM}; a requested change may still be applied"))
        })
    }

    /// The status of each endpoint.
    ///
    /// Members poll each other, so one that has just restarted can be ready while the others still report it as down.
    /// This waits for their next poll. A report that persists is a real network fault, and is returned.
    pub(super) async fn statuses(&self) -> Result<Vec<(String, Result<MemberStatus, Error>)>, Failure> {
        let admin = self.admin()?;
        let deadline = Instant::now() + PEER_POLL_MAX;
        loop {
            let responses = admin.status_of_each().await;
            if !is_outdated(&responses) || Instant::now() >= deadline {
                return Ok(responses);
            }
            tokio::time::sleep(PEER_POLL_MAX / 20).await;
        }
    }

    /// Adds the status of each running member that is not among the `answers`. Returns those that cannot be asked,
    /// each with the reason.
    pub(super) async fn add_other_members(
        &self,
        answers: &mut Vec<(String, Result<MemberStatus, Error>)>,
    ) -> Vec<(u32, String)> {
        let statuses = || answers.iter().filter_map(|(_, answer)| answer.as_ref().ok());
        let Some(best) = statuses().max_by_key(|status| (status.role == Role::Leader, status.members.len())) else {
            return Vec::new();
        };
        let down: Vec<_> = best.members.iter().filter(|one| one.up == Some(false)).map(|one| one.id).collect();
        let others = best.members.iter().filter(|member| statuses().all(|status| status.id != member.id));
        let asked = others.map(async |member| {
            let skipped = |reason| (member.id, reason);
            let endpoint = member.endpoint.clone().ok_or_else(|| skipped("it accepts only local clients".into()))?;
            let admin = self.with_endpoints(vec![endpoint.clone()]).admin().map_err(|error| skipped(error.line()))?;
            match admin.timeout(self.timeout.min(PEER_POLL_MAX)).status().await {
                Ok(status) if status.id == member.id => Ok((endpoint, Ok(status))),
                Ok(_) => Err(skipped(format!("another server responds at {endpoint}"))),
                Err(error) => Err(skipped(error.summary().to_string())),
            }
        });
        let mut skipped = Vec::new();
        for result in futures_util::future::join_all(asked).await {
            result.map_or_else(|member| skipped.push(member), |answer| answers.push(answer));
        }
        if is_outdated(answers) {
            let all = self.with_endpoints(answers.iter().map(|(endpoint, _)| endpoint.clone()).collect());
            if let Ok(current) = all.statuses().await {
                *answers = current;
            }
        }
        skipped.retain(|(id, _)| !down.contains(id));
        skipped
    }

    /// Returns what the endpoints know about the `skipped` members, and keeps only those that none knows about.
    ///
    /// This first waits for the members to poll each other. An older report could hide a failure, or show a member as
    /// behind only because the ensemble is busy.
    pub(super) async fn ask_about(&self, skipped: &mut Vec<(u32, String)>) -> Result<Vec<MemberInfo>, Failure> {
        if skipped.is_empty() {
            return Ok(Vec::new());
        }
        tokio::time::sleep(PEER_POLL_MAX).await;
        let statuses = self.admin()?.status_of_each().await.into_iter().filter_map(|(_, status)| status.ok());
        let mut reports = Vec::new();
        for member in statuses.flat_map(|status| status.members).filter(|member| member.ready.is_some()) {
            if let Some(index) = skipped.iter().position(|(id, _)| *id == member.id) {
                skipped.remove(index);
                reports.push(member);
            }
        }
        Ok(reports)
    }

    /// A TLS connector for ZooKeeper servers that uses the same certificates.
    pub(super) fn connector(&self) -> Result<Arc<Connector>, Failure> {
        let own = match (&self.tls_cert, &self.tls_key) {
            (Some(certificate), Some(key)) => Some(Own::Files { certificate: certificate.clone(), key: key.clone() }),
            _ => None,
        };
        let sources = Sources { own, authorities: self.tls_ca.clone(), ..Sources::default() };
        let certificates = Certificates::load(sources).map_err(|error| Failure::new(Exit::Usage, error))?;
        Ok(Arc::new(Connector::new(Arc::new(certificates), &[])))
    }

    /// Connects a client and waits for its session. `configure` can set further options.
    ///
    /// The future is boxed, because it would otherwise be compiled into every command.
    pub(super) fn client<'a>(&'a self, configure: Configure<'a>) -> BoxFuture<'a, Result<Client, Failure>> {
        Box::pin(self.connect(configure))
    }

    async fn connect(&self, configure: Configure<'_>) -> Result<Client, Failure> {
        // A client retries forever, but a command should fail immediately if no member is reachable.
        if is_full(&self.within(self.admin()?.status()).await??) {
            self.find_room().await?;
        }
        // Leave time to try other endpoints if the first does not respond.
        let connect_timeout = self.timeout / 4;
        let mut builder =
            Client::builder(&self.endpoint).connect_timeout(connect_timeout).request_timeout(self.timeout);
        builder = builder.tls(self.tls()?).explain_denials(true).namespace(namespace::prefix());
        if let Some(file) = &self.token_file {
            builder = builder.token_file(file);
        }
        if let Some(auth) = self.user() {
            builder = builder.auth("digest", auth.as_bytes());
        }
        let client = configure(builder).build()?;
        client.ready(self.timeout).await.map_err(|error| not_served(&error, &self.endpoints()))?;
        Ok(client)
    }

    /// Fails if all reachable members are at their connection limit.
    async fn find_room(&self) -> Result<(), Failure> {
        let each = self.admin()?.status_of_each().await;
        if each.iter().any(|(_, answer)| answer.as_ref().is_ok_and(|status| !is_full(status))) {
            return Ok(());
        }
        let full = each.iter().filter_map(|(endpoint, answer)| {
            let port = answer.as_ref().ok()?.doors.iter().find(|door| door.name == "client")?;
            Some(format!("{endpoint} ({} of {} connections)", port.connections, port.connections_max))
        });
        let full: Vec<_> = full.collect();
        let full = if full.is_empty() { self.endpoints() } else { full.join(", ") };
        let message = format!("cannot connect to {full}: the client port is at its connection limit");
        Err(Failure::new(Exit::Unreachable, message)
            .next("retry after other clients disconnect, or pass other members in --endpoint"))
    }

    /// Runs `command` in a new session and closes the session.
    pub(super) async fn with_client<T>(
        &self,
        command: impl AsyncFnOnce(&Client) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let client = self.client(&|builder| builder).await?;
        let outcome = command(&client).await;
        // If closing fails, the session expires.
        let _ = client.close(CLOSE_MAX).await;
        outcome
    }

    /// Like [`Self::with_client`], for a command that runs until interrupted. Signals are handled throughout.
    pub(super) async fn with_client_until_signal<T>(
        &self,
        mut stop: Stop,
        command: impl AsyncFnOnce(&Client, &mut Stop) -> Result<T, Failure>,
    ) -> Result<T, Failure> {
        let client = stop.or(self.client(&|builder| builder)).await?;
        let outcome = command(&client, &mut stop).await;
        stop.or(async { Ok(client.close(LEAVING_MAX).await) }).await?.ok();
        outcome
    }
}

type Configure<'a> = &'a (dyn Fn(ClientBuilder) -> ClientBuilder + Sync);

/// Whether a member's client port is at its connection limit.
fn is_full(status: &MemberStatus) -> bool {
    status.doors.iter().any(|door| door.name == "client" && door.connections >= door.connections_max)
}

/// The error for members that are reachable but do not serve clients.
pub(super) fn not_served(error: &Error, endpoints: &str) -> Failure {
    let message = match error {
        Error::Unreachable { message } => format!("`{}` failed: {message}", exit::command()),
        Error::Timeout { after, .. } => format!("timed out after {after:?} opening a session with {endpoints}"),
        _ => return Failure::from_client(error),
    };
    Failure::new(Exit::NoQuorum, message)
        .next("run `quorate status` to see which members are ready and why others are not")
}

impl Failure {
    pub(super) fn from_client(error: &Error) -> Self {
        let exit = match error {
            Error::NoNode { .. } => Exit::NotFound,
            Error::NoAuth { .. } | Error::NotPermitted { .. } | Error::AuthFailed => Exit::NotPermitted,
            Error::InvalidPath { .. }
            | Error::InvalidAcl { .. }
            | Error::BadArguments { .. }
            | Error::Config { .. }
            | Error::RequestTooLarge { .. } => Exit::Usage,
            Error::Timeout { .. } => Exit::TimedOut,
            Error::SessionLost { .. } => Exit::Lost,
            Error::Unreachable { .. } | Error::Tls { .. } => Exit::Unreachable,
            _ => Exit::Refused,
        };
        let mut failure = Self::new(exit, error.summary());
        if let Some(step) = next(error) {
            failure = failure.next(step);
        }
        // These errors can occur in any request, so they do not name one.
        match error {
            Error::Unreachable { .. }
            | Error::Tls { .. }
            | Error::NotPermitted { .. }
            | Error::Config { .. }
            | Error::SessionLost { .. }
            | Error::Closed
            | Error::Protocol(_) => failure.in_command(),
            _ => failure,
        }
    }
}

impl From<Error> for Failure {
    fn from(error: Error) -> Self {
        Self::from_client(&error)
    }
}

/// The next step for a client error. The command line's own takes precedence over the SDK's.
fn next(error: &Error) -> Option<String> {
    Some(match error {
        Error::NoNode { path } => {
            let parent = path.rsplit_once('/').map_or("/", |(parent, _)| if parent.is_empty() { "/" } else { parent });
            format!("run `quorate ls {}` to list the existing nodes", shell_word(parent))
        }
        Error::NodeExists { path } => format!("run `quorate set {} DATA` to change its data", shell_word(path)),
        Error::BadVersion { path } => format!("run `quorate stat {}` to see its current version", shell_word(path)),
        Error::NotEmpty { path } => {
            format!("run `quorate rm -r {}` to delete it with its descendants", shell_word(path))
        }
        Error::NoAuth { .. } => {
            "ask an operator for the permission, or authenticate with --auth, --token-file or --tls-cert".into()
        }
        Error::Unreachable { .. } => {
            "if no member responded, check that one is running at --endpoint or QUORATE_ENDPOINT (`quorate dev` starts \
             a local ensemble)"
                .into()
        }
        Error::AuthFailed => "check USER:PASSWORD in --auth, --auth-file or QUORATE_AUTH".into(),
        Error::Timeout { ambiguous: true, .. } | Error::SessionLost { ambiguous: true, .. } => {
            "the operation may have been applied, so check its result before you retry it".into()
        }
        Error::Timeout { .. } => CHECK_QUORUM.into(),
        Error::SessionLost { .. } => "the last request was not applied, so run the command again".into(),
        _ => error.hint()?.into(),
    })
}

/// Whether a member is ready although another reports it as down.
fn is_outdated(responses: &[(String, Result<MemberStatus, Error>)]) -> bool {
    let statuses = || responses.iter().filter_map(|(_, response)| response.as_ref().ok());
    let mut down = statuses().flat_map(|status| &status.members).filter(|member| member.up == Some(false));
    down.any(|down| statuses().any(|status| status.id == down.id && status.ready))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hint_for_a_missing_node_suggests_listing_its_parent() {
        for (path, parent) in [("/a", "`quorate ls /`"), ("/a/b", "`quorate ls /a`")] {
            let next = next(&Error::NoNode { path: path.into() }).unwrap();

            assert!(next.contains(parent), "{next}");
        }
    }

    #[test]
    fn endpoint_list_is_normalized_like_the_sdk_does() {
        let ensemble = Ensemble {
            endpoint: vec!["HTTP://zk1:7101; http://zk2:7101/".into()],
            auth: None,
            auth_file: None,
            tls_ca: None,
            tls_cert: None,
            tls_key: None,
            token_file: None,
            timeout: Duration::from_secs(1),
            output: Format::Table,
        };

        assert_eq!(ensemble.endpoint_list().unwrap(), ["http://zk1:7101", "http://zk2:7101"]);
    }

    #[test]
    fn an_unknown_outcome_is_reported_as_unknown() {
        let error = Error::Timeout { op: "set", after: Duration::from_secs(1), ambiguous: true };

        assert_eq!(
            next(&error).unwrap(),
            "the operation may have been applied, so check its result before you retry it"
        );
    }
}
