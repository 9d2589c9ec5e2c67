//! Who a client is, by what it has shown: its address, its certificate, tokens, and users with passwords.

use std::{
    net::IpAddr,
    sync::Arc,
    time::{Duration, SystemTime},
};

use quorate_tls::Certificate;
use quorate_tree::{Identity, secret_hash};
use tokio_util::{sync::CancellationToken, task::AbortOnDropHandle};
use tracing::{debug, warn};

use crate::{clock::OnceAMinute, replica::Replica};

mod identity;
mod jwt;

pub(crate) use identity::{ADDRESS_SCHEME, SuperDigest, Superusers, is_one_of};
use identity::{IDENTITIES_BYTES_MAX, bytes};
pub(crate) use jwt::{JwtKeys, KeysError};

/// Clients whose proofs end at the same moment are sent away within this time.
const ENDS_WITHIN: Duration = Duration::from_secs(60);

/// What a connection has shown of itself.
#[derive(Clone, Debug, Default)]
pub(crate) struct Shown {
    pub(crate) address: Option<IpAddr>,
    /// By TLS.
    pub(crate) is_secured: bool,
    pub(crate) certificate: Option<Arc<Certificate>>,
}

/// What a client says to prove who it is.
pub(crate) struct Credential {
    pub(crate) scheme: String,
    pub(crate) secret: Vec<u8>,
}

/// Who somebody is, and how long that holds.
#[derive(Clone, Debug, Default)]
pub(crate) struct Proved {
    pub(crate) identities: Vec<Identity>,
    lasts: Vec<Lasts>,
}

#[derive(Clone, Copy, Debug)]
enum Lasts {
    Until(SystemTime),
    /// As long as the ensemble has the token with this hash.
    Token([u8; 32]),
}

/// Knows who is who.
#[derive(Debug)]
pub(crate) struct Identifier {
    superusers: Superusers,
    jwt: Option<Arc<JwtKeys>>,
    replica: Arc<Replica>,
    plain_token_warning: OnceAMinute,
    guess_warning: OnceAMinute,
}

impl Identifier {
    pub(crate) fn new(superusers: Superusers, jwt: Option<Arc<JwtKeys>>, replica: Arc<Replica>) -> Self {
        Self {
            superusers,
            jwt,
            replica,
            plain_token_warning: OnceAMinute::default(),
            guess_warning: OnceAMinute::default(),
        }
    }

    /// Who a connection is before it says anything.
    pub(crate) fn of_connection(&self, shown: &Shown) -> Proved {
        let mut proved = Proved::default();
        proved.identities.extend(shown.address.map(identity::of_address));
        if let Some(certificate) = &shown.certificate {
            proved.identities.extend(self.superusers.of_certificate(certificate));
            proved.lasts.push(Lasts::Until(certificate.valid_until));
        }
        proved
    }

    /// What a credential adds, or `None` where it proves nothing.
    pub(crate) fn of_credential(&self, credential: &Credential, shown: &Shown) -> Option<Proved> {
        let Credential { scheme, secret } = credential;
        // Signed ones have dots.
        let scheme = if scheme == "token" && secret.contains(&b'.') { "jwt" } else { scheme };
        if secret.len() > IDENTITIES_BYTES_MAX {
            return None;
        }
        match scheme {
            "token" | "jwt" if !shown.is_secured && shown.address.is_some_and(|address| !address.is_loopback()) => {
                self.warn_of_plain_token(shown.address);
                None
            }
            "token" => {
                let hash = secret_hash(secret);
                let name = self.replica.read(|tree| tree.access().token(&hash).map(|token| token.name.clone()))?;
                let identities = self.superusers.of_token(scheme, &name);
                Some(Proved { identities, lasts: vec![Lasts::Token(hash)] })
            }
            "jwt" => {
                let checked = self.jwt.as_ref()?.check(std::str::from_utf8(secret).ok()?, SystemTime::now());
                let claimed = checked.inspect_err(|error| debug!(%error, "a signed token is refused")).ok()?;
                let identities = self.superusers.of_token(scheme, &claimed.subject);
                Some(Proved { identities, lasts: vec![Lasts::Until(claimed.until)] })
            }
            _ => {
                if self.is_guess(credential) && self.guess_warning.is_due() {
                    warn!(
                        from = shown.address.map(display),
                        "somebody has tried a wrong password for the super user; the audit log has each try"
                    );
                }
                let identities = identity::of_credential(scheme, secret, self.superusers.digest.as_ref())?;
                Some(Proved { identities, lasts: Vec::new() })
            }
        }
    }

    fn warn_of_plain_token(&self, from: Option<IpAddr>) {
        if !self.plain_token_warning.is_due() {
            return;
        }
        warn!(
            from = from.map(display),
            "a token came in plain text and is refused: whoever reads the traffic has it, so end it and make another one"
        );
    }

    /// Whether somebody says that it is the super user and has another password.
    pub(crate) fn is_guess(&self, credential: &Credential) -> bool {
        self.superusers.is_guess(&credential.scheme, &credential.secret)
    }

    /// Whether `--super-digest` names a user.
    pub(crate) fn has_super_digest(&self) -> bool {
        self.superusers.digest.is_some()
    }

    /// Cancels `sent_away` once what proved a client does not hold any more. The session lives on, and the client comes back
    /// with its next proof.
    pub(super) fn send_away(&self, proved: &Proved, sent_away: &CancellationToken) -> Vec<AbortOnDropHandle<()>> {
        let watch = |lasts: &Lasts| {
            let sent_away = sent_away.clone();
            AbortOnDropHandle::new(match *lasts {
                Lasts::Until(end) => tokio::spawn(async move {
                    tokio::time::sleep(patience(end)).await;
                    sent_away.cancel();
                }),
                Lasts::Token(hash) => {
                    let replica = self.replica.clone();
                    tokio::spawn(async move {
                        let mut changes = replica.access_changes();
                        while replica.read(|tree| tree.access().token(&hash).is_some()) {
                            if changes.changed().await.is_err() {
                                return;
                            }
                        }
                        sent_away.cancel();
                    })
                }
            })
        };
        proved.lasts.iter().map(watch).collect()
    }
}

/// Those whose proofs end together do not come back all at once.
fn patience(end: SystemTime) -> Duration {
    let left = end.duration_since(SystemTime::now()).unwrap_or_default();
    left + (left / 10).min(ENDS_WITHIN).mul_f64(rand::random())
}

impl Proved {
    /// Adds what is new; `false` if that would be more than a connection may be.
    pub(crate) fn add(&mut self, more: Self) -> bool {
        let known = self.identities.len();
        for identity in more.identities {
            if !self.identities.contains(&identity) {
                self.identities.push(identity);
            }
        }
        if bytes(&self.identities) > IDENTITIES_BYTES_MAX {
            self.identities.truncate(known);
            return false;
        }
        self.lasts.extend(more.lasts);
        true
    }

    /// Whether it took more than a name that anybody can make up.
    pub(crate) fn is_proof(&self) -> bool {
        self.identities.iter().any(|identity| !matches!(identity.scheme.as_str(), "ip" | "digest" | "world"))
    }
}
