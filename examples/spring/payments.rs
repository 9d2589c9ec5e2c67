//! The `payments` service. Its Java counterpart is `orders`, in Orders.java.

use std::{env, fmt::Display, io, sync::Arc, time::Duration};

use axum::{
    Router,
    extract::State,
    http::StatusCode,
    routing::{get, post},
};
use quorate::Client;
use quorate_recipes::{
    App, Discovery, Election, Instance, Locks,
    config::{Config, Precedence},
    discovery::LeastBusy,
    election::{Layout, Leadership},
};
use reqwest_middleware::{ClientBuilder, ClientWithMiddleware};
use tokio::net::TcpListener;

struct Payments {
    client: Client,
    config: Config,
    election: Election,
    http: ClientWithMiddleware,
    locks: Locks,
}

#[tokio::main]
async fn main() -> anyhow::Result<()> {
    tracing_subscriber::fmt().with_writer(io::stderr).init();
    let client = Client::from_env().connect().await?;
    let orders = Discovery::spring(&client).service("orders").watch().await?.balancer(LeastBusy::default());
    let payments = Arc::new(Payments {
        client: client.clone(),
        config: Config::spring(&client).application("payments").precedence(Precedence::ConfigImport).build().await?,
        // Spring Integration uses this layout and path for its candidates.
        election: Election::builder(&client, "/spring-integration/leader/shop")
            .layout(Layout::Selector)
            .id("payments")
            .build()?,
        http: ClientBuilder::new(reqwest::Client::new()).with(orders.http()).build(),
        locks: Locks::new(&client, "/locks")?.wait(Duration::from_secs(60)),
    });

    let listener = TcpListener::bind(env::var("LISTEN").as_deref().unwrap_or("127.0.0.1:8082")).await?;
    println!("listening on http://{}", listener.local_addr()?);
    let instance = Instance::builder("payments").listener(&listener).protocol("http");
    App::new(&client, instance)
        .run(|app| {
            let election = payments.election.clone();
            app.spawn(async move |leaving| election.try_run(leaving, lead).await);
            let router = Router::new()
                .route("/", get(greet))
                .route("/call", get(call))
                .route("/number", post(number))
                .route("/leader", get(leader))
                .with_state(payments);
            axum::serve(listener, router).with_graceful_shutdown(app.stopping())
        })
        .await?;
    Ok(())
}

/// The leader task. This one only waits until it is asked to stop.
async fn lead(term: Leadership) -> anyhow::Result<()> {
    term.cancellation().cancelled().await;
    Ok(())
}

/// Responds with the current value of the `greeting` setting.
async fn greet(State(payments): State<Arc<Payments>>) -> String {
    let greeting = payments.config.get("greeting").unwrap_or_else(|_| "hello".to_owned());
    format!("{greeting} from payments\n")
}

async fn call(State(payments): State<Arc<Payments>>) -> Result<String, Failed> {
    let answer = payments.http.get("http://orders/").send().await.map_err(failed)?;
    answer.text().await.map_err(failed)
}

/// Increments a counter that both services share, under the lock `/locks/number`.
async fn number(State(payments): State<Arc<Payments>>) -> Result<String, Failed> {
    let client = payments.client.clone();
    let next = payments.locks.run("number", |_| async move {
        let last = client.get("/number").opt().await?;
        let last: u64 = last.map_or(Ok(0), |last| String::from_utf8_lossy(&last.data).parse())?;
        client.set("/number", (last + 1).to_string()).or_create().await?;
        anyhow::Ok(last + 1)
    });
    next.await.map(|next| format!("{next}\n")).map_err(failed)
}

/// Responds with the ID of the current leader.
async fn leader(State(payments): State<Arc<Payments>>) -> Result<String, Failed> {
    let leader = payments.election.leader().await.map_err(failed)?;
    Ok(leader.map_or_else(|| "no leader\n".into(), |leader| format!("{}\n", leader.id())))
}

type Failed = (StatusCode, String);

fn failed(error: impl Display) -> Failed {
    (StatusCode::INTERNAL_SERVER_ERROR, format!("{error:#}\n"))
}
