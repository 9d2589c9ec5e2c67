//! A tonic service that requires a role, and hides the `RoleError` in a status of its own.

use std::net::SocketAddr;

use quorate_recipes::{Instance, ServiceView, discovery::RoundRobin};
use quorate_starter::{Boot, Result, RoleError, Roles, Service, Target, ToTarget, async_trait, testing::TestService};
use tonic::{Code, Request, Response, Status, Streaming, transport::Endpoint};
use tonic_health::pb::{
    HealthCheckRequest, HealthCheckResponse,
    health_client::HealthClient,
    health_server::{Health, HealthServer},
};

use super::idle;

struct Orders(Roles);

#[async_trait]
impl Health for Orders {
    type WatchStream = Streaming<HealthCheckResponse>;

    async fn check(&self, _: Request<HealthCheckRequest>) -> Result<Response<HealthCheckResponse>, Status> {
        let work = self.0.as_leader("relay", async |_| anyhow::Ok(Response::new(HealthCheckResponse::default())));
        work.await.map_err(|_| Status::internal("the order failed"))
    }

    async fn watch(&self, _: Request<HealthCheckRequest>) -> Result<Response<Self::WatchStream>, Status> {
        Err(Status::unimplemented("the test does not watch"))
    }
}

async fn wiring(boot: Boot) -> Result<Service> {
    let service = boot.service(()).leader("relay", async |(), hold| idle(&hold).await);
    Ok(service.grpc(HealthServer::new(Orders(boot.roles()))))
}

#[quorate_testkit::test]
async fn own_status_becomes_a_refusal_that_the_caller_follows() {
    let leader = TestService::builder().set("spring.application.name", "orders").start(wiring).await.unwrap();
    let follower = leader.replica().start(wiring).await.unwrap();
    let claim = |id: &str, replica: &TestService| {
        let address: SocketAddr = replica.url("").trim_start_matches("http://").parse().unwrap();
        Instance::builder("orders").id(id).http(address).meta("quorate.leads", "relay").build().unwrap()
    };
    // Both claim the role, and the follower comes first.
    let stale = ServiceView::fixed("orders", [claim("a", &follower), claim("b", &leader)]);
    let direct = Endpoint::from_shared(follower.url("")).unwrap().connect().await.unwrap();

    let refusal = HealthClient::new(direct).check(HealthCheckRequest::default()).await.unwrap_err();
    let request = Request::new(HealthCheckRequest::default()).to(Target::leader("relay"));
    let followed = HealthClient::new(stale.balancer(RoundRobin).grpc()).check(request).await;

    assert_eq!(refusal.code(), Code::FailedPrecondition);
    assert!(refusal.metadata().contains_key(RoleError::HEADER));
    followed.unwrap();
}
