//! The CAs and the client certificate for calls to other services and to a collector.

use std::{fs, path::PathBuf};

use quorate_tls::{Own, Sources};
#[cfg(any(feature = "grpc", feature = "otlp"))]
use tonic::transport::{Certificate, ClientTlsConfig, Identity};

use crate::{Result, error::context, settings::LocalSettings};

const KEYS: [&str; 3] = ["quorate.calls.tls.ca", "quorate.calls.tls.cert", "quorate.calls.tls.key"];

/// The contents of PEM files. Not `Debug`, because they include a private key.
pub(crate) struct ClientTls {
    ca: Option<Vec<u8>>,
    /// The certificate chain, followed by its key.
    identity: Option<Vec<u8>>,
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
            (Some(certificate), Some(key)) => Some([certificate, key].join(&b'\n')),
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
    #[cfg(feature = "https")]
    pub(super) fn configure_http(&self, builder: reqwest::ClientBuilder) -> Result<reqwest::ClientBuilder> {
        let builder = builder.tls_certs_merge(self.reqwest_cas()?);
        Ok(self.reqwest_identity()?.into_iter().fold(builder, reqwest::ClientBuilder::identity))
    }

    #[cfg(not(feature = "https"))]
    pub(super) fn configure_http(&self, builder: reqwest::ClientBuilder) -> Result<reqwest::ClientBuilder> {
        if self.ca.is_some() || self.identity.is_some() {
            tracing::warn!("ignoring quorate.calls.tls for HTTP calls; enable the `https` feature of quorate-starter");
        }
        Ok(builder)
    }

    #[cfg(feature = "https")]
    pub(crate) fn reqwest_cas(&self) -> Result<Vec<reqwest::Certificate>> {
        Ok(reqwest::Certificate::from_pem_bundle(self.ca.as_deref().unwrap_or_default())?)
    }

    #[cfg(feature = "https")]
    pub(crate) fn reqwest_identity(&self) -> Result<Option<reqwest::Identity>> {
        Ok(self.identity.as_deref().map(reqwest::Identity::from_pem).transpose()?)
    }

    /// The CAs replace those of the system.
    #[cfg(any(feature = "grpc", feature = "otlp"))]
    pub(crate) fn for_grpc(&self) -> ClientTlsConfig {
        let config = match &self.ca {
            Some(ca) => ClientTlsConfig::new().ca_certificate(Certificate::from_pem(ca)),
            None => ClientTlsConfig::new().with_native_roots(),
        };
        match &self.identity {
            Some(identity) => config.identity(Identity::from_pem(identity, identity)),
            None => config,
        }
    }
}

/// Makes ring the process's provider, without which reqwest panics. An application may have installed its own.
pub(crate) fn install_provider() {
    #[cfg(feature = "https")]
    #[allow(deprecated, reason = "rustls 0.23.48 and later prefer a provider with post-quantum algorithms")]
    drop(rustls::crypto::ring::default_provider().install_default());
}

#[derive(Debug, thiserror::Error)]
#[error("cannot call over TLS; enable the `https` feature of quorate-starter")]
struct MissingFeature(#[source] reqwest_middleware::Error);

/// Checks the error rather than the feature, because an application can also enable TLS in reqwest directly.
pub(super) fn explain_missing_feature(error: reqwest_middleware::Error) -> reqwest_middleware::Error {
    if quorate_common::error_chain(&error).contains("scheme is not http") {
        return reqwest_middleware::Error::middleware(MissingFeature(error));
    }
    error
}
