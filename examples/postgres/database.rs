//! Runs the patterns against PostgreSQL and Quorate. Each test creates a schema in the database of DATABASE_URL.

// As a module, the file would need visibility modifiers, which the page does not show.
include!("patterns.rs");

use std::{collections::HashMap, env, pin::pin};

use quorate_recipes::inspect;
use quorate_starter::{
    Boot,
    axum::{
        Router,
        http::{HeaderMap, StatusCode},
        routing::post,
    },
    testing::{TestService, TestServiceBuilder},
};
use quorate_testkit::wait::{PATIENCE, eventually, soon};
use tokio::sync::{mpsc, oneshot};

#[tokio::test]
async fn only_one_of_two_concurrent_reservations_succeeds() -> Result<()> {
    let database = Database::create().await?;
    let ada = database.begin("").await?;
    let bob = database.connect().await?;
    assert!(reserve(&ada, 1, "ada").await?);

    let mut second = pin!(reserve(&bob, 1, "bob"));
    database.run_until_blocked(&mut second).await;
    ada.batch_execute("COMMIT").await?;

    assert!(!second.await?);
    Ok(())
}

#[tokio::test]
async fn both_requests_of_a_reservation_can_be_retried_on_another_connection() -> Result<()> {
    let database = Database::create().await?;
    for _ in 0..2 {
        assert!(reserve(&database.connect().await?, 1, "ada").await?);
    }
    for _ in 0..2 {
        assert!(confirm(&database.connect().await?, 1, "ada").await?);
    }
    Ok(())
}

#[tokio::test]
async fn expired_reservation_cannot_be_confirmed_after_another_has_replaced_it() -> Result<()> {
    let database = Database::create().await?;
    let db = database.connect().await?;
    assert!(reserve(&db, 1, "ada").await?);
    database.expire_reservations().await?;

    assert!(reserve(&db, 1, "bob").await?);
    assert!(!confirm(&db, 1, "ada").await?);
    assert!(confirm(&db, 1, "bob").await?);
    Ok(())
}

#[tokio::test]
async fn late_confirmation_keeps_the_seat_from_a_concurrent_reservation() -> Result<()> {
    let database = Database::create().await?;
    assert!(reserve(&database.db, 1, "ada").await?);
    database.expire_reservations().await?;
    let ada = database.begin("").await?;
    let bob = database.connect().await?;
    assert!(confirm(&ada, 1, "ada").await?);

    let mut second = pin!(reserve(&bob, 1, "bob"));
    database.run_until_blocked(&mut second).await;
    ada.batch_execute("COMMIT").await?;

    assert!(!second.await?);
    Ok(())
}

#[tokio::test]
async fn opposite_transfers_lose_no_update() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    let mut tasks = Vec::new();
    for (from, to, amount) in [(1, 2, 3), (2, 1, 1)] {
        let accounts = bank.accounts.clone();
        let mut db = database.connect().await?;
        // Spawning also shows that the future is `Send`, as that of a request handler must be.
        tasks.push(spawn(async move {
            for round in 0..20 {
                transfer(&accounts, &mut db, &format!("{from}-{round}"), from, to, amount).await.unwrap();
            }
        }));
    }
    for task in tasks {
        task.await?;
    }

    assert_eq!(database.balances().await?, [60, 140, 100]);
    Ok(())
}

#[tokio::test]
async fn invalid_transfers_change_nothing() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    let mut db = database.connect().await?;

    for (from, to, amount) in [(1, 1, 10), (2, 1, 101), (1, 4, 10)] {
        let result = transfer(&bank.accounts, &mut db, "invalid", from, to, amount).await;
        assert!(result.is_err(), "transferred {amount} from {from} to {to}");
    }

    assert_eq!(database.balances().await?, [100, 100, 100]);
    assert!(database.events().await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn each_row_stores_the_token_of_its_own_key() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    let lock = bank.lock([1, 2]).await?;
    let tokens = [1, 2].map(|account| lock.token_of(account).unwrap().as_i64());
    assert_ne!(tokens[0], tokens[1]);

    write(&mut database.connect().await?, &lock, "a", [(2, 70), (1, 130)]).await?;

    assert_eq!(database.numbers("SELECT token FROM accounts WHERE id < 3 ORDER BY id").await?, tokens);
    Ok(())
}

