//! A minimal client of the Kubernetes API, for a process that runs in a pod.
//!
//! Each request reads the pod's token and CA again, because the kubelet rotates them, and opens its own connection.

use std::{error::Error, time::Duration};

use axum::body::{Body, to_bytes};
use bytes::Bytes;
use hyper::{
    Request, StatusCode,
    client::conn::http1,
    header::{AUTHORIZATION, CONTENT_TYPE, HOST},
};
use hyper_util::rt::TokioIo;
use quorate_tls::{Certificates, Connector, Sources};
use serde_json::Value;
use tokio::{net::TcpStream, time::timeout};
use tokio_util::task::AbortOnDropHandle;

use crate::blocking::spawn_blocking;

const CREDENTIALS: &str = "/var/run/secrets/kubernetes.io/serviceaccount";
const TIMEOUT: Duration = Duration::from_secs(10);
const RESPONSE_BYTES_MAX: usize = 4 << 20;

type Cause = Box<dyn Error + Send + Sync>;

/// A failed request.
#[derive(Debug, thiserror::Error)]
#[error("the Kubernetes API request {request} failed")]
pub struct ApiError {
    request: String,
    /// The status of the response, if there was one.
    pub status: Option<StatusCode>,
    source: Cause,
}

/// Sends a request as the pod's service account, and returns the body of a successful response.
///
/// # Errors
/// The process is not in a pod, the API server does not respond in time, or it rejects the request.
///
/// # Cancel safety
/// A cancelled request may still take effect.
pub async fn request(method: &str, path: &str, body: Option<&Value>) -> Result<Bytes, ApiError> {
    let failed = |status, source| ApiError { request: format!("{method} {path}"), status, source };
    let response = timeout(TIMEOUT, send(method, path, body)).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
    let (status, body) = response.map_err(|source| failed(None, source))?;
    if status.is_success() {
        return Ok(body);
    }
    let reason: Value = serde_json::from_slice(&body).unwrap_or_default();
    Err(failed(Some(status), format!("{status}: {}", reason["message"]).into()))
}

async fn send(method: &str, path: &str, body: Option<&Value>) -> Result<(StatusCode, Bytes), Cause> {
    let variable = |name| std::env::var(name).map_err(|_| format!("{name} is not set, so this is not a pod"));
    let host = variable("KUBERNETES_SERVICE_HOST")?;
    let port: u16 = variable("KUBERNETES_SERVICE_PORT")?.parse()?;
    let authorities = Some(format!("{CREDENTIALS}/ca.crt").into());
    let certificates = spawn_blocking(|| Certificates::load(Sources { authorities, ..Sources::default() })).await??;
    let token = tokio::fs::read_to_string(format!("{CREDENTIALS}/token")).await?;

    let socket = TcpStream::connect((host.as_str(), port)).await?;
    let stream = Connector::new(certificates.into(), &[]).connect(socket, &host).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    let _connection = AbortOnDropHandle::new(tokio::spawn(connection));
    let request = Request::builder()
        .method(method)
        .uri(path)
        .header(HOST, "kubernetes.default.svc")
        .header(AUTHORIZATION, format!("Bearer {}", token.trim()))
        .header(CONTENT_TYPE, "application/json")
        .body(body.map(Value::to_string).unwrap_or_default())?;
    let response = sender.send_request(request).await?;
    Ok((response.status(), to_bytes(Body::new(response.into_body()), RESPONSE_BYTES_MAX).await?))
}
