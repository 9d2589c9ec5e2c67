//! The observers that follow this sidecar directly. There are few places, so that its cost has a bound; the others follow relays.

use std::{collections::BTreeMap, sync::Arc};

use parking_lot::Mutex;
use rand::seq::IteratorRandom;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// So many relays are named to who finds no place.
pub(crate) const RELAYS_NAMED: usize = 3;

/// The places, by the process that has each.
#[derive(Debug, Default)]
pub(crate) struct Places(Mutex<BTreeMap<u64, Arc<Place>>>);

/// What the two streams of one observer share.
#[derive(Debug, Default)]
pub(super) struct Place {
    /// Where it feeds others.
    relay: Option<String>,
    /// Somebody there waits for the log up to this index.
    pub(super) awaited: watch::Sender<u64>,
    /// Ends both streams.
    pub(super) end: CancellationToken,
}

impl Places {
    pub(crate) fn taken(&self) -> usize {
        self.0.lock().values().filter(|place| !place.end.is_cancelled()).count()
    }

    /// Sends all observers away.
    pub(crate) fn dismiss_all(&self) {
        std::mem::take(&mut *self.0.lock()).values().for_each(|place| place.end.cancel());
    }

    pub(super) fn get(&self, process: u64) -> Option<Arc<Place>> {
        self.0.lock().get(&process).cloned()
    }

    /// Whether [`Self::take`] would give a place; otherwise some relays to ask.
    pub(super) fn offer(&self, process: u64, is_relay: bool, places_max: usize) -> Result<(), Vec<String>> {
        let mut places = self.0.lock();
        if place_for(&mut places, process, is_relay, places_max).is_some() {
            return Ok(());
        }
        Err(places.values().filter_map(|place| place.relay.clone()).choose_multiple(&mut rand::rng(), RELAYS_NAMED))
    }

    /// It is free again when its `end` is cancelled.
    pub(super) fn take(&self, process: u64, relay: Option<String>, places_max: usize) -> Option<Arc<Place>> {
        let mut places = self.0.lock();
        let vacated = place_for(&mut places, process, relay.is_some(), places_max)?;
        if let Some(before) = places.remove(&vacated) {
            before.end.cancel();
        }
        let place = Arc::new(Place { relay, ..Place::default() });
        places.insert(process, place.clone());
        Some(place)
    }
}

/// Whose place a process gets: its own if there is room. A relay gets that of an observer that feeds nobody, which can follow the
/// relay then. Otherwise those that start first could keep all others out.
fn place_for(places: &mut BTreeMap<u64, Arc<Place>>, process: u64, is_relay: bool, places_max: usize) -> Option<u64> {
    places.retain(|_, place| !place.end.is_cancelled());
    if places.len() < places_max || places.contains_key(&process) {
        return Some(process);
    }
    places.iter().find(|(_, place)| is_relay && place.relay.is_none()).map(|(other, _)| *other)
}

impl Place {
    pub(super) fn await_up_to(&self, index: u64) {
        self.awaited.send_if_modified(|awaited| std::mem::replace(awaited, index.max(*awaited)) < index);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_relay_displaces_who_feeds_nobody_and_is_named_to_it() {
        let places = Places::default();
        let leaf = places.take(1, None, 1).unwrap();
        assert!(places.take(2, None, 1).is_none());

        let relay = places.take(3, Some("relay:7501".into()), 1).unwrap();

        assert!(leaf.end.is_cancelled());
        assert_eq!(places.offer(1, false, 1), Err(vec!["relay:7501".into()]));
        assert!(places.take(4, Some("other:7501".into()), 1).is_none());
        relay.end.cancel();
        assert_eq!((places.taken(), places.offer(1, false, 1)), (0, Ok(())));
    }
}
