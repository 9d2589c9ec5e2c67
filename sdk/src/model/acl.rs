//! Access control lists (ACLs).

use base64::Engine;
use quorate_proto::v1;
use sha1_smol::Sha1;

/// A set of permissions on a node. Combine the constants with `|`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Permissions(u32);

impl Permissions {
    /// Read the data and list the children.
    pub const READ: Self = Self(1);
    /// Set the data.
    pub const WRITE: Self = Self(2);
    /// Create children.
    pub const CREATE: Self = Self(4);
    /// Delete children.
    pub const DELETE: Self = Self(8);
    /// Set the ACL.
    pub const ADMIN: Self = Self(16);
    /// All permissions.
    pub const ALL: Self = Self(31);

    /// Returns the permissions as a ZooKeeper bit mask.
    pub fn bits(self) -> u32 {
        self.0
    }

    /// Creates permissions from a ZooKeeper bit mask. Unknown bits are preserved.
    pub fn from_bits(bits: u32) -> Self {
        Self(bits)
    }

    /// Returns `true` if this set includes every permission in `other`.
    pub fn contains(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }
}

impl std::ops::BitOr for Permissions {
    type Output = Self;

    fn bitor(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }
}

/// An ACL entry, which grants permissions to one identity.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Acl {
    /// The permissions granted.
    pub permissions: Permissions,
    /// The authentication scheme, such as `world`, `digest` or `auth`.
    pub scheme: String,
    /// The identity, in the format of the scheme.
    ///
    /// For `x509`, this is the subject in its exact RFC 2253 form, such as `CN=web,O=Acme`.
    pub id: String,
}

impl Acl {
    /// Grants `permissions` to all clients.
    pub fn world(permissions: Permissions) -> Self {
        Self { permissions, scheme: "world".into(), id: "anyone".into() }
    }

    /// Grants `permissions` to every identity with which the client that sets the ACL has authenticated.
    pub fn creator(permissions: Permissions) -> Self {
        Self { permissions, scheme: "auth".into(), id: String::new() }
    }

    /// Grants `permissions` to the user with this name and password. The entry contains only a hash of the password.
    pub fn digest(permissions: Permissions, user: &str, password: &str) -> Self {
        let hash = Sha1::from(format!("{user}:{password}")).digest().bytes();
        let hash = base64::engine::general_purpose::STANDARD.encode(hash);
        Self { permissions, scheme: "digest".into(), id: format!("{user}:{hash}") }
    }
}

impl From<v1::Acl> for Acl {
    fn from(acl: v1::Acl) -> Self {
        Self { permissions: Permissions(acl.permissions), scheme: acl.scheme, id: acl.id }
    }
}

impl From<&Acl> for v1::Acl {
    fn from(acl: &Acl) -> Self {
        Self { permissions: acl.permissions.0, scheme: acl.scheme.clone(), id: acl.id.clone() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn digest_id_matches_zookeeper() {
        // From ZooKeeper's own documentation of DigestAuthenticationProvider.
        let acl = Acl::digest(Permissions::ALL, "super", "admin");

        assert_eq!(acl.id, "super:xQJmxLMiHGwaqBvst5y6rkB6HQs=");
    }
}
