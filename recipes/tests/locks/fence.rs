//! Fenced writes take effect only while the lock is held.

use quorate::{CreateMode, LostReason, TxnOp};
use quorate_recipes::{Error, FencingToken, Mutex};

use super::support::{client, expire, in_time, patient_ensemble};

const PATH: &str = "/locks/fenced";

#[quorate_testkit::test]
async fn holder_can_make_every_kind_of_fenced_write() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let fenced = guard.fenced();

    let created = fenced.create("/account", "1").await.unwrap();
    assert_eq!(created.path, "/account");
    assert_eq!(fenced.set("/account", "2").await.unwrap().version, 1);
    let job = fenced.apply(TxnOp::create("/job-", "").mode(CreateMode::PersistentSequential)).await.unwrap();
    assert!(matches!(job, quorate::TxnResult::Created(_)));
    let results = fenced.transact([TxnOp::set("/account", "3"), TxnOp::check("/account", 2)]).await.unwrap();
    assert_eq!(results.len(), 2);
    fenced.delete("/account").await.unwrap();

    assert!(client.exists("/account").await.unwrap().is_none());
}

#[quorate_testkit::test]
async fn fenced_write_error_identifies_the_callers_operation() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let fenced = guard.fenced();
    client.create("/a").await.unwrap();

    let refused = fenced.set("/none", "1").await;
    assert!(matches!(refused, Err(Error::Client(quorate::Error::NoNode { path })) if path == "/none"));
    let refused = fenced.apply(TxnOp::set("/a", "1").version(7)).await;
    assert!(matches!(refused, Err(Error::Client(quorate::Error::BadVersion { .. }))));
    let refused = fenced.transact([TxnOp::set("/a", "1"), TxnOp::delete("/none")]).await;
    assert!(matches!(refused, Err(Error::Client(quorate::Error::Txn { index: 1, .. }))));

    assert!(guard.is_held());
    assert_eq!(client.get("/a").await.unwrap().data, "");
}

#[quorate_testkit::test]
async fn fenced_write_has_no_effect_after_an_unnoticed_loss() {
    let ensemble = patient_ensemble(3).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    one.create("/account").data("1").await.unwrap();
    let guard = Mutex::new(&one, PATH).unwrap().lock().await.unwrap();
    let fenced = guard.fenced();

    other.delete(guard.path()).await.unwrap();
    let written = fenced.set("/account", "2").await;

    assert!(matches!(written, Err(Error::Lost { reason: LostReason::NodeDeleted, .. })));
    assert!(!guard.is_held());
    assert_eq!(other.get("/account").linearizable().await.unwrap().data, "1");
}

#[quorate_testkit::test]
async fn check_op_fails_a_transaction_after_the_lock_is_lost() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let txn = client.txn().create("/first", "").op(guard.check_op());
    txn.clone().commit().await.unwrap();

    client.delete(guard.path()).await.unwrap();
    let refused = client.txn().create("/second", "").op(guard.check_op()).commit().await;

    let Err(quorate::Error::Txn { index: 1, source }) = refused else { panic!("{refused:?}") };
    assert!(matches!(*source, quorate::Error::NoNode { .. }));
    assert!(client.exists("/second").await.unwrap().is_none());
}

#[quorate_testkit::test]
async fn fenced_write_fails_after_release() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let fenced = guard.fenced();

    guard.release().await.unwrap();

    assert!(matches!(fenced.create("/account", "").await, Err(Error::Released { .. })));
}

#[quorate_testkit::test]
async fn fenced_write_fails_after_session_loss() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let guard = Mutex::new(&client, PATH).unwrap().lock().await.unwrap();
    let fenced = guard.fenced();

    expire(&ensemble, &client).await;
    let written = in_time(fenced.create("/account", "")).await;

    assert!(
        matches!(written, Err(Error::Lost { .. } | Error::Client(quorate::Error::SessionLost { .. }))),
        "{written:?}"
    );
    assert!(client.exists("/account").await.unwrap().is_none());
}

#[test]
fn fencing_token_displays_converts_and_compares_as_a_number() {
    let token = FencingToken(42);

    assert_eq!(token.to_string(), "42");
    assert_eq!((token.get(), u64::from(token)), (42, 42));
    assert!(token < FencingToken(43));
}