#[tokio::test]
async fn former_holder_of_one_account_writes_neither() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    let mut db = database.connect().await?;
    let former = bank.lock([1, 2]).await?;
    read(&db, &former, 1).await?;
    read(&db, &former, 2).await?;
    bank.evict(&former, 2).await?;
    let current = bank.lock([2, 3]).await?;
    read(&database.connect().await?, &current, 2).await?;

    assert!(write(&mut db, &former, "late", [(1, 70), (2, 130)]).await.is_err());
    assert!(read(&db, &former, 2).await.is_err());

    assert_eq!(read(&db, &former, 1).await?, 100);
    assert_eq!(database.balances().await?, [100, 100, 100]);
    assert!(database.events().await?.is_empty());
    Ok(())
}

#[tokio::test]
async fn holder_that_is_paused_in_its_transaction_is_rolled_back() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    let mut db = database.connect().await?;
    let former = bank.lock([1, 2]).await?;
    let blocker = database.begin("SELECT FROM accounts WHERE id = 2 FOR UPDATE").await?;
    let mut paused = pin!(write(&mut db, &former, "a", [(1, 70), (2, 130)]));
    database.run_until_blocked(&mut paused).await;
    blocker.batch_execute("COMMIT").await?;
    bank.evict(&former, 1).await?;
    bank.evict(&former, 2).await?;

    transfer(&bank.accounts, &mut database.connect().await?, "b", 1, 2, 5).await?;

    assert!(paused.await.is_err());
    assert_eq!(database.balances().await?, [95, 105, 100]);
    assert_eq!(database.events().await?, ["b"]);
    Ok(())
}

#[tokio::test]
async fn holder_that_crashes_between_its_rows_writes_neither() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    let mut db = database.connect().await?;
    let lock = bank.lock([1, 2]).await?;
    let blocker = database.begin("SELECT FROM accounts WHERE id = 2 FOR UPDATE").await?;
    let mut writing = pin!(write(&mut db, &lock, "a", [(1, 70), (2, 130)]));
    let backend = database.run_until_blocked(&mut writing).await;

    database.db.execute("SELECT pg_terminate_backend($1)", &[&backend]).await?;
    assert!(writing.await.is_err());
    blocker.batch_execute("COMMIT").await?;

    assert_eq!(database.balances().await?, [100, 100, 100]);
    Ok(())
}

#[tokio::test]
async fn retry_that_overlaps_the_commit_of_its_first_attempt_transfers_once() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    // Without the timeout of `connect`, which could roll back the first attempt on a slow machine.
    let mut first_db = database.begin("COMMIT").await?;
    let mut retry_db = database.connect().await?;
    let former = bank.lock([1, 2]).await?;
    let blocker = database.begin("LOCK outbox").await?;
    let mut first = pin!(write(&mut first_db, &former, "a", [(1, 0), (2, 200)]));
    database.run_until_blocked(&mut first).await;
    blocker.batch_execute("COMMIT").await?;
    eventually("the first attempt to be unblocked", async || database.blocked_backend().await.is_none()).await;
    bank.evict(&former, 1).await?;
    bank.evict(&former, 2).await?;

    let mut retry = pin!(transfer(&bank.accounts, &mut retry_db, "a", 1, 2, 100));
    database.run_until_blocked(&mut retry).await;
    first.await?;
    retry.await?;

    assert_eq!(database.balances().await?, [0, 200, 100]);
    assert_eq!(database.events().await?, ["a"]);
    Ok(())
}

