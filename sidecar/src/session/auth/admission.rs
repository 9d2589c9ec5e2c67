//! Decides whether an identified client may use this server at all. ACLs and the access policy then apply to its requests.
//!
//! With TLS, being local is not a credential: every user of the machine and every port forward is local. A plaintext
//! client therefore needs credentials, or a rule of the access policy that applies to it.

use quorate_tree::{AccessMode, Identity};
use tracing::warn;

use super::{Authenticator, Principal, Transport, Validity};
use crate::{
    advice::Diagnostic,
    config::{ClientAuth, Settings},
};

/// Why a client may not use this server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum NotAdmitted {
    /// It connected in plaintext without credentials, and no rule applies to it in a policy with this mode.
    Anonymous(AccessMode),
    /// Its certificate is only for scraping metrics.
    Scraper,
}

impl From<NotAdmitted> for Diagnostic {
    fn from(reason: NotAdmitted) -> Self {
        match reason {
            NotAdmitted::Anonymous(mode) => {
                let (access, rule) = match mode {
                    // Following the hint must not override the grants of an enforced policy.
                    AccessMode::On => ("without access to nodes", r#"local = { who = ["local"] }"#),
                    AccessMode::Off | AccessMode::Trial => {
                        ("with access to all nodes", r#"local = { who = ["local"], write = ["/"] }"#)
                    }
                };
                Self::new("authentication required: this server uses TLS, so local clients need credentials too")
                    .with_hint(format!(
                        "present a token or a client certificate, or admit every user of every server's machine, \
                         {access}, by adding `{rule}` after the `mode` line with `quorate access edit`"
                    ))
            }
            NotAdmitted::Scraper => Self::new("this certificate is only for scraping /metrics")
                .with_hint("use a token instead, or a certificate that is issued for another name"),
        }
    }
}

/// Whether a server with these settings asks plaintext clients for credentials.
pub(super) fn guards_plaintext(settings: &Settings) -> bool {
    settings.tls.is_on() && !settings.listeners.insecure && settings.tls.client_auth != ClientAuth::Optional
}

impl Transport {
    /// Whether the client's certificate is only for scraping metrics.
    pub(crate) fn is_scraper(&self) -> bool {
        self.certificate.as_ref().is_some_and(|certificate| certificate.is_scraper())
    }
}

impl Authenticator {
    /// Returns what to [add](Principal::add) to an admitted client: no identity, but its dependence on a rule, if any.
    pub(crate) fn admit(&self, transport: &Transport, principal: &Principal) -> Result<Principal, NotAdmitted> {
        let mut admitted = Principal::default();
        if self.depends_on_policy(transport) && !principal.is_authenticated() {
            if !self.has_rule_for(&principal.identities) {
                return Err(NotAdmitted::Anonymous(self.replica.read(|tree| tree.access().mode())));
            }
            admitted.validity.push(Validity::Rule(principal.identities.as_slice().into()));
        }
        Ok(admitted)
    }

    /// Logs why a ZooKeeper client is not admitted, because its protocol has only an error code.
    pub(crate) fn warn_not_admitted(&self, transport: &Transport, reason: NotAdmitted) {
        if self.admission_warning.is_due() {
            let reason = Diagnostic::from(reason);
            warn!(from = transport.address.map(display), %reason, "rejected a ZooKeeper client");
        }
    }

    /// Whether the replicated tokens and rules decide if a client on this connection is admitted.
    pub(crate) fn depends_on_policy(&self, transport: &Transport) -> bool {
        self.guards_plaintext && !transport.is_secured
    }

    pub(super) fn has_rule_for(&self, identities: &[Identity]) -> bool {
        self.replica.read(|tree| tree.access().has_rule_for(identities))
    }
}
