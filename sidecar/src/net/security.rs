//! The certificates of a member: which door uses them how, and the look at their files every five seconds.

use std::{
    collections::BTreeSet,
    io,
    sync::Arc,
    time::{Duration, SystemTime, UNIX_EPOCH},
};

use parking_lot::Mutex;
use quorate_tls::{
    Acceptor, Certificate, Certificates, Change, Clients, HTTP2, LoadError, Loaded, Own, Sources, authority::Request,
    invitation::InvitationError,
};
use tracing::{info, warn};

use super::{
    handshakes::{HandshakeThreads, Handshakes},
    secured_door::{DoorSecurity, PlainFrom},
};
use crate::{
    config::{Address, ClientAuth, Config, Tls},
    telemetry::{audit::Audit, metrics::TlsMetrics},
};

/// Certificates that a member issues to itself last so long, and are followed by the next ones after half of it.
const ISSUED_LASTS: Duration = Duration::from_secs(30 * 24 * 3_600);
/// The same of those who were invited.
const ENROLLED_LASTS: Duration = Duration::from_secs(365 * 24 * 3_600);
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// An operator hears of a certificate that ends this soon, once a day.
const TOLD_BEFORE: Duration = Duration::from_secs(30 * 24 * 3_600);
/// Of one that the member should have renewed a day ago.
const TOLD_BEFORE_IF_ISSUED: Duration = Duration::from_secs(14 * 24 * 3_600);
const TOLD_EVERY: Duration = Duration::from_secs(24 * 3_600);
/// What members say to each other when they shake hands: no client gets there by mistake.
const PEERS: &[u8] = b"quorate-peer";
const HTTP1: &[u8] = b"http/1.1";

/// Why a member has no TLS although it is told to.
#[derive(Debug, thiserror::Error)]
pub(crate) enum SecurityError {
    #[error("--{given} needs --{missing}")]
    Incomplete { given: &'static str, missing: &'static str },
    #[error("--tls-authority and --tls-cert are two ways to the same: give one of them")]
    Both,
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error("no threads for handshakes: {0}")]
    Threads(#[from] io::Error),
}

