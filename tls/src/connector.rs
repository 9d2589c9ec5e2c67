//! The client side of TLS handshakes.

use std::{io, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::{
        ResolvesClientCert, Resumption,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
        verify_server_name,
    },
    crypto::{self, CryptoProvider, WebPkiSupportedAlgorithms},
    server::ParsedCertificate,
    sign::CertifiedKey,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{
    certificate::Certificate,
    certificates::{Cached, Certificates, Loaded},
    provider::provider,
    read_ahead::ReadAhead,
    sessions::Sessions,
    stream::Stream,
    trust::Purpose,
};

/// Opens TLS connections with the current certificates.
#[derive(Debug)]
pub struct Connector {
    certificates: Arc<Certificates>,
    protocols: Vec<Vec<u8>>,
    member: Option<Member>,
    made: Cached<ClientConfig>,
}

impl Connector {
    /// Creates a connector that follows reloads of `certificates`. `protocols` are requested through ALPN.
    pub fn new(certificates: Arc<Certificates>, protocols: &[&[u8]]) -> Self {
        let protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        Self { certificates, protocols, member: None, made: Cached::default() }
    }

    /// Accepts only the member with this id and host, and disables session resumption.
    #[must_use]
    pub fn to_member(self, id: u8, host: &str) -> Self {
        Self { member: Some(Member { ids: id..=id, host: host.to_owned() }), ..self }
    }

    /// Like [`Connector::to_member`], but accepts any member at `host`.
    #[must_use]
    pub fn to_any_member(self, host: &str) -> Self {
        Self { member: Some(Member { ids: 0..=254, host: host.to_owned() }), ..self }
    }

    /// Like [`Connector::to_member`], but accepts any member or observer at `host`.
    #[must_use]
    pub fn to_sidecar(self, host: &str) -> Self {
        Self { member: Some(Member { ids: 0..=255, host: host.to_owned() }), ..self }
    }

    /// The certificates that this connector uses.
    pub fn certificates(&self) -> &Arc<Certificates> {
        &self.certificates
    }

    /// Performs the handshake and verifies that the server's certificate is valid for `host`.
    ///
    /// # Errors
    /// The connection or the handshake fails. [`TlsError::with_server`](crate::TlsError::with_server) describes the
    /// error.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future closes the connection.
    pub async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let invalid = |_| {
            io::Error::new(
                io::ErrorKind::InvalidInput,
                format!("{host:?} is not a valid host name or IP address, so TLS cannot verify it; check the address"),
            )
        };
        let name = ServerName::try_from(host.to_owned()).map_err(invalid)?;
        let config = self.current().map_err(io::Error::other)?;
        Ok(Stream::secured(TlsConnector::from(config).connect(name, ReadAhead::new(socket)).await?))
    }

    /// Returns a configuration that follows reloads, for a client that cannot replace its configuration.
    #[doc(hidden)]
    pub fn config(&self) -> Result<ClientConfig, rustls::Error> {
        let mut config = self.make(&self.certificates.current())?;
        config.resumption = Resumption::store(Arc::new(Sessions::new(self.certificates.clone())));
        Ok(config)
    }

    fn current(&self) -> Result<Arc<ClientConfig>, rustls::Error> {
        self.made.of(self.certificates.current(), |loaded| self.make(loaded))
    }

    fn make(&self, loaded: &Loaded) -> Result<ClientConfig, rustls::Error> {
        let verifier = ServerVerifier {
            certificates: self.certificates.clone(),
            member: self.member.clone(),
            algorithms: loaded.trust.algorithms,
        };
        let config = ClientConfig::builder_with_provider(loaded.provider.clone())
            .with_safe_default_protocol_versions()?
            .dangerous()
            .with_custom_certificate_verifier(Arc::new(verifier));
        let mut config = config.with_client_cert_resolver(Arc::new(CurrentCertificate(self.certificates.clone())));
        config.alpn_protocols.clone_from(&self.protocols);
        if self.member.is_some() {
            config.resumption = Resumption::disabled();
        }
        Ok(config)
    }
}

#[derive(Debug)]
struct CurrentCertificate(Arc<Certificates>);

impl ResolvesClientCert for CurrentCertificate {
    fn resolve(&self, _: &[&[u8]], _: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        self.0.current().own.clone()
    }

    fn has_certs(&self) -> bool {
        self.0.current().own.is_some()
    }
}

/// The member that a connection must reach.
#[derive(Clone, Debug)]
struct Member {
    /// The acceptable ids. 255 is the id of observers.
    ids: std::ops::RangeInclusive<u8>,
    host: String,
}

/// Verifies a server's chain and its name. A member is identified by the id in its certificate, or else by its host.
#[derive(Debug)]
struct ServerVerifier {
    certificates: Arc<Certificates>,
    member: Option<Member>,
    algorithms: WebPkiSupportedAlgorithms,
}

impl ServerCertVerifier for ServerVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let loaded = self.certificates.current();
        if let Err(error) = loaded.trust.verify(certificate, intermediates, Purpose::Server, now) {
            let other = self.certificates.other_verifier.get().ok_or(error)?;
            other.verify_server_cert(certificate, intermediates, name, ocsp_response, now)?;
        }
        let named = verify_server_name(&ParsedCertificate::try_from(certificate)?, name);
        let Some(Member { ids, host }) = &self.member else { return named.map(|()| ServerCertVerified::assertion()) };
        let is_member = Certificate::read(certificate).is_some_and(|presented| {
            let id = presented.member_id().filter(|id| ids.contains(id)).unwrap_or(*ids.start());
            presented.is_of_member(id, host, loaded.certificate())
        });
        if is_member {
            return Ok(ServerCertVerified::assertion());
        }
        named.and(Err(CertificateError::NotValidForName.into()))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}

/// Fetches a server's certificate chain without verifying it. No application data is sent.
///
/// # Errors
/// The connection or the handshake fails.
///
/// # Cancel safety
/// Cancel safe.
pub async fn look(socket: TcpStream, host: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let stream = connect_unverified(socket, host).await?;
    Ok(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec())
}

/// Opens a connection without verifying the server, as a health probe does. Never send credentials over it.
///
/// # Errors
/// The connection or the handshake fails.
///
/// # Cancel safety
/// Cancel safe.
pub async fn connect_unverified(
    socket: TcpStream,
    host: &str,
) -> io::Result<tokio_rustls::client::TlsStream<TcpStream>> {
    let name = ServerName::try_from(host.to_owned()).map_err(|_| io::ErrorKind::InvalidInput)?;
    TlsConnector::from(Arc::new(unverified_config()?)).connect(name, socket).await
}

/// Returns the configuration of a client that accepts every server.
#[doc(hidden)]
pub fn unverified_config() -> io::Result<ClientConfig> {
    let provider = provider().map_err(io::Error::other)?;
    let config = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    let config = config.map_err(io::Error::other)?.dangerous();
    Ok(config.with_custom_certificate_verifier(Arc::new(AcceptAny(provider))).with_no_client_auth())
}

/// Accepts every certificate. Only for inspecting a chain and for health probes.
#[derive(Debug)]
struct AcceptAny(Arc<CryptoProvider>);

impl ServerCertVerifier for AcceptAny {
    fn verify_server_cert(
        &self,
        _certificate: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        _name: &ServerName<'_>,
        _ocsp_response: &[u8],
        _now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _message: &[u8],
        _certificate: &CertificateDer<'_>,
        _signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.0.signature_verification_algorithms.supported_schemes()
    }
}
