//! The certificates of the service's port, from `server.ssl.*`.

use std::{path::PathBuf, sync::Arc};

use quorate_tls::{Acceptor, Certificates, Clients, HTTP2, Options, Own, Sources};
use serde::Deserialize;

use crate::{Result, certificates, settings::LocalSettings};

pub(crate) struct ServerTls {
    certificates: Arc<Certificates>,
    clients: Clients,
}

#[derive(Clone, Copy, PartialEq, Eq, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum ClientAuth {
    None,
    Want,
    Need,
}

impl ServerTls {
    /// Returns `None` if the port serves plaintext.
    pub(crate) fn load(local: &LocalSettings) -> Result<Option<Self>> {
        let file = |name: &str| -> Result<Option<PathBuf>> {
            let location = local.get::<String>(&format!("server.ssl.{name}"))?;
            // Spring accepts both. An error that quotes the path would show a private key.
            if location.as_ref().is_some_and(|text| text.contains("-----BEGIN") || text.starts_with("classpath:")) {
                return Err(
                    format!("server.ssl.{name} is PEM text or a classpath resource; set it to a file's path").into()
                );
            }
            Ok(location.map(|location| location.trim_start_matches("file:").into()))
        };
        let enabled = local.get::<bool>("server.ssl.enabled")?;
        let auth = local.get("server.ssl.client-auth")?.unwrap_or(ClientAuth::None);
        let trusted = file("trust-certificate")?;
        let own = match (file("certificate")?, file("certificate-private-key")?) {
            _ if enabled == Some(false) => return Ok(None),
            (None, None) if enabled.is_none() && auth == ClientAuth::None && trusted.is_none() => return Ok(None),
            (Some(certificate), Some(key)) => Own::Files { certificate, key },
            _ => return Err("TLS needs server.ssl.certificate and server.ssl.certificate-private-key; set both".into()),
        };
        if auth != ClientAuth::None && trusted.is_none() {
            return Err("server.ssl.client-auth needs the CAs of the callers; set server.ssl.trust-certificate".into());
        }
        let sources =
            Sources { own: Some(own), authorities: trusted.filter(|_| auth != ClientAuth::None), ..Sources::default() };
        let mut options = Options::default();
        options.no_system_roots = true;
        let certificates = certificates::load("server.ssl", sources, options)?;
        let clients = if auth == ClientAuth::Need { Clients::HaveCertificates } else { Clients::MayHaveCertificates };
        Ok(Some(Self { certificates, clients }))
    }

    pub(super) fn acceptor(&self) -> Acceptor {
        Acceptor::new(self.certificates.clone(), self.clients, &[HTTP2, b"http/1.1"])
    }
}
