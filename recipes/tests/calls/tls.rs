//! Calls use TLS where it is asked for, verify the registered address, and never fall back to plaintext.
#![allow(deprecated, reason = "rustls 0.23.48 and later prefer a provider with post-quantum algorithms")]

use std::{net::SocketAddr, sync::Arc};

use axum::Router;
use base64::{Engine, prelude::BASE64_STANDARD};
use futures_util::future::BoxFuture;
use http::Extensions;
use quorate_recipes::{
    calls::Grpc,
    discovery::{InstanceBuilder, UriSpec},
};
use reqwest_middleware::{ClientBuilder, Error, Middleware, Next};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::TcpStream,
};
use tokio_rustls::{
    TlsAcceptor, TlsConnector,
    rustls::{
        ClientConfig, RootCertStore, ServerConfig,
        crypto::ring::default_provider,
        pki_types::{PrivatePkcs8KeyDer, ServerName},
    },
};
use tonic::{
    Code,
    service::Routes,
    transport::{Certificate, ClientTlsConfig, Identity, Server, ServerTlsConfig, server::TcpIncoming},
};
use tonic_health::{
    pb::{HealthCheckRequest, health_client::HealthClient},
    server::health_reporter,
};

use super::local::{at, balancer, closed_port, http_client, listen, plain_client, serve_grpc, serve_http};

/// A self-signed certificate for one name.
struct Credentials(rcgen::CertifiedKey<rcgen::KeyPair>);

fn pem(label: &str, der: &[u8]) -> String {
    format!("-----BEGIN {label}-----\n{}\n-----END {label}-----\n", BASE64_STANDARD.encode(der))
}

impl Credentials {
    fn new(name: &str) -> Self {
        Self(rcgen::generate_simple_self_signed([name.to_owned()]).unwrap())
    }

    fn certificate(&self) -> String {
        pem("CERTIFICATE", self.0.cert.der())
    }

    async fn serve_grpc(&self) -> SocketAddr {
        let (listener, address) = listen().await;
        let identity = Identity::from_pem(self.certificate(), pem("PRIVATE KEY", &self.0.signing_key.serialize_der()));
        let mut server = Server::builder().tls_config(ServerTlsConfig::new().identity(identity)).unwrap();
        tokio::spawn(server.add_service(health_reporter().1).serve_with_incoming(TcpIncoming::from(listener)));
        address
    }

    async fn serve_https(&self) -> SocketAddr {
        let (listener, address) = listen().await;
        let key = PrivatePkcs8KeyDer::from(self.0.signing_key.serialize_der());
        let config = ServerConfig::builder_with_provider(default_provider().into());
        let config = config.with_safe_default_protocol_versions().unwrap().with_no_client_auth();
        let config = config.with_single_cert(vec![self.0.cert.der().clone()], key.into()).unwrap();
        let acceptor = TlsAcceptor::from(Arc::new(config));
        tokio::spawn(async move {
            loop {
                let Ok(mut stream) = acceptor.accept(listener.accept().await.unwrap().0).await else { continue };
                assert_ne!(stream.read(&mut [0; 4096]).await.unwrap(), 0);
                stream.write_all(b"HTTP/1.1 200 OK\r\nconnection: close\r\n\r\nsecure").await.unwrap();
                stream.shutdown().await.unwrap();
            }
        });
        address
    }

    /// Sends requests with rustls. reqwest's own TLS feature would apply to the whole workspace, and make every example
    /// depend on a crypto provider.
    fn https_transport(&self) -> impl Middleware {
        fn typed<F>(middleware: F) -> F
        where
            F: for<'a> Fn(
                reqwest::Request,
                &'a mut Extensions,
                Next<'a>,
            ) -> BoxFuture<'a, reqwest_middleware::Result<reqwest::Response>>,
        {
            middleware
        }

