//! Prefix sums for drawing an instance in proportion to its weight.

use std::sync::Arc;

/// A drawn index and its weight.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Drawn {
    pub(crate) index: usize,
    pub(crate) weight: u64,
}

/// Indexes with weights.
#[derive(Debug, Default)]
pub(crate) struct Weights {
    indexes: Vec<usize>,
    /// The inclusive prefix sums of the weights.
    sums: Vec<u64>,
}

impl Weights {
    pub(super) fn push(&mut self, index: usize, weight: u32) {
        self.sums.push(total(&self.sums) + u64::from(weight));
        self.indexes.push(index);
    }

    pub(crate) fn len(&self) -> usize {
        self.indexes.len()
    }

    /// The index at this fraction, from 0 to 1, of the total weight. If all weights are zero, they count as equal.
    pub(crate) fn at(&self, fraction: f64) -> Drawn {
        match total(&self.sums) {
            0 => {
                Drawn { index: self.indexes[((fraction * self.len() as f64) as usize).min(self.len() - 1)], weight: 0 }
            }
            total => self.find((fraction * total as f64) as u64),
        }
    }

    fn find(&self, offset: u64) -> Drawn {
        let (found, before) = search(&self.sums, offset);
        Drawn { index: self.indexes[found], weight: self.sums[found] - before }
    }
}

impl FromIterator<(usize, u32)> for Weights {
    fn from_iter<I: IntoIterator<Item = (usize, u32)>>(entries: I) -> Self {
        let entries = entries.into_iter();
        let capacity = entries.size_hint().0;
        let mut weights = Self { indexes: Vec::with_capacity(capacity), sums: Vec::with_capacity(capacity) };
        entries.for_each(|(index, weight)| weights.push(index, weight));
        weights
    }
}

/// The weights of a whole list, made of those of its chunks.
#[derive(Debug, Default)]
pub(crate) struct ListWeights {
    /// The weights of each chunk, with the index at which it starts.
    chunks: Vec<(usize, Arc<Weights>)>,
    sums: Vec<u64>,
    len: usize,
}

impl ListWeights {
    pub(super) fn push(&mut self, start: usize, chunk: &Arc<Weights>) {
        self.sums.push(total(&self.sums) + total(&chunk.sums));
        self.chunks.push((start, chunk.clone()));
        self.len += chunk.len();
    }

    pub(crate) fn len(&self) -> usize {
        self.len
    }

    /// The index at this fraction, from 0 to 1, of the total weight.
    pub(crate) fn at(&self, fraction: f64) -> Drawn {
        let offset = (fraction * total(&self.sums) as f64) as u64;
        let (found, before) = search(&self.sums, offset);
        let (start, chunk) = &self.chunks[found];
        let drawn = chunk.find(offset - before);
        Drawn { index: start + drawn.index, ..drawn }
    }
}

fn total(sums: &[u64]) -> u64 {
    sums.last().copied().unwrap_or(0)
}

/// The position of the entry that covers `offset`, and the sum of the weights before it.
fn search(sums: &[u64], offset: u64) -> (usize, u64) {
    let found = sums.partition_point(|sum| *sum <= offset).min(sums.len() - 1);
    (found, total(&sums[..found]))
}
