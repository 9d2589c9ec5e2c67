//! The `--namespace` option, which only the commands that can stay within a namespace accept.
//!
//! `QUORATE_NAMESPACE` does not set it, because that would move the locks of existing scripts. A command that ignores
//! the variable reports it instead.

use std::{
    env,
    io::{self, IsTerminal},
    sync::OnceLock,
};

use clap::{Arg, ArgMatches, Command};
use quorate_reports::shell_word;
use rustix::{process::getpgrp, termios::tcgetpgrp};

use crate::{
    exit::{self, Exit, Failure},
    output::{self, Format},
};

pub(crate) const VARIABLE: &str = "QUORATE_NAMESPACE";

/// The commands that accept the option, or whose subcommands do.
const SCOPED: [&str; 14] =
    ["check", "get", "set", "create", "rm", "ls", "tree", "stat", "watch", "lock", "locks", "service", "job", "config"];
/// The commands that use nodes, and do not accept the option.
const UNSCOPED: [&str; 3] = ["du", "import", "bench"];
/// The last words of the commands that need confirmation. `lock` is not among them, because it wraps scripts.
const CHANGING: [&str; 15] = [
    "set", "create", "rm", "evict", "disable", "enable", "prune", "run", "pause", "resume", "reset", "unset", "import",
    "rollback", "bench",
];

static PREFIX: OnceLock<String> = OnceLock::new();

/// The prefix of the running command's paths, which is empty without a namespace.
pub(crate) fn prefix() -> &'static str {
    PREFIX.get().map_or("", String::as_str)
}

pub(crate) fn option() -> Arg {
    Arg::new("namespace")
        .long("namespace")
        .value_name("PATH")
        .value_parser(parse)
        .help(
            "Prefix of every path, as QUORATE_NAMESPACE is for a service; the command line does not use that variable",
        )
        .help_heading("Ensemble")
}

/// Adds the option to a top-level command that supports it.
pub(crate) fn add_option(command: Command) -> Command {
    if !SCOPED.contains(&command.get_name()) {
        command
    } else if command.is_subcommand_required_set() {
        command.mut_subcommands(|subcommand| subcommand.arg(option()))
    } else {
        command.arg(option())
    }
}

/// Returns the prefix. As in the SDK, the leading slash is optional.
fn parse(name: &str) -> quorate::Result<String> {
    let path = format!("/{}", name.strip_prefix('/').unwrap_or(name));
    quorate::internal::path::check(&path)?;
    Ok(path.trim_end_matches('/').to_owned())
}

/// Records the option. Without it, warns if the variable is set, and fails if the user then declines a change.
pub(crate) fn init(matches: &ArgMatches, format: Format) -> Result<(), Failure> {
    let Some((group, mut matches)) = matches.subcommand() else { return Ok(()) };
    let mut name = group;
    while let Some(inner) = matches.subcommand() {
        (name, matches) = inner;
    }
    let text = |id| matches.try_get_one::<String>(id).ok().flatten();
    // The subcommands of `check` examine a server.
    let advice = if SCOPED.contains(&group) && (group != "check" || name == group) {
        if let Some(prefix) = text("namespace") {
            PREFIX.get_or_init(|| prefix.clone());
            return Ok(());
        }
        "; pass --namespace to use it, or `--namespace /` to use none"
    } else if UNSCOPED.contains(&group) {
        ""
    } else {
        return Ok(());
    };
    let variable = env::var(VARIABLE).unwrap_or_default();
    let namespace = variable.trim().trim_matches(['"', '\'']).trim_matches('/');
    // A script may parse standard error as the JSON of a failure.
    if namespace.is_empty() || (format == Format::Json && !io::stderr().is_terminal()) {
        return Ok(());
    }
    let namespace = format!("/{namespace}");
    let shown = shell_word(&namespace);
    output::message(format_args!("warning: `{}` ignores {VARIABLE}={shown}{advice}", exit::command()));
    let target = text("root").or(text("path"));
    let is_inside = target.is_some_and(|path| format!("{path}/").starts_with(&format!("{namespace}/")));
    let flag = |id| matches!(matches.try_get_one(id), Ok(Some(true)));
    let is_change = (CHANGING.contains(&name) || flag("purge")) && !flag("dry_run");
    if is_change && !is_inside && is_interactive() {
        return confirm(&shown);
    }
    Ok(())
}

/// Whether nothing is redirected and this process is in the foreground. In the background, a read would stop it.
fn is_interactive() -> bool {
    io::stdout().is_terminal() && io::stderr().is_terminal() && tcgetpgrp(io::stdin()) == Ok(getpgrp())
}

fn confirm(namespace: &str) -> Result<(), Failure> {
    output::message(format_args!("make this change outside {namespace}? [y/N]"));
    let answer = io::stdin().lines().next().and_then(Result::ok).unwrap_or_default();
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::new(Exit::Usage, "the change was not confirmed").in_command()),
    }
}
