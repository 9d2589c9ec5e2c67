//! The session cache of a client that cannot replace its configuration.

use std::{
    convert::Infallible,
    ptr,
    sync::{Arc, Weak},
    time::Duration,
};

use rustls::{
    NamedGroup,
    client::{ClientSessionMemoryCache, ClientSessionStore, Tls12ClientSessionValue, Tls13ClientSessionValue},
};
use rustls_pki_types::ServerName;
use tokio::time::Instant;

use crate::certificates::{Cached, Certificates, Loaded};

/// The default of rustls.
const SESSIONS_MAX: usize = 256;
/// How long a connection from before a reload can take to receive its tickets.
const TICKETS_WITHIN: Duration = Duration::from_secs(60);

/// Forgets all sessions at a reload, because a resumed session keeps the certificates of its first handshake.
///
/// rustls does not say which connection a ticket belongs to, so none is stored for some time after a reload. One old ticket
/// would last forever, because each resumption yields the next.
#[derive(Debug)]
pub(crate) struct Sessions {
    certificates: Arc<Certificates>,
    initial: Weak<Loaded>,
    cache: Cached<Cache>,
}

#[derive(Debug)]
struct Cache {
    sessions: ClientSessionMemoryCache,
    stores_from: Instant,
}

impl Sessions {
    pub(crate) fn new(certificates: Arc<Certificates>) -> Self {
        Self { initial: Arc::downgrade(&certificates.current()), certificates, cache: Cached::default() }
    }

    fn current(&self) -> Arc<Cache> {
        let Ok(cache) = self.cache.of::<Infallible>(self.certificates.current(), |loaded| {
            let delay = if ptr::eq(loaded, self.initial.as_ptr()) { Duration::ZERO } else { TICKETS_WITHIN };
            Ok(Cache { sessions: ClientSessionMemoryCache::new(SESSIONS_MAX), stores_from: Instant::now() + delay })
        });
        cache
    }

    fn store(&self, insert: impl FnOnce(&ClientSessionMemoryCache)) {
        let cache = self.current();
        if cache.stores_from <= Instant::now() {
            insert(&cache.sessions);
        }
    }
}

impl ClientSessionStore for Sessions {
    fn set_kx_hint(&self, name: ServerName<'static>, group: NamedGroup) {
        self.current().sessions.set_kx_hint(name, group);
    }

    fn kx_hint(&self, name: &ServerName<'_>) -> Option<NamedGroup> {
        self.current().sessions.kx_hint(name)
    }

    fn set_tls12_session(&self, name: ServerName<'static>, session: Tls12ClientSessionValue) {
        self.store(|sessions| sessions.set_tls12_session(name, session));
    }

    fn tls12_session(&self, name: &ServerName<'_>) -> Option<Tls12ClientSessionValue> {
        self.current().sessions.tls12_session(name)
    }

    fn remove_tls12_session(&self, name: &ServerName<'static>) {
        self.current().sessions.remove_tls12_session(name);
    }

    fn insert_tls13_ticket(&self, name: ServerName<'static>, ticket: Tls13ClientSessionValue) {
        self.store(|sessions| sessions.insert_tls13_ticket(name, ticket));
    }

    fn take_tls13_ticket(&self, name: &ServerName<'static>) -> Option<Tls13ClientSessionValue> {
        self.current().sessions.take_tls13_ticket(name)
    }
}
