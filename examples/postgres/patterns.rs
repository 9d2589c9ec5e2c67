// The Rust code of docs/guides/postgresql.md. `.ci/slow postgres` tests it.

use std::time::Duration;

use quorate_starter::tokio::spawn;
use quorate_starter::tokio::time::{sleep, timeout};
use quorate_starter::{HttpClient, Keys, KeysGuard, Leadership, Locks, Result};
use tokio_postgres::{Client, Config, NoTls};

async fn connect(config: &Config) -> Result<Client> {
    let (db, connection) = config.connect(NoTls).await?;
    spawn(connection);
    // A paused process must not keep its row locks.
    db.batch_execute("SET idle_in_transaction_session_timeout = '5s'").await?;
    Ok(db)
}

/// Returns `false` if the seat is sold, or has another reservation.
async fn reserve(db: &Client, seat: i64, reservation: &str) -> Result<bool> {
    let sql = "UPDATE seats SET reservation = $2, expires = now() + interval '10 minutes'
               WHERE id = $1 AND NOT sold AND (expires < now() OR reservation = $2)";
    Ok(db.execute(sql, &[&seat, &reservation]).await? == 1)
}

/// Returns `false` if the seat does not have this reservation.
async fn confirm(db: &Client, seat: i64, reservation: &str) -> Result<bool> {
    let sql = "UPDATE seats SET sold = true WHERE id = $1 AND reservation = $2";
    Ok(db.execute(sql, &[&seat, &reservation]).await? == 1)
}

async fn transfer(accounts: &Locks, db: &mut Client, id: &str, from: i64, to: i64, amount: u32) -> Result<()> {
    if from == to {
        return Err("cannot transfer to the same account".into());
    }
    let work = async |lock: KeysGuard| {
        let debited = read(db, &lock, from).await? - i64::from(amount);
        let credited = read(db, &lock, to).await? + i64::from(amount);
        if db.query_opt("SELECT FROM transfers WHERE id = $1", &[&id]).await?.is_some() {
            return Ok(()); // an earlier attempt has committed
        }
        // Do the slow work here, such as a fraud check.
        write(db, &lock, id, [(from, debited), (to, credited)]).await
    };
    accounts.run_in_place(Keys::all([from, to]), work).await
}

async fn read(db: &Client, lock: &KeysGuard, account: i64) -> Result<i64> {
    let token = lock.token_of(account).ok_or("the account is not locked")?.as_i64();
    let sql = "UPDATE accounts SET token = $2 WHERE id = $1 AND token <= $2 RETURNING balance";
    let row = db.query_opt(sql, &[&account, &token]).await?;
    Ok(row.ok_or("the account does not exist, or has a later holder")?.get(0))
}

async fn write(db: &mut Client, lock: &KeysGuard, id: &str, mut balances: [(i64, i64); 2]) -> Result<()> {
    balances.sort();
    let transaction = db.transaction().await?;
    for (account, balance) in balances {
        let token = lock.token_of(account).ok_or("the account is not locked")?.as_i64();
        let sql = "UPDATE accounts SET balance = $3, token = $2 WHERE id = $1 AND token <= $2";
        if transaction.execute(sql, &[&account, &token, &balance]).await? != 1 {
            return Err("the account has a later holder".into()); // rolls back
        }
    }
    transaction.execute("INSERT INTO transfers VALUES ($1)", &[&id]).await?;
    transaction.execute("INSERT INTO outbox (payload) VALUES ($1)", &[&id]).await?;
    Ok(transaction.commit().await?)
}

async fn publish((config, http): (Config, HttpClient), leadership: Leadership) -> Result<()> {
    let limit = Duration::from_secs(30);
    let db = timeout(limit, connect(&config)).await??;
    while !leadership.cancellation().is_cancelled() {
        timeout(limit, publish_next(&db, &http)).await??;
    }
    Ok(())
}

async fn publish_next(db: &Client, http: &HttpClient) -> Result<()> {
    let Some(event) = db.query_opt("SELECT id, key, payload FROM outbox ORDER BY id LIMIT 1", &[]).await? else {
        sleep(Duration::from_millis(200)).await;
        return Ok(());
    };
    let id: i64 = event.get("id");
    let request = http.post("http://audit/events").header("idempotency-key", event.get::<_, &str>("key"));
    let status = request.body(event.get::<_, String>("payload")).send().await?.status();
    // The receiver responds with 204. A 200 could come from a redirect to a login page.
    if status != 204 {
        return Err(format!("failed to deliver event {id}: status {status}").into());
    }
    db.execute("DELETE FROM outbox WHERE id = $1", &[&id]).await?;
    Ok(())
}

async fn test_database(url: &str) -> Result<Config> {
    let schema = format!("test_{}", uuid::Uuid::new_v4().simple());
    let mut config: Config = url.parse()?;
    config.options(format!("-c search_path={schema}"));
    let db = connect(&config).await?;
    db.batch_execute(&format!("CREATE SCHEMA {schema}")).await?;
    db.batch_execute(include_str!("schema.sql")).await?;
    Ok(config)
}
