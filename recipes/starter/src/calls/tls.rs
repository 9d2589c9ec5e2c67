//! The CAs and the client certificate for calls to other services and to a collector, and the process's
//! default provider of rustls.

use std::{
    fs,
    path::PathBuf,
    sync::{Arc, LazyLock, OnceLock},
};

#[cfg(feature = "grpc")]
use quorate_recipes::{calls::Grpc, internal::reconnect_on_change};
use quorate_tls::{Certificates, Connector, HTTP2, Options, Own, Sources};
use reqwest::ClientBuilder;
#[cfg(feature = "grpc")]
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use super::linked;
use crate::{Result, certificates, error::context, settings::LocalSettings};

const KEYS: [&str; 3] = ["quorate.calls.tls.ca", "quorate.calls.tls.cert", "quorate.calls.tls.key"];

/// These systems check revocations, and fetch some roots on demand. Others have only a list of CAs.
const SYSTEM_HAS_VERIFIER: bool = cfg!(any(target_vendor = "apple", windows));

/// reqwest cannot build its default client on a system without CA certificates, even for plaintext.
static HAS_SYSTEM_CAS: LazyLock<bool> = LazyLock::new(|| ClientBuilder::new().build().is_ok());

/// The TLS files of a client, which are loaded on first use.
pub(crate) struct ClientTls {
    /// The common name of the settings.
    name: &'static str,
    sources: Sources,
    options: Options,
    loaded: OnceLock<Arc<Certificates>>,
}

impl ClientTls {
    /// The CAs are added to those of the system, because the same client also calls outside hosts.
    pub(crate) fn of_settings(local: &LocalSettings) -> Result<Self> {
        let mut tls = Self::new("quorate.calls.tls", KEYS, |key| local.get(key))?;
        tls.options.add_system_roots = true;
        Ok(tls)
    }

    /// Uses the files that the settings in `keys` specify. The CAs replace those of the system.
    pub(crate) fn new(
        name: &'static str,
        keys: [&str; 3],
        path: impl Fn(&str) -> Result<Option<PathBuf>>,
    ) -> Result<Self> {
        let [ca, certificate, key] = keys;
        let own = match (path(certificate)?, path(key)?) {
            (Some(certificate), Some(key)) => Some(Own::Files { certificate, key }),
            (None, None) => None,
            _ => return Err(format!("only one of {certificate} and {key} is set; set both").into()),
        };
        let sources = Sources { own, authorities: path(ca)?, ..Sources::default() };
        let mut options = Options::default();
        options.is_for_calls = true;
        options.add_system_roots = sources.authorities.is_none();
        Ok(Self { name, sources, options, loaded: OnceLock::new() })
    }

    pub(crate) fn certificates(&self) -> Result<Arc<Certificates>> {
        if let Some(loaded) = self.loaded.get() {
            return Ok(loaded.clone());
        }
        let uses_system_verifier = SYSTEM_HAS_VERIFIER && self.options.add_system_roots;
        let mut options = self.options.clone();
        if uses_system_verifier {
            // A copy of the system's CAs would accept certificates that the system rejects.
            options.add_system_roots = false;
            options.no_system_roots = true;
        }
        let loaded = certificates::load(self.name, self.sources.clone(), options)?;
        if uses_system_verifier {
            loaded.also_trust(rustls_platform_verifier::Verifier::new)?;
        }
        Ok(self.loaded.get_or_init(|| loaded).clone())
    }

    pub(crate) fn for_http(&self) -> Result<ClientBuilder> {
        if self.sources.authorities.is_none() && !*HAS_SYSTEM_CAS {
            tracing::info!("the system has no CA certificates; for HTTPS, install them or set quorate.calls.tls.ca");
        }
        if self.sources == Sources::default() {
            return Ok(http_builder());
        }
        // reqwest prefers native-tls if it has both, but only rustls can renew a client certificate.
        if linked::reqwest_has_native_tls() && !(linked::reqwest_has_rustls() && self.sources.own.is_some()) {
            return self.for_native_tls().map_err(|error| context(format!("invalid {}", self.name), error));
        }
        let protocols: &[&[u8]] = if linked::reqwest_has_http2() { &[HTTP2, b"http/1.1"] } else { &[b"http/1.1"] };
        let config = Connector::new(self.certificates()?, protocols).config()?;
        if !linked::reqwest_has_tls() {
            tracing::warn!("HTTP calls over TLS will fail; enable the `https` feature of quorate-starter");
        }
        Ok(linked::with_rustls(config))
    }

    fn for_native_tls(&self) -> Result<ClientBuilder> {
        tracing::warn!(
            settings = self.name,
            "native-tls cannot reload certificates; replace it with rustls, or restart after a renewal"
        );
        let mut builder = http_builder();
        if !self.options.add_system_roots {
            builder = linked::without_system_cas(builder);
        }
        if let Some(path) = &self.sources.authorities {
            let pem = fs::read(path)?;
            // reqwest accepts a file without a certificate.
            quorate_tls::certificates_in(path, &pem)?;
            builder = linked::add_cas(builder, &pem)?;
        }
        match &self.sources.own {
            Some(Own::Files { certificate, key }) => {
                linked::add_identity(builder, &fs::read(certificate)?, &fs::read(key)?)
            }
            _ => Ok(builder),
        }
    }

    /// The CAs replace those of the system.
    #[cfg(feature = "grpc")]
    pub(crate) fn for_grpc(&self, channel: Grpc) -> Result<Grpc> {
        let certificates = self.certificates()?;
        let watched = certificates.clone();
        let channel = reconnect_on_change(channel, move || watched.current().pem.hash);
        Ok(channel.endpoint(move |endpoint| {
            if endpoint.uri().scheme_str() != Some("https") {
                return Ok(endpoint);
            }
            let files = &certificates.current().pem;
            let mut config = match &files.ca {
                Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)),
                None => ClientTlsConfig::new().with_native_roots(),
            };
            if let Some(identity) = &files.identity {
                config = config.identity(Identity::from_pem(identity, identity));
            }
            endpoint.tls_config(config)
        }))
    }
}

/// Starts a client that trusts the system's CAs, if there are any.
pub(crate) fn http_builder() -> ClientBuilder {
    let builder = ClientBuilder::new();
    if *HAS_SYSTEM_CAS { builder } else { linked::without_system_cas(builder) }
}

/// Installs a default provider if a client could panic without one, unless the application has installed its own.
///
/// rustls cannot choose between our ring and the application's aws-lc, and reqwest never chooses ring automatically.
pub(crate) fn install_provider() {
    let ring = || linked::reqwest_has_rustls().then(quorate_tls::post_quantum_ring);
    if let Some(provider) = linked::aws_lc().or_else(ring) {
        drop(provider.install_default());
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot call over TLS; enable the `https` feature of quorate-starter")]
struct MissingFeature(#[source] reqwest_middleware::Error);

pub(super) fn explain_missing_feature(error: reqwest_middleware::Error) -> reqwest_middleware::Error {
    if quorate_common::error_chain(&error).contains("scheme is not http") {
        return reqwest_middleware::Error::middleware(MissingFeature(error));
    }
    error
}
