//! Roles in the tests of an application.

use std::{future::pending, time::Duration};

use axum::{Router, routing::post};
use quorate_recipes::Election;
use quorate_starter::{Boot, Result, RoleError, Roles, Service, Target, testing::TestService};
use quorate_testkit::wait::{PATIENCE, soon};

use super::{caller, idle, send, view_of};

async fn wiring(boot: Boot) -> Result<Service> {
    Ok(boot
        .service(())
        .leader("relay", async |(), hold| idle(&hold).await)
        .leader("failing", async |(), _| Err::<(), _>("the task fails"))
        .partitions("shards", 0..16, async |(), hold| idle(&hold).await))
}

#[quorate_testkit::test]
async fn stub_responds_to_a_call_for_any_role() {
    let builder = TestService::builder().set("spring.application.name", "shop");
    let builder = builder.stub("orders", Router::new().route("/flush", post("flushed")));
    let shop = builder.start(async |boot: Boot| -> Result<_> { Ok(boot.service(())) }).await.unwrap();
    let caller = caller(&view_of(&shop).await);

    for target in [Target::leader("relay"), Target::partition("shards", 7)] {
        assert_eq!(send(&caller, "/flush", target, "").await.unwrap(), "flushed");
    }
}

#[quorate_testkit::test]
async fn single_replica_holds_its_roles_when_it_has_started() {
    let service = TestService::builder().set("spring.application.name", "orders").start(wiring).await.unwrap();
    let roles = Roles::of(service.client());

    let mut work: Vec<_> = (0..16).map(|shard| roles.as_owner("shards", shard, async |_| Ok(()))).collect();
    work.push(roles.as_leader("relay", async |_| Ok::<_, RoleError>(())));

    futures_util::future::try_join_all(work).await.unwrap();
}

#[quorate_testkit::test]
async fn start_does_not_wait_for_a_role_that_others_compete_for() {
    let builder = TestService::builder().set("spring.application.name", "orders");
    let first = builder.ready_within(PATIENCE + Duration::from_secs(10)).start(wiring).await.unwrap();
    let outsider = Election::builder(first.client(), "/orders/taken").build().unwrap();
    let _leadership = outsider.enter().await.unwrap();

    let wiring =
        async |boot| wiring(boot).await.map(|service| service.leader("taken", |(), _| pending::<Result<()>>()));

    soon("the start", first.replica().start(wiring)).await.unwrap();
}
