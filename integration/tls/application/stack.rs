//! The other dependencies of a typical axum application: sqlx, the AWS SDK, and its own telemetry.

use std::{env, sync::OnceLock};

use aws_sdk_sts::config::{BehaviorVersion, Credentials, Region};
use opentelemetry::{global, trace::TracerProvider as _};
use opentelemetry_otlp::{SpanExporter, WithExportConfig as _};
use opentelemetry_sdk::trace::SdkTracerProvider;
use quorate_starter::Result;
use sqlx::{Connection as _, PgConnection};
use tokio::{net::TcpListener, task::spawn_blocking};
use tracing_subscriber::{filter::LevelFilter, fmt, prelude::*};

static TRACES: OnceLock<SdkTracerProvider> = OnceLock::new();

pub async fn run_step(step: &str) -> Result<()> {
    match step {
        "sqlx" => {
            let error = PgConnection::connect(&env::var("POSTGRES_URL")?).await.expect_err("the mock rejects every client");
            assert!(error.to_string().contains("refused after the handshake"), "{error}");
        }
        "aws" => {
            let config = aws_config::defaults(BehaviorVersion::latest())
                .credentials_provider(Credentials::new("id", "secret", None, None, "test"))
                .region(Region::new("eu-west-1"))
                .endpoint_url(env::var("HTTP_URL")?);
            let identity = aws_sdk_sts::Client::new(&config.load().await).get_caller_identity().send().await?;
            assert_eq!(identity.account(), Some("mock"));
        }
        "axum" => {
            let listener = TcpListener::bind("127.0.0.1:0").await?;
            let url = format!("http://{}/", listener.local_addr()?);
            let router = axum::Router::new().route("/", axum::routing::get(async || "own"));
            tokio::spawn(async { axum::serve(listener, router).await });
            assert_eq!(reqwest::get(url).await?.text().await?, "own");
        }
        "subscriber" => {
            let endpoint = format!("{}/own/v1/traces", env::var("HTTP_URL")?);
            let exporter = SpanExporter::builder().with_http().with_endpoint(endpoint).build()?;
            let provider = TRACES.get_or_init(|| SdkTracerProvider::builder().with_batch_exporter(exporter).build());
            global::set_tracer_provider(provider.clone());
            let traces = tracing_opentelemetry::layer().with_tracer(provider.tracer("own"));
            tracing_subscriber::registry().with(LevelFilter::INFO).with(fmt::layer()).with(traces).try_init()?;
        }
        "spans" => {
            use opentelemetry::trace::Tracer as _;

            let served = reqwest::get(format!("http://127.0.0.1:{}/", env::var("SERVER_PORT")?)).await?;
            assert_eq!(served.text().await?, "served");
            drop(tracing::info_span!("span-of-tracing"));
            drop(global::tracer("own").start("span-of-opentelemetry"));
            spawn_blocking(|| TRACES.get().expect("the subscriber is installed").force_flush()).await??;
        }
        _ => panic!("unknown step {step}"),
    }
    Ok(())
}
