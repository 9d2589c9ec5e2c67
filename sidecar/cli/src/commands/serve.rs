//! `quorate serve`: runs a member or an observer until it receives a shutdown signal.

use std::{ffi::OsString, path::PathBuf, process::ExitCode, time::Duration};

use clap::Args;
use quorate_sidecar::{
    Addresses, BindError, Running, ServerError, Settings, Sidecar, internal::error_chain, internal::spawn_blocking,
    raise_open_files,
};
use sd_notify::NotifyState;
use tokio::select;
use tracing::Level;

use crate::{
    exit::{Exit, Failure},
    output::{self, Format, Lines},
    server_settings::{self, Effective, Layer, Variables},
    signals::Stop,
    systemd,
    telemetry::{self, LogFormat},
};

/// A host that corrupts its data more often than this during one run needs an operator.
const DISKS_REPLACED_MAX: u32 = 3;

/// Run an ensemble member or an observer
///
/// Settings are read from these sources, highest precedence first: flags, environment variables (QUORATE_...), the
/// --config file, the --zoo-cfg file, defaults.
///
/// A member with an empty data directory waits until the ensemble admits it, or until `quorate init` creates one.
///
/// Prints the address of each listener, one per line, and then `ready`, all on standard error. SIGTERM or Ctrl-C starts
/// a graceful shutdown, which takes up to --leave-within-ms while clients with no other endpoint still own ephemeral
/// nodes. A second signal exits immediately.
#[derive(Args, Debug)]
pub(crate) struct Serve {
    /// TOML configuration file. Its keys are these flags with `_` in place of `-`; `ensemble` is a table of id =
    /// address
    #[arg(long, env = "QUORATE_CONFIG", value_parser = server_settings::path(), value_name = "FILE")]
    config: Option<PathBuf>,

    /// ZooKeeper configuration file that provides the ID (myid), members, addresses and limits. All other sources
    /// override it. The gRPC and admin ports are opened only if their addresses are set
    #[arg(long, env = "QUORATE_ZOO_CFG", value_parser = server_settings::path(), value_name = "FILE")]
    zoo_cfg: Option<PathBuf>,

    /// Start from copies of the data directories that were restored on all members, even if some members have seen
    /// later writes. NAME is a label of your choice, and each label takes effect once. Pass the same label to all
    /// members
    #[arg(long, value_name = "NAME", value_parser = backup_name)]
    from_backup: Option<String>,

    /// Print the effective settings and the source of each, without secrets, and exit without starting the server
    #[arg(long, value_enum, value_name = "FORMAT", num_args = 0..=1, require_equals = true, default_missing_value = "table")]
    print_settings: Option<Format>,

    #[command(flatten)]
    variables: Variables,

    #[command(flatten)]
    settings: Layer,
}

impl Serve {
    /// Checks whether the server would start, and returns its warnings.
    pub(crate) async fn check(self) -> Result<Vec<String>, Failure> {
        let wrong = |error: &dyn std::fmt::Display| Failure::new(Exit::Usage, error);
        let resolved = server_settings::resolve(self.settings, self.config.as_deref(), self.zoo_cfg.as_deref());
        let resolved = resolved.map_err(|error| wrong(&error))?;
        if let Some(format) = self.print_settings {
            print_settings(&resolved.effective(&self.variables), format)?;
        }
        let warnings = warnings(&resolved);
        quorate_gateway::preflight(&resolved.settings, &resolved.gateway).await.map_err(|error| not_started(&error))?;
        let of_files = Sidecar::file_warnings(&resolved.settings).map_err(|error| not_started(&error))?;
        Ok(resolved.notes.into_iter().chain(warnings).chain(of_files).collect())
    }

    pub(crate) async fn run(self) -> Result<ExitCode, Failure> {
        // Until the settings are read, only the flag or its environment variable can select JSON.
        let out = StartupOutput::of(self.settings.log_format);
        let resolved = match server_settings::resolve(self.settings, self.config.as_deref(), self.zoo_cfg.as_deref()) {
            Ok(resolved) => resolved,
            Err(error) => return out.end(Failure::new(Exit::Usage, error)),
        };
        if let Some(format) = self.print_settings {
            print_settings(&resolved.effective(&self.variables), format)?;
            return Ok(ExitCode::SUCCESS);
        }
        let out = StartupOutput::of(Some(resolved.telemetry.log_format));
        for note in &resolved.notes {
            out.print(&format!("zoo.cfg: {note}"));
        }
        let telemetry = match telemetry::init(&resolved.telemetry) {
            Ok(telemetry) => telemetry,
            Err(error) => return out.end(Failure::new(Exit::Usage, error)),
        };
        let memory = resolved.effective(&self.variables).into_iter().find(|setting| setting.key == "memory_limit");
        if let Some(Effective { value: Some(limit), source, .. }) = memory {
            tracing::info!(target: telemetry::TARGET, %limit, %source, "memory limit");
        }
        for warning in warnings(&resolved) {
            tracing::warn!(target: telemetry::TARGET, "{warning}");
        }
        raise_open_files();
        let mut settings = resolved.settings;
        settings.storage.from_backup = self.from_backup;
        let outcome = serve(out, settings, resolved.gateway, resolved.leave_within).await;
        telemetry.shutdown(outcome.is_ok()).await;
        outcome.or_else(|failure| out.end(failure))
    }
}

