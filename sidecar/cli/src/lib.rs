//! The implementation of the `quorate` binary, which may change in any version. Each subcommand has a module in
//! `commands`.
//!
//! Data goes to standard output, everything else to standard error. A command that fails prints the cause and the next
//! step, and exits with a code that `--help` lists.

// Unlike `eprintln!`, `output::message` does not panic when standard error is closed.
#![warn(clippy::print_stderr)]

use std::{
    ffi::OsString,
    num::NonZero,
    process::{ExitCode, Termination},
};

use clap::{ArgMatches, Args as _, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use futures_util::{TryFutureExt, future::LocalBoxFuture};
use tokio::runtime;

mod commands;
mod ensemble;
mod exit;
mod lines;
mod namespace;
mod output;
mod progress;
#[cfg(test)]
mod reference;
mod rehearsal;
mod server_settings;
mod signals;
mod suggestion;
mod systemd;
mod telemetry;
mod zookeeper;

use commands::{
    access, bench, check, completions, config, dev, import, init, inspect, lock, member,
    nodes::{create, get, ls, rm, set, stat, tree, watch},
    observer, recover, serve, session, snapshot, status, tls, upgrade,
};
use exit::{Exit, Failure};
use output::{Format, Lines};

/// A ZooKeeper-compatible coordination service: service discovery, locks, leader election and live configuration
#[derive(Debug, Parser)]
#[command(name = "quorate", version, after_help = exit::HELP, max_term_width = 110)]
struct Cli {
    #[command(subcommand)]
    command: Option<Command>,
}

#[derive(Debug, Subcommand)]
enum Command {
    Serve(Box<serve::Serve>),
    Init(init::Init),
    Dev(dev::Dev),
    Status(status::Status),
    #[command(arg = namespace::option())]
    Check(Box<check::Check>),
    Top(inspect::usage::Top),
    #[command(arg = namespace::root_option())]
    Du(inspect::usage::Du),
    #[command(arg = namespace::option())]
    Get(get::Get),
    #[command(arg = namespace::option())]
    Set(set::Set),
    #[command(arg = namespace::option())]
    Create(create::Create),
    #[command(arg = namespace::option())]
    Rm(rm::Rm),
    #[command(arg = namespace::option())]
    Ls(ls::Ls),
    #[command(arg = namespace::option())]
    Tree(tree::Tree),
    #[command(arg = namespace::option())]
    Stat(stat::Stat),
    #[command(arg = namespace::option())]
    Watch(watch::Watch),
    #[command(arg = namespace::option())]
    Lock(Box<lock::Lock>),
    #[command(name = "__warden", hide = true)]
    Watchdog(lock::Watchdog),
    #[command(name = "__victim", hide = true)]
    Victim(bench::Victim),
    #[command(name = "__kubernetes", subcommand, hide = true)]
    Kubernetes(tls::Kubernetes),
    #[command(subcommand, mut_subcommands = namespace::add_option)]
    Locks(inspect::locks::Locks),
    #[command(subcommand, mut_subcommands = namespace::add_option)]
    Service(inspect::service::Service),
    #[command(subcommand, mut_subcommands = namespace::add_option)]
    Job(inspect::job::Job),
    #[command(subcommand)]
    Session(session::Session),
    #[command(subcommand, mut_subcommands = namespace::add_option)]
    Config(Box<config::Config>),
    #[command(subcommand)]
    Tls(tls::Tls),
    #[command(subcommand)]
    Access(access::Access),
    #[command(subcommand)]
    Upgrade(upgrade::Upgrade),
    #[command(subcommand)]
    Member(member::Member),
    #[command(subcommand)]
    Observer(observer::Observer),
    #[command(subcommand)]
    Snapshot(Box<snapshot::Snapshot>),
    Recover(recover::Recover),
    #[command(arg = namespace::root_option())]
    Import(Box<import::Import>),
    #[command(arg = namespace::root_option())]
    Bench(Box<bench::Bench>),
    Completions(completions::Completions),
}

/// Shown when `quorate` is called without arguments.
const FIRST_STEPS: &str = "\
quorate: a coordination service for service discovery, locks, leader election and live configuration

  quorate dev                      start a temporary three-member ensemble on this machine
  quorate status                   show the status of the members
  quorate check                    check the health of the ensemble
  quorate tree /                   show all nodes
  quorate create /a hello          create a node; see also get, set and rm
  quorate lock build -- make       run a command while holding a lock
  quorate locks list               show who holds each lock; see also service and job
  quorate bench set get            measure throughput and latency
  quorate serve --help             run a member

Run `quorate --help` for all commands.";

/// Runs the command that the arguments of this process name.
pub fn run() -> ExitCode {
    let args = move_options_after_command(std::env::args_os().collect());
    let parse = |matches: ArgMatches| {
        let subcommands = std::iter::successors(matches.subcommand(), |(_, matches)| matches.subcommand());
        exit::COMMAND.get_or_init(|| subcommands.fold("quorate".into(), |words, (word, _)| format!("{words} {word}")));
        suggestion::init(Cli::command, &matches);
        let cli = Cli::from_arg_matches(&matches).map_err(|error| error.format(&mut Cli::command()))?;
        Ok((cli, matches))
    };
    let (parsed, matches) = match Cli::command().try_get_matches_from(&args).and_then(parse).map_err(with_tip) {
        Ok(parsed) => parsed,
        Err(error) if error.use_stderr() && serve::wants_json(&args) => {
            return Failure::new(Exit::Usage, error.to_string().trim_end()).report(Format::Json);
        }
        Err(error) => error.exit(),
    };
    let format = output_format(&matches);
    if let Err(failure) = namespace::init(&matches) {
        return failure.report(format);
    }
    match parsed.command {
        Some(command) => command.run(format),
        None => {
            output::message(Lines::document(FIRST_STEPS));
            ExitCode::from(Exit::Usage.code())
        }
    }
}

/// Adds the expected form to clap's errors for numbers and booleans, which only say what is wrong.
fn with_tip(mut error: clap::Error) -> clap::Error {
    let cause = std::error::Error::source(&error).map(ToString::to_string).unwrap_or_default();
    let range = cause.split_once(" is not in ").and_then(|(_, range)| range.split_once("..="));
    let tip: String = match (cause.as_str(), range) {
        (_, Some((min, max))) => format!("expected a whole number from {min} to {max}"),
        ("invalid digit found in string" | "cannot parse integer from empty string", _) => {
            "expected a whole number, without a unit".into()
        }
        ("number too large to fit in target type", _) => "pass a smaller number".into(),
        ("value was not a boolean", _) => "expected true or false".into(),
        _ => return error,
    };
    error.insert(clap::error::ContextKind::Suggested, clap::error::ContextValue::StyledStrs(vec![tip.into()]));
    error
}

/// The connection options may precede the subcommand, as in `quorate --endpoint URL status`. This moves them after it,
/// where clap expects them. Arguments that start with anything else are left unchanged.
fn move_options_after_command(mut args: Vec<OsString>) -> Vec<OsString> {
    let shared = ensemble::Ensemble::augment_args(clap::Command::new("shared")).arg(namespace::option());
    let takes = |text: &str| {
        let spelt = |arg: &clap::Arg| {
            arg.get_long().is_some_and(|long| text.strip_prefix("--") == Some(long))
                || arg.get_short().is_some_and(|short| text.strip_prefix('-') == Some(short.encode_utf8(&mut [0; 4])))
        };
        shared.get_arguments().any(spelt)
    };
    // Skip the program name. Every option has a value, either after `=` or in the next argument.
    let mut end = 1;
    while let Some(text) = args.get(end).and_then(|arg| arg.to_str()) {
        end += match text.split_once('=') {
            Some((name, _)) if takes(name) => 1,
            None if takes(text) => 2,
            _ => break,
        };
    }
    if end == 1 {
        return args;
    }
    let mut command = &Cli::command();
    let mut at = end;
    while let Some(found) = args.get(at).and_then(|name| command.find_subcommand(name)) {
        command = found;
        at += 1;
    }
    if at > end {
        args[1..at].rotate_left(end - 1);
    }
    args
}

/// The `--output` of the command, which is also the format of its failure. The default for commands without that flag.
fn output_format(matches: &ArgMatches) -> Format {
    match matches.subcommand() {
        Some((_, matches)) => output_format(matches),
        None => matches.try_get_one("output").ok().flatten().copied().unwrap_or_default(),
    }
}

impl Command {
    fn run(self, format: Format) -> ExitCode {
        match self {
            Self::Serve(serve) => on(&mut serving(), format, serve.run()),
            Self::Dev(dev) => on(&mut runtime::Builder::new_multi_thread(), format, dev.run()),
            Self::Init(init) => on_this_thread(format, init.run()),
            Self::Status(status) => on_this_thread(format, status.run()),
            Self::Check(check) => on_this_thread(format, check.run()),
            Self::Top(top) => on_this_thread(format, top.run()),
            Self::Du(du) => on_this_thread(format, du.run()),
            Self::Get(get) => on_this_thread(format, get.run()),
            Self::Set(set) => on_this_thread(format, set.run()),
            Self::Create(create) => on_this_thread(format, create.run()),
            Self::Rm(rm) => on_this_thread(format, rm.run()),
            Self::Ls(ls) => on_this_thread(format, ls.run()),
            Self::Tree(tree) => on_this_thread(format, tree.run()),
            Self::Stat(stat) => on_this_thread(format, stat.run()),
            Self::Watch(watch) => on_this_thread(format, watch.run()),
            Self::Lock(lock) => on_this_thread(format, lock.run()),
            Self::Watchdog(watchdog) => on_this_thread(format, watchdog.run()),
            Self::Victim(victim) => on_this_thread(format, victim.run()),
            Self::Kubernetes(kubernetes) => on_this_thread(format, kubernetes.run()),
            Self::Observer(observer) => on_this_thread(format, observer.run()),
            Self::Locks(locks) => on_this_thread(format, locks.run()),
            Self::Service(service) => on_this_thread(format, service.run()),
            Self::Job(job) => on_this_thread(format, job.run()),
            Self::Session(session) => on_this_thread(format, session.run()),
            Self::Config(config) => on_this_thread(format, config.run()),
            Self::Access(access) => on_this_thread(format, access.run()),
            Self::Upgrade(upgrade) => on_this_thread(format, upgrade.run()),
            Self::Member(member) => on_this_thread(format, member.run()),
            Self::Snapshot(snapshot) => on_this_thread(format, snapshot.run()),
            Self::Recover(recover) => on_this_thread(format, recover.run()),
            Self::Tls(tls) => on_this_thread(format, tls.run()),
            Self::Import(import) => on_this_thread(format, import.run()),
            Self::Bench(bench) => on(&mut bench.runtime(), format, bench.run()),
            Self::Completions(completions) => ended(format, completions.run()),
        }
    }
}

/// The runtime of a member: half of the cores, or the number of threads in tokio's `TOKIO_WORKER_THREADS`.
///
/// A member's work is mostly sequential: one log and one replica. Additional threads mostly pass work to each other,
/// which costs more than it gains; the log thread, the kernel and the clients use the other cores. A single thread uses
/// the current-thread runtime, whose throughput is up to an eighth higher than that of a multi-thread runtime with one
/// worker.
fn serving() -> runtime::Builder {
    if std::env::var_os("TOKIO_WORKER_THREADS").is_some() {
        return runtime::Builder::new_multi_thread();
    }
    let cores = std::thread::available_parallelism().map_or(1, NonZero::get);
    match cores / 2 {
        0 | 1 => runtime::Builder::new_current_thread(),
        threads => {
            let mut runtime = runtime::Builder::new_multi_thread();
            runtime.worker_threads(threads);
            runtime
        }
    }
}

/// Commands that talk to a member need no more than one thread.
fn on_this_thread<T: Termination>(format: Format, command: impl Future<Output = Result<T, Failure>>) -> ExitCode {
    on(&mut runtime::Builder::new_current_thread(), format, command)
}

fn on<T: Termination>(
    runtime: &mut runtime::Builder,
    format: Format,
    command: impl Future<Output = Result<T, Failure>>,
) -> ExitCode {
    block_on(runtime, format, Box::pin(command.map_ok(Termination::report)))
}

/// Not generic, so that the schedulers are compiled once and not for each command.
fn block_on(
    runtime: &mut runtime::Builder,
    format: Format,
    command: LocalBoxFuture<'_, Result<ExitCode, Failure>>,
) -> ExitCode {
    match runtime.enable_all().build().and_then(signals::keep_exit_statuses) {
        Ok(runtime) => {
            let outcome = runtime.block_on(command);
            // Do not wait for blocking tasks, such as a DNS lookup or a snapshot.
            runtime.shutdown_background();
            ended(format, outcome)
        }
        Err(error) => Failure::new(
            Exit::Refused,
            format_args!(
                "cannot start `{}`: failed to create its I/O event loop: {error}; \
                 check the limits on open files and threads (`ulimit -a`)",
                exit::command()
            ),
        )
        .report(format),
    }
}

fn ended(format: Format, outcome: Result<impl Termination, Failure>) -> ExitCode {
    outcome.map_or_else(|failure| failure.report(format), Termination::report)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_definition_is_consistent() {
        Cli::command().debug_assert();
    }

    #[test]
    fn failures_use_the_output_format_of_the_innermost_command() {
        for (args, expected) in [
            ("quorate get /a", Format::Table),
            ("quorate get /a -o json", Format::Json),
            ("quorate member remove 1 -o json", Format::Json),
            ("quorate snapshot verify file -o json", Format::Json),
            ("quorate check ready", Format::Table),
            ("quorate serve --print-settings=json", Format::Table),
        ] {
            let matches = Cli::command().try_get_matches_from(args.split(' ')).unwrap();

            assert_eq!(output_format(&matches), expected, "{args}");
        }
    }

    #[test]
    fn parse_error_does_not_echo_a_mistyped_secret() {
        for args in [
            ["serve", "--super-digest", "hunter2"],
            ["serve", "--super-digest=super:hunter2", "--id=1"],
            ["import", "zookeeper://a:1/", "--source-auth=hunter2"],
        ] {
            let error = Cli::try_parse_from(["quorate"].iter().chain(&args)).unwrap_err().to_string();

            assert!(error.contains("invalid value '...' for '--s") && !error.contains("hunter2"), "{error}");
        }
    }

    #[test]
    fn connection_options_may_precede_the_command() {
        for (before, behind) in [
            ("quorate --endpoint http://a:1 status", "quorate status --endpoint http://a:1"),
            ("quorate --endpoint=http://a:1 -o json get /a", "quorate get --endpoint=http://a:1 -o json /a"),
            ("quorate --timeout 1s session list", "quorate session list --timeout 1s"),
            ("quorate --auth u:p lock a -- ls --endpoint x", "quorate lock --auth u:p a -- ls --endpoint x"),
            // These command lines are left unchanged.
            ("quorate status -o json", "quorate status -o json"),
            ("quorate --help", "quorate --help"),
            ("quorate --endpoint", "quorate --endpoint"),
            ("quorate --endpoint x", "quorate --endpoint x"),
            ("quorate --id 1 serve", "quorate --id 1 serve"),
            ("quorate", "quorate"),
        ] {
            let moved = move_options_after_command(before.split(' ').map(Into::into).collect());

            assert_eq!(moved.join(" ".as_ref()).to_str(), Some(behind), "{before}");
        }
    }

    #[test]
    fn serve_help_lists_the_member_settings() {
        let mut serve = Cli::command().find_subcommand("serve").unwrap().clone();

        let help = serve.render_long_help().to_string();

        for flag in [
            "--zookeeper-addr",
            "--id",
            "--data-dir",
            "--ensemble",
            "--client-addr",
            "--insecure",
            "--tick-ms",
            "--config",
            "--zoo-cfg",
        ] {
            assert!(help.contains(flag), "{help}");
        }
    }
}
