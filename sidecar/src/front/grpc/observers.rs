//! The gRPC call that lists the observers.

use quorate_proto::v1::{self as proto, ObserverState};
use quorate_tree::LEVEL_MAX;
use tonic::{Code, Status};

use crate::{front::Member, telemetry};

pub(super) async fn list(member: &Member) -> Result<proto::ListObserversReply, Status> {
    super::members::check_joined(member, "list the observers")?;
    let list = member.ensemble().list_observers().await;
    let list = list.map_err(|error| super::cannot(Code::FailedPrecondition, "list the observers", &error))?;
    let memory = member.ensemble().memory();
    let observers = list.observers.into_iter().map(|(member, report)| {
        let state = match (report.silent_ms, report.applied_index) {
            (Some(_), _) => ObserverState::Unresponsive,
            (None, None) => ObserverState::Unspecified,
            (None, Some(_)) if report.ready => ObserverState::Ready,
            (None, Some(_)) => ObserverState::NotReady,
        };
        proto::ObserverInfo {
            name: report.name,
            address: report.address,
            member_id: member.0.into(),
            relay: report.relay,
            depth: report.depth,
            lag: report.applied_index.map(|applied| list.applied_index.saturating_sub(applied)),
            version: report.version,
            level_max: report.level_max,
            state: state.into(),
            silent_ms: report.silent_ms,
            low_memory: memory.outgrows_observer(report.memory_limit_bytes),
            warnings: report.warnings,
        }
    });
    Ok(proto::ListObserversReply {
        observers: observers.collect(),
        incomplete: list.incomplete,
        version: telemetry::VERSION.into(),
        level_max: LEVEL_MAX,
    })
}
