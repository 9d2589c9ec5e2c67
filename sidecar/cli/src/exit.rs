//! Exit codes, and the error message and next step that a failed command prints on standard error.

use std::{fmt, io, process::ExitCode, sync::OnceLock};

use rustix::process::Signal;
use serde::Serialize;

use super::{
    output::{self, Format, Lines},
    suggestion,
};

/// The exit codes of all commands. `lock` otherwise exits with the code of the command that it ran.
pub(super) const HELP: &str = "\
--endpoint, --auth, --timeout and -o may precede or follow the command.

Exit codes:
  0  success
  1  request rejected (version mismatch, node exists, node not empty), or the server failed to start
  2  invalid usage or configuration
  3  not found
  4  no member is reachable
  5  no quorum, or not ready
  6  timed out
  7  lock not acquired
  8  lock or session lost while the command ran
  9  permission denied
  10 corrupt data
  11 a change of settings failed and was rolled back
  12 a change of settings failed, and so did its rollback
  13 a change of settings is stored, but a replica needs a restart to use it
  14 a change of settings is stored, but a local source of a replica overrides it
  15 a command under a lock succeeded, but processes that it left running had to be stopped
  16 `init` changed nothing, because a member already has data
  128+N  terminated by signal N";

/// The running command without its arguments, such as `quorate member list`.
pub(super) static COMMAND: OnceLock<String> = OnceLock::new();

/// The running command, for errors that have no more specific operation to name.
pub(super) fn command() -> &'static str {
    COMMAND.get().map_or("quorate", String::as_str)
}

/// Why a command failed. The variant names are the `name` field of JSON errors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub(super) enum Exit {
    Refused,
    Usage,
    NotFound,
    Unreachable,
    NoQuorum,
    TimedOut,
    NotAcquired,
    Lost,
    NotPermitted,
    Damaged,
    RolledBack,
    NotRolledBack,
    NeedsRestart,
    Overridden,
    Unfinished,
    AlreadyInitialized,
    /// Standard output was closed. Nothing is printed, and the code is that of SIGPIPE.
    BrokenPipe,
    /// Terminated by the signal with this number. Nothing is printed.
    Interrupted(u8),
}

/// The error of a failed command.
#[derive(Debug)]
pub(super) struct Failure {
    exit: Exit,
    message: String,
    /// Printed below the message, one per line.
    items: Vec<String>,
    next: Option<String>,
}

impl Exit {
    pub(super) fn code(self) -> u8 {
        match self {
            Self::Refused => 1,
            Self::Usage => 2,
            Self::NotFound => 3,
            Self::Unreachable => 4,
            Self::NoQuorum => 5,
            Self::TimedOut => 6,
            Self::NotAcquired => 7,
            Self::Lost => 8,
            Self::NotPermitted => 9,
            Self::Damaged => 10,
            Self::RolledBack => 11,
            Self::NotRolledBack => 12,
            Self::NeedsRestart => 13,
            Self::Overridden => 14,
            Self::Unfinished => 15,
            Self::AlreadyInitialized => 16,
            Self::BrokenPipe => 128 + 13,
            Self::Interrupted(signal) => 128 + signal,
        }
    }
}

impl Failure {
    pub(super) fn new(exit: Exit, message: impl fmt::Display) -> Self {
        Self { exit, message: message.to_string(), items: Vec::new(), next: None }
    }

    /// The command was interrupted by a signal.
    pub(super) fn interrupted(signal: Signal) -> Self {
        Self::new(Exit::Interrupted(signal.as_raw().try_into().unwrap_or(0)), "interrupted by a signal")
    }

    /// The message and the next step on one line.
    pub(super) fn line(&self) -> String {
        self.items.iter().chain(&self.next).fold(self.message.clone(), |message, next| format!("{message}; {next}"))
    }

    pub(super) fn is(&self, exit: Exit) -> bool {
        self.exit == exit
    }

    pub(super) fn is_interrupted(&self) -> bool {
        matches!(self.exit, Exit::Interrupted(_))
    }

    /// Adds a list that the message introduces.
    #[must_use]
    pub(super) fn listing(self, items: impl Iterator<Item = String>) -> Self {
        Self { items: items.collect(), ..self }
    }

    /// Adds the next step for the user.
    #[must_use]
    pub(super) fn next(self, step: impl Into<String>) -> Self {
        Self { next: Some(suggestion::complete(&step.into())), ..self }
    }

    /// Adds a step after the next step, if there is one.
    #[must_use]
    pub(super) fn then(self, step: &str) -> Self {
        let steps = self.next.as_ref().map_or_else(|| step.to_owned(), |first| format!("{first}; then {step}"));
        self.next(steps)
    }

    /// Names the operation that failed.
    #[must_use]
    pub(super) fn context(self, operation: impl fmt::Display) -> Self {
        Self { message: format!("{operation}: {}", self.message), ..self }
    }

    /// Names the running command as the operation that failed.
    #[must_use]
    pub(super) fn in_command(self) -> Self {
        self.context(format_args!("`{}` failed", command()))
    }

    /// Prints the error on standard error, in the requested output format.
    pub(super) fn report(&self, format: Format) -> ExitCode {
        match format {
            _ if matches!(self.exit, Exit::BrokenPipe | Exit::Interrupted(_)) => {}
            Format::Table => output::message(self.text()),
            Format::Json => output::message(self.json()),
        }
        ExitCode::from(self.exit.code())
    }

    fn text(&self) -> Lines {
        let items = self.items.iter().map(|item| format!("  - {item}"));
        let next = self.next.iter().map(|next| format!("  {next}"));
        [format!("error: {}", self.message)].into_iter().chain(items).chain(next).collect()
    }

    fn json(&self) -> Lines {
        #[derive(Serialize)]
        struct Object<'a> {
            code: u8,
            name: Exit,
            message: &'a str,
            next: Option<&'a str>,
        }
        let message = self.items.iter().fold(self.message.clone(), |message, item| format!("{message}\n  - {item}"));
        Lines::json(&Object { code: self.exit.code(), name: self.exit, message: &message, next: self.next.as_deref() })
    }
}

impl From<io::Error> for Failure {
    /// For errors from writing to standard output.
    fn from(error: io::Error) -> Self {
        match error.kind() {
            io::ErrorKind::BrokenPipe => Self::new(Exit::BrokenPipe, ""),
            _ => Self::new(
                Exit::Refused,
                format_args!(
                    "`{}` failed to write to standard output: {error}; check the file or device that it is redirected to",
                    command()
                ),
            ),
        }
    }
}

impl From<tokio::task::JoinError> for Failure {
    fn from(error: tokio::task::JoinError) -> Self {
        Self::new(Exit::Refused, format_args!("`{}` failed with an internal error: {error}", command()))
            .next("report this as a bug, with the output above")
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_text_cannot_forge_a_line_of_an_error() {
        let failure = Failure::new(Exit::Usage, "a\nb").listing(["c\u{1b}".to_owned()].into_iter()).next("d\re");

        assert_eq!(&*failure.text(), "error: a\\nb\n  - c\\u{1b}\n  d\\re");
    }

    #[test]
    fn failure_includes_message_and_hint_in_text_and_json() {
        let failure = Failure::new(Exit::NotFound, "there is no /a").next("quorate ls / shows what there is");

        assert_eq!(failure.to_string(), "error: there is no /a\n  quorate ls / shows what there is");
        assert_eq!(
            &*failure.json(),
            r#"{"code":3,"name":"not_found","message":"there is no /a","next":"quorate ls / shows what there is"}"#
        );
    }
}