#[tokio::test]
async fn write_does_not_deadlock_with_a_transaction_that_locks_rows_in_order() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    let mut db = database.connect().await?;
    let lock = bank.lock([2, 1]).await?;
    let other = database.begin("SELECT FROM accounts WHERE id = 1 FOR UPDATE").await?;
    let mut writing = pin!(write(&mut db, &lock, "a", [(2, 70), (1, 130)]));
    database.run_until_blocked(&mut writing).await;

    other.batch_execute("SELECT FROM accounts WHERE id = 2 FOR UPDATE; COMMIT").await?;
    writing.await?;

    assert_eq!(database.balances().await?, [130, 70, 100]);
    Ok(())
}

#[tokio::test]
async fn two_replicas_publish_each_transfer_once_and_in_order() -> Result<()> {
    let database = Database::create().await?;
    let bank = Bank::start().await?;
    let mut db = database.connect().await?;
    let (builder, mut audit) = Audit::stub();
    let first = database.start_publisher(builder).await?;
    let _second = database.start_publisher(first.replica()).await?;

    for id in ["a", "b", "c"] {
        transfer(&bank.accounts, &mut db, id, 1, 2, 1).await?;
    }

    for expected in ["a", "b", "c"] {
        audit.expect(expected).await.send(StatusCode::NO_CONTENT).unwrap();
    }
    eventually("an empty outbox", async || database.events().await.unwrap().is_empty()).await;
    assert!(audit.requests.is_empty());
    Ok(())
}

#[tokio::test]
async fn event_that_commits_after_a_higher_id_is_published() -> Result<()> {
    let database = Database::create().await?;
    let (builder, mut audit) = Audit::stub();
    let _publisher = database.start_publisher(builder).await?;
    let slow = database.begin("INSERT INTO outbox (payload) VALUES ('slow')").await?;
    database.db.batch_execute("INSERT INTO outbox (payload) VALUES ('fast')").await?;

    let response = audit.expect("fast").await;
    slow.batch_execute("COMMIT").await?;
    response.send(StatusCode::NO_CONTENT).unwrap();

    audit.expect("slow").await;
    Ok(())
}

#[tokio::test]
async fn event_with_a_reused_id_has_another_key() -> Result<()> {
    let database = Database::create().await?;
    let (builder, mut audit) = Audit::stub();
    let _publisher = database.start_publisher(builder).await?;

    for payload in ["a", "b"] {
        // A restore of the database also resets the sequence.
        database.db.batch_execute("TRUNCATE outbox RESTART IDENTITY").await?;
        database.db.execute("INSERT INTO outbox (payload) VALUES ($1)", &[&payload]).await?;
        audit.expect(payload).await.send(StatusCode::NO_CONTENT).unwrap();
        eventually("an empty outbox", async || database.events().await.unwrap().is_empty()).await;
    }

    assert_ne!(audit.keys["a"], audit.keys["b"]);
    Ok(())
}

#[tokio::test]
async fn unacknowledged_event_is_sent_again_before_the_next() -> Result<()> {
    let database = Database::create().await?;
    // The row with the higher ID is stored first, as happens when PostgreSQL reuses free space.
    database.db.batch_execute("INSERT INTO outbox OVERRIDING SYSTEM VALUE VALUES (2, 'b'), (1, 'a')").await?;
    let (builder, mut audit) = Audit::stub();
    let _publisher = database.start_publisher(builder).await?;

    audit.expect("a").await.send(StatusCode::INTERNAL_SERVER_ERROR).unwrap();
    audit.expect("a").await.send(StatusCode::OK).unwrap();
    audit.expect("a").await.send(StatusCode::NO_CONTENT).unwrap();
    audit.expect("b").await;
    Ok(())
}

#[tokio::test]
async fn next_leader_repeats_the_event_of_a_crashed_one() -> Result<()> {
    let database = Database::create().await?;
    let (builder, mut audit) = Audit::stub();
    let first = database.start_publisher(builder).await?;
    let _second = database.start_publisher(first.replica()).await?;
    database.db.batch_execute("INSERT INTO outbox (payload) VALUES ('a'), ('b')").await?;
    let _lost_response = audit.expect("a").await;

    drop(first);

    audit.expect("a").await.send(StatusCode::NO_CONTENT).unwrap();
    audit.expect("b").await;
    Ok(())
}

