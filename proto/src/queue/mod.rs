//! The rules for who blocks whom in the wait queue of a lock, election or semaphore. This is not a stable API.
//!
//! A server keeps a [`Queue`] up to date and answers from it. If a queue is too long to index, the server sends a
//! listing, from which the client builds one.
//!
//! | Contender | Granted when |
//! |---|---|
//! | Exclusive | It is first |
//! | Reader | Only readers are ahead |
//! | Waiter for one permit | It is first, or only such waiters are ahead and there is a free permit for each |
//! | Permit | It is within the limit |

mod label;
mod single;

use std::{
    cmp::Ordering,
    collections::{BTreeSet, HashMap, VecDeque},
    ops::Bound::{Included, Unbounded},
    sync::Arc,
};

pub use label::{Label, ONE_PERMIT, PREFIX, has_entry_id, has_prefix, is_of_recipe, is_unmistakable, prefix_of};
pub use single::{Role, Single};

use crate::v1::{Turn, TurnRequest, turn::State};

/// The child of a semaphore under which its waiters queue.
pub const WAITERS: &str = "locks";
/// The child of a semaphore that has its permits.
pub const LEASES: &str = "leases";
/// The most nodes that one contender has with the same prefix, and thus the most permits in one request.
pub const ENTRY_NODES_MAX: usize = 1000;

/// The children of one node, ordered so that a turn takes logarithmic time.
#[derive(Debug, Default)]
pub struct Queue {
    names: BTreeSet<Arc<str>>,
    /// The names of the single nodes, by their prefixes.
    singles: HashMap<Box<str>, Arc<str>>,
    /// The contenders of each [`Class`], sorted. They usually join at the back and leave at the front.
    classes: [VecDeque<Contender>; 4],
    /// The contenders of other client libraries.
    foreign: BTreeSet<(Label, Arc<str>)>,
}

/// A node in a queue. Nodes are ordered by sequence number and then by name, as in Curator's stable sort.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contender {
    name: Arc<str>,
    key_at: usize,
    class: Class,
    is_mutex: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Class {
    Exclusive,
    Reader,
    OnePermit,
    Permit,
}

impl Queue {
    pub fn new(names: impl IntoIterator<Item = impl AsRef<str>>) -> Self {
        let mut queue = Self::default();
        for name in names {
            for contender in queue.add_name(name.as_ref()) {
                queue.classes[contender.class as usize].push_back(contender);
            }
        }
        queue.classes.iter_mut().for_each(|class| class.make_contiguous().sort_unstable());
        queue
    }

    /// Whether no child is a contender.
    pub fn is_empty(&self) -> bool {
        self.classes.iter().all(VecDeque::is_empty)
    }

    /// The number of names, including those that are not contenders.
    pub fn name_count(&self) -> usize {
        self.names.len()
    }

    pub fn insert(&mut self, name: &str) {
        for contender in self.add_name(name) {
            let class = &mut self.classes[contender.class as usize];
            class.insert(class.partition_point(|other| *other < contender), contender);
        }
    }

    /// Removes a child, and returns it if it was a contender.
    pub fn remove(&mut self, name: &str) -> Vec<Contender> {
        let Some(name) = self.names.take(name) else { return Vec::new() };
        if let Some((prefix, _)) = single::split(&name) {
            self.singles.remove(prefix);
        } else if let Some((label, _)) = Label::of(&name) {
            self.foreign.remove(&(label, name.clone()));
        }
        let remove = |contender: Contender| {
            let class = &mut self.classes[contender.class as usize];
            class.remove(class.binary_search(&contender).ok()?)
        };
        Contender::parse_all(name).filter_map(remove).collect()
    }

