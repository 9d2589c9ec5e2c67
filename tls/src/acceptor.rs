//! The server side of TLS handshakes.

use std::{
    io,
    sync::{Arc, Weak},
    time::SystemTime,
};

use rustls::{
    CertificateError, DigitallySignedStruct, DistinguishedName, HandshakeKind, NamedGroup, ServerConfig,
    SignatureScheme,
    client::danger::HandshakeSignatureValid,
    crypto::{self, CryptoProvider},
    server::{
        ClientHello, NoServerSessionStorage,
        danger::{ClientCertVerified, ClientCertVerifier},
    },
    sign::SingleCertAndKey,
};
use rustls_pki_types::{CertificateDer, UnixTime};
use tokio::net::TcpStream;
use tokio_rustls::LazyConfigAcceptor;

use crate::{
    certificate::Certificate,
    certificates::{Cached, Certificates, Loaded, POLL_INTERVAL},
    der,
    read_ahead::ReadAhead,
    stream::Stream,
    trust::{Purpose, Serials, Trust},
};

/// Verifies the signatures of a chain, and returns whether it is revoked.
type RevocationCheck = Box<dyn FnOnce() -> bool + Send>;

/// Whether clients must present a certificate.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Clients {
    /// Clients must present a certificate from a trusted CA.
    HaveCertificates,
    /// Clients may omit the certificate. One that they present must be trusted.
    MayHaveCertificates,
}

/// Accepts TLS connections with the current certificates.
#[derive(Debug)]
pub struct Acceptor {
    certificates: Arc<Certificates>,
    clients: Clients,
    protocols: Vec<Vec<u8>>,
    resumption: bool,
    made: Cached<ServerConfig>,
    made_without_p384: Cached<ServerConfig>,
}

impl Acceptor {
    /// Creates an acceptor that follows reloads of `certificates`. `protocols` are offered through ALPN.
    pub fn new(certificates: Arc<Certificates>, clients: Clients, protocols: &[&[u8]]) -> Self {
        let protocols = protocols.iter().map(|protocol| protocol.to_vec()).collect();
        Self {
            certificates,
            clients,
            protocols,
            resumption: true,
            made: Cached::default(),
            made_without_p384: Cached::default(),
        }
    }

    /// Requires TLS 1.3 and disables session resumption, so that every connection presents its certificate.
    #[must_use]
    pub fn for_members(self) -> Self {
        Self { resumption: false, ..self }
    }

    /// Performs the handshake.
    ///
    /// # Errors
    /// The connection or the handshake fails. [`refused_caller`](crate::refused_caller) describes the error.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future closes the connection.
    pub async fn accept(&self, socket: TcpStream) -> io::Result<Stream> {
        self.accept_or_give_back(socket).await.map_err(|(error, _)| error)
    }

