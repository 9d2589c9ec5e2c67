//! The TLS settings of a client.

use std::{
    env,
    path::PathBuf,
    sync::{Arc, OnceLock},
};

use quorate_tls::{Certificates, Connector, HTTP2, Own, Sources};

use crate::error::{Error, Result};

/// The TLS settings for `https://` endpoints.
///
/// Requires the `tls` feature, which uses ring and adds the post-quantum key exchange X25519MLKEM768, or a rustls crypto
/// provider that the application has installed.
///
/// The files are in PEM format. They are read for each connection and reloaded when they change, so a renewed
/// certificate takes effect without a restart: within about ten seconds, the session moves to a new connection and keeps
/// its locks. One with another identity is used from the next reconnect. If the files are invalid, connecting fails with [`Error::Config`]. Clones share the loaded files.
///
/// A client without explicit settings uses [`Tls::from_env`].
///
/// ```no_run
/// # async fn example() -> quorate::Result<()> {
/// use quorate::{Client, Tls};
///
/// let tls = Tls::new().ca("ca.pem").certificate("web.pem", "web-key.pem");
/// let client = Client::builder("https://q1:7101,https://q2:7101").tls(tls).connect().await?;
/// # Ok(()) }
/// ```
#[derive(Clone, Debug, Default)]
pub struct Tls {
    ca: Option<PathBuf>,
    certificate: Option<PathBuf>,
    key: Option<PathBuf>,
    connector: Arc<OnceLock<Arc<Connector>>>,
}

/// Returns the settings for certificates that are already loaded.
pub fn tls_with(certificates: Arc<Certificates>) -> Tls {
    Tls { connector: Arc::new(Arc::new(Connector::new(certificates, &[HTTP2])).into()), ..Tls::default() }
}

impl Tls {
    /// Trusts the system's CAs and presents no client certificate.
    pub fn new() -> Self {
        Self::default()
    }

    /// Reads the file paths from `QUORATE_TLS_CA`, `QUORATE_TLS_CERT` and `QUORATE_TLS_KEY`. Without `QUORATE_TLS_CA`,
    /// trusts the system's CAs.
    pub fn from_env() -> Self {
        let path = |name| env::var_os(name).filter(|path| !path.is_empty()).map(PathBuf::from);
        Self {
            ca: path("QUORATE_TLS_CA"),
            certificate: path("QUORATE_TLS_CERT"),
            key: path("QUORATE_TLS_KEY"),
            ..Self::default()
        }
    }

    /// Trusts the CAs in this file instead of the system's CAs.
    pub fn ca(mut self, file: impl Into<PathBuf>) -> Self {
        self.ca = Some(file.into());
        self.connector = Arc::default();
        self
    }

    /// Presents this client certificate. The file also holds any intermediate CAs, in any order, and may hold the key.
    pub fn certificate(mut self, certificate: impl Into<PathBuf>, key: impl Into<PathBuf>) -> Self {
        self.certificate = Some(certificate.into());
        self.key = Some(key.into());
        self.connector = Arc::default();
        self
    }

    pub(crate) fn has_certificate(&self) -> bool {
        self.certificate.is_some()
    }

    /// Returns the connector, loading the files on first use.
    pub(crate) fn connector(&self) -> Result<Arc<Connector>> {
        if let Some(connector) = self.connector.get() {
            return Ok(connector.clone());
        }
        let own = match (&self.certificate, &self.key) {
            (None, None) => None,
            (Some(certificate), Some(key)) => Some(Own::Files { certificate: certificate.clone(), key: key.clone() }),
            (Some(file), None) | (None, Some(file)) => {
                return Err(Error::Config {
                    message: format!(
                        "cannot load the client certificate: only {} is given; set both QUORATE_TLS_CERT and \
                         QUORATE_TLS_KEY",
                        file.display()
                    ),
                });
            }
        };
        let sources = Sources { own, authorities: self.ca.clone(), ..Sources::default() };
        let certificates = Certificates::load(sources).map_err(|error| Error::Config { message: error.to_string() })?;
        let connector = Arc::new(Connector::new(Arc::new(certificates), &[HTTP2]));
        Ok(self.connector.get_or_init(|| connector).clone())
    }
}