    /// The names that [have `prefix`](has_prefix), in byte order.
    pub fn names<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = &'a Arc<str>> {
        let from_prefix = self.names.range::<str, _>((Included(prefix), Unbounded));
        self.singles.get(prefix).into_iter().chain(from_prefix.take_while(move |name| name.starts_with(prefix)))
    }

    /// The nodes of the entry with this [prefix](prefix_of).
    pub fn entry<'a>(&'a self, prefix: &'a str) -> impl Iterator<Item = Contender> + 'a {
        let label = Label::of_prefix(prefix);
        self.names(prefix).map_while(move |name| Contender::parse(label?, name))
    }

    /// Evaluates a request. `permits_taken` is the number of children of the [`LEASES`] node next to this queue.
    pub fn turn(&self, prefix: &str, request: &TurnRequest, permits_taken: u64) -> Turn {
        let own = request.nodes.checked_sub(1).map(|last| self.entry(prefix).nth(last as usize));
        let (Some(label), None | Some(Some(_))) = (Label::of_prefix(prefix), &own) else { return Turn::default() };
        let own = own.flatten();
        let class = Class::of(label, prefix);
        let (ahead, is_granted) = self.evaluate(class, own.as_ref(), request.limit, permits_taken);
        let incompatible = self.incompatible(label).filter(|_| Single::of_prefix(prefix).is_none());
        let first = self.rivals(class).iter().filter_map(VecDeque::front).min().filter(|_| own.is_none());
        // Only the holder of a mutex is certain to be first, so only its release grants the next entry.
        let blocker =
            own.as_ref().filter(|own| own.is_mutex && incompatible.is_none()).and_then(|own| self.blocker(own));
        Turn {
            state: if is_granted && incompatible.is_none() { State::Granted } else { State::Waiting }.into(),
            ahead: ahead as u32,
            incompatible: incompatible.unwrap_or_default().to_owned(),
            first: first.map_or("", Contender::name).to_owned(),
            predecessor: blocker.filter(|blocker| blocker.is_mutex).map_or("", Contender::name).to_owned(),
            ..Turn::default()
        }
    }

    /// Whether no contender ahead blocks this one from a lock or leadership.
    pub fn is_unblocked(&self, name: &str) -> bool {
        Contender::parse(Label::LOCK, &Arc::from(name)).is_some_and(|own| self.evaluate(own.class, Some(&own), 0, 0).1)
    }

    /// The number of contenders ahead of `own`, or of a new one, and whether they allow it to be granted.
    fn evaluate(&self, class: Class, own: Option<&Contender>, limit: u64, permits_taken: u64) -> (usize, bool) {
        let count = |class: &VecDeque<_>| own.map_or(class.len(), |own| class.partition_point(|it| it < own));
        let ahead: usize = self.rivals(class).iter().map(count).sum();
        let only_own_class = ahead == count(&self.classes[class as usize]);
        let is_granted = match class {
            Class::Exclusive => ahead == 0,
            Class::Reader => only_own_class,
            Class::OnePermit => ahead == 0 || (only_own_class && (ahead as u64) < limit.saturating_sub(permits_taken)),
            // Curator counts all permits. Counting only the earlier ones is as safe, because positions never increase.
            Class::Permit => (ahead as u64) < limit,
        };
        (ahead, is_granted)
    }

    /// The nearest contender that must leave before `own` is granted. There is none for a permit, which any departure
    /// can grant.
    pub fn blocker(&self, own: &Contender) -> Option<&Contender> {
        let rivals = self.rivals(own.class).iter();
        let nearest = rivals.filter_map(|class| class.get(class.partition_point(|it| it < own).checked_sub(1)?));
        nearest.filter(|other| !own.is_permit() && (own.class, other.class) != (Class::Reader, Class::Reader)).max()
    }

    /// The contender that directly follows `other`, which may have left.
    pub fn successor(&self, other: &Contender) -> Option<&Contender> {
        self.rivals(other.class).iter().filter_map(|class| class.get(class.partition_point(|it| it <= other))).min()
    }

    /// The classes that queue together with this one. Permits and all other contenders ignore each other.
    fn rivals(&self, class: Class) -> &[VecDeque<Contender>] {
        let (others, permits) = self.classes.split_at(Class::Permit as usize);
        if class == Class::Permit { permits } else { others }
    }

    /// A contender that ignores entries with this label, unless they are single nodes. All foreign contenders of one label agree on that.
    fn incompatible(&self, label: Label) -> Option<&str> {
        self.foreign.first()?;
        let first_of = |theirs| self.foreign.range((theirs, Arc::default())..).next().map(|(_, name)| &**name);
        Label::ALL.into_iter().filter_map(first_of).find(|name| label.is_disregarded_by(name))
    }

    fn add_name(&mut self, name: &str) -> impl Iterator<Item = Contender> + use<> {
        let name = Arc::<str>::from(name);
        if let Some((prefix, _)) = single::split(&name) {
            self.singles.insert(prefix.into(), name.clone());
        } else if let Some((label, _)) = Label::LOCK.contender(&name).filter(|_| !has_entry_id(&name)) {
            self.foreign.insert((label, name.clone()));
        }
        self.names.insert(name.clone());
        Contender::parse_all(name)
    }
}

impl Label {
    /// Filters the names to the contenders of a queue with this label, and sorts them into queue order.
    pub fn in_order(self, names: impl IntoIterator<Item = impl AsRef<str>>) -> Vec<String> {
        let parse = |name: &str| Contender::parse(self, &Arc::from(name));
        let mut contenders: Vec<_> = names.into_iter().filter_map(|name| parse(name.as_ref())).collect();
        contenders.sort_unstable();
        contenders.iter().map(|contender| contender.name().to_owned()).collect()
    }
}

impl Contender {
    pub fn name(&self) -> &str {
        &self.name
    }

    pub fn is_permit(&self) -> bool {
        self.class == Class::Permit
    }

    /// Parses a name as a queue with this label sees it.
    fn parse(queue: Label, name: &Arc<str>) -> Option<Self> {
        let (label, key) = queue.contender(name)?;
        let key_at = name.len() - key.len();
        let class = Class::of(label, single::split(name).map_or(&name[..key_at], |(prefix, _)| prefix));
        Some(Self { name: name.clone(), key_at, class, is_mutex: class == Class::Exclusive && label == Label::LOCK })
    }

    /// A name can have both the label of a lock and that of a permit.
    fn parse_all(name: Arc<str>) -> impl Iterator<Item = Self> {
        [Label::LOCK, Label::LEASE].into_iter().filter_map(move |queue| Self::parse(queue, &name))
    }

    fn sort_key(&self) -> (&str, &str, Class) {
        (&self.name[self.key_at..], &self.name, self.class)
    }
}

impl Ord for Contender {
    fn cmp(&self, other: &Self) -> Ordering {
        self.sort_key().cmp(&other.sort_key())
    }
}

impl PartialOrd for Contender {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Class {
    fn of(label: Label, prefix: &str) -> Self {
        match label {
            Label::LEASE => Self::Permit,
            _ if label.is_reader() => Self::Reader,
            _ if prefix.ends_with(ONE_PERMIT) => Self::OnePermit,
            _ if Single::of_prefix(prefix).is_some_and(|single| single.role == Role::OnePermit) => Self::OnePermit,
            _ => Self::Exclusive,
        }
    }
}
