//! Key stores and trust stores written by keytool and OpenSSL. `tests/stores/generate` creates them.

use quorate_tls::{Options, Password};

use super::*;

fn fixture(name: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/stores").join(name)
}

fn open(key_store: &Path, password: Password, trust_store: &str) -> Result<Arc<Certificates>, String> {
    let mut options = Options::default();
    options.passwords = vec![(key_store.into(), password), (fixture(trust_store), text("changeit"))];
    let own = Some(Own::Files { certificate: key_store.into(), key: key_store.into() });
    let sources = Sources { own, authorities: Some(fixture(trust_store)), ..Sources::default() };
    Certificates::load_with(sources, options).map(Arc::new).map_err(|error| error.to_string())
}

fn text(password: &str) -> Password {
    Password::Text(password.into())
}

#[tokio::test]
async fn every_store_format_completes_a_mutual_handshake() {
    for (key_store, password, trust_store) in [
        ("server.jks", "pässword", "trust.jks"),
        ("server.p12", "changeit", "trust.p12"),
        ("legacy.p12", "changeit", "trust.jks"),
        ("openssl.p12", "changeit", "ca.pem"),
        ("encrypted.pem", "changeit", "trust.p12"),
    ] {
        let both = open(&fixture(key_store), text(password), trust_store).unwrap();

        assert_eq!(handshake(&both, &both, "localhost").await.as_deref(), Ok("CN=server,O=Acme"), "{key_store}");
    }
}

#[test]
fn password_errors_name_the_cause_and_not_the_password() {
    for (key_store, password, expected) in [
        ("server.jks", "hunter2", "the password is wrong"),
        ("server.p12", "hunter2", "the password is wrong"),
        ("legacy.p12", "hunter2", "the password is wrong"),
        ("encrypted.pem", "hunter2", "the password is wrong"),
        ("server.jks", "", "needs a password"),
        ("server.p12", "", "needs a password"),
        ("key-password.jks", "changeit", "keytool -keypasswd"),
        ("trust.jks", "changeit", "contains no private key"),
    ] {
        let error = open(&fixture(key_store), text(password), "ca.pem").unwrap_err();

        assert!(error.contains(expected) && error.contains(key_store) && !error.contains("hunter2"), "{error}");
    }
    assert!(!format!("{:?}", text("hunter2")).contains("hunter2"));
}

#[test]
fn a_store_is_reloaded_together_with_its_password_file() {
    let dir = tempfile::tempdir().unwrap();
    let [store, password] = ["store", "password"].map(|name| dir.path().join(name));
    fs::copy(fixture("server.p12"), &store).unwrap();
    fs::write(&password, "changeit\n").unwrap();
    let certificates = open(&store, Password::File(password.clone()), "ca.pem").unwrap();

    fs::copy(fixture("server.jks"), &store).unwrap();
    assert!(matches!(certificates.refresh(), Change::Refused(_)));
    fs::write(&password, "pässword\r\n").unwrap();

    assert_eq!(certificates.refresh(), Change::Replaced);
}

#[test]
fn a_password_file_is_decoded_or_rejected_without_its_contents() {
    let file = tempfile::NamedTempFile::new().unwrap();
    let open_with = |bytes: &[u8]| {
        fs::write(&file, bytes).unwrap();
        open(&fixture("server.jks"), Password::File(file.path().into()), "ca.pem")
    };
    let marked = "\u{feff}pässword\r\n";

    open_with(marked.as_bytes()).unwrap();
    open_with(&marked.encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>()).unwrap();

    let error = open_with(b"p\xe4ssword").unwrap_err();
    let expected = format!("{}: line 1 is not valid UTF-8 text", file.path().display());
    assert!(error.contains(&expected) && !error.contains("ssword"), "{error}");
}

#[test]
fn a_truncated_or_corrupt_store_is_an_error() {
    let file = tempfile::NamedTempFile::new().unwrap();
    for name in ["version1.jks", "openssl.p12"] {
        let whole = fs::read(fixture(name)).unwrap();
        for at in (0..whole.len()).step_by(97) {
            let mut corrupt = whole.clone();
            corrupt[at] ^= 0xff;
            for bytes in [&whole[..at], &corrupt] {
                fs::write(&file, bytes).unwrap();
                assert!(open(file.path(), text("changeit"), "ca.pem").is_err(), "{name} at {at}");
            }
        }
    }
}

#[tokio::test]
async fn a_version_1_client_certificate_needs_a_trusted_issuer() {
    let server = open(&fixture("server.p12"), text("changeit"), "ca.pem").unwrap();
    let client = open(&fixture("version1.jks"), text("changeit"), "ca.pem").unwrap();
    assert_eq!(handshake(&server, &client, "localhost").await.as_deref(), Ok("CN=localhost,O=Acme"));

    // This CA has the issuer's name, but another key.
    let dir = tempfile::tempdir().unwrap();
    let impostor = dir.path().join("impostor.pem");
    fs::write(&impostor, Authority::new("root").unwrap().certificate_pem()).unwrap();
    let server = open(&fixture("server.p12"), text("changeit"), impostor.to_str().unwrap()).unwrap();
    let error = handshake(&server, &client, "localhost").await.unwrap_err();
    assert!(error.contains("version 1"), "{error}");
}

#[tokio::test]
async fn a_version_1_client_certificate_needs_its_private_key() {
    use rustls::sign::{CertifiedKey, SingleCertAndKey};
    use rustls_pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject as _};

    let server = open(&fixture("server.p12"), text("changeit"), "ca.pem").unwrap();
    let server = Acceptor::new(server, Clients::HaveCertificates, &[]);
    #[allow(deprecated, reason = "rustls 0.23.48 and later prefer a provider with post-quantum algorithms")]
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut roots = rustls::RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(fixture("ca.pem")).unwrap()).unwrap();
    for (version, has_key) in rustls::ALL_VERSIONS.iter().flat_map(|version| [(*version, true), (*version, false)]) {
        let own = PrivateKeyDer::from_pem_file(fixture("version1.pem")).unwrap();
        let key = if has_key { own } else { rcgen::KeyPair::generate().unwrap().into() };
        let chain = vec![CertificateDer::from_pem_file(fixture("version1.pem")).unwrap()];
        let presented = CertifiedKey::new(chain, provider.key_provider.load_private_key(key).unwrap());
        let config = rustls::ClientConfig::builder_with_provider(provider.clone()).with_protocol_versions(&[version]);
        let config = config.unwrap().with_root_certificates(roots.clone());
        let config = config.with_client_cert_resolver(Arc::new(SingleCertAndKey::from(presented)));
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let connecting =
            tokio_rustls::TlsConnector::from(Arc::new(config)).connect("localhost".try_into().unwrap(), socket);

        let (accepted, _) = tokio::join!(server.accept(listener.accept().await.unwrap().0), connecting);

        assert_eq!(accepted.is_ok(), has_key, "{version:?}: {accepted:?}");
    }
}