#[tokio::test]
async fn paused_former_leader_deletes_no_undelivered_event() -> Result<()> {
    let database = Database::create().await?;
    database.db.batch_execute("INSERT INTO outbox (payload) VALUES ('a'), ('b')").await?;
    let (builder, mut audit) = Audit::stub();
    let (sender, http) = oneshot::channel();
    let wiring = async |boot: Boot| -> Result<_> {
        drop(sender.send(boot.http(["audit"]).await?));
        Ok(boot.service(()))
    };
    let former = builder.start(wiring).await?;
    let http = http.await?;
    let db = database.connect().await?;
    let mut paused = pin!(publish_next(&db, &http));
    tokio::select! {
        result = &mut paused => panic!("returned before the response: {result:?}"),
        response = audit.expect("a") => response.send(StatusCode::NO_CONTENT).unwrap(),
    }
    let _leader = database.start_publisher(former.replica()).await?;
    audit.expect("a").await.send(StatusCode::NO_CONTENT).unwrap();
    let _pending_response = audit.expect("b").await;

    paused.await?;

    assert_eq!(database.events().await?, ["b"]);
    Ok(())
}

#[tokio::test]
async fn rows_of_an_earlier_run_accept_the_tokens_of_a_new_ensemble() -> Result<()> {
    let database = Database::create().await?;
    let mut db = database.connect().await?;
    let earlier = Bank::start().await?;
    for id in ["a", "b", "c"] {
        transfer(&earlier.accounts, &mut db, id, 1, 2, 1).await?;
    }
    drop(earlier);

    transfer(&Bank::start().await?.accounts, &mut db, "d", 1, 2, 1).await?;

    assert_eq!(database.balances().await?, [96, 104, 100]);
    Ok(())
}

#[tokio::test]
async fn two_ensembles_fence_each_other_only_in_the_same_schema() -> Result<()> {
    let mut shared = Database::create().await?.connect().await?;
    let mut own = Database::create().await?.connect().await?;
    let older = Bank::start().await?;
    let newer = Bank::start().await?;
    transfer(&newer.accounts, &mut shared, "a", 1, 2, 1).await?;

    let error = transfer(&older.accounts, &mut shared, "b", 1, 2, 1).await.unwrap_err();
    assert_eq!(error.to_string(), "the account does not exist, or has a later holder");
    transfer(&older.accounts, &mut own, "b", 1, 2, 1).await
}

/// A schema with seat 1, and with accounts 1 to 3, which have a balance of 100.
struct Database {
    config: Config,
    db: Client,
}

impl Database {
    async fn create() -> Result<Self> {
        let mut config = test_database(&env::var("DATABASE_URL")?).await?;
        // Identifies the connections of this test in `pg_stat_activity`.
        config.application_name(uuid::Uuid::new_v4().to_string());
        let db = connect(&config).await?;
        db.batch_execute("INSERT INTO seats VALUES (1)").await?;
        db.batch_execute("INSERT INTO accounts VALUES (1, 100), (2, 100), (3, 100)").await?;
        Ok(Self { config, db })
    }

    async fn connect(&self) -> Result<Client> {
        connect(&self.config).await
    }

    /// Returns a connection whose transaction has run `sql`, and stays open.
    async fn begin(&self, sql: &str) -> Result<Client> {
        let db = self.connect().await?;
        db.batch_execute(&format!("SET idle_in_transaction_session_timeout = 0; BEGIN; {sql}")).await?;
        Ok(db)
    }

    /// Polls `work` until PostgreSQL makes it wait for a lock, and returns the process ID of its backend. The work is
    /// then paused until the test polls it again.
    async fn run_until_blocked(&self, work: impl Future<Output: std::fmt::Debug>) -> i32 {
        tokio::select! {
            result = work => panic!("returned without waiting for a lock: {result:?}"),
            backend = eventually("a blocked statement", async || self.blocked_backend().await) => backend,
        }
    }

