//! A service that passes each deposit to a replica of `ledger`, over TLS and with a bearer token.
//!
//! README.md in this directory shows how to run it.

use std::process::ExitCode;

use quorate_starter::{
    Boot, CalledService, HttpClient, Problem, Result, Service, Starter, async_trait,
    axum::{
        extract::State,
        http::{Extensions, HeaderValue, StatusCode, header::AUTHORIZATION},
        routing::post,
    },
    reqwest::{Request, Response},
    reqwest_middleware::{self, ClientBuilder, Middleware, Next},
};

/// Adds the token to the requests for `ledger`, and to no others.
struct LedgerToken(HeaderValue);

#[async_trait]
impl Middleware for LedgerToken {
    async fn handle(
        &self,
        mut request: Request,
        extensions: &mut Extensions,
        next: Next<'_>,
    ) -> reqwest_middleware::Result<Response> {
        if extensions.get::<CalledService>().is_some_and(|service| service.name() == "ledger") {
            request.headers_mut().insert(AUTHORIZATION, self.0.clone());
        }
        next.run(request, extensions).await
    }
}

async fn deposit(State(http): State<HttpClient>, id: String) -> Result<StatusCode, Problem> {
    // With `https`, the token is never sent in plaintext, even to an instance that has registered no TLS port.
    http.post("https://ledger/records").body(id).send().await?.error_for_status()?;
    Ok(StatusCode::ACCEPTED)
}

async fn teller(boot: Boot) -> Result<Service<HttpClient>> {
    let token: String = boot.config().get("ledger.token")?;
    let mut header = HeaderValue::try_from(format!("Bearer {token}"))?;
    header.set_sensitive(true);
    let http = ClientBuilder::from_client(boot.http(["ledger"]).await?).with(LedgerToken(header)).build();
    Ok(boot.service(http).route("/deposits", post(deposit)))
}

fn main() -> ExitCode {
    Starter::new().file("teller.yml").telemetry().main(teller)
}
