//! Switches the ZooKeeper frontend into and out of read-only mode.
//!
//! A member that has been without a quorum for a grace period serves clients that allow read-only mode. When the quorum
//! returns, it disconnects them, so that they open replicated sessions.
//!
//! A read-only session is local to this member. It can read and watch.

use std::time::Duration;

use tokio::{
    sync::watch,
    time::{Instant, sleep_until},
};
use tokio_util::sync::CancellationToken;
use tracing::info;

use crate::ensemble::{NotReady, Readiness};

/// How clients are served.
#[derive(Clone, Debug)]
pub(crate) enum Mode {
    /// Clients get replicated sessions, or are rejected while there is no quorum.
    Normal,
    /// Clients get local, read-only sessions until the token is cancelled.
    ReadOnly(CancellationToken),
}

/// Tracks the current [`Mode`].
#[derive(Debug)]
pub(crate) struct Quorum(watch::Sender<Mode>);

impl Default for Quorum {
    fn default() -> Self {
        Self(watch::channel(Mode::Normal).0)
    }
}

impl Quorum {
    pub(crate) fn mode(&self) -> Mode {
        self.0.borrow().clone()
    }

    /// Updates the mode from `readiness` until `stop`. Read-only mode starts after `grace_period` without a leader.
    pub(crate) async fn follow(
        &self,
        mut readiness: watch::Receiver<Readiness>,
        grace_period: Duration,
        stop: &CancellationToken,
    ) {
        let mut lost_at = None;
        loop {
            let leaderless = is_leaderless(&readiness.borrow_and_update());
            lost_at = if leaderless { lost_at.or_else(|| Some(Instant::now())) } else { None };
            if !leaderless {
                self.leave_read_only();
            }
            let due = lost_at.filter(|_| matches!(self.mode(), Mode::Normal)).map(|lost_at| lost_at + grace_period);
            tokio::select! {
                biased;
                () = stop.cancelled() => return,
                changed = readiness.changed() => if changed.is_err() { return },
                () = sleep_until(due.unwrap_or_else(Instant::now)), if due.is_some() => {
                    info!("quorum is lost; serving read-only ZooKeeper clients");
                    self.0.send_replace(Mode::ReadOnly(stop.child_token()));
                }
            }
        }
    }

    fn leave_read_only(&self) {
        if let Mode::ReadOnly(read_only_token) = self.mode() {
            info!("quorum is restored; disconnecting read-only ZooKeeper clients");
            self.0.send_replace(Mode::Normal);
            read_only_token.cancel();
        }
    }
}

/// Whether this member has no leader, but has a valid replica that it could serve reads from.
fn is_leaderless(readiness: &Readiness) -> bool {
    let never =
        [NotReady::NotJoined, NotReady::NoVote, NotReady::LogNotApplied, NotReady::Diverged, NotReady::LowLevel];
    readiness.missing.contains(&NotReady::NoLeader) && !never.iter().any(|what| readiness.missing.contains(what))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn readiness(missing: &[NotReady]) -> Readiness {
        Readiness { missing: missing.to_vec() }
    }

    #[test]
    fn read_only_mode_requires_a_valid_replica() {
        assert!(is_leaderless(&readiness(&[NotReady::NoLeader, NotReady::CatchingUp])));
        for missing in [&[][..], &[NotReady::CatchingUp], &[NotReady::NoLeader, NotReady::NotJoined]] {
            assert!(!is_leaderless(&readiness(missing)), "{missing:?}");
        }
        assert!(!is_leaderless(&readiness(&[NotReady::Diverged, NotReady::NoLeader])));
        assert!(!is_leaderless(&readiness(&[NotReady::NoLeader, NotReady::LowLevel])));
    }

    #[tokio::test(start_paused = true)]
    async fn read_only_mode_starts_after_the_grace_period_and_stops_when_quorum_returns() {
        let grace_period = Duration::from_secs(2);
        let (sender, receiver) = watch::channel(readiness(&[]));
        let quorum = Quorum::default();
        let stop = CancellationToken::new();
        let script = async {
            sender.send_replace(readiness(&[NotReady::NoLeader]));
            tokio::time::sleep(grace_period - Duration::from_millis(1)).await;
            sender.send_replace(readiness(&[]));
            tokio::time::sleep(grace_period).await;
            assert!(matches!(quorum.mode(), Mode::Normal));

            sender.send_replace(readiness(&[NotReady::NoLeader]));
            // A further reason for not being ready does not restart the grace period.
            tokio::time::sleep(grace_period / 2).await;
            sender.send_replace(readiness(&[NotReady::NoLeader, NotReady::CatchingUp]));
            tokio::time::sleep(grace_period / 2 + Duration::from_millis(1)).await;
            let Mode::ReadOnly(read_only_token) = quorum.mode() else { panic!("not in read-only mode") };

            sender.send_replace(readiness(&[NotReady::CatchingUp]));
            read_only_token.cancelled().await;
            assert!(matches!(quorum.mode(), Mode::Normal));
            stop.cancel();
        };

        tokio::join!(quorum.follow(receiver, grace_period, &stop), script);
    }
}
