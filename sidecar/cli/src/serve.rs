//! `quorate serve`: runs one member until it is told to stop.

use std::{ffi::OsString, path::PathBuf, process::ExitCode, time::Duration};

use clap::Args;
use quorate_sidecar::{Addresses, BindError, BuildOptions, Config, Running, Sidecar, SidecarError, raise_open_files};
use sd_notify::NotifyState;
use tokio::select;
use tracing::Level;

use super::{
    exit::{Exit, Failure},
    output::{self, Format},
    signals::Stop,
    systemd,
};
use crate::{
    config::{self, Layer},
    telemetry::{self, LogFormat},
};

/// A machine that spoils its data more often than this in the life of one process needs an operator.
const DISKS_REPLACED_MAX: u32 = 3;

/// Run a member of an ensemble, or an observer
///
/// Each setting is taken from the first of these that has it: the flags, the environment (QUORATE_...), the file of
/// --config, the file of --zoo-cfg, the defaults.
///
/// Prints the address of each open port, one per line, then `ready`, all on standard error. SIGTERM or Ctrl-C stops the
/// member in order. This takes up to --leave-within-ms while clients that know no other member still own something. A
/// second signal stops it at once.
#[derive(Args, Debug)]
pub(super) struct Serve {
    /// Configuration file in TOML; its keys are these flags with `_` for `-`, and `ensemble` is a table of id = address
    #[arg(long, env = "QUORATE_CONFIG", value_parser = config::path(), value_name = "FILE")]
    config: Option<PathBuf>,

    /// ZooKeeper configuration file, for the id (myid), members, addresses and limits. All other settings win over it.
    /// The ports for clients and operators open only if a setting names them
    #[arg(long, env = "QUORATE_ZOO_CFG", value_parser = config::path(), value_name = "FILE")]
    zoo_cfg: Option<PathBuf>,

    /// Continue from a backup that was restored to the data directories of all members, even if some have seen later
    /// writes. NAME is your name for the backup: each name takes effect once. Give the same one to all members
    #[arg(long, value_name = "NAME", value_parser = backup_name)]
    from_backup: Option<String>,

    #[command(flatten)]
    settings: Layer,
}

impl Serve {
    /// Whether it would start, and what it would warn of.
    pub(super) async fn check(self) -> Result<Vec<String>, Failure> {
        let wrong = |error: &dyn std::fmt::Display| Failure::new(Exit::Usage, error);
        let resolved = config::resolve(self.settings, self.config.as_deref(), self.zoo_cfg.as_deref());
        let resolved = resolved.map_err(|error| wrong(&error))?;
        let warnings = warnings(&resolved);
        let options =
            BuildOptions::default().tls(resolved.tls).audit(resolved.audit).join(resolved.join).feed(resolved.feed);
        Sidecar::check(&resolved.member, &options).await.map_err(|error| not_started(&error))?;
        Ok(resolved.notes.into_iter().chain(warnings).collect())
    }

    pub(super) async fn run(self) -> Result<ExitCode, Failure> {
        // Before the settings are read, only the flag and its variable can have said so.
        let voice = Voice::of(self.settings.log_format);
        let resolved = match config::resolve(self.settings, self.config.as_deref(), self.zoo_cfg.as_deref()) {
            Ok(resolved) => resolved,
            Err(error) => return voice.end(Failure::new(Exit::Usage, error)),
        };
        let voice = Voice::of(Some(resolved.telemetry.log_format));
        for note in &resolved.notes {
            voice.say(&format!("zoo.cfg: {note}"));
        }
        let telemetry = match telemetry::init(&resolved.telemetry) {
            Ok(telemetry) => telemetry,
            Err(error) => return voice.end(Failure::new(Exit::Usage, error)),
        };
        for warning in warnings(&resolved) {
            tracing::warn!(target: telemetry::TARGET, "{warning}");
        }
        raise_open_files();
        let config = Config { from_backup: self.from_backup, ..resolved.member };
        let by_tls = resolved.tls.is_on();
        let options = BuildOptions::default()
            .zookeeper_request_bytes_max(resolved.zookeeper_request_bytes_max)
            .reconfig(resolved.reconfig)
            .tls(resolved.tls)
            .audit(resolved.audit)
            .join(resolved.join)
            .feed(resolved.feed);
        let outcome = serve(voice, config, options, by_tls, resolved.leave_within).await;
        telemetry.shutdown(outcome.is_ok()).await;
        outcome.or_else(|failure| voice.end(failure))
    }
}

