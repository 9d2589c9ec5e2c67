//! Names the instance that a call is for, and how an instance's metadata lists its roles.

use std::{collections::HashSet, fmt};

use super::{Instance, instance::key};

/// The instance that a call is for: a leader, the owner of a partition, or the instance of a key.
///
/// ```
/// # fn example(view: quorate_recipes::ServiceView) -> Result<(), quorate_recipes::discovery::NoInstances> {
/// use quorate_recipes::{Target, discovery::LeastBusy};
///
/// let leader = view.balancer(LeastBusy::default()).pick_target(&Target::leader("relay"))?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Target(pub(super) Kind);

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Kind {
    Role(Role),
    Key(String),
}

/// One item of a comma-separated list in the metadata.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Role {
    pub(crate) key: String,
    pub(crate) item: String,
}

impl Target {
    /// The instance whose leader task with this [role](crate::election::ElectionBuilder::role) is running.
    pub fn leader(name: &str) -> Self {
        Role::leader(name).into()
    }

    /// The instance that owns a partition of the group with this [role](crate::Partitions::role).
    pub fn partition(group: &str, partition: impl fmt::Display) -> Self {
        Role::partition(group, &partition.to_string()).into()
    }

    /// The same instance for as long as it is healthy, by rendezvous hashing. All callers with the same instances in their
    /// view agree, but nothing prevents two instances from serving one key while their views differ.
    pub fn key(key: impl fmt::Display) -> Self {
        Self(Kind::Key(key.to_string()))
    }

    #[cfg(any(feature = "grpc", feature = "http"))]
    pub(crate) fn is_role(&self) -> bool {
        matches!(self.0, Kind::Role(_))
    }
}

impl From<Role> for Target {
    fn from(role: Role) -> Self {
        Self(Kind::Role(role))
    }
}

impl fmt::Display for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.0 {
            Kind::Role(Role { key, item }) => match key.strip_prefix(key::OWNS_PREFIX) {
                Some(group) => write!(f, "the owner of partition {item:?} of {group:?}"),
                None => write!(f, "the leader of {item:?}"),
            },
            // The key can be personal data.
            Kind::Key(_) => f.write_str("the instance of a key"),
        }
    }
}

impl Role {
    pub(crate) fn leader(name: &str) -> Self {
        Self { key: key::LEADS.to_owned(), item: escape(name) }
    }

    pub(crate) fn partition(group: &str, partition: &str) -> Self {
        Self { key: format!("{}{group}", key::OWNS_PREFIX), item: escape(partition) }
    }

    /// Names the election or the partition group among an instance's candidacies.
    pub(crate) fn candidacy(&self) -> String {
        match self.key.strip_prefix(key::OWNS_PREFIX) {
            Some(group) => format!("partitions/{}", escape(group)),
            None => format!("leader/{}", self.item),
        }
    }

    /// The roles that an instance has published.
    pub(super) fn all_of(instance: &Instance) -> HashSet<Self> {
        let lists = instance.metadata_entries().filter(|(key, _)| key::is_role(key));
        lists
            .flat_map(|(key, list)| list.split(',').map(|item| Self { key: key.to_owned(), item: item.to_owned() }))
            .collect()
    }
}

impl Instance {
    /// Describes the roles that the instance has published, such as `leader of relay` and `16 partitions of shards`.
    pub fn roles(&self) -> Vec<String> {
        let mut roles = Vec::new();
        for (key, list) in self.metadata_entries().filter(|(key, _)| key::is_role(key)) {
            match (key.strip_prefix(key::OWNS_PREFIX), list.split(',').count()) {
                (Some(group), 1) => roles.push(format!("1 partition of {group}")),
                (Some(group), count) => roles.push(format!("{count} partitions of {group}")),
                (None, _) => roles.extend(list.split(',').map(|name| format!("leader of {name}"))),
            }
        }
        roles
    }
}

fn escape(item: &str) -> String {
    item.replace('%', "%25").replace(',', "%2C")
}

/// Ranks the candidates for a key by rendezvous hashing. All versions must compute the same value.
pub(crate) fn priority<'a>(candidate: &'a str, key: &str) -> (u64, &'a str) {
    let [high, low] = [candidate, key].map(|name| u64::from(crc32fast::hash(name.as_bytes())));
    let mix = |hash: u64| (hash ^ (hash >> 32)).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    (mix(mix((high << 32) | low)), candidate)
}
