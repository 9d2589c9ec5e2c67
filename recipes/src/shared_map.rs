//! A persistent ordered map, so that a snapshot can be published after each change without copying it.
//!
//! The map is a weight-balanced binary tree whose nodes are shared between clones. A change copies only the path to
//! its entry, and [`SharedMap::diff`] skips the subtrees that two maps share.

use std::{borrow::Borrow, cmp::Ordering, fmt, sync::Arc};

/// An ordered map that is cloned in constant time. Keys and values should be cheap to clone.
pub(crate) struct SharedMap<K, V>(Option<Arc<Node<K, V>>>);

#[derive(Clone)]
struct Node<K, V> {
    key: K,
    value: V,
    /// The smaller and the larger keys.
    children: [SharedMap<K, V>; 2],
    len: usize,
}

impl<K, V> SharedMap<K, V> {
    pub(crate) fn len(&self) -> usize {
        self.0.as_ref().map_or(0, |node| node.len)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        let mut node = self.0.as_deref()?;
        loop {
            match key.cmp(node.key.borrow()) {
                Ordering::Equal => return Some(&node.value),
                order => node = node.children[usize::from(order.is_gt())].0.as_deref()?,
            }
        }
    }

    pub(crate) fn iter(&self) -> Iter<'_, K, V> {
        let mut iter = Iter(Vec::new());
        iter.push(self);
        iter
    }

    /// The entries whose keys are not smaller than `first`.
    pub(crate) fn iter_from<Q: Ord + ?Sized>(&self, first: &Q) -> Iter<'_, K, V>
    where
        K: Borrow<Q>,
    {
        let mut iter = Iter(Vec::new());
        let mut tree = self;
        while let Some(node) = tree.0.as_deref() {
            let is_skipped = node.key.borrow() < first;
            if !is_skipped {
                iter.push(&node.children[1]);
                iter.0.push(Pending::Entry(node));
            }
            tree = &node.children[usize::from(is_skipped)];
        }
        iter
    }

    pub(crate) fn values(&self) -> impl Iterator<Item = &V> {
        self.iter().map(|(_, value)| value)
    }

    /// The keys whose values differ, in order, each with its value in `old` and in this map. If one map was derived
    /// from the other, the cost depends on the number of changes.
    pub(crate) fn diff<'a>(&'a self, old: &'a Self) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)>
    where
        K: Ord,
        V: PartialEq,
    {
        let mut old = old.iter();
        let mut new = self.iter();
        std::iter::from_fn(move || {
            loop {
                let order = match (old.0.last(), new.0.last()) {
                    (None, None) => return None,
                    (Some(Pending::Tree(a)), Some(Pending::Tree(b))) => {
                        if std::ptr::eq(*a, *b) {
                            old.0.pop();
                            new.0.pop();
                        } else if a.len >= b.len {
                            old.expand();
                        } else {
                            new.expand();
                        }
                        continue;
                    }
                    (Some(Pending::Tree(_)), _) => {
                        old.expand();
                        continue;
                    }
                    (_, Some(Pending::Tree(_))) => {
                        new.expand();
                        continue;
                    }
                    (Some(Pending::Entry(a)), Some(Pending::Entry(b))) => a.key.cmp(&b.key),
                    (Some(_), None) => Ordering::Less,
                    (None, Some(_)) => Ordering::Greater,
                };
                let before = if order.is_le() { old.next() } else { None };
                let after = if order.is_ge() { new.next() } else { None };
                let (key, _) = after.or(before)?;
                let before = before.map(|(_, value)| value);
                let after = after.map(|(_, value)| value);
                if before != after {
                    return Some((key, before, after));
                }
            }
        })
    }
}

impl<K: Ord + Clone, V: Clone> SharedMap<K, V> {
    /// Returns the previous value, if any.
    pub(crate) fn insert(&mut self, key: K, value: V) -> Option<V> {
        let Some(node) = self.0.as_mut().map(Arc::make_mut) else {
            self.0 = Some(Arc::new(Node { key, value, children: [Self(None), Self(None)], len: 1 }));
            return None;
        };
        let previous = match key.cmp(&node.key) {
            Ordering::Equal => return Some(std::mem::replace(&mut node.value, value)),
            order => node.children[usize::from(order.is_gt())].insert(key, value),
        };
        self.rebalance();
        previous
    }

    pub(crate) fn remove<Q: Ord + ?Sized>(&mut self, key: &Q) -> Option<V>
    where
        K: Borrow<Q>,
    {
        let node = Arc::make_mut(self.0.as_mut()?);
        let removed = match key.cmp(node.key.borrow()) {
            Ordering::Equal => match node.children[1].pop_first() {
                Some((key, value)) => {
                    node.key = key;
                    Some(std::mem::replace(&mut node.value, value))
                }
                None => return Some(self.replace_root_with_child(0).1),
            },
            order => node.children[usize::from(order.is_gt())].remove(key),
        };
        self.rebalance();
        removed
    }

    fn pop_first(&mut self) -> Option<(K, V)> {
        let Some(first) = Arc::make_mut(self.0.as_mut()?).children[0].pop_first() else {
            return Some(self.replace_root_with_child(1));
        };
        self.rebalance();
        Some(first)
    }

    /// Removes a root whose other child is empty.
    fn replace_root_with_child(&mut self, side: usize) -> (K, V) {
        let mut root = Arc::unwrap_or_clone(self.0.take().expect("the caller has found the root"));
        *self = std::mem::take(&mut root.children[side]);
        (root.key, root.value)
    }

