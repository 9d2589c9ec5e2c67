//! The `quorate.v1.Usage` service. It needs no session, so it works while the server rejects new ones.

use quorate_proto::{
    peer::LoadRequest,
    v1::{self as proto, usage_server::Usage},
};
use quorate_tree::{AccessRequest, Refusal, SpaceScan, SubtreeSize};
use tokio::sync::Semaphore;
use tonic::{Code, Request, Response, Status};

use super::{admin::check_ready, identify};
use crate::{
    advice::Diagnostic, config::MemoryBudget, ensemble::Measurement, front::Context, net::Caller, session::Right,
};

const LIMIT_MAX: u32 = 1_000;
/// The number of concurrent scans. Each holds memory for every child.
const SCANS_MAX: usize = 2;

/// The implementation of `quorate.v1.Usage`.
#[derive(Debug)]
pub(super) struct UsageService {
    context: Context,
    listener_id: u64,
    scans: Semaphore,
}

impl UsageService {
    pub(super) fn new(context: &Context) -> Self {
        Self { context: context.clone(), listener_id: rand::random(), scans: Semaphore::new(SCANS_MAX) }
    }
}

#[tonic::async_trait]
impl Usage for UsageService {
    async fn measure_load(
        &self,
        request: Request<proto::MeasureLoadRequest>,
    ) -> Result<Response<proto::MeasureLoadReply>, Status> {
        let Context { access, member, stop_clients, .. } = &self.context;
        let requester = identify(access, &request)?;
        // Audited only as a read, because the console repeats it every few seconds.
        access.check_quietly(&requester, Right::Sessions, "measure_load")?;
        access.audit_read(&requester, "measure_load");
        let proto::MeasureLoadRequest { interval_ms, limit, all_servers } = request.into_inner();

        let measuring = async {
            let measurement = Measurement::start(member.replica(), LoadRequest { interval_ms, limit }).await;
            if all_servers { member.ensemble().measure_all(measurement).await } else { Ok(measurement.finish().await) }
        };
        match stop_clients.run_until_cancelled(measuring).await {
            Some(Ok(reply)) => Ok(Response::new(proto::MeasureLoadReply { listener_id: self.listener_id, ..reply })),
            Some(Err(_is_observer)) => Err(Diagnostic::new("cannot measure other servers from an observer")
                .with_hint("connect to a member")
                .into_status(Code::FailedPrecondition)),
            None => Err(Diagnostic::new("cannot measure load: the server is shutting down")
                .with_hint("use another endpoint")
                .into_status(Code::Unavailable)),
        }
    }

    async fn measure_space(
        &self,
        request: Request<proto::MeasureSpaceRequest>,
    ) -> Result<Response<proto::MeasureSpaceReply>, Status> {
        let Context { access, member, .. } = &self.context;
        let requester = identify(access, &request)?;
        // The gateway has no network connection, and may read a stale replica.
        if request.extensions().get::<Caller>().is_some() {
            check_ready(member, "measure a subtree")?;
        }
        let proto::MeasureSpaceRequest { path, limit } = request.into_inner();
        let _permit = self.scans.acquire().await;

        let mut scan = SpaceScan::new(&path, &requester.1.identities, limit.min(LIMIT_MAX) as usize);
        let (subtree, largest) = loop {
            match member.replica().read(|tree| scan.step(tree)) {
                Ok(None) => {}
                Ok(Some((subtree, largest))) => break (Some(subtree), largest),
                Err(refused) if refused.reason == Refusal::NoNode => break (None, Vec::new()),
                Err(_) => {
                    access.refused(&requester, "measure_space");
                    let read = AccessRequest::Read(&path);
                    let denial = member.replica().read(|tree| tree.explain_denied_read(read, &requester.1.identities));
                    let denial = denial.unwrap_or_default();
                    return Err(Diagnostic::new(format!("cannot measure {path:.200}: permission denied: {denial}"))
                        .with_hint("pass a path that you may read, or authenticate as an operator")
                        .into_status(Code::PermissionDenied));
                }
            }
            tokio::task::yield_now().await;
        };
        access.audit_read(&requester, "measure_space");
        let memory = member.ensemble().memory();
        Ok(Response::new(proto::MeasureSpaceReply {
            subtree: subtree.map(subtree_size),
            largest: largest.into_iter().map(subtree_size).collect(),
            tree_bytes: memory.tree_bytes,
            tree_budget_bytes: (memory.ensemble != MemoryBudget::UNLIMITED).then(|| memory.ensemble.tree()),
        }))
    }
}

fn subtree_size(size: SubtreeSize) -> proto::SubtreeSize {
    let SubtreeSize { path, nodes, data_bytes, memory_bytes, children, .. } = size;
    proto::SubtreeSize { path, nodes, data_bytes, memory_bytes, children }
}
