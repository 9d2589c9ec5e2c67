//! The SDK and its test kit in a program whose other libraries speak TLS by rustls, with one provider or the other: all of
//! them connect, and which one is the default stays the program's choice.

use std::sync::Arc;

use anyhow::{Context as _, ensure};
use quorate::Client;
use quorate_sidecar::{
    Address, MemberId, Settings, Sidecar,
    testing::{TestEnsemble, free_port},
};
use rustls::{
    ServerConfig,
    crypto::{CryptoProvider, aws_lc_rs, ring},
    pki_types::PrivateKeyDer,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpListener,
    task::JoinHandle,
};
use tokio_rustls::TlsAcceptor;
use tonic::transport::{Certificate, ClientTlsConfig, Endpoint};

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    let ensemble = TestEnsemble::start(1).await?;
    let client = Client::builder(ensemble.endpoints()).connect().await?;
    client.create("/company").data("none").await?;

    connect_all().await?;
    member_with_tls().await?;
    ensure!(CryptoProvider::get_default().is_none(), "a library has chosen for the program");

    let chosen = aws_lc_rs::default_provider().install_default();
    ensure!(chosen.is_ok(), "the program cannot choose any more");
    rustls::ClientConfig::builder();
    connect_all().await?;
    member_with_tls().await?;
    let again = Client::builder(ensemble.endpoints()).connect().await?;
    ensure!(again.get("/company").await?.data == "none");

    println!("reqwest, sqlx, tonic and quorate have connected");
    ensemble.shutdown().await;
    Ok(())
}

async fn member_with_tls() -> anyhow::Result<()> {
    let dir = tempfile::tempdir()?;
    let authority = dir.path().join("authority.pem");
    let ca = dir.path().join("ca.pem");
    let made = quorate_tls::authority::Authority::new("Acme")?;
    std::fs::write(&authority, made.to_pem())?;
    std::fs::write(&ca, made.certificate_pem())?;
    let peer = Address::loopback(free_port());
    let client = Address::loopback(free_port());
    let mut settings = Settings::new(MemberId(1), dir.path().join("data"), format!("1={peer}").parse()?);
    settings.ensemble.peer_addr = peer;
    settings.listeners.client_addr = Some(client.clone());
    settings.listeners.admin_addr = None;
    settings.tls.authority = Some(authority);
    settings.tls.client_auth = quorate_sidecar::ClientAuth::Optional;
    let member = Sidecar::start(settings).await?;
    member.initialize().await?;

    let client = Client::builder(format!("https://{client}")).tls(quorate::Tls::new().ca(ca)).connect().await?;
    client.create("/secured").await?;
    ensure!(client.close(std::time::Duration::from_secs(30)).await?.is_complete());
    member.shutdown().await;
    Ok(())
}

async fn connect_all() -> anyhow::Result<()> {
    let own = rcgen::generate_simple_self_signed(["localhost".to_owned()])?;
    let pem = own.cert.pem();

    let (port, served) = server(&own, false).await?;
    let certificate = reqwest::Certificate::from_pem(pem.as_bytes())?;
    let web = reqwest::Client::builder().tls_certs_only([certificate]).build()?;
    let answer = web.get(format!("https://localhost:{port}")).send().await;
    served.await?.with_context(|| format!("reqwest: {answer:?}"))?;

    let (port, served) = server(&own, false).await?;
    let tls = ClientTlsConfig::new().ca_certificate(Certificate::from_pem(&pem));
    let channel = Endpoint::from_shared(format!("https://localhost:{port}"))?.tls_config(tls)?.connect().await;
    served.await?.with_context(|| format!("tonic: {channel:?}"))?;

    let (port, served) = server(&own, true).await?;
    let database = sqlx::postgres::PgConnectOptions::new_without_pgpass()
        .host("localhost")
        .port(port)
        .username("any")
        .ssl_mode(sqlx::postgres::PgSslMode::VerifyFull)
        .ssl_root_cert_from_pem(pem.into_bytes());
    let connection = sqlx::ConnectOptions::connect(&database).await.map(drop);
    served.await?.with_context(|| format!("sqlx: {connection:?}"))?;
    Ok(())
}

/// A door that shakes hands once and hangs up; PostgreSQL's clients first ask for TLS in eight bytes.
async fn server(
    own: &rcgen::CertifiedKey<rcgen::KeyPair>,
    asked: bool,
) -> anyhow::Result<(u16, JoinHandle<anyhow::Result<()>>)> {
    let key = PrivateKeyDer::try_from(own.signing_key.serialize_der()).map_err(anyhow::Error::msg)?;
    let mut config = ServerConfig::builder_with_provider(Arc::new(ring::default_provider()))
        .with_safe_default_protocol_versions()?
        .with_no_client_auth()
        .with_single_cert(vec![own.cert.der().clone()], key)?;
    config.alpn_protocols = vec!["h2".into(), "http/1.1".into(), "postgresql".into()];
    let listener = TcpListener::bind("127.0.0.1:0").await?;
    let port = listener.local_addr()?.port();
    let served = tokio::spawn(async move {
        let (mut stream, _) = listener.accept().await?;
        if asked {
            stream.read_exact(&mut [0; 8]).await?;
            stream.write_all(b"S").await?;
        }
        TlsAcceptor::from(Arc::new(config)).accept(stream).await?;
        Ok(())
    });
    Ok((port, served))
}