        let mut roots = RootCertStore::empty();
        roots.add(self.0.cert.der().clone()).unwrap();
        let config = ClientConfig::builder_with_provider(default_provider().into());
        let config = config.with_safe_default_protocol_versions().unwrap();
        let connector = TlsConnector::from(Arc::new(config.with_root_certificates(roots).with_no_client_auth()));
        typed(move |request, _, _| {
            let connector = connector.clone();
            Box::pin(async move {
                assert_eq!(request.url().scheme(), "https");
                let host = request.url().host_str().unwrap().to_owned();
                let stream = TcpStream::connect((host.as_str(), request.url().port().unwrap())).await;
                let stream = connector.connect(ServerName::try_from(host).unwrap(), stream.map_err(Error::middleware)?);
                let mut stream = stream.await.map_err(Error::middleware)?;
                stream.write_all(b"GET / HTTP/1.1\r\n\r\n").await.unwrap();
                let mut response = String::new();
                stream.read_to_string(&mut response).await.unwrap();
                Ok(http::Response::new(response.rsplit('\n').next().unwrap().to_owned()).into())
            })
        })
    }
}

/// An instance as Spring registers it: both ports, and a template that names the plaintext one.
fn spring_instance(plaintext: SocketAddr, tls: SocketAddr) -> InstanceBuilder {
    at(plaintext).tls_port(tls.port()).uri_spec(UriSpec::plain())
}

async fn check(channel: Grpc) -> Result<(), tonic::Status> {
    HealthClient::new(channel).check(HealthCheckRequest::default()).await.map(drop)
}

fn with_tls(instance: InstanceBuilder, config: ClientTlsConfig) -> Grpc {
    balancer([instance]).grpc().endpoint(move |endpoint| endpoint.tls_config(config.clone()))
}

#[quorate_testkit::test]
async fn https_uses_the_tls_port_and_verifies_the_registered_address() {
    let (_socket, plaintext) = closed_port();
    for (name, is_valid) in [("127.0.0.1", true), ("payments", false)] {
        let credentials = Credentials::new(name);
        let tls = credentials.serve_https().await;
        for (instance, url) in [
            (spring_instance(plaintext, tls), "http://payments/"),
            (spring_instance(plaintext, tls), "https://payments/"),
            (at(tls), "https://payments/"),
        ] {
            let client = ClientBuilder::new(plain_client()).with(balancer([instance]).http());

            match client.with(credentials.https_transport()).build().get(url).send().await {
                Ok(response) => assert!(is_valid && response.text().await.unwrap() == "secure"),
                Err(error) => assert!(!is_valid && error.to_string().contains("not valid for name"), "{error:?}"),
            }
        }
    }
}

#[quorate_testkit::test]
async fn https_request_to_a_plaintext_instance_fails_without_ejecting_it() {
    let plaintext = serve_http(Router::new().fallback(async || "plaintext")).await;
    let balancer = balancer([at(plaintext), at(plaintext)]);

    let result = http_client(&balancer).get("https://payments/").bearer_auth("secret").send().await;

    assert!(result.unwrap_err().is_connect());
    http_client(&balancer).get("http://payments/").send().await.unwrap();
    assert_ne!(balancer.pick().unwrap().instance(), balancer.pick().unwrap().instance());
}

#[quorate_testkit::test]
async fn grpc_uses_the_tls_port_and_verifies_the_registered_address() {
    let (_socket, plaintext) = closed_port();
    for (name, is_valid) in [("127.0.0.1", true), ("payments", false)] {
        let credentials = Credentials::new(name);
        let instance = spring_instance(plaintext, credentials.serve_grpc().await);
        let config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(credentials.certificate()));

        match check(with_tls(instance.clone(), config.clone())).await {
            Ok(()) => assert!(is_valid),
            Err(status) => assert!(!is_valid && status.message().contains("not valid for name"), "{status:?}"),
        }
        check(with_tls(instance.clone(), config.domain_name(name))).await.unwrap();
        assert_eq!(check(balancer([instance]).grpc()).await.unwrap_err().code(), Code::Unavailable);
    }
}

#[quorate_testkit::test]
async fn grpc_that_requires_tls_never_calls_in_plaintext() {
    let credentials = Credentials::new("127.0.0.1");
    let config = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(credentials.certificate()));
    let plaintext = serve_grpc(Routes::new(health_reporter().1)).await;
    let tls = credentials.serve_grpc().await;

    let refused = check(with_tls(at(plaintext), config.clone()).require_tls()).await;

    assert_eq!(refused.unwrap_err().code(), Code::Unavailable);
    check(with_tls(at(tls), config).require_tls()).await.unwrap();
}
