//! A sorted list of endpoints whose versions share memory.
//!
//! The list consists of chunks. A change copies one chunk and the array of chunks, and a comparison skips the chunks that
//! two versions share. Unlike a search tree, it finds an endpoint by its index with a lookup table, and by its weight with two
//! binary searches in flat arrays, which every pick does.

use std::{
    cmp::Ordering,
    collections::BTreeMap,
    sync::{Arc, OnceLock},
};

use super::{
    Endpoint,
    weights::{ListWeights, Weights},
};

/// A larger chunk is split. Neighbors that together fill no more than half of it are merged.
const CHUNK_LEN_MAX: usize = 128;
/// The number of indexes that share an entry of the lookup table.
const STRIDE: usize = CHUNK_LEN_MAX / 2;

/// Endpoints, sorted by the names of their nodes.
#[derive(Debug, Clone, Default)]
pub(crate) struct EndpointList {
    /// Each chunk with the index of its first endpoint. No chunk is empty.
    chunks: Vec<(usize, Arc<Chunk>)>,
    /// The chunk of each index that is a multiple of [`STRIDE`]. Built by the first lookup after a change.
    lookup: OnceLock<Vec<usize>>,
}

#[derive(Debug, Default)]
struct Chunk {
    endpoints: Vec<Arc<Endpoint>>,
    weights: OnceLock<Arc<Weights>>,
    /// By the name of the zone in lower case.
    zones: OnceLock<Vec<(String, Arc<Weights>)>>,
}

/// The endpoint of one node in an older and a newer list.
pub(crate) type Difference<'a> = (Option<&'a Arc<Endpoint>>, Option<&'a Arc<Endpoint>>);

