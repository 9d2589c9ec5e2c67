//! The configuration that an HTTP client keeps for its lifetime.

use rustls::{
    ClientConfig,
    HandshakeKind::{self, Full, Resumed},
    pki_types::{CertificateDer, pem::PemObject as _},
};
use rustls_platform_verifier::Verifier;
use tokio_rustls::TlsConnector;

use super::*;

/// Returns the kind of the handshake, and the subject that the server sees.
async fn call(server: &Acceptor, config: &Arc<ClientConfig>) -> (HandshakeKind, String) {
    call_with(server, config, || ()).await
}

async fn call_with(
    server: &Acceptor,
    config: &Arc<ClientConfig>,
    before_tickets: impl FnOnce(),
) -> (HandshakeKind, String) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let accepting = async {
        let mut stream = server.accept(listener.accept().await.unwrap().0).await.unwrap();
        stream.write_u8(1).await.unwrap();
        stream.flush().await.unwrap();
        Certificate::read(stream.certificate().unwrap()).unwrap().subject
    };
    let connecting = async {
        let socket = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let mut stream = TlsConnector::from(config.clone()).connect("q1".try_into().unwrap(), socket).await.unwrap();
        before_tickets();
        stream.read_u8().await.unwrap();
        stream.get_ref().1.handshake_kind().unwrap()
    };
    tokio::join!(connecting, accepting)
}

#[tokio::test]
async fn sessions_are_resumed_until_the_files_change() {
    let pki = Pki::new();
    let server = Acceptor::new(pki.load("q1", &request("q1", &["q1"])), Clients::HaveCertificates, &[]);
    let client = pki.load("web", &request("old", &[]));
    let config = Arc::new(Connector::new(client.clone(), &[]).config().unwrap());
    assert_eq!(call(&server, &config).await, (Full, "CN=old".into()));
    assert_eq!(call(&server, &config).await, (Resumed, "CN=old".into()));

    pki.issue("web", &request("new", &[]));
    call_with(&server, &config, || assert_eq!(client.refresh(), Change::Replaced)).await;
    assert_eq!(call(&server, &config).await, (Full, "CN=new".into()));

    tokio::time::pause();
    tokio::time::advance(std::time::Duration::from_secs(60)).await;
    tokio::time::resume();
    assert_eq!(call(&server, &config).await, (Full, "CN=new".into()));
    assert_eq!(call(&server, &config).await, (Resumed, "CN=new".into()));
}

#[tokio::test]
async fn verifier_of_the_system_decides_on_servers_that_the_ca_file_does_not_cover() {
    let [private, public, unknown] = [Pki::new(), Pki::new(), Pki::new()];
    let client = private.load("web", &request("web", &[]));
    let root = CertificateDer::from_pem_file(public.path("ca.pem")).unwrap();
    client.also_trust(|provider| Verifier::new_with_extra_roots([root], provider)).unwrap();

    for (issuer, host, is_trusted) in
        [(&private, "q1", true), (&public, "q1", true), (&public, "q2", false), (&unknown, "q1", false)]
    {
        let sources =
            Sources { authorities: Some(private.path("ca.pem")), ..issuer.issue("q1", &request("q1", &["q1"])) };
        let result = handshake(&Arc::new(Certificates::load(sources).unwrap()), &client, host).await;
        assert_eq!(result.is_ok(), is_trusted, "{result:?}");
    }
}
