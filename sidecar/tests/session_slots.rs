//! The limit of sessions that follows from a server's memory limit.

use std::time::Duration;

use futures_util::{StreamExt as _, stream};
use quorate_proto::v1::{AttachRequest, ClientFrame, ServerFrame, session_client::SessionClient};
use quorate_sidecar::testing::TestEnsemble;
use tonic::{Request, Status, Streaming, transport::Endpoint};

/// The credentials `u:p`.
const DIGEST: &str = "u:Jq7wMyA/w2Vd5WIDAKdu4OIIFEQ=";
const OPERATOR: &str = "Basic dTpw";

/// Opens a session without the SDK, which would retry a rejection.
async fn attach(ensemble: &TestEnsemble, authorization: Option<&str>) -> Result<Streaming<ServerFrame>, Status> {
    let channel = Endpoint::from_shared(ensemble.endpoint(1)).unwrap().connect().await.unwrap();
    let attach = Some(AttachRequest { timeout_ms: 200_000, ..Default::default() });
    let mut request =
        Request::new(stream::iter([ClientFrame { attach, requests: Vec::new() }]).chain(stream::pending()));
    if let Some(header) = authorization {
        request.metadata_mut().insert("authorization", header.parse().unwrap());
    }
    let mut frames = SessionClient::new(channel).attach(request).await?.into_inner();
    frames.message().await?;
    Ok(frames)
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn operator_gets_a_session_when_other_clients_are_rejected() {
    let builder = TestEnsemble::builder().members(1).tick(Duration::from_secs(10)).memory_limit(32 << 20);
    let ensemble = builder.settings(|settings| settings.auth.super_digest = DIGEST.parse().ok()).start().await.unwrap();
    let mut sessions = Vec::new();
    for _ in 0..128 {
        sessions.push(attach(&ensemble, None).await.unwrap());
    }

    let rejection = attach(&ensemble, None).await.unwrap_err();

    assert!(rejection.message().contains("has the 128 sessions"), "{rejection}");
    attach(&ensemble, Some(OPERATOR)).await.unwrap();
}
