//! `SharedValue` and `Counter` on real members.

use futures_util::future::join_all;
use quorate_recipes::{Counter, Error, SharedValue};
use serde::{Deserialize, Serialize};

use super::{client, ensemble, next, put, soon};

#[quorate_testkit::test]
async fn concurrent_increments_count_exactly_while_the_leader_dies() {
    const EACH: i64 = 25;
    let mut ensemble = ensemble(3).await;
    let clients = join_all((0..3).map(|_| client(&ensemble))).await;
    let counters: Vec<_> = clients.iter().map(|client| Counter::new(client, "/counters/visits").unwrap()).collect();
    let leader = ensemble.leader().await.unwrap();

    let counting = join_all(
        counters
            .iter()
            .map(async |counter| join_all((0..EACH).map(async |_| counter.increment().await.unwrap())).await),
    );
    let killing = async {
        let mut counts = counters[0].watch();
        while next(&mut counts).await.unwrap() < 10 {}
        ensemble.kill(leader);
    };
    let (counts, ()) = soon("all increments", async { tokio::join!(counting, killing) }).await;

    let mut counts = counts.concat();
    counts.sort_unstable();
    assert_eq!(counts, Vec::from_iter(1..=3 * EACH));
    assert_eq!(counters[1].get().await.unwrap(), 3 * EACH);
}

#[quorate_testkit::test]
async fn a_counter_neither_wraps_nor_overwrites_other_data() {
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let counter = Counter::new(&client, "/count").unwrap();
    assert_eq!((counter.get().await.unwrap(), counter.add(-2).await.unwrap()), (0, -2));
    assert_eq!(client.get("/count").await.unwrap().data, &b"\xff\xff\xff\xff\xff\xff\xff\xfe"[..]);

    assert!(!counter.compare_and_set(0, 5).await.unwrap());
    assert!(counter.compare_and_set(-2, i64::MAX).await.unwrap());
    assert!(matches!(counter.increment().await, Err(Error::Overflow { count: i64::MAX, .. })));

    put(&client, "/count", 12).await;
    assert!(matches!(counter.increment().await, Err(Error::Decode { .. })));
    assert_eq!(client.get("/count").await.unwrap().data, "12");
    counter.set(12).await.unwrap();
    assert_eq!(counter.increment().await.unwrap(), 13);
    assert!(Counter::new(&client, "count").is_err());
}

#[quorate_testkit::test]
async fn a_shared_value_admits_no_more_than_its_limit() {
    #[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
    struct Quota {
        used: u32,
    }
    let ensemble = ensemble(1).await;
    let client = client(&ensemble).await;
    let quota = || SharedValue::json::<Quota>(&client, "/quota/eu").unwrap();
    let mut values = quota().watch();
    assert_eq!(next(&mut values).await.unwrap(), None);

    let reserve = |quota: &mut Quota| {
        quota.used += 1;
        if quota.used <= 5 { Ok(()) } else { Err("exhausted") }
    };
    let results = join_all(
        (0..8).map(|_| quota()).map(|quota| tokio::spawn(async move { quota.try_update(reserve).await.unwrap() })),
    );

    assert_eq!(results.await.into_iter().filter(|result| result.as_ref().unwrap().is_ok()).count(), 5);
    assert_eq!(quota().update(|quota| quota.used += 10).await.unwrap(), Quota { used: 15 });
    while next(&mut values).await.unwrap() != Some(Quota { used: 15 }) {}
}