impl EndpointList {
    pub(crate) fn len(&self) -> usize {
        self.chunks.last().map_or(0, |(start, chunk)| start + chunk.endpoints.len())
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.chunks.is_empty()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Arc<Endpoint>> {
        self.chunks.iter().flat_map(|(_, chunk)| &chunk.endpoints)
    }

    /// Panics if `index` is out of bounds.
    #[inline]
    pub(crate) fn at(&self, index: usize) -> &Arc<Endpoint> {
        let first = self.lookup.get_or_init(|| self.lookup_table())[index / STRIDE];
        let found = self.chunks[first..].iter().find_map(|(start, chunk)| chunk.endpoints.get(index - start));
        found.expect("the index is less than the length")
    }

    fn lookup_table(&self) -> Vec<usize> {
        let mut table = Vec::new();
        for (position, (start, chunk)) in self.chunks.iter().enumerate() {
            table.resize((start + chunk.endpoints.len()).div_ceil(STRIDE), position);
        }
        table
    }

    pub(crate) fn get(&self, node: &str) -> Option<&Arc<Endpoint>> {
        let (chunk, offset) = self.search(node)?;
        Some(&self.chunks[chunk].1.endpoints[offset.ok()?])
    }

    /// Adds an endpoint, or replaces the one with the same node.
    pub(crate) fn insert(&mut self, endpoint: Arc<Endpoint>) {
        let Some((chunk, offset)) = self.search(endpoint.node()) else {
            self.chunks.push((0, Chunk::of(vec![endpoint])));
            return self.renumber();
        };
        let endpoints = self.edit(chunk);
        match offset {
            Ok(offset) => endpoints[offset] = endpoint,
            Err(offset) => endpoints.insert(offset, endpoint),
        }
        if endpoints.len() > CHUNK_LEN_MAX {
            let upper = endpoints.split_off(CHUNK_LEN_MAX / 2);
            endpoints.shrink_to_fit();
            self.chunks.insert(chunk + 1, (0, Chunk::of(upper)));
        }
        self.renumber();
    }

    pub(crate) fn remove(&mut self, node: &str) -> Option<Arc<Endpoint>> {
        let (chunk, offset) = self.search(node)?;
        let offset = offset.ok()?;
        let removed = self.edit(chunk).remove(offset);
        let len = self.chunks[chunk].1.endpoints.len();
        if len == 0 {
            self.chunks.remove(chunk);
        } else if self.chunks.get(chunk + 1).is_some_and(|(_, next)| len + next.endpoints.len() <= CHUNK_LEN_MAX / 2) {
            let (_, next) = self.chunks.remove(chunk + 1);
            self.edit(chunk).extend_from_slice(&next.endpoints);
        }
        self.renumber();
        Some(removed)
    }

    /// The nodes whose endpoints differ between `older` and this list, in order.
    pub(crate) fn differences<'a>(&'a self, older: &'a Self) -> Vec<Difference<'a>> {
        let mut old = Cursor::new(older);
        let mut new = Cursor::new(self);
        let mut differences = Vec::new();
        loop {
            while let (Some(a), Some(b)) = (old.whole_chunk(), new.whole_chunk())
                && Arc::ptr_eq(a, b)
            {
                old.chunks = &old.chunks[1..];
                new.chunks = &new.chunks[1..];
            }
            let order = match (old.peek(), new.peek()) {
                (None, None) => return differences,
                (Some(_), None) => Ordering::Less,
                (None, Some(_)) => Ordering::Greater,
                (Some(a), Some(b)) if Arc::ptr_eq(a, b) => {
                    old.next();
                    new.next();
                    continue;
                }
                (Some(a), Some(b)) => a.node().cmp(b.node()),
            };
            differences.push((order.is_le().then(|| old.next()), order.is_ge().then(|| new.next())));
        }
    }

    pub(crate) fn weights(&self) -> ListWeights {
        let mut weights = ListWeights::default();
        self.chunks.iter().for_each(|(start, chunk)| weights.push(*start, chunk.weights()));
        weights
    }

    /// The weights of each zone, by its name in lower case.
    pub(crate) fn zones(&self) -> BTreeMap<&str, ListWeights> {
        let mut zones: BTreeMap<&str, ListWeights> = BTreeMap::new();
        for (start, chunk) in &self.chunks {
            chunk.zones().iter().for_each(|(zone, weights)| zones.entry(zone).or_default().push(*start, weights));
        }
        zones
    }

    /// The chunk that `node` belongs in, and the result of searching it. `None` if the list is empty.
    fn search(&self, node: &str) -> Option<(usize, Result<usize, usize>)> {
        let chunk = self.chunks.partition_point(|(_, chunk)| chunk.endpoints[0].node() <= node).saturating_sub(1);
        Some((chunk, self.chunks.get(chunk)?.1.endpoints.binary_search_by(|endpoint| endpoint.node().cmp(node))))
    }

    /// Makes a chunk exclusive to this list, and discards what was derived from it.
    fn edit(&mut self, chunk: usize) -> &mut Vec<Arc<Endpoint>> {
        let chunk = &mut self.chunks[chunk].1;
        if Arc::get_mut(chunk).is_none() {
            *chunk = Chunk::of(chunk.endpoints.clone());
        }
        let chunk = Arc::get_mut(chunk).expect("the chunk is not shared");
        (chunk.weights, chunk.zones) = Default::default();
        &mut chunk.endpoints
    }

    fn renumber(&mut self) {
        self.lookup.take();
        let mut next = 0;
        for (start, chunk) in &mut self.chunks {
            *start = next;
            next += chunk.endpoints.len();
        }
    }
}

impl FromIterator<Arc<Endpoint>> for EndpointList {
    fn from_iter<I: IntoIterator<Item = Arc<Endpoint>>>(endpoints: I) -> Self {
        let mut list = Self::default();
        endpoints.into_iter().for_each(|endpoint| list.insert(endpoint));
        list
    }
}

impl Chunk {
    fn of(endpoints: Vec<Arc<Endpoint>>) -> Arc<Self> {
        Arc::new(Self { endpoints, ..Self::default() })
    }

    fn weights(&self) -> &Arc<Weights> {
        self.weights.get_or_init(|| Arc::new(self.endpoints.iter().map(|one| one.weight).enumerate().collect()))
    }

    fn zones(&self) -> &[(String, Arc<Weights>)] {
        self.zones.get_or_init(|| {
            let mut zones: Vec<(String, Weights)> = Vec::new();
            for (offset, endpoint) in self.endpoints.iter().enumerate() {
                let Some(name) = endpoint.instance.zone() else { continue };
                let zone = zones.iter().position(|(zone, _)| zone.eq_ignore_ascii_case(name)).unwrap_or_else(|| {
                    zones.push((name.to_ascii_lowercase(), Weights::default()));
                    zones.len() - 1
                });
                zones[zone].1.push(offset, endpoint.weight);
            }
            zones.into_iter().map(|(zone, weights)| (zone, Arc::new(weights))).collect()
        })
    }
}

struct Cursor<'a> {
    chunks: &'a [(usize, Arc<Chunk>)],
    offset: usize,
}

