//! Handshakes with those whom this program connects to.

use std::{io, sync::Arc};

use rustls::{
    CertificateError, ClientConfig, DigitallySignedStruct, SignatureScheme,
    client::{
        Resumption, WebPkiServerVerifier,
        danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier},
    },
    crypto::CryptoProvider,
    sign::SingleCertAndKey,
};
use rustls_pki_types::{CertificateDer, ServerName, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::{
    certificate::Certificate,
    certificates::{Certificates, Loaded, Made},
    provider,
    read_ahead::ReadAhead,
    stream::Stream,
};

/// Shakes hands with those whom this program connects to.
#[derive(Debug)]
pub struct Connector {
    certificates: Arc<Certificates>,
    protocols: Vec<Vec<u8>>,
    member: Option<Member>,
    made: Made<ClientConfig>,
}

impl Connector {
    /// Uses the certificates of each moment. `protocols` are those this program wants to speak, if any has a name.
    pub fn new(certificates: Arc<Certificates>, protocols: &[&[u8]]) -> Self {
        let protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        Self { certificates, protocols, member: None, made: Made::default() }
    }

    /// Accepts nobody but this member of an ensemble, which others find at `host`, and has it show its certificate with each
    /// connection.
    #[must_use]
    pub fn to_member(self, id: u8, host: &str) -> Self {
        Self { member: Some(Member { ids: id..=id, host: host.to_owned() }), ..self }
    }

    /// The same for whichever member is found at `host`.
    #[must_use]
    pub fn to_any_member(self, host: &str) -> Self {
        Self { member: Some(Member { ids: 0..=254, host: host.to_owned() }), ..self }
    }

    /// The same for a member or an observer.
    #[must_use]
    pub fn to_sidecar(self, host: &str) -> Self {
        Self { member: Some(Member { ids: 0..=255, host: host.to_owned() }), ..self }
    }

    /// The certificates of which it uses the newest.
    pub fn certificates(&self) -> &Arc<Certificates> {
        &self.certificates
    }

    /// Shakes hands with what `host` names.
    ///
    /// # Cancel safety
    /// Cancel safe: the connection is closed.
    pub async fn connect(&self, socket: TcpStream, host: &str) -> io::Result<Stream> {
        let invalid = |_| io::Error::new(io::ErrorKind::InvalidInput, format!("{host:?} is no name of a host"));
        let name = ServerName::try_from(host.to_owned()).map_err(invalid)?;
        let config = self.current().map_err(io::Error::other)?;
        Ok(Stream::secured(TlsConnector::from(config).connect(name, ReadAhead::new(socket)).await?))
    }

    fn current(&self) -> Result<Arc<ClientConfig>, rustls::Error> {
        self.made.of(self.certificates.current(), |loaded| self.make(loaded))
    }

    fn make(&self, loaded: &Loaded) -> Result<ClientConfig, rustls::Error> {
        let verifier = WebPkiServerVerifier::builder_with_provider(loaded.authorities.clone(), loaded.provider.clone())
            .with_crls(loaded.revoked.iter().cloned())
            .only_check_end_entity_revocation()
            .allow_unknown_revocation_status()
            .build()
            .map_err(|error| rustls::Error::General(error.to_string()))?;
        let config =
            ClientConfig::builder_with_provider(loaded.provider.clone()).with_safe_default_protocol_versions()?;
        let config = match &self.member {
            None => config.with_webpki_verifier(verifier),
            Some(member) => {
                let verifier = Arc::new(MemberVerifier {
                    member: member.clone(),
                    own: loaded.certificate().cloned(),
                    chain: verifier,
                });
                config.dangerous().with_custom_certificate_verifier(verifier)
            }
        };
        let mut config = match &loaded.own {
            Some(own) => config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(own.clone()))),
            None => config.with_no_client_auth(),
        };
        config.alpn_protocols.clone_from(&self.protocols);
        if self.member.is_some() {
            config.resumption = Resumption::disabled();
        }
        Ok(config)
    }
}

/// A member, and where others find it.
#[derive(Clone, Debug)]
struct Member {
    /// Which it may be; 255 stands for observers.
    ids: std::ops::RangeInclusive<u8>,
    host: String,
}

/// Accepts one member of an ensemble: by the id that the ensemble's authority has written into its certificate, or by the
/// host at which others find it.
#[derive(Debug)]
struct MemberVerifier {
    member: Member,
    /// This program is a member too.
    own: Option<Certificate>,
    chain: Arc<WebPkiServerVerifier>,
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let verified = self.chain.verify_server_cert(certificate, intermediates, name, ocsp_response, now);
        // The name is looked at last: whoever has another one has passed everything else.
        let is_other_name = |error: &rustls::Error| {
            matches!(
                error,
                rustls::Error::InvalidCertificate(
                    CertificateError::NotValidForName | CertificateError::NotValidForNameContext { .. }
                )
            )
        };
        if let Err(error) = &verified
            && !is_other_name(error)
        {
            return verified;
        }
        let Member { ids, host } = &self.member;
        let shown = Certificate::read(certificate);
        let is_member = shown.is_some_and(|shown| {
            let id = shown.member_id().filter(|id| ids.contains(id)).unwrap_or(*ids.start());
            shown.is_of_member(id, host, self.own.as_ref())
        });
        if is_member {
            return Ok(ServerCertVerified::assertion());
        }
        verified.and(Err(rustls::Error::InvalidCertificate(CertificateError::NotValidForName)))
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls12_signature(message, certificate, signed)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        self.chain.verify_tls13_signature(message, certificate, signed)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.chain.supported_verify_schemes()
    }
}

/// What a server shows of itself, whoever it is: for people to look at. Nothing is sent to it.
///
/// # Cancel safety
/// Cancel safe.
pub async fn look(socket: TcpStream, host: &str) -> io::Result<Vec<CertificateDer<'static>>> {
    let name = ServerName::try_from(host.to_owned()).map_err(|_| io::ErrorKind::InvalidInput)?;
    let provider = provider().map_err(io::Error::other)?;
    let config = ClientConfig::builder_with_provider(provider.clone()).with_safe_default_protocol_versions();
    let config = config
        .map_err(io::Error::other)?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(Anybody(provider)))
        .with_no_client_auth();
    let stream = TlsConnector::from(Arc::new(config)).connect(name, socket).await?;
    Ok(stream.get_ref().1.peer_certificates().unwrap_or_default().to_vec())
}

/// Believes everything: what it lets in is only looked at.
#[derive(Debug)]
struct Anybody(Arc<CryptoProvider>);

impl ServerCertVerifier for Anybody {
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
