//! The observers that replicate directly from this server. The number of slots limits the load on it, and further
//! observers use relays.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// So many relays are named to who finds no slot.
pub(crate) const RELAYS_NAMED: usize = 3;

/// The slots, by the process that has each.
#[derive(Debug, Default)]
pub(crate) struct Slots(Mutex<BTreeMap<u64, Arc<Slot>>>);

/// What the two streams of one observer share.
#[derive(Debug, Default)]
pub(crate) struct Slot {
    /// Where it feeds others.
    relay: Option<String>,
    /// Somebody there waits for the log up to this index.
    pub(crate) awaited: watch::Sender<u64>,
    /// Ends both streams.
    pub(crate) end: CancellationToken,
}

impl Slots {
    pub(crate) fn taken(&self) -> usize {
        self.0.lock().values().filter(|slot| !slot.end.is_cancelled()).count()
    }

    /// Sends all observers away.
    pub(crate) fn dismiss_all(&self) {
        std::mem::take(&mut *self.0.lock()).values().for_each(|slot| slot.end.cancel());
    }

    pub(crate) fn get(&self, process: u64) -> Option<Arc<Slot>> {
        self.0.lock().get(&process).cloned()
    }

    /// Whether [`Self::take`] would give a slot; otherwise some relays to ask.
    pub(crate) fn offer(&self, process: u64, is_relay: bool, slots_max: usize) -> Result<(), Vec<String>> {
        let mut slots = self.0.lock();
        if slot_for(&mut slots, process, is_relay, slots_max).is_some() {
            return Ok(());
        }
        Err(slots.values().filter_map(|slot| slot.relay.clone()).choose_multiple(&mut rand::rng(), RELAYS_NAMED))
    }

    /// It is free again when its `end` is cancelled.
    pub(crate) fn take(&self, process: u64, relay: Option<String>, slots_max: usize) -> Option<Arc<Slot>> {
        let mut slots = self.0.lock();
        let vacated = slot_for(&mut slots, process, relay.is_some(), slots_max)?;
        if let Some(before) = slots.remove(&vacated) {
            before.end.cancel();
        }
        let slot = Arc::new(Slot { relay, ..Slot::default() });
        slots.insert(process, slot.clone());
        Some(slot)
    }
}

/// Whose slot a process gets: its own if there is room. A relay gets that of an observer that feeds nobody, which can follow the
/// relay then. Otherwise those that start first could keep all others out.
fn slot_for(slots: &mut BTreeMap<u64, Arc<Slot>>, process: u64, is_relay: bool, slots_max: usize) -> Option<u64> {
    slots.retain(|_, slot| !slot.end.is_cancelled());
    if slots.len() < slots_max || slots.contains_key(&process) {
        return Some(process);
    }
    slots.iter().find(|(_, slot)| is_relay && slot.relay.is_none()).map(|(other, _)| *other)
}

impl Slot {
    pub(crate) fn await_up_to(&self, index: u64) {
        self.awaited.send_if_modified(|awaited| std::mem::replace(awaited, index.max(*awaited)) < index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_displaces_who_feeds_nobody_and_is_named_to_it() {
        let slots = Slots::default();
        let leaf = slots.take(1, None, 1).unwrap();
        assert!(slots.take(2, None, 1).is_none());

        let relay = slots.take(3, Some("relay:7501".into()), 1).unwrap();

        assert!(leaf.end.is_cancelled());
        assert_eq!(slots.offer(1, false, 1), Err(vec!["relay:7501".into()]));
        assert!(slots.take(4, Some("other:7501".into()), 1).is_none());
        relay.end.cancel();
        assert_eq!((slots.taken(), slots.offer(1, false, 1)), (0, Ok(())));
    }
}
