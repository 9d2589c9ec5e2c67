//! Uses the parts of rustls and reqwest that exist only if some crate of the application has enabled them.
//!
//! `cfg` cannot test the features of another crate, but name resolution can: a glob import in a function shadows the
//! items of this module, and an inherent method takes precedence over a trait's. So each fallback here applies only
//! if the real item is missing. `.ci/slow tls` builds every combination.
//!
//! The `https` feature guarantees rustls in reqwest. Its methods then have no fallback, so a renamed one fails to compile.
#![allow(
    dead_code,
    unused_imports,
    clippy::useless_conversion,
    clippy::wildcard_imports,
    reason = "the application's features decide"
)]

use std::any::TypeId;

use reqwest::ClientBuilder;
use rustls::{
    crypto::CryptoProvider,
    pki_types::{PrivateKeyDer, pem::PemObject as _},
};

use crate::{Result, error::context};

const MISSING_FEATURE: &str = "cannot use the certificate; enable the `https` feature of quorate-starter";
const PKCS8_LABEL: &[u8] = b"-----BEGIN PRIVATE KEY-----";

pub(super) fn aws_lc() -> Option<CryptoProvider> {
    use rustls::crypto::*;
    aws_lc_rs::default_provider().into()
}

pub(crate) fn reqwest_has_tls() -> bool {
    use reqwest::*;
    TypeId::of::<Certificate>() != TypeId::of::<self::Certificate>()
}

pub(super) fn reqwest_has_rustls() -> bool {
    Option::<ClientBuilder>::from(ClientBuilder::new().tls_crls_only([])).is_some()
}

pub(super) fn reqwest_has_native_tls() -> bool {
    Option::<ClientBuilder>::from(ClientBuilder::new().tls_backend_native()).is_some()
}

pub(super) fn reqwest_has_http2() -> bool {
    Option::<ClientBuilder>::from(ClientBuilder::new().http2_prior_knowledge()).is_some()
}

pub(super) fn with_rustls(config: rustls::ClientConfig) -> ClientBuilder {
    ClientBuilder::new().tls_backend_preconfigured(config)
}

pub(super) fn add_cas(builder: ClientBuilder, pem: &[u8]) -> Result<ClientBuilder> {
    use reqwest::*;
    Ok(builder.tls_certs_merge(Certificate::from_pem_bundle(pem)?))
}

pub(super) fn add_identity(builder: ClientBuilder, chain: &[u8], key: &[u8]) -> Result<ClientBuilder> {
    use reqwest::*;
    // OpenSSL would prompt for the password of an encrypted key.
    PrivateKeyDer::from_pem_slice(key).map_err(|error| context("cannot read an unencrypted private key", error))?;
    // native-tls insists that the text starts with this label. OpenSSL reads every format, and skips a line with more text.
    let key = if key.starts_with(PKCS8_LABEL) { key } else { &[PKCS8_LABEL, b" skipped\n", key].concat() };
    Ok(builder.identity(Identity::from_pkcs8_pem(chain, key)?))
}

pub(super) fn without_system_cas(builder: ClientBuilder) -> ClientBuilder {
    builder.tls_certs_only(Vec::new())
}

mod aws_lc_rs {
    pub(super) fn default_provider() -> Option<super::CryptoProvider> {
        None
    }
}

struct Certificate;
struct Identity;

/// The methods that reqwest has only with native-tls or HTTP/2.
trait Fallback: Sized {
    fn from_pkcs8_pem(_: &[u8], _: &[u8]) -> Result<Self> {
        Err(MISSING_FEATURE.into())
    }

    fn tls_backend_native(self) -> Option<Self> {
        None
    }

    fn http2_prior_knowledge(self) -> Option<Self> {
        None
    }
}

impl<T> Fallback for T {}

/// The methods that reqwest has with rustls. They discard a certificate only if reqwest cannot use TLS at all.
trait WithoutHttps: Sized {
    fn from_pem_bundle(_: &[u8]) -> Result<Self> {
        Err(MISSING_FEATURE.into())
    }

    fn tls_crls_only(self, _: [(); 0]) -> Option<Self> {
        None
    }

    fn tls_backend_preconfigured(self, _: rustls::ClientConfig) -> Self {
        self
    }

    fn tls_certs_merge(self, _: Certificate) -> Self {
        self
    }

    fn tls_certs_only(self, _: Vec<Certificate>) -> Self {
        self
    }

    fn identity(self, _: Identity) -> Self {
        self
    }
}

#[cfg(not(feature = "https"))]
impl<T> WithoutHttps for T {}
