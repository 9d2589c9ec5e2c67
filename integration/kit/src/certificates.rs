//! Issues client certificates that have already used up part of their lifetime, which `quorate tls issue` cannot do.

use std::{
    fs,
    path::{Path, PathBuf},
    time::{Duration, SystemTime},
};

use base64::{Engine as _, prelude::BASE64_STANDARD};
use rcgen::{BasicConstraints, CertificateParams, DnType, IsCa, Issuer, KeyPair, KeyUsagePurpose};

/// One day.
pub const DAY: Duration = Duration::from_secs(24 * 3_600);

/// A CA whose files are in one directory, with the names that `quorate tls` uses.
pub struct TestCa {
    dir: PathBuf,
    issuer: Issuer<'static, KeyPair>,
}

impl std::fmt::Debug for TestCa {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TestCa").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl TestCa {
    /// Writes `authority.pem` and `ca.pem`.
    pub fn create(dir: &Path) -> Self {
        let key = KeyPair::generate().expect("a key can be generated");
        let mut params = params("Test CA", DAY * 4_000, DAY * 3_000);
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign];
        let certificate = pem("CERTIFICATE", params.self_signed(&key).expect("the parameters are valid").der());
        let private_key = pem("PRIVATE KEY", key.serialized_der());
        let ca = Self { dir: dir.to_owned(), issuer: Issuer::new(params, key) };
        ca.write("ca.pem", &certificate);
        ca.write("authority.pem", &(certificate + &private_key));
        ca
    }

    /// Writes `NAME.pem` and `NAME-key.pem`. The certificate expires after `left`.
    pub fn issue(&self, name: &str, lifetime: Duration, left: Duration) {
        let key = KeyPair::generate().expect("a key can be generated");
        let certificate = params(name, lifetime, left).signed_by(&key, &self.issuer).expect("the parameters are valid");
        self.write(&format!("{name}-key.pem"), &pem("PRIVATE KEY", key.serialized_der()));
        self.write(&format!("{name}.pem"), &pem("CERTIFICATE", certificate.der()));
    }

    fn write(&self, file: &str, text: &str) {
        fs::write(self.dir.join(file), text).expect("the directory is writable");
    }
}

fn params(name: &str, lifetime: Duration, left: Duration) -> CertificateParams {
    let expiry = SystemTime::now() + left;
    let mut params = CertificateParams::default();
    params.distinguished_name.push(DnType::CommonName, name);
    params.not_before = (expiry - lifetime).into();
    params.not_after = expiry.into();
    params
}

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}
