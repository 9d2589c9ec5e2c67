//! The session cache of a client that cannot replace its configuration.

use std::{convert::Infallible, sync::Arc};

use rustls::{
    NamedGroup,
    client::{ClientSessionMemoryCache, ClientSessionStore, Tls12ClientSessionValue, Tls13ClientSessionValue},
};
use rustls_pki_types::ServerName;

use crate::certificates::{Cached, Certificates};

/// The default of rustls.
const SESSIONS_MAX: usize = 256;

/// Forgets all sessions at a reload, because a resumed session keeps the certificates of its first handshake.
///
/// rustls does not say which connection a ticket belongs to, so one that arrives just after a reload is still stored.
#[derive(Debug)]
pub(crate) struct Sessions {
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) cache: Cached<ClientSessionMemoryCache>,
}

impl Sessions {
    fn current(&self) -> Arc<ClientSessionMemoryCache> {
        let loaded = self.certificates.current();
        let Ok(cache) = self.cache.of::<Infallible>(loaded, |_| Ok(ClientSessionMemoryCache::new(SESSIONS_MAX)));
        cache
    }
}

impl ClientSessionStore for Sessions {
    fn set_kx_hint(&self, name: ServerName<'static>, group: NamedGroup) {
        self.current().set_kx_hint(name, group);
    }

    fn kx_hint(&self, name: &ServerName<'_>) -> Option<NamedGroup> {
        self.current().kx_hint(name)
    }

    fn set_tls12_session(&self, name: ServerName<'static>, session: Tls12ClientSessionValue) {
        self.current().set_tls12_session(name, session);
    }

    fn tls12_session(&self, name: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.current().tls12_session(name)
    }

    fn remove_tls12_session(&self, name: &ServerName<'static>) {
        self.current().remove_tls12_session(name);
    }

    fn insert_tls13_ticket(&self, name: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.current().insert_tls13_ticket(name, ticket);
    }

    fn take_tls13_ticket(&self, name: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.current().take_tls13_ticket(name)
    }
}
