//! Reads certificates, private keys and CRLs from files. The format is detected from the content.

use std::{
    fmt,
    fs::File,
    io::{self, Read as _},
    path::{Path, PathBuf},
};

use rustls_pki_types::{CertificateDer, PrivateKeyDer};
use x509_parser::prelude::FromDer as _;

use crate::{der, key_store, pem};

/// The largest file that is read. A system's whole CA bundle is a quarter of this.
const FILE_BYTES_MAX: u64 = 4 << 20;

/// Why certificates cannot be loaded.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum LoadError {
    /// The application has no rustls crypto provider.
    #[error(
        "cannot set up TLS: no TLS crypto provider is available; enable the `tls` feature of quorate or \
         quorate-sidecar, or install a rustls provider"
    )]
    NoProvider,
    /// A file cannot be read or is malformed.
    #[error("cannot load the TLS file {}: {reason}", path.display())]
    Read {
        /// The file.
        path: PathBuf,
        /// The cause.
        reason: String,
    },
    /// A file does not contain the expected item.
    #[error("cannot load a TLS file: {} contains no {what}{hint}", path.display())]
    Missing {
        /// The file.
        path: PathBuf,
        /// The expected item.
        what: &'static str,
        /// The likely cause or the next step.
        hint: &'static str,
    },
    /// The private key matches none of the certificates.
    #[error(
        "cannot load a TLS file: the private key in {} does not match any certificate in {}; use the key that the \
         certificate was issued for",
        key.display(),
        certificate.display()
    )]
    OtherKey {
        /// The key file.
        key: PathBuf,
        /// The certificate file.
        certificate: PathBuf,
    },
    /// The certificate is well-formed, but peers would reject it.
    #[error("cannot load a TLS file: the certificate in {} {reason}", path.display())]
    Unfit {
        /// The certificate file.
        path: PathBuf,
        /// The cause and the next step.
        reason: String,
    },
    /// The system's CA certificates cannot be loaded.
    #[error(
        "cannot load the system's CA certificates: {reason}; install the ca-certificates package, or specify a CA \
         file, for example with SSL_CERT_FILE"
    )]
    System {
        /// The cause.
        reason: String,
    },
}

/// The password of a key store, a trust store or an encrypted private key.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Password {
    /// The password itself. `Debug` does not print it.
    Text(String),
    /// A file that contains the password, optionally followed by one line break. It is reloaded with the store.
    File(PathBuf),
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Text(_) => f.write_str("Text(..)"),
            Self::File(path) => f.debug_tuple("File").field(path).finish(),
        }
    }
}

impl Password {
    fn read(&self) -> Result<String, LoadError> {
        match self {
            Self::Text(text) => Ok(text.clone()),
            Self::File(path) => {
                let text = key_store::decode_password(&read(path)?)
                    .map_err(|reason| LoadError::Read { path: path.clone(), reason })?;
                Ok(text.strip_suffix("\r\n").or_else(|| text.strip_suffix('\n')).unwrap_or(&text).to_owned())
            }
        }
    }
}

fn read(path: &Path) -> Result<Vec<u8>, LoadError> {
    let unreadable = |error: io::Error| LoadError::Read {
        path: path.into(),
        reason: format!("{error}; check the path, and that this user may read the file"),
    };
    let mut bytes = Vec::new();
    File::open(path).and_then(|file| file.take(FILE_BYTES_MAX + 1).read_to_end(&mut bytes)).map_err(unreadable)?;
    if bytes.len() as u64 > FILE_BYTES_MAX {
        let reason = "the file exceeds the limit of 4 MiB for TLS files; check the path".into();
        return Err(LoadError::Read { path: path.into(), reason });
    }
    Ok(bytes)
}

/// The bytes of one file, and the password that opens it.
#[derive(Hash)]
pub(crate) struct Contents {
    pub(crate) path: PathBuf,
    pub(crate) bytes: Vec<u8>,
    /// Empty if none is configured.
    password: String,
}

impl Contents {
    pub(crate) fn new(path: &Path, bytes: &[u8]) -> Self {
        Self { path: path.into(), bytes: bytes.into(), password: String::new() }
    }

    pub(crate) fn read(path: &Path, passwords: &[(PathBuf, Password)]) -> Result<Self, LoadError> {
        let password = passwords.iter().find(|(file, _)| file == path).map(|(_, password)| password.read());
        Ok(Self { path: path.into(), bytes: read(path)?, password: password.transpose()?.unwrap_or_default() })
    }

