//! Selects the cryptography of Quorate's connections.

use std::sync::Arc;

use rustls::crypto::CryptoProvider;

use crate::files::LoadError;

/// Returns the ring provider of rustls, with the post-quantum key exchange that ring lacks as its first choice.
#[cfg(feature = "ring")]
#[doc(hidden)]
pub fn post_quantum_ring() -> CryptoProvider {
    #[allow(deprecated, reason = "rustls deprecates this provider for lacking the key exchange that is added here")]
    let mut provider = rustls::crypto::ring::default_provider();
    provider.kx_groups.insert(0, &crate::hybrid::X25519MlKem768);
    provider
}

#[cfg(feature = "ring")]
pub(crate) fn provider() -> Result<Arc<CryptoProvider>, LoadError> {
    let mut provider = post_quantum_ring();
    // rustls prefers P-384 next, which ring computes too slowly for mass reconnects (docs/decisions/0018-tls.md).
    provider.kx_groups.sort_by_key(|group| group.name() == rustls::NamedGroup::secp384r1);
    // Prefer AES-128, which is faster than AES-256.
    provider.cipher_suites.sort_by_key(|suite| suite.suite() != rustls::CipherSuite::TLS13_AES_128_GCM_SHA256);
    Ok(Arc::new(provider))
}

#[cfg(not(feature = "ring"))]
pub(crate) fn provider() -> Result<Arc<CryptoProvider>, LoadError> {
    CryptoProvider::get_default().cloned().ok_or(LoadError::NoProvider)
}