impl<'a> Cursor<'a> {
    fn new(list: &'a EndpointList) -> Self {
        Self { chunks: &list.chunks, offset: 0 }
    }

    /// The current chunk, if the cursor is at its start.
    fn whole_chunk(&self) -> Option<&'a Arc<Chunk>> {
        self.chunks.first().filter(|_| self.offset == 0).map(|(_, chunk)| chunk)
    }

    fn peek(&self) -> Option<&'a Arc<Endpoint>> {
        self.chunks.first().map(|(_, chunk)| &chunk.endpoints[self.offset])
    }

    fn next(&mut self) -> &'a Arc<Endpoint> {
        let endpoints = &self.chunks[0].1.endpoints;
        let endpoint = &endpoints[self.offset];
        self.offset += 1;
        if self.offset == endpoints.len() {
            self.chunks = &self.chunks[1..];
            self.offset = 0;
        }
        endpoint
    }
}

#[cfg(test)]
mod tests {
    use std::collections::{BTreeMap, BTreeSet};

    use super::*;
    use crate::discovery::Instance;

    fn endpoint(n: u32) -> Arc<Endpoint> {
        let instance = Instance::builder("a").id(format!("{n:04}")).weight(1 + n % 3).zone(["A", "b"][n as usize % 2]);
        Endpoint::of(instance, &Arc::default())
    }

    #[test]
    fn list_matches_a_sorted_map_while_it_grows_and_shrinks() {
        let mut random = fastrand::Rng::with_seed(7);
        let mut list = EndpointList::default();
        let mut model = BTreeMap::new();
        for round in 0..120 {
            let older = list.clone();
            let old_model = model.clone();
            for _ in 0..random.usize(..100) {
                let endpoint = endpoint(random.u32(..700));
                if random.u8(..10) < if round < 40 { 8 } else { 1 } {
                    model.insert(endpoint.node().to_owned(), Arc::as_ptr(&endpoint));
                    list.insert(endpoint);
                } else {
                    assert_eq!(list.remove(endpoint.node()).as_ref().map(Arc::as_ptr), model.remove(endpoint.node()));
                }
            }

            assert!((0..list.len()).map(|index| Arc::as_ptr(list.at(index))).eq(model.values().copied()));
            assert!(older.iter().map(Arc::as_ptr).eq(old_model.values().copied()));
            let nodes: BTreeSet<_> = model.keys().chain(old_model.keys()).collect();
            let expected = nodes.iter().map(|node| (old_model.get(*node).copied(), model.get(*node).copied()));
            let found = list.differences(&older).into_iter().map(|(a, b)| (a.map(Arc::as_ptr), b.map(Arc::as_ptr)));
            assert!(found.eq(expected.filter(|(old, new)| old != new)));
        }
    }

    #[test]
    fn a_change_copies_one_chunk() {
        let older: EndpointList = (0..5000).map(endpoint).collect();
        let mut newer = older.clone();

        newer.insert(endpoint(2500));

        let copied = newer.chunks.iter().zip(&older.chunks).filter(|(new, old)| !Arc::ptr_eq(&new.1, &old.1));
        assert_eq!(copied.count(), 1);
    }

    #[test]
    fn draws_follow_the_weights_across_chunks() {
        let mut list: EndpointList = (0..500).map(endpoint).collect();
        // Fills the caches of the chunks, which the removal must discard.
        drop((list.weights(), list.zones()));
        list.remove("0250");

        for (weights, zone) in [(&list.weights(), None), (&list.zones()["a"], Some("A"))] {
            let is_in = |endpoint: &&Arc<Endpoint>| zone.is_none() || endpoint.instance.zone() == zone;
            let expected: Vec<_> =
                list.iter().filter(is_in).flat_map(|one| vec![one.node(); one.weight as usize]).collect();
            let draw = |n: usize| list.at(weights.at((n as f64 + 0.5) / expected.len() as f64).index).node();
            assert_eq!((0..expected.len()).map(draw).collect::<Vec<_>>(), expected);
        }
    }
}
