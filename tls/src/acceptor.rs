//! Handshakes with those who connect.

use std::{io, sync::Arc, time::SystemTime};

use rustls::{
    CertificateError, HandshakeKind, ServerConfig,
    server::{NoServerSessionStorage, WebPkiClientVerifier},
    sign::SingleCertAndKey,
};
use tokio::net::TcpStream;
use tokio_rustls::TlsAcceptor;

use crate::{
    certificate::Certificate,
    certificates::{Certificates, Loaded, Made},
    read_ahead::ReadAhead,
    stream::Stream,
};

/// What those who connect must show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    /// A certificate of a known authority.
    HaveCertificates,
    /// The same, or nothing.
    MayHaveCertificates,
}

/// Shakes hands with those who connect.
#[derive(Debug)]
pub struct Acceptor {
    certificates: Arc<Certificates>,
    clients: Clients,
    protocols: Vec<Vec<u8>>,
    resumption: bool,
    made: Made<ServerConfig>,
}

impl Acceptor {
    /// Uses the certificates of each moment. `protocols` are those that the door speaks, if its clients may ask for one.
    pub fn new(certificates: Arc<Certificates>, clients: Clients, protocols: &[&[u8]]) -> Self {
        let protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        Self { certificates, clients, protocols, resumption: true, made: Made::default() }
    }

    /// For those who are all of this version or a later one: they speak TLS 1.3, and show their certificates anew with each
    /// connection.
    #[must_use]
    pub fn for_members(self) -> Self {
        Self { resumption: false, ..self }
    }

    /// Shakes hands.
    ///
    /// # Cancel safety
    /// Cancel safe: the connection is closed.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        self.accept_or_give_back(socket).await.map_err(|(error, _)| error)
    }

    /// The same. With an error comes the socket if the caller was told the reason on it: closed at once, it would be reset, and a
    /// caller that is still writing would never read that.
    ///
    /// # Cancel safety
    /// Cancel safe: the connection is closed.
    pub async fn accept_or_give_back(&self, socket: TcpStream) -> Result<Stream, (io::Error, Option<TcpStream>)> {
        let config = self.current().map_err(|error| (io::Error::other(error), None))?;
        let accepting = TlsAcceptor::from(config).accept(ReadAhead::new(socket)).into_fallible();
        let stream = accepting.await.map_err(|(error, refused)| (error, Some(refused.socket)))?;
        let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
        let stream = Stream::secured(stream);
        // A ticket stands for a certificate that is not checked again, and gives the next ticket.
        let unchecked = stream.certificate().filter(|_| is_resumed).and_then(Certificate::read);
        if unchecked.is_some_and(|certificate| certificate.valid_until <= SystemTime::now()) {
            return Err((io::Error::other(rustls::Error::InvalidCertificate(CertificateError::Expired)), None));
        }
        Ok(stream)
    }

    /// Tickets of earlier certificates end with them: whoever resumes shows nothing.
    fn current(&self) -> Result<Arc<ServerConfig>, rustls::Error> {
        self.made.of(self.certificates.current(), |loaded| self.make(loaded))
    }

    fn make(&self, loaded: &Loaded) -> Result<ServerConfig, rustls::Error> {
        let verifier = WebPkiClientVerifier::builder_with_provider(loaded.authorities.clone(), loaded.provider.clone())
            .with_crls(loaded.revoked.iter().cloned())
            .only_check_end_entity_revocation()
            .allow_unknown_revocation_status();
        let verifier = match self.clients {
            Clients::HaveCertificates => verifier,
            Clients::MayHaveCertificates => verifier.allow_unauthenticated(),
        };
        let verifier = verifier.build().map_err(|error| rustls::Error::General(error.to_string()))?;
        let own = loaded.own.clone().ok_or(rustls::Error::NoCertificatesPresented)?;
        let versions = if self.resumption { rustls::ALL_VERSIONS } else { &[&rustls::version::TLS13] };
        let mut config = ServerConfig::builder_with_provider(loaded.provider.clone())
            .with_protocol_versions(versions)?
            .with_client_cert_verifier(verifier)
            .with_cert_resolver(Arc::new(SingleCertAndKey::from(own)));
        config.alpn_protocols.clone_from(&self.protocols);
        if !self.resumption {
            config.session_storage = Arc::new(NoServerSessionStorage {});
            config.send_tls13_tickets = 0;
        }
        Ok(config)
    }
}