    /// Returns all certificates, at least one.
    pub(crate) fn certificates(&self) -> Result<Vec<CertificateDer<'static>>, LoadError> {
        self.select_certificates(false)
    }

    /// Returns the certificates that are trusted when the file is used as a CA file, at least one.
    pub(crate) fn trusted(&self) -> Result<Vec<CertificateDer<'static>>, LoadError> {
        self.select_certificates(true)
    }

    fn select_certificates(&self, trusted_only: bool) -> Result<Vec<CertificateDer<'static>>, LoadError> {
        let is_valid = |der: &[u8]| x509_parser::parse_x509_certificate(der).is_ok();
        let mut found = Vec::new();
        if key_store::is_key_store(&self.bytes) {
            let entries = key_store::certificates(&self.bytes, &self.password).map_err(|why| self.invalid(why))?;
            found.extend(entries.into_iter().filter(|(_, trusted)| *trusted || !trusted_only).map(|(der, _)| der));
        } else if der::is_sequence(&self.bytes) {
            found.extend(is_valid(&self.bytes).then(|| self.bytes.clone()));
        } else {
            for section in self.sections()? {
                let (problem, command) = match section.label.as_str() {
                    "CERTIFICATE" | "X509 CERTIFICATE" => match section.decode().map_err(|why| self.invalid(why))? {
                        der if is_valid(&der) => {
                            found.push(der);
                            continue;
                        }
                        _ => ("is not a valid X.509 certificate; inspect it", "openssl x509 -text"),
                    },
                    "TRUSTED CERTIFICATE" => ("has OpenSSL trust settings; remove them", "openssl x509 -clrtrust"),
                    "PKCS7" => ("is a PKCS#7 bundle; extract the certificates", "openssl pkcs7 -print_certs"),
                    _ => continue,
                };
                let line = section.line;
                return Err(self.invalid(format!("the PEM section at line {line} {problem} with `{command}`")));
            }
        }
        self.some(found.into_iter().map(Into::into).collect(), "certificate")
    }

    /// Returns all private keys in file order, at least one.
    pub(crate) fn keys(&self) -> Result<Vec<PrivateKeyDer<'static>>, LoadError> {
        let mut found = Vec::new();
        if key_store::is_key_store(&self.bytes) {
            found = key_store::keys(&self.bytes, &self.password).map_err(|why| self.invalid(why))?;
        } else if der::is_sequence(&self.bytes) {
            found.push(self.bytes.clone());
        } else {
            for section in self.sections()?.iter().filter(|section| section.label.ends_with("PRIVATE KEY")) {
                let key = if section.has_encryption_header() {
                    Err("the key is encrypted in OpenSSL's traditional format; decrypt it with `openssl pkey`".into())
                } else if section.label == "ENCRYPTED PRIVATE KEY" {
                    section.decode().and_then(|der| key_store::decrypt_key(&der, &self.password))
                } else {
                    section.decode()
                };
                found.push(key.map_err(|why| self.invalid(why))?);
            }
        }
        self.some(found.into_iter().filter_map(|der| PrivateKeyDer::try_from(der).ok()).collect(), "private key")
    }

    /// Returns all certificate revocation lists in DER, at least one.
    pub(crate) fn crls(&self) -> Result<Vec<Vec<u8>>, LoadError> {
        if der::is_sequence(&self.bytes) {
            let is_crl = x509_parser::revocation_list::CertificateRevocationList::from_der(&self.bytes).is_ok();
            return self.some(is_crl.then(|| self.bytes.clone()).into_iter().collect(), "CRL");
        }
        let sections = self.sections()?;
        let found = sections.iter().filter(|section| section.label == "X509 CRL").map(pem::Section::decode);
        self.some(found.collect::<Result<_, _>>().map_err(|why| self.invalid(why))?, "CRL")
    }

    pub(crate) fn invalid(&self, reason: String) -> LoadError {
        LoadError::Read { path: self.path.clone(), reason }
    }

    fn sections(&self) -> Result<Vec<pem::Section>, LoadError> {
        pem::sections(&self.bytes).map_err(|why| self.invalid(why))
    }

    fn some<T>(&self, found: Vec<T>, what: &'static str) -> Result<Vec<T>, LoadError> {
        let hint = match self.bytes[..] {
            _ if !found.is_empty() => return Ok(found),
            [] => ": the file is empty; check the path, or write the file again",
            _ if key_store::is_key_store(&self.bytes) => "; list the store's entries with `keytool -list`",
            [0x30, 0x80..=0x84, ..] => " in a supported binary format; convert the file to PEM",
            _ => " in PEM format; check the path",
        };
        Err(LoadError::Missing { path: self.path.clone(), what, hint })
    }
}
