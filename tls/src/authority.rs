//! An authority in one file, for ensembles without a company's PKI.

use std::{
    net::IpAddr,
    path::Path,
    time::{Duration, SystemTime},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use rcgen::{
    BasicConstraints, CertificateParams, DistinguishedName, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PublicKeyData, SanType,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer};

use crate::{
    certificate::MEMBER_URI,
    files::{self, LoadError},
};

/// An authority outlives the machines it is made for.
const AUTHORITY_LASTS: Duration = Duration::from_secs(20 * 365 * 24 * 3_600);
/// Clocks differ: what is issued now holds since a while ago.
const CLOCKS_DIFFER: Duration = Duration::from_secs(3_600);
const PEM_LINE: usize = 64;

/// What issues certificates.
#[derive(Debug)]
pub struct Authority {
    issuer: Issuer<'static, KeyPair>,
    certificate: CertificateDer<'static>,
}

/// What a certificate is to be for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// Who it is for, as its common name.
    pub name: String,
    /// Names and addresses of hosts, for a server.
    pub hosts: Vec<String>,
    /// The member of the ensemble it is for.
    pub member: Option<u8>,
    /// How long it lasts.
    pub lasts: Duration,
}

/// A certificate with its chain, and its key.
#[derive(Debug)]
pub struct Issued {
    /// The certificate first.
    pub chain: Vec<CertificateDer<'static>>,
    /// Nobody else may see it.
    pub key: PrivateKeyDer<'static>,
}

/// Why a certificate cannot be issued.
#[derive(Debug, thiserror::Error)]
#[error("no certificate can be issued: {0}")]
pub struct IssueError(#[from] rcgen::Error);

impl Authority {
    /// A new one.
    pub fn new(name: &str) -> Result<Self, IssueError> {
        let key = new_key()?;
        let mut params = params(name, AUTHORITY_LASTS);
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        let certificate = params.self_signed(&key)?.der().clone();
        Ok(Self { issuer: Issuer::new(params, key), certificate })
    }

    /// Reads the first authority of a file's text: whoever replaces one puts the next in front of it.
    pub fn parse(path: &Path, text: &[u8]) -> Result<Self, LoadError> {
        let certificate = files::certificates(path, text)?.swap_remove(0);
        let unfit =
            |error: rcgen::Error| LoadError::Unfit { path: path.into(), reason: format!("can issue nothing: {error}") };
        let key = KeyPair::try_from(&files::key(path, text)?).map_err(unfit)?;
        let parsed = x509_parser::parse_x509_certificate(&certificate);
        if parsed.is_ok_and(|(_, parsed)| *parsed.public_key().subject_public_key.data != *key.der_bytes()) {
            let reason = "does not belong to the first key there: the authority that issues must stand first".into();
            return Err(LoadError::Unfit { path: path.into(), reason });
        }
        let issuer = Issuer::from_ca_cert_der(&certificate, key).map_err(unfit)?;
        Ok(Self { issuer, certificate })
    }

    /// The file of the authority. Whoever has it can issue certificates.
    pub fn to_pem(&self) -> String {
        pem("CERTIFICATE", &self.certificate) + &pem("PRIVATE KEY", self.issuer.key().serialized_der())
    }

    /// What others must know to trust it.
    pub fn certificate_pem(&self) -> String {
        pem("CERTIFICATE", &self.certificate)
    }

    pub(crate) fn certificate(&self) -> &CertificateDer<'static> {
        &self.certificate
    }

    pub(crate) fn secret(&self) -> &[u8] {
        self.issuer.key().serialized_der()
    }

    /// Issues a certificate for clients, and for servers if it names hosts.
    pub fn issue(&self, request: &Request) -> Result<Issued, IssueError> {
        let key = new_key()?;
        Ok(Issued { chain: self.certify(request, &key)?, key: PrivateKeyDer::from(key) })
    }

    /// A certificate for somebody's key, with its chain.
    pub(crate) fn certify(
        &self,
        request: &Request,
        key: &impl PublicKeyData,
    ) -> Result<Vec<CertificateDer<'static>>, IssueError> {
        let mut params = params(&request.name, request.lasts);
        for host in &request.hosts {
            params.subject_alt_names.push(match host.parse::<IpAddr>() {
                Ok(address) => SanType::IpAddress(address),
                Err(_) => SanType::DnsName(host.as_str().try_into()?),
            });
        }
        if let Some(id) = request.member {
            params.subject_alt_names.push(SanType::URI(format!("{MEMBER_URI}{id}").try_into()?));
        }
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages.push(ExtendedKeyUsagePurpose::ClientAuth);
        if !request.hosts.is_empty() {
            params.extended_key_usages.push(ExtendedKeyUsagePurpose::ServerAuth);
        }
        let certificate = params.signed_by(key, &self.issuer)?.der().clone();
        Ok(vec![certificate, self.certificate.clone()])
    }
}

impl Issued {
    /// The file of the certificate and its chain.
    pub fn certificate_pem(&self) -> String {
        self.chain.iter().map(|certificate| pem("CERTIFICATE", certificate)).collect()
    }

    /// The file of the key.
    pub fn key_pem(&self) -> String {
        pem("PRIVATE KEY", self.key.secret_der())
    }
}

/// Of the kind that is quickest to prove: thousands of clients may come at once.
pub(crate) fn new_key() -> Result<KeyPair, rcgen::Error> {
    KeyPair::generate_for(&PKCS_ECDSA_P256_SHA256)
}

fn params(name: &str, lasts: Duration) -> CertificateParams {
    let now = SystemTime::now();
    let mut params = CertificateParams::default();
    params.distinguished_name = DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, name);
    (params.not_before, params.not_after) = ((now - CLOCKS_DIFFER).into(), (now + lasts).into());
    params
}

pub(crate) fn pem(label: &str, der: &[u8]) -> String {
    let text = STANDARD.encode(der);
    let lines = text.as_bytes().chunks(PEM_LINE).map(|line| String::from_utf8_lossy(line) + "\n");
    format!("-----BEGIN {label}-----\n{}-----END {label}-----\n", lines.collect::<String>())
}
