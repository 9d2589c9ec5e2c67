//! A service that migrates its PostgreSQL schema, serves TLS, requires a token, and writes records in batches.
//!
//! It acknowledges a record when the record is queued. A graceful shutdown writes the rest of the queue, but a crash
//! loses it. README.md in this directory shows how to run the service.

use std::{
    process::ExitCode,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use quorate_starter::{
    Boot, CancellationToken, Problem, Result, Service, SharedGuard, Starter,
    axum::{
        extract::State,
        http::{HeaderMap, StatusCode, header::AUTHORIZATION},
        routing::post,
    },
};
use serde::Deserialize;
use tokio::time::sleep;
use tokio_postgres::{Client, NoTls};

const QUEUE_MAX: usize = 100_000;
/// The statement at index N upgrades the schema to version N + 1.
const MIGRATIONS: [&str; 1] = ["CREATE TABLE ledger_records (id text PRIMARY KEY)"];
/// A batch is written again if its response is lost.
const INSERT: &str = "INSERT INTO ledger_records SELECT unnest($1::text[]) ON CONFLICT DO NOTHING";

#[derive(Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Settings {
    database_url: String,
    token: String,
    flush_interval: Duration,
}

#[derive(Clone)]
struct Ledger {
    settings: Arc<Settings>,
    /// The records that are acknowledged, but not written yet.
    queue: Arc<Mutex<Vec<String>>>,
}

async fn ledger(boot: Boot) -> Result<Service<Ledger>> {
    let settings = Arc::new(boot.config().bind("ledger")?);
    Ok(boot
        .service(Ledger { settings, queue: Arc::default() })
        .migration("schema", Ledger::migrate)
        .route("/records", post(accept))
        .task("write", Ledger::write)
        .on_shutdown("queue", Ledger::close))
}

fn main() -> ExitCode {
    Starter::new().file("ledger.yml").telemetry().main(ledger)
}

async fn accept(State(ledger): State<Ledger>, headers: HeaderMap, id: String) -> Result<StatusCode, Problem> {
    let token = headers.get(AUTHORIZATION).and_then(|value| value.as_bytes().strip_prefix(b"Bearer "));
    if !token.is_some_and(|token| equals_in_constant_time(token, ledger.settings.token.as_bytes())) {
        return Err(Problem::new(StatusCode::UNAUTHORIZED, "the bearer token is missing or invalid"));
    }
    // PostgreSQL would reject the whole batch for one id that it cannot store.
    if !(1..=64).contains(&id.len()) || !id.bytes().all(|byte| byte.is_ascii_graphic()) {
        return Err(Problem::new(StatusCode::BAD_REQUEST, "expected an id of 1 to 64 visible ASCII characters"));
    }
    let mut queue = ledger.queue();
    if queue.len() >= QUEUE_MAX {
        return Err(Problem::new(StatusCode::SERVICE_UNAVAILABLE, "the queue is full; retry later"));
    }
    queue.push(id);
    Ok(StatusCode::ACCEPTED)
}

impl Ledger {
    /// Runs on every replica, one at a time, so it skips the versions that the database already has.
    async fn migrate(self, _: SharedGuard) -> Result<()> {
        let mut database = self.connect().await?;
        let transaction = database.transaction().await?;
        transaction.batch_execute("CREATE TABLE IF NOT EXISTS ledger_versions (version int NOT NULL)").await?;
        let current: i32 =
            transaction.query_one("SELECT coalesce(max(version), 0) FROM ledger_versions", &[]).await?.get(0);
        for (version, statement) in (1..).zip(MIGRATIONS).filter(|(version, _)| *version > current) {
            tracing::info!(version, "upgrading the schema");
            transaction.batch_execute(statement).await?;
            transaction.execute("INSERT INTO ledger_versions VALUES ($1)", &[&version]).await?;
        }
        Ok(transaction.commit().await?)
    }

    /// After an error, the starter restarts this task, which then connects again.
    async fn write(self, stop: CancellationToken) -> Result<()> {
        let database = self.connect().await?;
        while stop.run_until_cancelled(sleep(self.settings.flush_interval)).await.is_some() {
            self.flush(&database).await?;
        }
        // The requests have finished, so the queue no longer grows.
        let records = self.flush(&database).await?;
        tracing::info!(records, "flushed the queue at shutdown");
        Ok(())
    }

    /// Runs after the task has stopped. If records are lost, the process exits with an error.
    async fn close(self) -> Result<()> {
        if !self.queue().is_empty() {
            tracing::warn!("the task has left records in the queue; writing them now");
            self.flush(&self.connect().await?).await?;
        }
        tracing::info!("all records are written");
        Ok(())
    }

    /// Returns the number of records. They stay in the queue until PostgreSQL has committed them.
    async fn flush(&self, database: &Client) -> Result<usize> {
        let batch = self.queue().clone();
        if !batch.is_empty() {
            database.execute(INSERT, &[&batch]).await?;
            self.queue().drain(..batch.len());
        }
        Ok(batch.len())
    }

    /// The connection closes when the client is dropped.
    async fn connect(&self) -> Result<Client> {
        let (client, connection) = tokio_postgres::connect(&self.settings.database_url, NoTls).await?;
        tokio::spawn(async move {
            if let Err(error) = connection.await {
                tracing::warn!(%error, "lost the connection to PostgreSQL");
            }
        });
        Ok(client)
    }

    fn queue(&self) -> MutexGuard<'_, Vec<String>> {
        self.queue.lock().expect("no code panics while it holds the queue")
    }
}

fn equals_in_constant_time(left: &[u8], right: &[u8]) -> bool {
    left.len() == right.len() && left.iter().zip(right).fold(0, |bits, (left, right)| bits | (left ^ right)) == 0
}
