//! The identities on whose behalf the gateway acts.

use std::{
    fmt,
    hash::{Hash, Hasher},
    net::{IpAddr, Ipv4Addr},
    sync::Arc,
};

use quorate_tree::{Access, Identity};
use serde::{Deserialize, Serialize};

use crate::{
    front::access::Requester,
    session::{self, Authenticator, Transport},
    telemetry::audit::name_of,
};

/// An authenticated caller.
///
/// Two principals are equal if every access decision is the same for both: they have the same identities, including the
/// address, and either both or neither use TLS.
#[derive(Clone)]
pub struct Principal(Arc<Requester>);

/// A [`Principal`] in a form that can be written to disk. It contains no credential.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StoredPrincipal {
    address: IpAddr,
    tls: bool,
    /// Pairs of scheme and id.
    identities: Vec<(String, String)>,
    /// The hashes by which the ensemble knows the principal's tokens.
    tokens: Vec<[u8; 32]>,
}

impl Principal {
    pub(super) fn new(requester: Requester) -> Self {
        Self(Arc::new(requester))
    }

    /// Returns the sidecar itself, which may do everything. It must never act for a caller.
    #[must_use]
    pub fn sidecar() -> Self {
        let transport = Transport { address: None, is_secured: true, certificate: None };
        Self::new((transport, session::Principal::persistent(vec![Identity::superuser()], Vec::new())))
    }

    pub(super) fn requester(&self) -> &Requester {
        &self.0
    }

    fn identities(&self) -> &[Identity] {
        &self.0.1.identities
    }

    /// Returns the caller's source address.
    #[must_use]
    pub fn address(&self) -> IpAddr {
        self.0.0.address.unwrap_or(Ipv4Addr::UNSPECIFIED.into())
    }

    /// Returns the same principal without the expiry of its certificate or JWT. Revoking its token still invalidates
    /// it.
    #[must_use]
    pub fn persistent(&self) -> Self {
        let (transport, principal) = self.requester();
        let principal = session::Principal::persistent(principal.identities.clone(), principal.tokens());
        Self::new((transport.clone(), principal))
    }

    /// Returns whether both presented the same token, or none. Equal principals differ in this after a token was
    /// reissued under its old name.
    #[must_use]
    pub fn has_same_token(&self, other: &Self) -> bool {
        self.0.1.tokens().eq(other.0.1.tokens())
    }

    /// See [`Host::with_valid_token`](super::Host::with_valid_token).
    pub(super) fn with_valid_token(&self, access: &Access) -> Option<Self> {
        if self.0.1.tokens().all(|hash| access.token(&hash).is_some()) {
            return Some(self.persistent());
        }
        let newest = |identity: &Identity| {
            let named = access.rules().tokens.iter().filter(|token| token.name == identity.id);
            named.max_by_key(|token| token.since_ms)?.hash.as_slice().try_into().ok()
        };
        let names = self.identities().iter().filter(|identity| identity.scheme == "token");
        let tokens: Vec<[u8; 32]> = names.map(newest).collect::<Option<_>>()?;
        Some(Self::new((self.0.0.clone(), session::Principal::persistent(self.identities().to_vec(), tokens))))
    }

    /// Returns the stored form of the [persistent](Principal::persistent) principal.
    #[must_use]
    pub fn to_stored(&self) -> StoredPrincipal {
        let identities = self.identities().iter().map(|identity| (identity.scheme.clone(), identity.id.clone()));
        StoredPrincipal {
            address: self.address(),
            tls: self.0.0.is_secured,
            identities: identities.collect(),
            tokens: self.0.1.tokens().collect(),
        }
    }
}

impl StoredPrincipal {
    pub(super) fn restore(self, authenticator: &Authenticator) -> Principal {
        let mut identities: Vec<_> = self.identities.into_iter().map(|(scheme, id)| Identity { scheme, id }).collect();
        if !authenticator.lists_as_operator(&identities) {
            identities.retain(|identity| *identity != Identity::superuser());
        }
        let transport = Transport { address: Some(self.address), is_secured: self.tls, certificate: None };
        Principal::new((transport, session::Principal::persistent(identities, self.tokens)))
    }
}

impl PartialEq for Principal {
    fn eq(&self, other: &Self) -> bool {
        self.0.0.is_secured == other.0.0.is_secured && self.identities() == other.identities()
    }
}

impl Eq for Principal {}

impl Hash for Principal {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.identities().hash(state);
    }
}

/// The name in the audit log, or the address if the caller is not authenticated.
impl fmt::Display for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match name_of(self.identities()) {
            Some(name) => f.write_str(&name),
            None => write!(f, "ip:{}", self.address()),
        }
    }
}

/// Omits password hashes.
impl fmt::Debug for Principal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Principal").field(&self.to_string()).finish()
    }
}
