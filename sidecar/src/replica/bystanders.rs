//! Detects whether a bystander has written recently: a session with only a few writes, or one that takes a lock.
//!
//! Every server applies every command, so each can limit its bulk writers for the clients of all others.

use std::{
    collections::{HashMap, HashSet},
    time::Duration,
};

use quorate_tree::{Command, Op, SessionId};
use tokio::time::Instant;

/// A session that has more writes than this in one log entry is a bulk writer.
const FEW: usize = 4;
/// How long a bystander, and at least how long a bulk writer, is remembered.
const REMEMBERED_FOR: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct Bystanders {
    last_write: Option<Instant>,
    /// The bulk writers of the current period, and those of the previous one.
    bulk_writers: [HashSet<SessionId>; 2],
    period_start: Option<Instant>,
    /// The writes of each session in the current entry. Kept to reuse its memory.
    counts: HashMap<SessionId, usize>,
}

impl Bystanders {
    /// Records the commands of one log entry.
    pub(super) fn observe(&mut self, commands: &[Command], now: Instant) {
        if !is_recent(self.period_start, now) {
            self.period_start = Some(now);
            self.bulk_writers[1] = std::mem::take(&mut self.bulk_writers[0]);
        }
        // However many locks a session takes, each has a caller that waits for it.
        if commands.iter().any(|command| matches!(command.op, Op::Join(_))) {
            self.last_write = Some(now);
        }
        for run in commands.chunk_by(|one, next| one.author.session == next.author.session) {
            *self.counts.entry(run[0].author.session).or_default() += run.len();
        }
        for (session, count) in self.counts.drain().filter(|(session, _)| *session != SessionId::NONE) {
            if count > FEW {
                self.bulk_writers[0].insert(session);
            } else if !self.bulk_writers.iter().any(|writers| writers.contains(&session)) {
                self.last_write = Some(now);
            }
        }
    }

    pub(super) fn exist(&self, now: Instant) -> bool {
        is_recent(self.last_write, now)
    }
}

fn is_recent(at: Option<Instant>, now: Instant) -> bool {
    at.is_some_and(|at| now - at < REMEMBERED_FOR)
}

#[cfg(test)]
mod tests {
    use quorate_tree::{Author, MemberId, StreamPosition};

    use super::*;

    fn writes(session: u64, count: usize) -> Vec<Command> {
        let author = Author { session: SessionId(session), ..Author::default() };
        let position = StreamPosition { member: MemberId(1), incarnation: 1, seq: 1 };
        vec![
            Command { lane: position, stamp_ms: 0, author, op: Op::Leave { path: "/a".into(), with_parent: false } };
            count
        ]
    }

    #[test]
    fn bulk_writer_is_no_bystander_even_in_an_entry_with_few_of_its_writes() {
        let mut bystanders = Bystanders::default();
        let mut now = Instant::now();
        for _ in 0..10 {
            bystanders.observe(&[writes(1, 3), writes(0, 1), writes(1, 3)].concat(), now);
            now += REMEMBERED_FOR * 3 / 4;
            bystanders.observe(&writes(1, 1), now);
            assert!(!bystanders.exist(now));
        }
    }

    #[test]
    fn bystander_is_remembered_for_a_while() {
        let mut bystanders = Bystanders::default();
        let now = Instant::now();
        bystanders.observe(&[writes(1, 100), writes(2, 1)].concat(), now);

        assert!(bystanders.exist(now + REMEMBERED_FOR / 2));
        assert!(!bystanders.exist(now + REMEMBERED_FOR));
    }
}