/// A name, and the certificate that was issued for it with its chain.
pub(crate) type Enrolled = (String, Vec<quorate_tls::CertificateDer<'static>>);

/// Why somebody who was invited gets no certificate.
#[derive(Debug, thiserror::Error)]
pub(crate) enum EnrollError {
    #[error("this member has no authority (--tls-authority)")]
    NoAuthority,
    #[error(transparent)]
    Load(#[from] LoadError),
    #[error(transparent)]
    Invitation(#[from] InvitationError),
}

/// The certificates of a member, and what its doors do with them.
#[derive(Debug)]
pub(crate) struct Security {
    clients: Arc<Certificates>,
    /// The same, unless members have an authority of their own.
    peers: Arc<Certificates>,
    client_auth: ClientAuth,
    plain: PlainFrom,
    peers_plain: bool,
    handshakes: Arc<HandshakeThreads>,
    told: Mutex<Option<SystemTime>>,
}

/// What connections between members need.
#[derive(Clone, Debug)]
pub(crate) struct PeerSecurity {
    certificates: Arc<Certificates>,
    /// Those without TLS are spoken with too: an ensemble is moved over.
    pub(crate) speaks_plain: bool,
}

impl Security {
    /// Reads the certificates. `None` without TLS.
    pub(crate) fn load(config: &Config, tls: &Tls) -> Result<Option<Self>, SecurityError> {
        let incomplete = |given, missing| Err(SecurityError::Incomplete { given, missing });
        let own = match (&tls.authority, &tls.certificate, &tls.key) {
            (Some(_), Some(_), _) | (Some(_), _, Some(_)) => return Err(SecurityError::Both),
            (Some(authority), None, None) => {
                Own::Issued { authority: authority.clone(), request: Box::new(request(config, tls)) }
            }
            (None, Some(certificate), Some(key)) => {
                if tls.ca.is_none() {
                    return incomplete("tls-cert", "tls-ca");
                }
                Own::Files { certificate: certificate.clone(), key: key.clone() }
            }
            (None, Some(_), None) => return incomplete("tls-cert", "tls-key"),
            (None, None, Some(_)) => return incomplete("tls-key", "tls-cert"),
            (None, None, None) => {
                let others = [
                    ("tls-ca", tls.ca.is_some()),
                    ("tls-peer-ca", tls.peer_ca.is_some()),
                    ("tls-only", tls.only),
                    ("zookeeper-tls-addr", tls.zookeeper_addr.is_some()),
                ];
                let alone = others.into_iter().find(|(_, is_given)| *is_given);
                return alone.map_or(Ok(None), |(given, _)| incomplete(given, "tls-cert or --tls-authority"));
            }
        };
        let found_at = config.ensemble.get(config.id).filter(|found| !found.is_unspecified());
        let found_at = found_at.map(|found| found.host().to_owned());
        let sources = Sources { own: Some(own), authorities: tls.ca.clone(), revoked: tls.crl.clone(), found_at };
        let clients = Arc::new(Certificates::load(sources.clone())?);
        let peers = match &tls.peer_ca {
            Some(path) => Arc::new(Certificates::load(Sources { authorities: Some(path.clone()), ..sources })?),
            None => clients.clone(),
        };
        let plain = match (tls.only, config.insecure) {
            (true, _) => PlainFrom::Nowhere,
            (false, true) => PlainFrom::Everywhere,
            (false, false) => PlainFrom::ThisMachine,
        };
        let handshakes = Arc::new(HandshakeThreads::new()?);
        let (client_auth, peers_plain) = (tls.client_auth, plain == PlainFrom::Everywhere);
        Ok(Some(Self { clients, peers, client_auth, plain, peers_plain, handshakes, told: Mutex::default() }))
    }

    fn door(
        &self,
        certificates: &Arc<Certificates>,
        clients: Clients,
        protocols: &[&[u8]],
        plain: PlainFrom,
    ) -> DoorSecurity {
        let acceptor = Arc::new(Acceptor::new(certificates.clone(), clients, protocols));
        DoorSecurity {
            acceptor,
            plain,
            handshakes: Handshakes::on(self.handshakes.clone()),
            wants_proof: false,
            warning: Default::default(),
            audit: Audit::default(),
        }
    }

    /// For the port of gRPC clients.
    pub(crate) fn client_door(&self) -> DoorSecurity {
        let clients = match self.client_auth {
            ClientAuth::Certificate => Clients::HaveCertificates,
            ClientAuth::Required | ClientAuth::Optional => Clients::MayHaveCertificates,
        };
        let wants_proof = self.client_auth == ClientAuth::Required;
        DoorSecurity { wants_proof, ..self.door(&self.clients, clients, &[HTTP2], self.plain) }
    }

    /// For the port of ZooKeeper's clients, whose protocol has no other proof yet.
    pub(crate) fn zookeeper_door(&self, for_tls_alone: bool) -> DoorSecurity {
        let clients = match self.client_auth {
            ClientAuth::Certificate | ClientAuth::Required => Clients::HaveCertificates,
            ClientAuth::Optional => Clients::MayHaveCertificates,
        };
        let plain = if for_tls_alone { PlainFrom::Nowhere } else { self.plain };
        self.door(&self.clients, clients, &[], plain)
    }

    /// For the port of operators. Probes cannot show anything.
    pub(crate) fn admin_door(&self) -> DoorSecurity {
        let wants_proof = self.client_auth != ClientAuth::Optional;
        DoorSecurity { wants_proof, ..self.door(&self.clients, Clients::MayHaveCertificates, &[HTTP1], self.plain) }
    }

    /// For the port of the other members.
    pub(crate) fn peer_door(&self) -> DoorSecurity {
        let plain = if self.peers_plain { PlainFrom::Everywhere } else { PlainFrom::Nowhere };
        let acceptor = Acceptor::new(self.peers.clone(), Clients::HaveCertificates, &[PEERS]).for_members();
        DoorSecurity {
            acceptor: Arc::new(acceptor),
            plain,
            handshakes: Handshakes::on(self.handshakes.clone()),
            wants_proof: false,
            warning: Default::default(),
            audit: Audit::default(),
        }
    }

    /// Those that clients are shown and checked with.
    pub(crate) fn certificates(&self) -> Arc<Certificates> {
        self.clients.clone()
    }

    /// For connections to the other members.
    pub(crate) fn between_peers(&self) -> PeerSecurity {
        PeerSecurity { certificates: self.peers.clone(), speaks_plain: self.peers_plain }
    }

    /// Looks at the files again and again, and tells what is found.
    pub(crate) async fn keep_fresh(self: Arc<Self>, metrics: TlsMetrics) {
        let mut sets = vec![("clients", self.clients.clone())];
        if !Arc::ptr_eq(&self.clients, &self.peers) {
            sets.push(("members", self.peers.clone()));
        }
        loop {
            for (name, certificates) in &sets {
                let looked = certificates.clone();
                let Ok(change) = tokio::task::spawn_blocking(move || looked.refresh()).await else { return };
                match change {
                    Change::Nothing => {}
                    Change::Replaced => {
                        metrics.reloaded(true);
                        info!(of = name, "new certificates are used from now on");
                    }
                    Change::Refused(error) => {
                        metrics.reloaded(false);
                        warn!(of = name, %error, "the files of certificates have changed and cannot be used: the last good ones stay");
                    }
                }
                if let Some(until) = certificates.current().first_to_end().map(|certificate| certificate.valid_until) {
                    metrics.expires(name, until.duration_since(UNIX_EPOCH).unwrap_or_default().as_secs_f64());
                }
            }
            self.tell_the_end();
            tokio::time::sleep(LOOK_EVERY).await;
        }
    }

    fn tell_the_end(&self) {
        let Some(warning) = self.warning() else { return };
        let (mut told, now) = (self.told.lock(), SystemTime::now());
        if told.is_none_or(|told| now.duration_since(told).unwrap_or_default() >= TOLD_EVERY) {
            *told = Some(now);
            warn!("{warning}");
        }
    }

    /// The certificate that an invitation promises, and its name. Reads the file of the authority, so it may block.
    pub(crate) fn enroll(&self, claims: &[u8], public_key: &[u8]) -> Result<Enrolled, EnrollError> {
        let authority = self.clients.authority()?.ok_or(EnrollError::NoAuthority)?;
        Ok(authority.welcome(claims, public_key, ENROLLED_LASTS)?)
    }

    /// Whether nobody accepts the member's certificate any more.
    pub(crate) fn has_expired(&self) -> bool {
        self.clients.current().certificate().is_some_and(|own| own.valid_until <= SystemTime::now())
    }

    /// What an operator should know of the member's certificate.
    pub(crate) fn warning(&self) -> Option<String> {
        warning(self.clients.current().first_to_end()?, self.clients.renews_itself(), SystemTime::now())
    }
}

fn warning(certificate: &Certificate, renews_itself: bool, now: SystemTime) -> Option<String> {
    let (which, told_before) = match (certificate.is_authority, renews_itself) {
        (true, _) => (format!("the certificate of this member's authority ({})", certificate.subject), TOLD_BEFORE),
        (false, true) => {
            ("the certificate of this member was not renewed (see the log), and".into(), TOLD_BEFORE_IF_ISSUED)
        }
        (false, false) => ("the certificate of this member".into(), TOLD_BEFORE),
    };
    let days = |time: Duration| time.as_secs() / (24 * 3_600);
    match certificate.valid_until.duration_since(now) {
        Ok(left) if left > told_before => None,
        Ok(left) => Some(format!("{which} expires in {} days", days(left))),
        Err(passed) => Some(format!("{which} expired {} days ago: nobody new connects", days(passed.duration()))),
    }
}

impl PeerSecurity {
    /// The certificates of this moment.
    pub(crate) fn current(&self) -> Arc<Loaded> {
        self.certificates.current()
    }

    /// What shakes hands with one member; 0 is any that the others find there, and 255 may also be an observer.
    pub(crate) fn connector(&self, id: u8, host: &str) -> quorate_tls::Connector {
        let anybody = quorate_tls::Connector::new(self.certificates.clone(), &[PEERS]);
        match id {
            0 => anybody.to_any_member(host),
            255 => anybody.to_sidecar(host),
            id => anybody.to_member(id, host),
        }
    }
}

/// What a member issues to itself: for every name by which it may be called.
fn request(config: &Config, tls: &Tls) -> Request {
    let doors = [
        config.client_addr.as_ref(),
        Some(&config.peer_addr),
        config.admin_addr.as_ref(),
        config.zookeeper_addr.as_ref(),
        tls.zookeeper_addr.as_ref(),
    ];
    let found = config.ensemble.get(config.id);
    let addresses =
        doors.into_iter().flatten().chain(found).filter(|address| !address.is_unspecified()).map(Address::host);
    let mut hosts: BTreeSet<String> = addresses.map(str::to_owned).collect();
    hosts.extend(["localhost", "127.0.0.1", "::1"].map(str::to_owned));
    hosts.extend(host_name());
    hosts.extend(tls.names.iter().cloned());
    let hosts = hosts.into_iter().filter(|host| quorate_tls::is_host(host)).collect();
    Request { name: format!("quorate member {}", config.id), hosts, member: Some(config.id.0), lasts: ISSUED_LASTS }
}

fn host_name() -> Option<String> {
    #[cfg(unix)]
    return rustix::system::uname().nodename().to_str().ok().map(str::to_owned);
    #[cfg(not(unix))]
    return std::env::var("COMPUTERNAME").ok();
}

#[cfg(test)]
mod tests {
    use quorate_tls::authority::Authority;

    use super::*;

    #[test]
    fn a_certificate_that_renews_itself_is_warned_of_once_that_is_overdue() {
        let request = Request { name: "q1".into(), hosts: Vec::new(), member: Some(1), lasts: ISSUED_LASTS };
        let own = Certificate::read(&Authority::new("Acme").unwrap().issue(&request).unwrap().chain[0]).unwrap();
        let before = |days: u32| own.valid_until - TOLD_EVERY * days;

        assert_eq!(warning(&own, true, before(15)), None);
        let overdue = warning(&own, true, before(13)).unwrap();
        assert!(overdue.contains("not renewed") && overdue.ends_with("expires in 13 days"), "{overdue}");
        assert_eq!(warning(&own, false, before(29)).unwrap(), "the certificate of this member expires in 29 days");
    }
}