/// How a member says, beside its log, what people and scripts wait for.
#[derive(Clone, Copy, Debug)]
enum Voice {
    /// As lines of their own, whatever the log looks like.
    Plain,
    /// As lines like those of the log: somebody asked for JSON and nothing else.
    Json,
}

impl Voice {
    fn of(format: Option<LogFormat>) -> Self {
        if format == Some(LogFormat::Json) { Self::Json } else { Self::Plain }
    }

    fn say(self, text: &str) {
        match self {
            Self::Plain => output::say(text),
            Self::Json => text.lines().for_each(|line| output::say(telemetry::json_line(Level::INFO, line))),
        }
    }

    /// Says why the command fails, unless whoever called it does.
    fn end(self, failure: Failure) -> Result<ExitCode, Failure> {
        match self {
            Self::Plain => Err(failure),
            Self::Json => Ok(failure.report(Format::Json)),
        }
    }
}

/// Whether the arguments of this process ask for a member that says everything as JSON, although they cannot be read.
pub(super) fn wants_json(args: &[OsString]) -> bool {
    let is_serve = args.get(1).is_some_and(|command| command == "serve");
    let by_flag = args.iter().any(|arg| arg == "--log-format=json")
        || args.windows(2).any(|pair| pair[0] == "--log-format" && pair[1] == "json");
    is_serve && (by_flag || std::env::var_os("QUORATE_LOG_FORMAT").is_some_and(|format| format == "json"))
}

/// As it is kept in the data directory: without space around it.
fn backup_name(text: &str) -> Result<String, &'static str> {
    let name = text.trim();
    if name.is_empty() { Err("a backup needs a name, such as its date") } else { Ok(name.to_owned()) }
}

