//! The CAs and the client certificate for calls to other services and to a collector, and the process's
//! default provider of rustls.

use std::{fs, path::PathBuf, sync::LazyLock};

use quorate_tls::{Own, Sources};
use reqwest::ClientBuilder;
#[cfg(any(feature = "grpc", feature = "otlp"))]
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use super::linked;
use crate::{Result, error::context, settings::LocalSettings};

const KEYS: [&str; 3] = ["quorate.calls.tls.ca", "quorate.calls.tls.cert", "quorate.calls.tls.key"];

/// reqwest cannot build its default client on a system without CA certificates, even for plaintext.
static HAS_SYSTEM_CAS: LazyLock<bool> = LazyLock::new(|| ClientBuilder::new().build().is_ok());

/// The contents of PEM files. Not `Debug`, because they include a private key.
pub(crate) struct ClientTls {
    ca: Option<Vec<u8>>,
    /// The certificate chain and its key.
    identity: Option<[Vec<u8>; 2]>,
}

impl ClientTls {
    pub(crate) fn of_settings(local: &LocalSettings) -> Result<Self> {
        Self::read(KEYS, |key| local.get(key))
    }

    /// Checks the files of the settings, and returns their paths.
    pub(crate) fn files(local: &LocalSettings) -> Result<Sources> {
        Self::of_settings(local)?;
        let [ca, certificate, key] = KEYS.map(|key| local.get::<PathBuf>(key));
        let own = certificate?.zip(key?).map(|(certificate, key)| Own::Files { certificate, key });
        Ok(Sources { own, authorities: ca?, ..Sources::default() })
    }

    /// Reads the CAs, the certificate and the key from the files that the settings with these names specify.
    pub(crate) fn read(names: [&str; 3], path: impl Fn(&str) -> Result<Option<PathBuf>>) -> Result<Self> {
        let read = |name: &str| {
            let contents = path(name)?.map(fs::read).transpose();
            contents.map_err(|error| context(format!("cannot read the file in {name}"), error))
        };
        let [ca, certificate, key] = names;
        let identity = match (read(certificate)?, read(key)?) {
            (Some(certificate), Some(key)) => Some([certificate, key]),
            (None, None) => None,
            _ => return Err(format!("only one of {certificate} and {key} is set; set both").into()),
        };
        let trusted = read(ca)?;
        if let Some(trusted) = &trusted {
            // reqwest and tonic accept a file without a certificate.
            quorate_tls::certificates_in(ca.as_ref(), trusted)?;
        }
        Ok(Self { ca: trusted, identity })
    }

    /// The CAs are added to those of the system, because the same client also calls outside hosts.
    pub(super) fn for_calls(&self) -> Result<ClientBuilder> {
        if !linked::reqwest_has_tls() {
            if self.ca.is_some() || self.identity.is_some() {
                tracing::warn!("HTTP calls over TLS will fail; enable the `https` feature of quorate-starter");
            }
            return Ok(http_builder());
        }
        if self.ca.is_none() && !*HAS_SYSTEM_CAS {
            tracing::info!("the system has no CA certificates; for HTTPS, install them or set quorate.calls.tls.ca");
        }
        self.add_to(http_builder())
    }

    /// The CAs replace those of the system.
    #[cfg(feature = "otlp")]
    pub(crate) fn for_collector(&self) -> Result<ClientBuilder> {
        let builder = ClientBuilder::new();
        self.add_to(if self.ca.is_some() { linked::without_system_cas(builder) } else { builder })
    }

    fn add_to(&self, mut builder: ClientBuilder) -> Result<ClientBuilder> {
        if let Some(ca) = &self.ca {
            builder = linked::add_cas(builder, ca)?;
        }
        match &self.identity {
            Some(identity) => linked::add_identity(builder, identity),
            None => Ok(builder),
        }
    }

    /// The CAs replace those of the system.
    #[cfg(any(feature = "grpc", feature = "otlp"))]
    pub(crate) fn for_grpc(&self) -> ClientTlsConfig {
        let config = match &self.ca {
            Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        match self.identity.as_ref().map(|files| files.join(&b'\n')) {
            Some(identity) => config.identity(Identity::from_pem(&identity, &identity)),
            None => config,
        }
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
#[allow(deprecated, reason = "rustls 0.23.48 and later prefer a provider with post-quantum algorithms")]
pub(crate) fn install_provider() {
    let ring = || linked::reqwest_has_rustls().then(rustls::crypto::ring::default_provider);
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