/// How to print the startup lines that operators and scripts wait for, which are not part of the log.
#[derive(Clone, Copy, Debug)]
enum StartupOutput {
    /// As plain lines, regardless of the log format.
    Plain,
    /// As JSON log records, because JSON was explicitly requested.
    Json,
}

impl StartupOutput {
    fn of(format: Option<LogFormat>) -> Self {
        if format == Some(LogFormat::Json) { Self::Json } else { Self::Plain }
    }

    fn print(self, text: &str) {
        match self {
            Self::Plain => output::message(Lines::document(text)),
            Self::Json => {
                text.lines().for_each(|line| output::message(Lines::json(&telemetry::json_line(Level::INFO, line))));
            }
        }
    }

    /// Reports the failure as JSON, or leaves it to the caller.
    fn end(self, failure: Failure) -> Result<ExitCode, Failure> {
        match self {
            Self::Plain => Err(failure),
            Self::Json => Ok(failure.report(Format::Json)),
        }
    }
}

/// Whether arguments that failed to parse request `serve` with JSON output.
pub(crate) fn wants_json(args: &[OsString]) -> bool {
    let is_serve = args.get(1).is_some_and(|command| command == "serve");
    let by_flag = args.iter().any(|arg| arg == "--log-format=json")
        || args.windows(2).any(|pair| pair[0] == "--log-format" && pair[1] == "json");
    is_serve && (by_flag || std::env::var_os("QUORATE_LOG_FORMAT").is_some_and(|format| format == "json"))
}

/// Trims the label, as the data directory stores it.
fn backup_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim();
    if name.is_empty() {
        Err("expected a non-empty label, such as the date of the backup")
    } else {
        Ok(name.to_owned())
    }
}

async fn serve(
    out: StartupOutput,
    settings: Settings,
    gateway: quorate_gateway::Settings,
    leave_within: Option<Duration>,
) -> Result<ExitCode, Failure> {
    let mut stop = Stop::listen()?;
    let mut replaced = 0;
    let running = loop {
        let built = select! {
            biased;
            // Nothing has been acknowledged yet, so the process can simply exit.
            () = stop.requested() => return Ok(ExitCode::SUCCESS),
            built = quorate_gateway::start(settings.clone(), gateway.clone()) => built,
        };
        let (reason, failure) = match built {
            Err(error @ ServerError::Damaged(_)) => (error.quarantine_reason(), not_started(&error)),
            Err(error) => return Err(not_started(&error)),
            Ok(running) => {
                let mut has_served = false;
                let error = select! {
                    biased;
                    () = stop.requested() => break running,
                    error = running.fatal_error() => error,
                    () = announce(&running, out, &settings, &mut has_served) => break running,
                    () = systemd::keep_alive(|| running.is_live()) => break running,
                };
                match &error {
                    ServerError::Removed(_) if has_served => {
                        tokio::join!(
                            print_off_runtime(out, error_chain(&error)),
                            systemd::notify(&[NotifyState::Stopping]),
                            stop.end(running.shutdown_removed())
                        );
                        return Ok(ExitCode::SUCCESS);
                    }
                    // A member that was removed while it was down cannot use its data directory either.
                    ServerError::Removed(source) | ServerError::Damaged(source) => {
                        running.shutdown_with_all().await;
                        (error.quarantine_reason(), fatal(&ServerError::Damaged(source.clone())))
                    }
                    _ => return Err(fatal(&error)),
                }
            }
        };
        replaced += 1;
        select! {
            biased;
            () = stop.requested() => return Ok(ExitCode::SUCCESS),
            goes_on = async { replaced <= DISKS_REPLACED_MAX && quarantine(&settings, &reason).await } => if !goes_on {
                return Err(failure);
            },
            () = systemd::keep_alive(|| true) => {}
        }
    };
    let shutdown = async {
        match leave_within {
            Some(bound) => running.shutdown_within(bound).await,
            None => running.shutdown().await,
        }
    };
    // systemd expects no more watchdog heartbeats after `Stopping`.
    stop.end(async {
        tokio::join!(systemd::notify(&[NotifyState::Stopping]), shutdown);
    })
    .await;
    Ok(ExitCode::SUCCESS)
}

