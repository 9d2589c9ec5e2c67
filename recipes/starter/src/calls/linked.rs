//! Uses the parts of rustls and reqwest that exist only if some crate of the application has enabled them.
//!
//! `cfg` cannot test the features of another crate, but name resolution can: a glob import in a function shadows the
//! items of this module, and an inherent method takes precedence over a trait's. So each fallback here applies only
//! if the real item is missing. `.ci/slow tls` builds every combination.
#![allow(
    dead_code,
    unused_imports,
    clippy::useless_conversion,
    clippy::wildcard_imports,
    reason = "the application's features decide"
)]

use std::any::TypeId;

use reqwest::ClientBuilder;
use rustls::crypto::CryptoProvider;

use crate::Result;

pub(super) fn aws_lc() -> Option<CryptoProvider> {
    use rustls::crypto::*;
    aws_lc_rs::default_provider().into()
}

pub(crate) fn reqwest_has_tls() -> bool {
    use reqwest::*;
    TypeId::of::<Certificate>() != TypeId::of::<self::Certificate>()
}

pub(super) fn add_cas(builder: ClientBuilder, pem: &[u8]) -> Result<ClientBuilder> {
    use reqwest::*;
    Ok(builder.tls_certs_merge(Certificate::from_pem_bundle(pem)?))
}

pub(super) fn add_identity(builder: ClientBuilder, pem: &[u8]) -> Result<ClientBuilder> {
    use reqwest::*;
    // native-tls, which reqwest prefers if it has both, cannot use this kind of identity.
    Ok(builder.tls_backend_rustls().identity(Identity::from_pem(pem)?))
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

/// The constructors fail, so the methods never discard a certificate.
trait Fallback: Sized {
    fn from_pem(_: &[u8]) -> Result<Self> {
        Err("cannot use the certificate; enable the `https` feature of quorate-starter".into())
    }

    fn from_pem_bundle(pem: &[u8]) -> Result<Self> {
        Self::from_pem(pem)
    }

    fn tls_backend_rustls(self) -> Self {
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

impl<T> Fallback for T {}
