//! Suggests the key that an application reads for an unused one that looks misspelled.

use std::collections::BTreeMap;

use strsim::osa_distance;

use super::{key::Key, usage::Usage};

/// The last suggestions, and the keys that they were found for. A search compares each unused key with each bound one.
#[derive(Default)]
pub(super) struct Suggestions {
    unused: Vec<String>,
    /// The keys as they are written, by their normalized form.
    bound: BTreeMap<String, String>,
    nearest: BTreeMap<String, String>,
}

impl Suggestions {
    /// Returns the nearest bound key of each unused one that has one. Searches only if either set of keys has changed.
    pub(super) fn find(&mut self, unused: &[String], usage: &Usage) -> BTreeMap<String, String> {
        let bound = if unused.is_empty() { BTreeMap::new() } else { usage.bound_keys() };
        if self.unused != unused || self.bound != bound {
            let nearest = unused.iter().filter_map(|key| Some((key.clone(), nearest(key, &bound)?.clone()))).collect();
            *self = Self { unused: unused.to_vec(), bound, nearest };
        }
        self.nearest.clone()
    }
}

/// Finds the nearest bound key that differs from `key` in at most a quarter of its characters.
fn nearest<'a>(key: &str, bound: &'a BTreeMap<String, String>) -> Option<&'a String> {
    let letters = Key::parse(key).to_string();
    // Such a key is spelled correctly, and is meant for another tenant or shard.
    if bound.keys().any(|other| without_numbers(other).eq(without_numbers(&letters))) {
        return None;
    }
    let distance_max = letters.len().div_ceil(4);
    let similar = bound.iter().filter(|(other, _)| other.len().abs_diff(letters.len()) <= distance_max);
    let (distance, written) = similar.map(|(other, written)| (osa_distance(other, &letters), written)).min()?;
    (distance <= distance_max).then_some(written)
}

/// Returns the characters of `key`, with a zero in place of each number.
fn without_numbers(key: &str) -> impl Iterator<Item = u8> {
    let runs = key.as_bytes().chunk_by(|a, b| a.is_ascii_digit() && b.is_ascii_digit());
    runs.map(|run| if run[0].is_ascii_digit() { b'0' } else { run[0] })
}