    /// Like [`Acceptor::accept`], but returns the socket with the error if an alert was sent on it.
    ///
    /// # Errors
    /// The connection or the handshake fails. Drain the returned socket before closing it; otherwise a client that is
    /// still writing receives a reset instead of the alert.
    ///
    /// # Cancel safety
    /// Cancel safe: dropping the future closes the connection.
    pub async fn accept_or_give_back(&self, socket: TcpStream) -> Result<Stream, (io::Error, Option<TcpStream>)> {
        let mut reading = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), ReadAhead::new(socket));
        let start = (&mut reading).await.map_err(|error| (error, reading.take_io().map(|refused| refused.socket)))?;
        let config = self.config_for(&start.client_hello()).map_err(|error| (io::Error::other(error), None))?;
        let accepting = start.into_stream(config).into_fallible();
        let stream = accepting.await.map_err(|(error, refused)| (error, Some(refused.socket)))?;
        let is_resumed = stream.get_ref().1.handshake_kind() == Some(HandshakeKind::Resumed);
        let stream = Stream::secured(stream);
        // Resumption skips certificate verification and issues a new ticket, so expiry is checked here.
        let unchecked = stream.certificate().filter(|_| is_resumed).and_then(Certificate::read);
        if unchecked.is_some_and(|certificate| certificate.valid_until <= SystemTime::now()) {
            return Err((io::Error::other(rustls::Error::InvalidCertificate(CertificateError::Expired)), None));
        }
        Ok(stream)
    }

    /// Returns a future that completes once a reloaded CRL revokes the client of a stream that has just been accepted, or
    /// `None` if that cannot happen. Neither a replaced CA nor a wrong clock completes it.
    #[doc(hidden)]
    pub fn revocation(&self, stream: &Stream) -> Option<impl Future<Output = ()> + use<>> {
        self.revocation_with(stream, |check| std::future::ready(check()))
    }

    /// Like [`Acceptor::revocation`], which only looks up serial numbers after a reload. If one matches, the chain's
    /// signatures decide. That takes milliseconds, so `run` chooses the thread, and returns the result of the check.
    #[doc(hidden)]
    pub fn revocation_with<R: Fn(RevocationCheck) -> F, F: Future<Output = bool>>(
        &self,
        stream: &Stream,
        run: R,
    ) -> Option<impl Future<Output = ()> + use<R, F>> {
        let chain: Arc<[_]> =
            stream.chain().filter(|chain| !chain.is_empty() && self.certificates.has_crl_file())?.into();
        let serials = Serials::of(&chain);
        let certificates = self.certificates.clone();
        let accepted_at = UnixTime::now();
        Some(async move {
            let mut checked = Weak::new();
            loop {
                // A notification would wake the tasks of all connections at the same moment.
                tokio::time::sleep(POLL_INTERVAL).await;
                let trust = certificates.current().trust.clone();
                let is_reloaded = checked.as_ptr() != Arc::as_ptr(&trust);
                checked = Arc::downgrade(&trust);
                if !is_reloaded || !trust.may_revoke(&serials) {
                    continue;
                }
                let chain = chain.clone();
                let verify = move || trust.verify(&chain[0], &chain[1..], Purpose::Client, accepted_at);
                if run(Box::new(move || verify() == Err(CertificateError::Revoked.into()))).await {
                    return;
                }
            }
        })
    }

    /// rustls selects the hybrid, and otherwise P-384, whenever both sides support it. Only a configuration without P-384
    /// lets a client without the hybrid choose a faster curve.
    ///
    /// A reload discards all session tickets, because a resuming client is not verified again.
    fn config_for(&self, hello: &ClientHello<'_>) -> Result<Arc<ServerConfig>, rustls::Error> {
        let loaded = self.certificates.current();
        if !prefers_faster_curve(hello, &loaded.provider) {
            return self.made.of(loaded, |loaded| self.make(loaded, loaded.provider.clone()));
        }
        self.made_without_p384.of(loaded, |loaded| {
            let mut provider = CryptoProvider::clone(&loaded.provider);
            provider.kx_groups.retain(|group| group.name() != NamedGroup::secp384r1);
            self.make(loaded, Arc::new(provider))
        })
    }

    fn make(&self, loaded: &Loaded, provider: Arc<CryptoProvider>) -> Result<ServerConfig, rustls::Error> {
        let verifier = Arc::new(ClientVerifier {
            trust: loaded.trust.clone(),
            subjects: loaded.trust.subjects(),
            clients: self.clients,
        });
        let own = loaded.own.clone().ok_or(rustls::Error::NoCertificatesPresented)?;
        let versions = if self.resumption { rustls::ALL_VERSIONS } else { &[&rustls::version::TLS13] };
        let mut config = ServerConfig::builder_with_provider(provider)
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

/// Whether the client lists X25519 or P-256 before P-384, and the provider supports that curve.
fn prefers_faster_curve(hello: &ClientHello<'_>, provider: &CryptoProvider) -> bool {
    let offered = hello.named_groups().unwrap_or_default().iter();
    offered
        .take_while(|name| **name != NamedGroup::secp384r1)
        .filter(|name| matches!(name, NamedGroup::X25519 | NamedGroup::secp256r1))
        .any(|name| provider.kx_groups.iter().any(|group| group.name() == *name))
}

#[derive(Debug)]
struct ClientVerifier {
    trust: Arc<Trust>,
    subjects: Vec<DistinguishedName>,
    clients: Clients,
}

impl ClientCertVerifier for ClientVerifier {
    fn offer_client_auth(&self) -> bool {
        self.client_auth_mandatory() || !self.subjects.is_empty()
    }

    fn client_auth_mandatory(&self) -> bool {
        self.clients == Clients::HaveCertificates
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &self.subjects
    }

    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, rustls::Error> {
        let verified = self.trust.verify(certificate, intermediates, Purpose::Client, now);
        if verified.is_err() {
            let subject = Certificate::read(certificate).map(|rejected| format!("{:.200}", rejected.subject));
            _ = REJECTED.try_with(|rejected| rejected.set(subject));
        }
        verified.map(|()| ClientCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls12_signature(message, certificate, signed, &self.trust.algorithms).or_else(|error| {
            let spki = version_1_key(certificate).ok_or(error)?;
            let schemes = self.trust.algorithms.mapping.iter().filter(|(scheme, _)| *scheme == signed.scheme);
            let algorithms = schemes.flat_map(|(_, algorithms)| algorithms.iter().copied());
            let is_valid = der::verifies(algorithms, &spki, message, signed.signature());
            is_valid.then(HandshakeSignatureValid::assertion).ok_or(CertificateError::BadSignature.into())
        })
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        crypto::verify_tls13_signature(message, certificate, signed, &self.trust.algorithms).or_else(|error| {
            let spki = version_1_key(certificate).ok_or(error)?;
            crypto::verify_tls13_signature_with_raw_key(message, &spki.into(), signed, &self.trust.algorithms)
        })
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.trust.algorithms.supported_schemes()
    }
}

tokio::task_local! {
    /// The verifier cannot put the subject into its error, whose variant selects the alert for the client.
    static REJECTED: std::cell::Cell<Option<String>>;
}

/// Runs a handshake of an [`Acceptor`], and also returns the unverified subject of a certificate that it rejected.
#[doc(hidden)]
pub async fn with_rejected_subject<T>(handshake: impl Future<Output = T>) -> (T, Option<String>) {
    REJECTED.scope(None.into(), async { (handshake.await, REJECTED.with(std::cell::Cell::take)) }).await
}

/// Returns the public key of a version 1 certificate, which rustls cannot parse.
fn version_1_key(certificate: &CertificateDer<'_>) -> Option<Vec<u8>> {
    Certificate::read(certificate).filter(Certificate::is_version_1).map(|certificate| certificate.raw.spki)
}
