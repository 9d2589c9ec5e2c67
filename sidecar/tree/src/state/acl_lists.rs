//! Interns ACLs, because most nodes share a handful of them.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::{digest::acl_hash, node::AclId};
use crate::Acl;

/// The distinct ACLs in use, with their reference counts.
#[derive(Debug, Default)]
pub(crate) struct AclLists {
    entries: Vec<Entry>,
    /// The indexes of unused entries.
    free: Vec<u32>,
    /// A B-tree rather than a hash map, so that clients cannot choose ACLs that collide.
    by_list: BTreeMap<Arc<[Acl]>, AclId>,
    bytes: u64,
}

#[derive(Debug)]
struct Entry {
    list: Arc<[Acl]>,
    hash: u64,
    bytes: u64,
    uses: u32,
}

/// The estimated memory of an interned ACL.
pub(crate) fn acl_bytes(list: &[Acl]) -> u64 {
    const LIST_BYTES: u64 = 96;
    const ENTRY_BYTES: u64 = 80;
    LIST_BYTES + list.iter().map(|entry| ENTRY_BYTES + entry.identity.bytes() as u64).sum::<u64>()
}

impl AclLists {
    /// Interns an ACL, and increments its reference count.
    pub(crate) fn acquire(&mut self, list: &[Acl]) -> AclId {
        if let Some(&id) = self.by_list.get(list) {
            return self.acquire_again(id);
        }
        let list: Arc<[Acl]> = list.into();
        let entry = Entry { list: Arc::clone(&list), hash: acl_hash(&list), bytes: acl_bytes(&list), uses: 1 };
        self.bytes += entry.bytes;
        let index = match self.free.pop() {
            Some(index) => {
                self.entries[index as usize] = entry;
                index
            }
            None => {
                self.entries.push(entry);
                u32::try_from(self.entries.len() - 1).expect("there are no more lists than nodes")
            }
        };
        self.by_list.insert(list, AclId(index));
        AclId(index)
    }

    /// Increments the reference count of an ACL that is in use.
    pub(crate) fn acquire_again(&mut self, id: AclId) -> AclId {
        self.entries[id.0 as usize].uses += 1;
        id
    }

    /// Decrements the reference count, and frees the ACL when it reaches zero.
    pub(crate) fn release(&mut self, id: AclId) {
        let entry = &mut self.entries[id.0 as usize];
        entry.uses -= 1;
        if entry.uses > 0 {
            return;
        }
        let list = std::mem::replace(&mut entry.list, Arc::new([]));
        self.bytes -= entry.bytes;
        self.by_list.remove(&list);
        self.free.push(id.0);
    }

    pub(crate) fn get(&self, id: AclId) -> &Arc<[Acl]> {
        &self.entries[id.0 as usize].list
    }

    /// The distinct ACLs that are in use.
    pub(crate) fn iter(&self) -> impl Iterator<Item = &[Acl]> {
        self.by_list.keys().map(|list| &**list)
    }

    pub(crate) fn contains(&self, list: &[Acl]) -> bool {
        self.by_list.contains_key(list)
    }

    /// The estimated memory of all ACLs.
    pub(crate) fn bytes(&self) -> u64 {
        self.bytes
    }

    pub(crate) fn bytes_of(&self, id: AclId) -> u64 {
        self.entries[id.0 as usize].bytes
    }

    pub(crate) fn hash(&self, id: AclId) -> u64 {
        self.entries[id.0 as usize].hash
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.by_list.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Identity, Permissions};

    fn list(id: &str) -> Vec<Acl> {
        let identity = Identity { scheme: "digest".into(), id: id.into() };
        vec![Acl { permissions: Permissions::ALL, identity }]
    }

    #[test]
    fn equal_acls_are_interned_and_freed_with_their_last_reference() {
        let mut lists = AclLists::default();

        let first = lists.acquire(&list("a:x"));
        let second = lists.acquire(&list("a:x"));
        let other = lists.acquire(&list("b:x"));

        assert_eq!(first, second);
        assert_ne!(first, other);
        assert_eq!(lists.len(), 2);

        lists.release(first);
        assert_eq!(**lists.get(second), list("a:x")[..]);
        lists.release(second);
        assert_eq!(lists.len(), 1);

        let third = lists.acquire(&list("c:x"));
        assert_eq!(**lists.get(third), list("c:x")[..]);
        assert_eq!(**lists.get(other), list("b:x")[..]);
    }
}
