//! The caller of the service: a tonic client or a reqwest client.

use std::time::Duration;

use futures_util::{StreamExt, stream};
use quorate_recipes::{
    calls::{Grpc, Idempotent},
    discovery::{LeastBusy, ServiceView},
};
use reqwest_middleware::{ClientBuilder, ClientWithMiddleware};
use tonic_health::pb::{HealthCheckRequest, health_client::HealthClient};

use super::server::{Protocol, SERVICE};

pub(crate) const CALLS: usize = 200;
/// The number of concurrent calls.
pub(crate) const AT_A_TIME: usize = 50;

#[derive(Clone)]
pub(crate) struct Caller {
    client: Client,
    timeout: Option<Duration>,
}

#[derive(Clone)]
enum Client {
    Grpc(HealthClient<Grpc>),
    Http(ClientWithMiddleware),
}

impl Caller {
    pub(crate) fn new(protocol: Protocol, view: &ServiceView) -> Self {
        let balancer = view.balancer(LeastBusy::default());
        let client = match protocol {
            Protocol::Grpc => Client::Grpc(HealthClient::new(balancer.grpc())),
            Protocol::Http => {
                let client = reqwest::Client::builder().no_proxy().connect_timeout(Duration::from_secs(1));
                Client::Http(ClientBuilder::new(client.build().unwrap()).with(balancer.http()).build())
            }
        };
        Self { client, timeout: None }
    }

    pub(crate) fn with_timeout(self, timeout: Duration) -> Self {
        Self { timeout: Some(timeout), ..self }
    }

    /// Makes one call. `name` identifies it in the server's log.
    pub(crate) async fn call(&self, name: String, may_repeat: bool) -> Result<(), String> {
        match &self.client {
            Client::Grpc(client) => {
                let mut request = tonic::Request::new(HealthCheckRequest { service: name });
                if let Some(timeout) = self.timeout {
                    request.set_timeout(timeout);
                }
                if may_repeat {
                    request.extensions_mut().insert(Idempotent);
                }
                let answer = client.clone().check(request).await;
                answer.map(|_| ()).map_err(|status| format!("{status:?}"))
            }
            Client::Http(client) => {
                let url = format!("http://{SERVICE}/calls/{name}");
                let mut request = if may_repeat { client.get(url) } else { client.post(url) };
                if let Some(timeout) = self.timeout {
                    request = request.timeout(timeout);
                }
                let answer = request.send().await.map_err(|error| format!("{error:?}"))?;
                let status = answer.status();
                let text = answer.text().await.map_err(|error| format!("{error:?}"))?;
                if status.is_success() && text == name { Ok(()) } else { Err(format!("{status}: {text}")) }
            }
        }
    }

    /// Makes [`CALLS`] calls, and returns the errors.
    pub(crate) async fn call_many(&self, may_repeat: bool) -> Vec<String> {
        let calls = stream::iter(0..CALLS).map(|n| self.call(format!("call-{n}"), may_repeat));
        calls.buffer_unordered(AT_A_TIME).filter_map(async |result| result.err()).collect().await
    }
}
