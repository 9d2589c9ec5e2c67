//! A starter service with TLS clients of its own. `matrix.py` builds it with each set of features, and runs it.
//!
//! Each argument is a step, such as `before:redis`. The phases are `before` and `after` `Starter::new`, the `wiring`,
//! and a job of the `running` service. The process exits with code 0 once that job has run.

#[cfg(feature = "stack")]
mod stack;

use std::{
    env,
    process::{self, ExitCode},
};

use quorate_starter::{Boot, HttpClient, Result, Run, Service, Starter, axum::routing::get};
#[cfg(feature = "aws-lc")]
use rustls::crypto::aws_lc_rs::default_provider;
#[cfg(not(feature = "aws-lc"))]
use rustls::crypto::ring::default_provider;
use rustls::{NamedGroup, crypto::CryptoProvider};

#[tokio::main]
async fn main() -> Result<ExitCode> {
    run_phase("before").await?;
    let mut starter = Starter::new();
    run_phase("after").await?;
    if has_argument("telemetry") {
        starter = starter.telemetry();
    }
    Ok(starter.main(wiring))
}

async fn wiring(boot: Boot) -> Result<Service<HttpClient>> {
    run_phase("wiring").await?;
    let http = boot.http(["stock"]).await?;
    Ok(boot.service(http).route("/", get(async || "served")).job("finish", finish))
}

/// Exits also after a failure, because the job would only run again.
async fn finish(http: HttpClient, _: Run) -> Result<()> {
    let steps = tokio::spawn(async move {
        if let Ok(url) = env::var("CALL_URL") {
            assert_eq!(http.get(url).send().await?.text().await?, "mock");
        }
        run_phase("running").await
    });
    let result = steps.await;
    println!("finished with {result:?}");
    process::exit(i32::from(!matches!(result, Ok(Ok(())))))
}

fn has_argument(name: &str) -> bool {
    env::args().any(|argument| argument == name)
}

async fn run_phase(phase: &str) -> Result<()> {
    let arguments: Vec<String> = env::args().collect();
    for argument in &arguments {
        if let Some(step) = argument.strip_prefix(&format!("{phase}:")) {
            run_step(step).await?;
        }
    }
    Ok(())
}

async fn run_step(step: &str) -> Result<()> {
    match step {
        // Uses the default provider, or else aws-lc if reqwest's own feature has enabled it.
        "reqwest" => assert_eq!(reqwest::get(env::var("HTTP_URL")?).await?.text().await?, "mock"),
        // Uses the default provider, or else the only one that rustls has.
        "redis" => {
            let mut redis = redis::Client::open(env::var("REDIS_URL")?)?.get_multiplexed_async_connection().await?;
            assert_eq!(redis::cmd("PING").query_async::<String>(&mut redis).await?, "OK");
        }
        "install" => {
            let mut provider = default_provider();
            provider.kx_groups.retain(|group| group.name() == NamedGroup::secp256r1);
            provider.install_default().expect("no provider is installed yet");
        }
        "has-own-provider" => assert_eq!(key_exchanges(), [NamedGroup::secp256r1]),
        "has-post-quantum" => assert!(key_exchanges().contains(&NamedGroup::X25519MLKEM768)),
        "sleep" => tokio::time::sleep(std::time::Duration::from_secs(1)).await,
        #[cfg(feature = "stack")]
        _ => stack::run_step(step).await?,
        #[cfg(not(feature = "stack"))]
        _ => panic!("unknown step {step}"),
    }
    Ok(())
}

fn key_exchanges() -> Vec<NamedGroup> {
    let provider = CryptoProvider::get_default().expect("a provider is installed");
    provider.kx_groups.iter().map(|group| group.name()).collect()
}