/// Returns whether the member can restart with an empty data directory.
async fn quarantine(settings: &Settings, reason: &str) -> bool {
    systemd::notify(&[NotifyState::Status("data directory is unusable; waiting for a quorum of the other members")])
        .await;
    Sidecar::quarantine(settings, reason).await.unwrap_or_else(|error| {
        tracing::error!(
            target: telemetry::TARGET, data_dir = %settings.storage.data_dir.display(),
            error = error_chain(&error),
            "failed to quarantine the data directory; fix the cause in `error`, then restart the member"
        );
        false
    })
}

/// Prints the listener addresses, then `ready` when the member is ready.
async fn announce(running: &Running, out: StartupOutput, settings: &Settings, has_served: &mut bool) {
    print_off_runtime(out, listener_lines(running, settings)).await;
    systemd::notify(&[NotifyState::Status("waiting for a quorum or for `quorate init`, or catching up")]).await;
    running.ready().await;
    *has_served = true;
    systemd::notify(&[NotifyState::Ready, NotifyState::Status("")]).await;
    print_off_runtime(out, "ready".into()).await;
    std::future::pending().await
}

/// One line per listener. Scripts parse these lines, so their wording must not change.
fn listener_lines(running: &Running, Settings { tls, listeners, .. }: &Settings) -> String {
    let Addresses { client, peer, admin, zookeeper } = running.addresses();
    let peer_tls = if tls.is_on() && !tls.plaintext_peers { "TLS" } else { "no TLS" };
    let (tls, http) = if tls.is_on() { ("TLS", "https") } else { ("no TLS", "http") };
    let lines = [
        client.map(|client| format!("client door: {client} (gRPC, {tls})")),
        listeners
            .client_socket
            .as_ref()
            .map(|path| format!("client socket: {}", quorate::internal::socket_endpoint(path))),
        (peer.port() != 0).then(|| format!("peer door: {peer} ({peer_tls})")),
        admin.map(|admin| format!("admin door: {http}://{admin}")),
        zookeeper.map(|zookeeper| format!("zookeeper door: {zookeeper} ({tls})")),
        running.feed_address().map(|feed| format!("feed door: {feed} ({tls})")),
    ];
    let of_gateway = running.gateway_listeners().into_iter().map(|(name, address)| match name {
        "http" => format!("http door: {http}://{address}"),
        _ => format!("{name} door: {address}"),
    });
    lines.into_iter().flatten().chain(of_gateway).collect::<Vec<_>>().join("\n")
}

/// Prints from a blocking thread, so that a stalled reader cannot block the member's runtime.
async fn print_off_runtime(out: StartupOutput, text: String) {
    // This fails only when the runtime is shutting down.
    _ = spawn_blocking(move || out.print(&text)).await;
}

fn print_settings(settings: &[Effective], format: Format) -> std::io::Result<()> {
    let row = |Effective { key, value, source }: &Effective| {
        [key.clone(), value.clone().unwrap_or_else(|| "-".into()), source.clone()]
    };
    let table = |_| output::table(["SETTING", "VALUE", "SOURCE"], [false; 3], settings.iter().map(row).collect());
    output::print(format, settings, table)
}

fn warnings(resolved: &server_settings::Resolved) -> Vec<String> {
    let of_feed = resolved.settings.ensemble.feed.iter().flat_map(quorate_sidecar::Feed::warnings);
    let general = resolved.warnings.iter().map(ToString::to_string).chain(resolved.memory_warning());
    general.chain(resolved.settings.tls.warnings()).chain(of_feed).collect()
}

/// The error and next step for a failed startup.
pub(crate) fn not_started(error: &ServerError) -> Failure {
    match error {
        ServerError::Bind(BindError::InUse { door, address }) => Failure::new(exit_of(error), error).next(format!(
            "run `ss -ltnp sport = :{}` to find the process that uses the port, or set another --{door}-addr",
            address.port()
        )),
        _ => Failure::new(exit_of(error), error_chain(error)).in_command(),
    }
}

/// The error for a fatal failure. There is no graceful shutdown, because further responses could be wrong.
pub(crate) fn fatal(error: &ServerError) -> Failure {
    // The member has already logged the error.
    Failure::new(exit_of(error), format_args!("exiting after a fatal error: {}", error_chain(error)))
}

fn exit_of(error: &ServerError) -> Exit {
    match error {
        ServerError::Damaged(_) => Exit::Damaged,
        ServerError::Credentials(_) | ServerError::Gateway(_) => Exit::Usage,
        _ => Exit::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_data_has_its_own_exit_code_at_startup_and_at_runtime() {
        let cause = || std::sync::Arc::new(std::io::Error::other("the disk failed"));
        for fail in [not_started, fatal] {
            assert!(fail(&ServerError::Damaged(cause())).is(Exit::Damaged));
            assert!(fail(&ServerError::Ensemble(cause())).is(Exit::Refused));
        }
    }
}