async fn serve(
    voice: Voice,
    config: Config,
    options: BuildOptions,
    by_tls: bool,
    leave_within: Option<Duration>,
) -> Result<ExitCode, Failure> {
    let mut stop = Stop::listen()?;
    let mut replaced = 0;
    let running = loop {
        let built = select! {
            biased;
            // What was begun ends with the process; nothing has been promised yet.
            () = stop.told() => return Ok(ExitCode::SUCCESS),
            built = Sidecar::build_with(config.clone(), options.clone()) => built,
        };
        let (reason, failure) = match built {
            Err(ref error @ SidecarError::Damaged(ref reason)) => (reason.clone(), not_started(error)),
            Err(error) => return Err(not_started(&error)),
            Ok(running) => {
                let mut has_served = false;
                let error = select! {
                    biased;
                    () = stop.told() => break running,
                    error = running.failed() => error,
                    () = say_how_it_is(&running, voice, by_tls, &mut has_served) => break running,
                    () = systemd::keep_alive(|| running.is_live()) => break running,
                };
                match &error {
                    SidecarError::Removed(reason) if has_served => {
                        tokio::join!(
                            say_aside(voice, reason.clone()),
                            systemd::tell(&[NotifyState::Stopping]),
                            stop.end(running.shutdown_removed())
                        );
                        return Ok(ExitCode::SUCCESS);
                    }
                    // One that was removed while it was off has a disk that cannot be used, too.
                    SidecarError::Removed(reason) | SidecarError::Damaged(reason) => {
                        running.shutdown_with_all().await;
                        (reason.clone(), must_not_go_on(&SidecarError::Damaged(reason.clone())))
                    }
                    _ => return Err(must_not_go_on(&error)),
                }
            }
        };
        replaced += 1;
        select! {
            biased;
            () = stop.told() => return Ok(ExitCode::SUCCESS),
            goes_on = async { replaced <= DISKS_REPLACED_MAX && replace_disk(&config, &options, &reason).await } => if !goes_on {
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
    // Whoever knows that it ends waits for no more signs of life.
    stop.end(async {
        tokio::join!(systemd::tell(&[NotifyState::Stopping]), shutdown);
    })
    .await;
    Ok(ExitCode::SUCCESS)
}

/// Says whether the member can begin again with an empty disk.
async fn replace_disk(config: &Config, options: &BuildOptions, reason: &str) -> bool {
    systemd::tell(&[NotifyState::Status("cannot use its disk, and waits for a majority of the other members")]).await;
    Sidecar::replace_disk(config, options, reason).await.unwrap_or_else(|error| {
        tracing::error!(target: telemetry::TARGET, %error, "the data directory cannot be set aside");
        false
    })
}

/// Says where the doors are, and then when the member is ready.
async fn say_how_it_is(running: &Running, voice: Voice, by_tls: bool, has_served: &mut bool) {
    say_aside(voice, doors(running, by_tls)).await;
    systemd::tell(&[NotifyState::Status("waits for a majority of the members, or for what it missed")]).await;
    running.ready().await;
    *has_served = true;
    systemd::tell(&[NotifyState::Ready, NotifyState::Status("")]).await;
    say_aside(voice, "ready".into()).await;
    std::future::pending().await
}

/// One line a door, for people and for scripts that wait for them.
fn doors(running: &Running, by_tls: bool) -> String {
    let Addresses { client, peer, admin, zookeeper } = running.addresses();
    let (tls, http) = if by_tls { ("TLS", "https") } else { ("no TLS", "http") };
    let doors = [
        client.map(|client| format!("client door: {client} (gRPC, {tls})")),
        (peer.port() != 0).then(|| format!("peer door: {peer} ({tls})")),
        admin.map(|admin| format!("admin door: {http}://{admin}")),
        zookeeper.map(|zookeeper| format!("zookeeper door: {zookeeper} ({tls})")),
        running.feed_address().map(|feed| format!("feed door: {feed} ({tls})")),
    ];
    doors.into_iter().flatten().collect::<Vec<_>>().join("\n")
}

/// A reader that stalls must not hold up the thread on which the member may do all of its work.
async fn say_aside(voice: Voice, text: String) {
    // It cannot fail but with the runtime, and then nobody is left to be told.
    _ = tokio::task::spawn_blocking(move || voice.say(&text)).await;
}

fn warnings(resolved: &config::Resolved) -> Vec<String> {
    resolved.warnings.iter().map(ToString::to_string).chain(resolved.tls.warnings()).collect()
}

/// Why a member did not start, and what to do.
pub(super) fn not_started(error: &SidecarError) -> Failure {
    let failure = Failure::new(exit_of(error), error);
    match error {
        SidecarError::Bind(BindError::InUse { door, address }) => failure.next(format!(
            "`ss -ltnp sport = :{}` tells which process listens there; --{door}-addr chooses another address",
            address.port()
        )),
        _ => failure,
    }
}

/// Why a member ends although nobody told it to. It ends as it stands: what it could still say may be wrong.
pub(super) fn must_not_go_on(error: &SidecarError) -> Failure {
    tracing::error!(target: telemetry::TARGET, %error, "this member must not go on");
    Failure::new(exit_of(error), format_args!("this member must not go on: {error}"))
}

fn exit_of(error: &SidecarError) -> Exit {
    match error {
        SidecarError::Damaged(_) => Exit::Damaged,
        SidecarError::Tls(_) => Exit::Usage,
        _ => Exit::Refused,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn damaged_data_has_a_code_of_its_own_at_the_start_and_later() {
        for fail in [not_started, must_not_go_on] {
            assert!(fail(&SidecarError::Damaged("it differs".into())).is(Exit::Damaged));
            assert!(fail(&SidecarError::Ensemble("the disk is full".into())).is(Exit::Refused));
        }
    }
}