    async fn blocked_backend(&self) -> Option<i32> {
        let sql = "SELECT pid FROM pg_stat_activity
                   WHERE application_name = current_setting('application_name') AND wait_event_type = 'Lock'";
        self.db.query_opt(sql, &[]).await.unwrap().map(|row| row.get(0))
    }

    async fn expire_reservations(&self) -> Result<()> {
        Ok(self.db.batch_execute("UPDATE seats SET expires = expires - interval '11 minutes'").await?)
    }

    async fn numbers(&self, sql: &str) -> Result<Vec<i64>> {
        Ok(self.db.query(sql, &[]).await?.iter().map(|row| row.get(0)).collect())
    }

    async fn balances(&self) -> Result<Vec<i64>> {
        self.numbers("SELECT balance FROM accounts ORDER BY id").await
    }

    async fn events(&self) -> Result<Vec<String>> {
        Ok(self.db.query("SELECT payload FROM outbox ORDER BY id", &[]).await?.iter().map(|row| row.get(0)).collect())
    }

    async fn start_publisher(&self, builder: TestServiceBuilder) -> Result<TestService> {
        let config = self.config.clone();
        let wiring = async |boot: Boot| -> Result<_> {
            let http = boot.http(["audit"]).await?;
            Ok(boot.service((config, http)).leader("outbox", publish))
        };
        Ok(builder.start(wiring).await?)
    }
}

/// A service with an ensemble of its own.
struct Bank {
    accounts: Locks,
    service: TestService,
}

impl Bank {
    async fn start() -> Result<Self> {
        let wiring = async |boot: Boot| -> Result<_> { Ok(boot.service(())) };
        let service = TestService::builder().set("spring.application.name", "bank").start(wiring).await?;
        let accounts = Locks::new(service.client(), "/locks/accounts")?.wait(PATIENCE).run_within(PATIENCE);
        Ok(Self { accounts, service })
    }

    /// The guard outlives its work, so that a test can use its tokens after a loss, as a paused process would.
    async fn lock(&self, accounts: [i64; 2]) -> Result<KeysGuard> {
        self.accounts.run_in_place(Keys::all(accounts), async |lock| Ok(lock)).await
    }

    async fn evict(&self, lock: &KeysGuard, account: i64) -> Result<()> {
        let mutex = self.accounts.mutex(account);
        inspect::evict(self.service.client(), mutex.path(), lock.token_of(account).unwrap()).await?;
        Ok(())
    }
}

/// The receiver of the events. It passes each request to the test, and waits for the status.
struct Audit {
    requests: mpsc::Receiver<(String, String, oneshot::Sender<StatusCode>)>,
    /// The idempotency key of each payload so far.
    keys: HashMap<String, String>,
}

impl Audit {
    fn stub() -> (TestServiceBuilder, Self) {
        let (sender, requests) = mpsc::channel(16);
        let receive = move |headers: HeaderMap, payload: String| async move {
            let (respond, status) = oneshot::channel();
            let key = headers["idempotency-key"].to_str().unwrap().to_owned();
            // Both fail only when the test is over.
            drop(sender.send((key, payload, respond)).await);
            status.await.unwrap_or(StatusCode::SERVICE_UNAVAILABLE)
        };
        let builder = TestService::builder().set("spring.application.name", "bank");
        (builder.stub("audit", Router::new().route("/events", post(receive))), Self { requests, keys: HashMap::new() })
    }

    /// Also checks that a repeated event has the same key.
    async fn expect(&mut self, expected: &str) -> oneshot::Sender<StatusCode> {
        let (key, payload, respond) = soon(expected, self.requests.recv()).await.unwrap();
        assert_eq!(payload, expected);
        assert_eq!(self.keys.entry(payload).or_insert_with(|| key.clone()), &key);
        respond
    }
}
