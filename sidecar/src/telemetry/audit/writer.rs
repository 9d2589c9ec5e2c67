//! Writes entries as lines, to standard error or a file.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    path::{Path, PathBuf},
    sync::mpsc::{Receiver, RecvTimeoutError},
    time::{Duration, Instant, SystemTime},
};

use quorate_tree::MemberId;
use serde::Serialize;

use super::Entry;
use crate::telemetry::metrics::AuditMetrics;

/// Consecutive equal entries within this window are merged into one line with a count.
const TOGETHER: Duration = Duration::from_secs(1);

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    target: &'static str,
    member: u8,
    #[serde(flatten)]
    entry: &'a Entry,
    /// The number of merged entries, if there is more than one.
    #[serde(skip_serializing_if = "Option::is_none")]
    times: Option<u64>,
}

/// The destination of the audit log.
#[derive(Debug)]
pub(super) enum Output {
    Stderr,
    File { path: PathBuf, file: File },
}

pub(super) struct Writer {
    pub(super) member: MemberId,
    pub(super) output: Output,
    pub(super) metrics: AuditMetrics,
}

/// An entry that waits for repeats of itself before it is written.
struct Held {
    entry: Entry,
    at: SystemTime,
    since: Instant,
    times: u64,
}

impl Writer {
    pub(super) fn run(mut self, waiting: &Receiver<(SystemTime, Entry)>) {
        let mut held: Option<Held> = None;
        loop {
            let patience = held.as_ref().map_or(TOGETHER, |held| TOGETHER.saturating_sub(held.since.elapsed()));
            let next = match waiting.recv_timeout(patience) {
                Ok(next) => Some(next),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => {
                    self.write(held.take());
                    return;
                }
            };
            match (next, &mut held) {
                (Some((_, entry)), Some(held)) if entry.repeats(&held.entry) && held.since.elapsed() < TOGETHER => {
                    held.times += 1;
                }
                (next, _) => {
                    let next = next.map(|(at, entry)| Held { entry, at, since: Instant::now(), times: 1 });
                    self.write(std::mem::replace(&mut held, next));
                }
            }
        }
    }

    fn write(&mut self, held: Option<Held>) {
        let Some(Held { entry, at, times, .. }) = held else { return };
        let time = humantime::format_rfc3339_millis(at).to_string();
        let times = (times > 1).then_some(times);
        let line = Line { time, target: "audit", member: self.member.0, entry: &entry, times };
        let mut text = serde_json::to_string(&line).expect("strings and numbers always serialize");
        text.push('\n');
        if self.output.write(text.as_bytes()).is_err() {
            self.metrics.dropped();
        }
    }
}

impl Output {
    pub(super) fn open(path: Option<&Path>) -> io::Result<Self> {
        let Some(path) = path else { return Ok(Self::Stderr) };
        Ok(Self::File { path: path.into(), file: append_to(path)? })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        match self {
            Self::Stderr => io::stderr().write_all(line),
            Self::File { path, file } => {
                // Log rotation renames the file, so create a new one.
                if !path.exists() {
                    *file = append_to(path)?;
                }
                file.write_all(line)
            }
        }
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
}
