//! The keys of a zoo.cfg that set timeouts, sizes and rate limits.

use quorate_sidecar::internal::limits;
use quorate_tree::Limits;

use super::{File, Layer, Problem, Property, ZooCfgError};

/// The minimum of `jute.maxbuffer`. Ordinary requests would exceed a lower limit.
const REQUEST_BYTES_MIN: u64 = 1024;
/// ZooKeeper's default `tickTime`.
const TICK_MS: u64 = 3_000;

impl File {
    /// Users raise `jute.maxbuffer` to store large nodes, so report that the node size limit still applies.
    pub(super) fn request_bytes_max(&mut self, notes: &mut Vec<String>) -> Result<Option<usize>, ZooCfgError> {
        let line = self.left.get("jute.maxbuffer").map(|property| property.line);
        let Some(given) = self.number("jute.maxbuffer")? else { return Ok(None) };
        if given < REQUEST_BYTES_MIN {
            let key = "jute.maxbuffer".into();
            let value = given.to_string();
            return Err(self.refuse(line, Problem::Value { key, value, wanted: "a size of at least 1024 bytes" }));
        }
        let taken = usize::try_from(given).unwrap_or(usize::MAX).min(limits::FRAME_BYTES_MAX);
        let node_bytes_max = Limits::DEFAULT.node_bytes_max;
        if given > node_bytes_max as u64 {
            notes.push(format!(
                "jute.maxbuffer={given}: requests are limited to {taken} bytes, but node data is still limited to \
                 {node_bytes_max} bytes"
            ));
        }
        Ok(Some(taken))
    }

    pub(super) fn tick_ms(&mut self, above: &Layer) -> Result<u64, ZooCfgError> {
        let range = (limits::TICK_MS_MIN, limits::TICK_MS_MAX);
        let given = self.number_within("tickTime", above.tick_ms, range)?;
        Ok(above.tick_ms.or(given).unwrap_or(TICK_MS))
    }

    pub(super) fn reap_period_ms(&mut self, above: &Layer) -> Result<Option<u64>, ZooCfgError> {
        let range = (limits::REAP_PERIOD_MS_MIN, limits::REAP_PERIOD_MS_MAX);
        self.number_within("znode.container.checkIntervalMs", above.reap_period_ms, range)
    }

    pub(super) fn session_timeouts(
        &mut self,
        tick_ms: u64,
        above: &Layer,
    ) -> Result<(Option<u64>, Option<u64>), ZooCfgError> {
        // In ZooKeeper, -1 means unset.
        for key in ["minSessionTimeout", "maxSessionTimeout"] {
            if self.left.get(key).is_some_and(|property| property.value == "-1") {
                self.left.remove(key);
            }
        }
        let floor = limits::SESSION_TIMEOUT_MS_MIN;
        let ceiling = limits::SESSION_TIMEOUT_MS_MAX;
        let line = self.left.get("minSessionTimeout").map(|property| property.line);
        let min = self.number_within("minSessionTimeout", above.session_timeout_min_ms, (floor, ceiling))?;
        let ticks = |n: u64| tick_ms.saturating_mul(n);
        let shortest = above.session_timeout_min_ms.or(min).unwrap_or(ticks(limits::SESSION_TICKS_MIN));
        let max = self.number_within("maxSessionTimeout", above.session_timeout_max_ms, (shortest, ceiling))?;
        let longest = above.session_timeout_max_ms.or(max).unwrap_or(ticks(limits::SESSION_TICKS_MAX));
        match min {
            Some(given) if given > longest => {
                let key = "minSessionTimeout".into();
                Err(self.refuse(line, Problem::OutOfRange { key, given, min: floor, max: longest }))
            }
            _ => Ok((min, max)),
        }
    }

    pub(super) fn connections_per_address(&mut self) -> Result<Option<usize>, ZooCfgError> {
        let is_negative = |property: &Property| property.value.parse::<i32>().is_ok_and(|max| max < 0);
        if self.left.get("maxClientCnxns").is_some_and(is_negative) {
            // Like 0, a negative value means unlimited.
            self.left.remove("maxClientCnxns");
            return Ok(Some(0));
        }
        Ok(self.number("maxClientCnxns")?.and_then(|max| usize::try_from(max).ok()))
    }

    /// Converts ZooKeeper's connection token bucket to a rate and a burst size. Zero tokens disable it.
    pub(super) fn session_rate(&mut self) -> Result<Option<(u32, u32)>, ZooCfgError> {
        let tokens = self.number("connection_throttle_tokens")?.unwrap_or(0);
        let every_ms = self.number("connection_throttle_fill_time")?.unwrap_or(1).max(1);
        let count = self.number("connection_throttle_fill_count")?.unwrap_or(1);
        // A rate or burst of zero would reject every client.
        let within = |number: u64, max: u32| u32::try_from(number).unwrap_or(max).clamp(1, max);
        let per_second = within(count.saturating_mul(1000) / every_ms, limits::SESSIONS_PER_SECOND_MAX);
        Ok((tokens > 0).then(|| (per_second, within(tokens, limits::SESSIONS_BURST_MAX))))
    }
}
