//! PostgreSQL rejects the write of a process that was paused with SIGSTOP while it held a lock.
//!
//! `DATABASE_URL=postgres://... cargo run -p quorate-examples --features postgres --example fence_postgres`
//!
//! It creates the table `fenced_accounts`. `.ci/slow postgres` runs it with a temporary database.

use std::{env, time::Duration};

use anyhow::{Context, Result, ensure};
use quorate::Client;
use quorate_recipes::{FencingToken, Locks};
use quorate_sidecar::testing::TestEnsemble;
use rustix::process::{Pid, Signal, WaitOptions, getpid, kill_process, waitpid};
use tokio::process::Command;
use tokio_postgres::NoTls;

const ACCOUNT: &str = "ada";
const CREATE: &str =
    "CREATE TABLE IF NOT EXISTS fenced_accounts (id text PRIMARY KEY, balance bigint NOT NULL, token bigint NOT NULL)";
/// Restores the balance and the token, so that the example can run again.
const RESET: &str =
    "INSERT INTO fenced_accounts VALUES ($1, 100, 0) ON CONFLICT (id) DO UPDATE SET balance = 100, token = 0";
const READ: &str = "UPDATE fenced_accounts SET token = $2 WHERE id = $1 AND token <= $2 RETURNING balance";
const WRITE: &str = "UPDATE fenced_accounts SET balance = $3, token = $2 WHERE id = $1 AND token <= $2";

struct Account(tokio_postgres::Client);

impl Account {
    /// Returns the balance and stores the token, so that no former holder can change the balance afterwards.
    async fn read(&self, token: FencingToken) -> Result<i64> {
        let row = self.0.query_opt(READ, &[&ACCOUNT, &token.as_i64()]).await?;
        Ok(row.context("a later holder has used the account")?.get(0))
    }

    /// Returns `false`, and changes nothing, if a later holder has used the account.
    async fn write(&self, token: FencingToken, balance: i64) -> Result<bool> {
        Ok(self.0.execute(WRITE, &[&ACCOUNT, &token.as_i64(), &balance]).await? == 1)
    }
}

#[tokio::main]
async fn main() -> Result<()> {
    let url = env::var("DATABASE_URL").context("set DATABASE_URL to the URL of a PostgreSQL database")?;
    let (database, connection) = tokio_postgres::connect(&url, NoTls).await?;
    tokio::spawn(connection);
    match env::args().nth(1) {
        Some(endpoint) => former_holder(Account(database), endpoint).await,
        None => new_holder(Account(database)).await,
    }
}

/// The child process. It tries to withdraw 30, and is paused after it has checked its lock.
async fn former_holder(account: Account, endpoint: String) -> Result<()> {
    let client = Client::builder(endpoint).session_timeout(Duration::from_secs(5)).connect().await?;
    // `Locks::run` would drop the work after the pause, so it could not print the database's response.
    let lock = Locks::new(&client, "/locks/accounts")?.mutex(ACCOUNT).lock().await?;
    let balance = account.read(lock.token()).await?;
    println!("former holder: read {balance} with token {}; pausing", lock.token());
    ensure!(lock.is_held(), "the lock was lost before the pause");

    kill_process(getpid(), Signal::STOP)?;

    ensure!(!account.write(lock.token(), balance - 30).await?, "PostgreSQL accepted a stale write");
    println!("former holder: PostgreSQL rejected the write with token {}", lock.token());
    Ok(())
}

/// The parent process. It deposits 50, and resumes the former holder between its read and its write.
async fn new_holder(account: Account) -> Result<()> {
    account.0.batch_execute(CREATE).await?;
    account.0.execute(RESET, &[&ACCOUNT]).await?;
    let ensemble = TestEnsemble::builder().members(1).tick(Duration::from_secs(1)).start().await?;
    let client = Client::builder(ensemble.endpoints()).connect().await?;

    let mut former = Command::new(env::current_exe()?).arg(ensemble.endpoint(1)).kill_on_drop(true).spawn()?;
    let pid = former.id().and_then(|pid| Pid::from_raw(pid as i32)).context("the former holder has exited")?;
    let status = tokio::task::spawn_blocking(move || waitpid(Some(pid), WaitOptions::UNTRACED)).await??;
    ensure!(status.is_some_and(|(_, status)| status.stopped()), "the former holder exited before its pause");

    // The lock is granted when the session of the paused process expires.
    let locks = Locks::new(&client, "/locks/accounts")?.wait(Duration::from_secs(60));
    let deposit = locks.run(ACCOUNT, move |lock| async move {
        let balance = account.read(lock.token()).await?;
        println!("new holder: read {balance} with token {}", lock.token());

        kill_process(pid, Signal::CONT)?;
        ensure!(former.wait().await?.success(), "the former holder failed");

        ensure!(account.write(lock.token(), balance + 50).await?, "PostgreSQL rejected the current holder");
        account.read(lock.token()).await
    });
    let balance = deposit.await?;
    ensure!(balance == 150, "expected a balance of 150, got {balance}");
    println!("new holder: the balance is {balance}");
    ensemble.shutdown().await;
    Ok(())
}