    fn root_mut(&mut self) -> &mut Node<K, V> {
        Arc::make_mut(self.0.as_mut().expect("only trees with entries are rebalanced"))
    }

    /// Restores the length and the balance after a child has gained or lost one entry. The factors 3 and 2 are the only
    /// integers for which one single or double rotation is always enough.
    fn rebalance(&mut self) {
        let weight = |tree: &Self| tree.len() + 1;
        let root = self.root_mut();
        root.count();
        let heavy = usize::from(root.children[1].len() > root.children[0].len());
        if weight(&root.children[heavy]) > 3 * weight(&root.children[1 - heavy]) {
            let below = &root.children[heavy].root_mut().children;
            if weight(&below[1 - heavy]) >= 2 * weight(&below[heavy]) {
                root.children[heavy].rotate(1 - heavy);
            }
            self.rotate(heavy);
        }
    }

    /// Makes the child on this side the root.
    fn rotate(&mut self, side: usize) {
        let root = self.root_mut();
        let mut child = std::mem::take(&mut root.children[side]);
        let new_root = child.root_mut();
        root.children[side] = std::mem::take(&mut new_root.children[1 - side]);
        root.count();
        new_root.children[1 - side] = std::mem::take(self);
        new_root.count();
        *self = child;
    }
}

impl<K, V> Node<K, V> {
    fn count(&mut self) {
        self.len = self.children[0].len() + 1 + self.children[1].len();
    }
}

/// The entries of a map in key order. The next one is on top of the stack.
pub(crate) struct Iter<'a, K, V>(Vec<Pending<'a, K, V>>);

enum Pending<'a, K, V> {
    /// A node with its children.
    Tree(&'a Node<K, V>),
    /// Only the entry of a node.
    Entry(&'a Node<K, V>),
}

impl<'a, K, V> Iter<'a, K, V> {
    fn push(&mut self, tree: &'a SharedMap<K, V>) {
        self.0.extend(tree.0.as_deref().map(Pending::Tree));
    }

    /// Pops the top of the stack. Returns it if it is an entry, and otherwise pushes its parts.
    fn expand(&mut self) -> Option<(&'a K, &'a V)> {
        match self.0.pop()? {
            Pending::Entry(node) => Some((&node.key, &node.value)),
            Pending::Tree(node) => {
                self.push(&node.children[1]);
                self.0.push(Pending::Entry(node));
                self.push(&node.children[0]);
                None
            }
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        while !self.0.is_empty() {
            if let Some(entry) = self.expand() {
                return Some(entry);
            }
        }
        None
    }
}

impl<K, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        Self(None)
    }
}

impl<K, V> Clone for SharedMap<K, V> {
    fn clone(&self) -> Self {
        Self(self.0.clone())
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for SharedMap<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: Ord + Clone, V: Clone> Extend<(K, V)> for SharedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        for (key, value) in entries {
            self.insert(key, value);
        }
    }
}

impl<K: Ord + Clone, V: Clone> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = Self::default();
        map.extend(entries);
        map
    }
}

#[cfg(test)]
mod tests {
    use std::{cell::Cell, collections::BTreeMap};

    use super::*;

    fn assert_balanced(map: &SharedMap<u16, u8>) {
        let Some(node) = &map.0 else { return };
        let [left, right] = [0, 1].map(|side| node.children[side].len() + 1);
        assert!(left <= 3 * right && right <= 3 * left && node.len == left + right - 1);
        node.children.iter().for_each(assert_balanced);
    }

    #[test]
    fn behaves_like_a_btree_map_and_leaves_clones_unchanged() {
        let mut rng = fastrand::Rng::with_seed(1);
        let mut map = SharedMap::default();
        let mut model = BTreeMap::new();
        for _ in 0..500 {
            let old = map.clone();
            let old_model = model.clone();
            for _ in 0..rng.usize(..12) {
                let key = rng.u16(..200);
                let value = rng.u8(..3);
                match rng.bool() {
                    true => assert_eq!(map.insert(key, value), model.insert(key, value)),
                    false => assert_eq!(map.remove(&key), model.remove(&key)),
                }
            }

            assert_balanced(&map);
            assert!(map.iter().eq(&model) && old.iter().eq(&old_model));
            let key = rng.u16(..200);
            assert_eq!(map.get(&key), model.get(&key));
            assert!(map.iter_from(&key).eq(model.range(key..)));
            let expected = (0..200).map(|key| (key, old_model.get(&key), model.get(&key)));
            let expected = expected.filter(|(_, before, after)| before != after);
            assert!(map.diff(&old).map(|(key, before, after)| (*key, before, after)).eq(expected));
        }
    }

    #[test]
    fn a_diff_skips_shared_subtrees() {
        #[derive(Clone)]
        struct Counted<'a>(&'a Cell<usize>);
        impl PartialEq for Counted<'_> {
            fn eq(&self, _: &Self) -> bool {
                self.0.set(self.0.get() + 1);
                true
            }
        }
        let comparisons = Cell::new(0);
        let mut map: SharedMap<_, _> = (0..10_000).map(|key| (key * 2, Counted(&comparisons))).collect();

        for key in (0..20_000).step_by(37) {
            let old = map.clone();
            if map.remove(&key).is_none() {
                map.insert(key, Counted(&comparisons));
            }

            assert_eq!(map.diff(&old).count(), 1);
            assert!(comparisons.take() < 100);
        }
    }
}
