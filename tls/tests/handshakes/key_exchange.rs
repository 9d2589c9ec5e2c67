//! The choice of a key exchange. The tests with Go's TLS compare the hybrid with another implementation.

use std::sync::Arc;

use quorate_tls::{Acceptor, Clients, Connector, post_quantum_ring};
use rustls::{
    ClientConfig, Error, HandshakeKind, NamedGroup, PeerMisbehaved, RootCertStore, ServerConfig,
    crypto::{
        CryptoProvider, SupportedKxGroup,
        ring::kx_group::{SECP256R1, SECP384R1, X25519},
    },
    version::{TLS12, TLS13},
};
use rustls_pki_types::{CertificateDer, pem::PemObject as _};
use tokio::net::{TcpListener, TcpStream};
use tokio_rustls::{LazyConfigAcceptor, TlsAcceptor, TlsConnector};

use super::{Pki, request};

fn hybrid() -> &'static dyn SupportedKxGroup {
    post_quantum_ring().kx_groups[0]
}

fn provider_with(groups: &[&'static dyn SupportedKxGroup]) -> Arc<CryptoProvider> {
    Arc::new(CryptoProvider { kx_groups: groups.to_vec(), ..post_quantum_ring() })
}

async fn sockets() -> (TcpStream, TcpStream) {
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let client = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
    (client, listener.accept().await.unwrap().0)
}

#[tokio::test]
async fn own_client_and_server_use_the_hybrid() {
    let pki = Pki::new();
    let server = Acceptor::new(pki.load("q1", &request("q1", &["q1"])), Clients::MayHaveCertificates, &[]);
    let client = Connector::new(pki.nobody(), &[]);
    let (outgoing, incoming) = sockets().await;

    let (accepted, connected) = tokio::join!(server.accept(incoming), client.connect(outgoing, "q1"));

    assert_eq!(accepted.unwrap().key_exchange(), Some("X25519MLKEM768"));
    assert_eq!(connected.unwrap().key_exchange(), Some("X25519MLKEM768"));
}

#[tokio::test]
async fn server_selects_the_hybrid_and_otherwise_the_first_choice_of_the_client() {
    let pki = Pki::new();
    let server = Acceptor::new(pki.load("q1", &request("q1", &["q1"])), Clients::MayHaveCertificates, &[]);
    let mut roots = RootCertStore::empty();
    roots.add(CertificateDer::from_pem_file(pki.path("ca.pem")).unwrap()).unwrap();

    for (version, offer, expected) in [
        (&TLS13, vec![hybrid(), X25519, SECP384R1], "X25519MLKEM768"),
        (&TLS13, vec![hybrid(), SECP384R1, X25519], "X25519MLKEM768"),
        (&TLS13, vec![hybrid()], "X25519MLKEM768"),
        (&TLS12, vec![hybrid(), X25519, SECP384R1], "X25519"),
        (&TLS13, vec![X25519, SECP256R1, SECP384R1], "X25519"),
        (&TLS12, vec![X25519, SECP256R1, SECP384R1], "X25519"),
        (&TLS13, vec![SECP256R1, SECP384R1, X25519], "secp256r1"),
        (&TLS12, vec![SECP256R1, SECP384R1, X25519], "secp256r1"),
        (&TLS13, vec![SECP384R1, X25519, SECP256R1], "secp384r1"),
        (&TLS12, vec![SECP384R1], "secp384r1"),
    ] {
        let config = ClientConfig::builder_with_provider(provider_with(&offer)).with_protocol_versions(&[version]);
        let config = config.unwrap().with_root_certificates(roots.clone()).with_no_client_auth();
        let (outgoing, incoming) = sockets().await;
        let connecting = TlsConnector::from(Arc::new(config)).connect("q1".try_into().unwrap(), outgoing);

        let (accepted, connected) = tokio::join!(server.accept(incoming), connecting);

        assert_eq!(accepted.unwrap().key_exchange(), Some(expected), "{version:?} with {offer:?}");
        assert_eq!(
            connected.unwrap().get_ref().1.handshake_kind(),
            Some(HandshakeKind::Full),
            "{version:?} with {offer:?}"
        );
    }
}

#[tokio::test]
async fn client_connects_to_servers_without_the_hybrid() {
    let pki = Pki::new();
    let issued = pki.authority.issue(&request("q1", &["q1"])).unwrap();

    for (version, group) in [(&TLS13, X25519), (&TLS13, SECP256R1), (&TLS13, SECP384R1), (&TLS12, X25519)] {
        let config = ServerConfig::builder_with_provider(provider_with(&[group])).with_protocol_versions(&[version]);
        let config = config.unwrap().with_no_client_auth();
        let config = config.with_single_cert(issued.chain.clone(), issued.key.clone_key()).unwrap();
        let server = TlsAcceptor::from(Arc::new(config));
        let client = Connector::new(pki.nobody(), &[]);
        let (outgoing, incoming) = sockets().await;

        let (accepted, connected) = tokio::join!(server.accept(incoming), client.connect(outgoing, "q1"));

        assert_eq!(connected.unwrap().key_exchange(), group.name().as_str(), "{version:?}");
        let needed_retry = accepted.unwrap().get_ref().1.handshake_kind() != Some(HandshakeKind::Full);
        assert_eq!(needed_retry, group.name() != NamedGroup::X25519, "{version:?} with {group:?}");
    }
}

/// A server without a preference of its own follows this order.
#[tokio::test]
async fn client_offers_the_hybrid_and_then_the_fastest_curve() {
    let client = Connector::new(Pki::new().nobody(), &[]);
    let (outgoing, incoming) = sockets().await;
    let offered = async {
        let start = LazyConfigAcceptor::new(rustls::server::Acceptor::default(), incoming).await.unwrap();
        start.client_hello().named_groups().unwrap().to_vec()
    };

    let (offered, _) = tokio::join!(offered, client.connect(outgoing, "q1"));

    assert_eq!(offered, [NamedGroup::X25519MLKEM768, NamedGroup::X25519, NamedGroup::secp256r1, NamedGroup::secp384r1]);
}

#[test]
fn invalid_shares_of_the_hybrid_are_rejected() {
    let invalid = Some(Error::PeerMisbehaved(PeerMisbehaved::InvalidKeyShare));
    let damaged = |share: &[u8]| {
        let ml_kem = &share[..share.len() - 32];
        [vec![], share[..32].to_vec(), share[1..].to_vec(), [share, &[0]].concat(), [ml_kem, &[0; 32]].concat()]
    };
    let client_share = hybrid().start().unwrap().pub_key().to_vec();
    let server = hybrid().start_and_complete(&client_share).unwrap();
    assert_eq!((server.group, client_share.len(), server.pub_key.len()), (NamedGroup::X25519MLKEM768, 1216, 1120));
    let with_coefficient_out_of_range = [&[0xff; 3], &client_share[3..]].concat();

    for share in damaged(&client_share).into_iter().chain([with_coefficient_out_of_range]) {
        assert_eq!(hybrid().start_and_complete(&share).err(), invalid, "{} bytes", share.len());
    }
    for share in damaged(&server.pub_key) {
        assert_eq!(hybrid().start().unwrap().complete(&share).err(), invalid, "{} bytes", share.len());
    }
}
