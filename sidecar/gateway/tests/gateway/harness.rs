//! An ensemble whose sidecars have gateways, and an HTTP client for them.

use std::{io, net::SocketAddr, sync::Arc};

use bytes::Bytes;
use http_body_util::{BodyExt as _, Full};
use hyper::{
    HeaderMap, Method, Request,
    client::conn::http1::{self, SendRequest},
    header::{self, HeaderName},
};
use hyper_util::rt::TokioIo;
use quorate::Client;
use quorate_gateway::Settings;
use quorate_sidecar::testing::{TestEnsemble, TestEnsembleBuilder};
pub(crate) use quorate_testkit::wait::eventually;
use serde_json::Value;
use tokio::net::TcpStream;

pub(crate) struct Harness {
    pub(crate) ensemble: TestEnsemble,
}

impl Harness {
    pub(crate) async fn start(members: u8) -> Self {
        Self::with(TestEnsemble::builder().members(members), |_, _| {}).await
    }

    /// `adjust` runs once per member and observer.
    pub(crate) async fn with(builder: TestEnsembleBuilder, adjust: impl Fn(u8, &mut Settings)) -> Self {
        let builder = builder.gateway(|member| {
            let mut settings = Settings::default();
            adjust(member, &mut settings);
            Arc::new(settings)
        });
        Self { ensemble: builder.start().await.unwrap() }
    }

    pub(crate) async fn client(&self) -> Client {
        Client::builder(self.ensemble.endpoints()).connect().await.unwrap()
    }

    /// The address of a listener of a running member's gateway.
    pub(crate) fn address(&self, member: u8, listener: &str) -> SocketAddr {
        let listeners = self.ensemble.gateway_listeners(member).unwrap();
        listeners.into_iter().find(|(name, _)| *name == listener).expect("the listener is enabled").1
    }

    pub(crate) fn url(&self, member: u8) -> String {
        format!("http://{}", self.address(member, "http"))
    }

    pub(crate) fn http(&self, member: u8) -> Http {
        Http::new(self.address(member, "http"))
    }
}

/// Sends each request on a new connection.
#[derive(Clone, Debug)]
pub(crate) struct Http {
    address: SocketAddr,
    headers: HeaderMap,
}

#[derive(Debug)]
pub(crate) struct Reply {
    pub(crate) status: u16,
    pub(crate) headers: HeaderMap,
    pub(crate) text: String,
    /// Null if the body is not JSON.
    pub(crate) json: Value,
}

impl Http {
    pub(crate) fn new(address: SocketAddr) -> Self {
        let http = Self { address, headers: HeaderMap::new() };
        http.header("host", &address.to_string()).header("content-type", "application/json")
    }

    /// Returns a client that sends this header, instead of an earlier one of the same name.
    pub(crate) fn header(&self, name: &str, value: &str) -> Self {
        let mut http = self.clone();
        http.headers.insert(name.parse::<HeaderName>().unwrap(), value.parse().unwrap());
        http
    }

    pub(crate) fn token(&self, token: &str) -> Self {
        self.header(header::AUTHORIZATION.as_str(), &format!("Bearer {token}"))
    }

    pub(crate) async fn get(&self, path: &str) -> Reply {
        self.send(Method::GET, path, "").await
    }

    pub(crate) async fn post(&self, path: &str, body: Value) -> Reply {
        self.send(Method::POST, path, body.to_string()).await
    }

    pub(crate) async fn send(&self, method: Method, path: &str, body: impl Into<Bytes>) -> Reply {
        self.try_send(method, path, body).await.unwrap()
    }

    pub(crate) async fn try_send(&self, method: Method, path: &str, body: impl Into<Bytes>) -> io::Result<Reply> {
        self.send_on(&mut self.connect().await?, method, path, body).await
    }

    pub(crate) async fn connect(&self) -> io::Result<SendRequest<Full<Bytes>>> {
        let socket = TokioIo::new(TcpStream::connect(self.address).await?);
        let (sender, connection) = http1::handshake(socket).await.map_err(io::Error::other)?;
        tokio::spawn(connection);
        Ok(sender)
    }

    pub(crate) async fn send_on(
        &self,
        connection: &mut SendRequest<Full<Bytes>>,
        method: Method,
        path: &str,
        body: impl Into<Bytes>,
    ) -> io::Result<Reply> {
        let mut request = Request::builder().method(method).uri(path).body(Full::new(body.into())).unwrap();
        *request.headers_mut() = self.headers.clone();
        connection.ready().await.map_err(io::Error::other)?;
        let (head, body) = connection.send_request(request).await.map_err(io::Error::other)?.into_parts();
        let body = body.collect().await.map_err(io::Error::other)?.to_bytes();
        let text = String::from_utf8_lossy(&body).into();
        let json = serde_json::from_slice(&body).unwrap_or_default();
        Ok(Reply { status: head.status.as_u16(), headers: head.headers, text, json })
    }
}

impl Reply {
    /// Returns the body of a successful response.
    #[track_caller]
    pub(crate) fn ok(&self) -> Value {
        assert_eq!(self.status, 200, "{}", self.text);
        self.json.clone()
    }

    pub(crate) fn code(&self) -> &str {
        self.json["code"].as_str().unwrap_or_default()
    }
}
