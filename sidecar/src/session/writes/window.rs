//! Limits the cost of a server's writes in flight to what keeps the ensemble busy.
//!
//! Writes in flight are in queues that all sessions share, so more of them only add latency. The right amount depends on
//! the network and the disks. The window therefore measures the latency at its smallest size, and grows until that has
//! risen by half. If no bystander would notice, it grows further, which saves the fixed cost of log entries.

use std::time::Duration;

use tokio::time::Instant;

/// The smallest window. It amortizes the fixed cost of a log entry.
const SIZE_MIN: usize = 128;
/// The target latency as a multiple of the baseline: next to a bystander, and without one.
const TARGET_SHARED: f64 = 1.5;
const TARGET_ALONE: f64 = 8.0;
/// The target for large writes next to a bystander. Few of them fill a window, so their latency varies more, and their
/// own sessions can look like bystanders.
const TARGET_SHARED_LARGE: f64 = 2.0;
/// The baseline is measured again after this many multiples of itself.
const BASELINE_LIFETIME: u32 = 200;

#[derive(Debug)]
pub(super) struct Window {
    size: usize,
    size_max: usize,
    in_flight: usize,
    /// The latency at the smallest size, and when it was measured.
    baseline: Option<(Duration, Instant)>,
    is_sampling: bool,
    /// Whether a write since the last sample has cost more than the minimum.
    has_large_write: bool,
    /// Whether a bystander has written recently.
    has_bystander: bool,
    /// Whether the sample in flight was taken before the window shrank for a bystander.
    is_sample_outdated: bool,
}

impl Window {
    pub(super) fn new(size_max: usize) -> Self {
        Self {
            size: SIZE_MIN,
            size_max: size_max.max(SIZE_MIN),
            in_flight: 0,
            baseline: None,
            is_sampling: false,
            has_large_write: false,
            has_bystander: true,
            is_sample_outdated: false,
        }
    }

    /// Returns to the smallest size when a bystander appears. A large window may never fill, and so get no sample.
    pub(super) fn set_bystander(&mut self, has_bystander: bool) {
        if has_bystander && !self.has_bystander {
            self.size = SIZE_MIN;
            self.is_sample_outdated = self.is_sampling;
        }
        self.has_bystander = has_bystander;
    }

    /// Whether one more write of any cost may be proposed.
    pub(super) fn is_open(&self) -> bool {
        self.in_flight < self.size
    }

    /// Counts a write. Returns whether the caller must report its latency to [`Self::sample`].
    pub(super) fn acquire(&mut self, cost: usize) -> bool {
        self.in_flight += cost;
        self.has_large_write |= cost > 1;
        !self.is_open() && !std::mem::replace(&mut self.is_sampling, true)
    }

    pub(super) fn release(&mut self, cost: usize) {
        self.in_flight -= cost;
    }

    /// Adjusts the size to the latency of a write that filled the window.
    pub(super) fn sample(&mut self, latency: Duration, now: Instant) {
        self.is_sampling = false;
        if std::mem::take(&mut self.is_sample_outdated) {
            return;
        }
        let latency = latency.max(Duration::from_micros(1));
        let (baseline, measured_at) = match self.baseline {
            Some((baseline, at)) if self.size > SIZE_MIN => (baseline.min(latency), at),
            _ => (latency, now),
        };
        let shared = if std::mem::take(&mut self.has_large_write) { TARGET_SHARED_LARGE } else { TARGET_SHARED };
        let target = if self.has_bystander { shared } else { TARGET_ALONE };
        let factor = (target * baseline.div_duration_f64(latency)).max(0.75);
        let is_stale = now - measured_at > baseline * BASELINE_LIFETIME;
        let size = if is_stale { SIZE_MIN } else { (self.size as f64 * factor) as usize };
        self.size = size.clamp(SIZE_MIN, self.size_max);
        self.baseline = Some((baseline, measured_at));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The size after one round trip, which takes `fixed_us` plus 15 µs per write.
    fn next_size(window: &mut Window, now: &mut Instant, fixed_us: u64) -> usize {
        let latency = Duration::from_micros(fixed_us + 15 * window.size as u64);
        *now += latency;
        window.sample(latency, *now);
        window.size
    }

    fn mean_size(window: &mut Window, now: &mut Instant, fixed_us: u64) -> usize {
        (0..10_000).map(|_| next_size(window, now, fixed_us)).sum::<usize>() / 10_000
    }

    #[test]
    fn window_follows_the_round_trip_to_the_quorum() {
        let mut window = Window::new(8192);
        let mut now = Instant::now();

        assert!(mean_size(&mut window, &mut now, 500) < 2 * SIZE_MIN);
        // At 15 µs each, about 2,700 writes add half of this round trip.
        assert!((2500..3000).contains(&mean_size(&mut window, &mut now, 80_000)));
        assert!(mean_size(&mut window, &mut now, 500) < 6 * SIZE_MIN);
    }

    #[test]
    fn window_grows_further_without_a_bystander() {
        let mut now = Instant::now();
        let shared = mean_size(&mut Window::new(8192), &mut now, 500);
        let mut window = Window::new(8192);
        window.set_bystander(false);

        assert!(mean_size(&mut window, &mut now, 500) > 2 * shared);
    }

    #[test]
    fn window_of_large_writes_grows_although_their_latency_varies() {
        let mut window = Window::new(8192);
        let mut now = Instant::now();

        for latency_ms in [100, 180, 180, 180].repeat(5) {
            while !window.acquire(50) {}
            window.release(window.in_flight);
            let latency = Duration::from_millis(latency_ms);
            now += latency;
            window.sample(latency, now);
        }

        assert!(window.size > 8 * SIZE_MIN, "{}", window.size);
    }

    #[test]
    fn window_shrinks_without_a_sample_when_a_bystander_appears() {
        let mut now = Instant::now();
        let mut window = Window::new(8192);
        window.set_bystander(false);
        for _ in 0..5 {
            next_size(&mut window, &mut now, 500);
        }
        assert!(window.acquire(window.size), "the write that fills the window is sampled");

        window.set_bystander(true);
        assert_eq!(window.size, SIZE_MIN);

        // The latency of the large window must not become the baseline.
        let baseline = window.baseline;
        window.sample(Duration::from_millis(30), now);
        assert_eq!((window.size, window.baseline), (SIZE_MIN, baseline));
    }
}
