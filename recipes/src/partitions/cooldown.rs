//! Decides how long a replica declines the partitions that keep failing on it.
//!
//! After each cooldown, the replica takes back one partition as a trial. The others follow only if that one lasts for
//! the next cooldown, so a broken replica interrupts one partition at a time, at growing intervals.

use std::{collections::BTreeMap, time::Duration};

use super::share::Share;

const COOLDOWN_MIN: Duration = Duration::from_secs(30);
const COOLDOWN_MAX: Duration = Duration::from_secs(480);
/// A partition without a substitute is accepted again if it has not failed for this long. This is less than a cooldown.
/// Otherwise, after an outage that affected all replicas, the first to pass its trial would receive every partition.
const RECOVERED_AFTER: Duration = Duration::from_secs(15);

/// The partitions that a replica declines. Times are readings of the client's clock.
#[derive(Default)]
pub(super) struct Cooldown {
    /// The latest failure of each partition.
    declined: BTreeMap<String, Duration>,
    /// The partition that was taken back when this cooldown began, unless it has been declined again.
    trial: Option<String>,
    began: Duration,
    length: Duration,
}

impl Cooldown {
    pub(super) fn is_active(&self) -> bool {
        !self.length.is_zero()
    }

    pub(super) fn declines(&self, partition: &str) -> bool {
        self.declined.contains_key(partition)
    }

    pub(super) fn decline(&mut self, partition: &str, now: Duration) {
        if !self.is_active() {
            self.began = now;
            self.length = COOLDOWN_MIN;
        }
        self.trial.take_if(|trial| trial.as_str() == partition);
        self.declined.insert(partition.to_owned(), now);
    }

    /// Takes back the partitions that are due.
    pub(super) fn advance(&mut self, share: &Share, now: Duration) {
        self.declined.retain(|name, failed| !share.active.contains(name) || now < *failed + RECOVERED_AFTER);
        if now < self.began + self.length {
            return;
        }
        if self.declined.is_empty() {
            *self = Self::default();
            return;
        }
        // A partition that would not return to this replica proves nothing as a trial.
        self.declined.retain(|name, _| share.eligible.contains(name));
        if self.trial.is_some() {
            self.declined.retain(|_, failed| *failed > self.began);
        }
        self.trial = self.declined.iter().min_by_key(|(_, failed)| **failed).map(|(name, _)| name.clone());
        if let Some(trial) = &self.trial {
            self.declined.remove(trial);
        }
        self.began = now;
        self.length = COOLDOWN_MAX.min(self.length * 2);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NAMES: [&str; 3] = ["a", "b", "c"];

    /// Returns when each partition is taken back during 1,500 s, and whether a cooldown is still active afterwards.
    fn returns(has_substitute: bool, fails: impl Fn(&str, u64) -> bool) -> (String, bool) {
        let mut cooldown = Cooldown::default();
        let mut returns = Vec::new();
        let mut share = Share { eligible: NAMES.map(String::from).into(), ..Share::default() };
        for second in 0..1500 {
            let now = Duration::from_secs(second);
            share.active = share.eligible.clone();
            share.active.retain(|name| !has_substitute || !cooldown.declines(name));
            let before: Vec<_> = NAMES.into_iter().filter(|name| cooldown.declines(name)).collect();
            cooldown.advance(&share, now);
            returns.extend(before.iter().filter(|name| !cooldown.declines(name)).map(|name| format!("{name}{second}")));
            share.active.iter().filter(|name| fails(name, second)).for_each(|name| cooldown.decline(name, now));
        }
        (returns.join(" "), cooldown.is_active())
    }

    #[test]
    fn broken_replica_tries_one_partition_at_growing_intervals() {
        assert_eq!(returns(true, |_, _| true), ("a30 b90 c210 a450 b930 c1410".to_owned(), true));
    }

    #[test]
    fn recovered_replica_takes_everything_back_after_a_trial() {
        assert_eq!(returns(true, |_, second| second < 10), ("a30 b90 c90".to_owned(), false));
    }

    #[test]
    fn partition_with_bad_data_does_not_keep_the_others_away() {
        let (returns, _) = returns(true, |name, second| name == "a" || second < 10);

        assert_eq!(returns, "a30 b90 a210 c210 a450 a930 a1410");
    }

    #[test]
    fn partitions_that_recover_without_a_substitute_need_no_trial() {
        assert_eq!(returns(false, |_, second| second <= 10), ("a25 b25 c25".to_owned(), false));
    }
}
