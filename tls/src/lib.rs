//! The certificates of Quorate's programs: read and checked, read again when they change, and issued where nobody else does.
//!
//! [`Sources`] say where they are, [`Certificates`] keeps the last good ones, and [`Acceptor`] and [`Connector`] shake hands
//! with them. With the feature `ring` that is the provider of all cryptography, given to each configuration by hand. Otherwise it
//! is the one that the program has chosen.

mod acceptor;
#[cfg(feature = "issue")]
pub mod authority;
mod certificate;
mod certificates;
mod connector;
mod files;
#[cfg(feature = "issue")]
pub mod invitation;
mod plain;
mod problem;
mod read_ahead;
mod stream;
mod subject;
mod times;

use std::sync::Arc;

pub use acceptor::{Acceptor, Clients};
pub use certificate::Certificate;
pub use certificates::{Certificates, Change, Loaded, Own, Sources};
pub use connector::{Connector, look};
pub use files::LoadError;
pub use plain::{http2_refusal, is_http2_refusal};
pub use problem::{Problem, TlsError, refused_caller};
use rustls::crypto::CryptoProvider;
pub use rustls_pki_types::CertificateDer;
pub use stream::Stream;

/// A certificate as a file has it.
#[cfg(feature = "issue")]
pub fn pem_of(certificate: &CertificateDer<'_>) -> String {
    authority::pem("CERTIFICATE", certificate)
}

/// What the certificates in a file's text say.
pub fn certificates_in(path: &std::path::Path, text: &[u8]) -> Result<Vec<Certificate>, LoadError> {
    Ok(files::certificates(path, text)?.iter().filter_map(Certificate::read).collect())
}

/// Whether a certificate can be for a host of this name or address.
pub fn is_host(text: &str) -> bool {
    rustls_pki_types::ServerName::try_from(text).is_ok()
}

/// The protocol of calls, as handshakes name it.
pub const HTTP2: &[u8] = b"h2";

#[cfg(feature = "ring")]
fn provider() -> Result<Arc<CryptoProvider>, LoadError> {
    let mut provider = rustls::crypto::ring::default_provider();
    // As strong as the keys that are exchanged, with ten rounds for each block instead of fourteen.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    Ok(Arc::new(provider))
}

#[cfg(not(feature = "ring"))]
fn provider() -> Result<Arc<CryptoProvider>, LoadError> {
    CryptoProvider::get_default().cloned().ok_or(LoadError::NoProvider)
}
