//! The cost of a change and the memory of a view, counted in allocations. This is a separate test binary because it
//! replaces the allocator.

use std::time::Duration;

use allocation_counter::{AllocationInfo, measure};
use futures_util::StreamExt;
use quorate::Client;
use quorate_recipes::discovery::{Change, Discovery, Instance, LeastBusy, Registry, RoundRobin};
use quorate_sidecar::testing::TestEnsemble;
use tokio::runtime::{Builder, Handle, Runtime};

const CHANGES: usize = 20;

fn id(n: usize) -> String {
    format!("{:08x}-6c17-4023-8f7b-8922f8b70cae", (n as u32).wrapping_mul(0x9e37_79b9))
}

/// Returns what opening a view allocates, and what its caller allocates for `CHANGES` changes. Only this thread is
/// counted; the member and the writer run on `others`.
fn cost(others: &Runtime, ensemble: &TestEnsemble, instances: usize) -> (AllocationInfo, AllocationInfo) {
    let service = format!("payments-{instances:04}");
    let path = |n: usize| format!("/services/{service}/{}", id(n));
    let writer = others.block_on(async { Client::builder(ensemble.endpoints()).connect().await }).unwrap();
    let template = others.block_on(async {
        let instance = Instance::builder(&service).id(id(0)).address("10.0.0.7").port(8080).zone("eu-1");
        let registration = Registry::spring(&writer).register(instance).await.unwrap();
        let template = String::from_utf8(writer.get(registration.path()).await.unwrap().data.into()).unwrap();
        for batch in Vec::from_iter(1..=instances).chunks(100) {
            let txn = batch.iter().fold(writer.txn(), |txn, n| txn.create(path(*n), template.replace(&id(0), &id(*n))));
            txn.commit().await.unwrap();
        }
        registration.deregister().await.unwrap();
        template
    });

    let caller = Builder::new_current_thread().enable_all().build().unwrap();
    let connect = async { Client::builder(ensemble.endpoints()).runtime(Handle::current()).connect().await };
    let client = caller.block_on(connect).unwrap();
    let mut view = None;
    let opening = measure(|| view = caller.block_on(Discovery::spring(&client).service(&service).watch()).ok());
    let view = view.unwrap();
    assert_eq!(view.snapshot().usable_count(), instances);

    let mut changes = view.changes_from_now();
    let in_turn = view.balancer(RoundRobin);
    let near = view.balancer(LeastBusy::default().prefer_zone("eu-1"));
    // An ejected instance must not make each change visit all others.
    (0..2).for_each(|_| view.balancer(RoundRobin).pick().unwrap().failure());
    drop(near.pick());
    let changing = measure(|| {
        for n in instances + 1..=instances + CHANGES {
            let writer = writer.clone();
            let path = path(n);
            let data = template.replace(&id(0), &id(n));
            others.spawn(async move { writer.create(&path).data(data).await.unwrap() });
            let change = caller.block_on(async { tokio::time::timeout(Duration::from_secs(60), changes.next()).await });
            assert!(matches!(change, Ok(Some(Change::Added(instance))) if instance.id() == id(n)));
            drop((in_turn.pick().unwrap(), near.pick().unwrap()));
        }
    });
    let _ = caller.block_on(client.close(Duration::from_secs(5))).unwrap();
    (opening, changing)
}

#[test]
#[ignore = "second tier: long"]
fn a_change_costs_about_the_same_with_a_hundred_times_the_instances() {
    let others = Runtime::new().unwrap();
    // Opening the large view blocks the caller's heartbeats. A short session would be lost, and the view read again.
    let ensemble = others.block_on(TestEnsemble::builder().members(1).tick(Duration::from_secs(30)).start()).unwrap();

    let (_, small) = cost(&others, &ensemble, 50);
    let (opening, large) = cost(&others, &ensemble, 5000);

    println!("50 instances: {small:?}\n5,000 instances: {large:?}\nopening: {opening:?}");
    assert!(large.count_total <= 2 * small.count_total);
    assert!(large.bytes_total <= 3 * small.bytes_total);
    assert!(opening.bytes_current / 5000 <= 1100);
    others.block_on(ensemble.shutdown());
}
