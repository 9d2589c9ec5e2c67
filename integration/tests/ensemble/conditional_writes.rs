//! When a server accepts a write that requires an mzxid from a client other than the SDK.

use anyhow::{Result, ensure};
use quorate_integration::{
    ensemble::Ensemble,
    eventually::SOON,
    local::in_process_with,
    raw::{RawSession, create, get, is_refused, leave},
};
use quorate_proto::v1::{
    ClientFrame, CloseRequest, Condition, ConditionalWrite, CreateMode, DeleteRequest, Request, goodbye::Reason,
    request::Op, server_item::Item,
};
use tokio::time::timeout;

const SESSION_MS: u32 = 10_000;

pub(crate) fn delete(path: &str) -> Op {
    Op::Delete(DeleteRequest { path: path.into(), version: -1, leave: false })
}

/// The first request of a session, with these conditions.
pub(crate) fn conditional(op: Op, mzxids: &[u64]) -> Request {
    let write = Some(Box::new(Request { op: Some(op), ..Request::default() }));
    let conditions = mzxids.iter().map(|mzxid| Condition { mzxid: Some(*mzxid) }).collect();
    let conditional = Some(Box::new(ConditionalWrite { write, conditions }));
    Request { seq: 1, write: 1, conditional, ..Request::default() }
}

pub(crate) async fn is_protocol_violation(endpoint: &str, request: Request) -> Result<()> {
    let mut session = RawSession::open(endpoint, SESSION_MS).await?;

    session.send_frame(ClientFrame { attach: None, requests: vec![request.clone()] }).await?;

    let item = timeout(SOON, session.next()).await??;
    let is_violation = matches!(&item, Some(Item::Goodbye(goodbye)) if goodbye.reason() == Reason::Protocol);
    ensure!(is_violation, "{request:?}: {item:?}");
    Ok(())
}

#[test]
fn condition_that_would_be_ignored_closes_the_stream() {
    in_process_with(
        |builder| builder.members(1),
        async |local| {
            let mut session = RawSession::open(&local.endpoint(1), SESSION_MS).await?;
            let mzxid = session.write(create("/a", CreateMode::Persistent)).await?.zxid;
            let valid = conditional(delete("/a"), &[mzxid]);
            let mut nested = valid.clone();
            nested.conditional.as_mut().expect("it has conditions").write =
                Some(Box::new(Request { op: Some(delete("/a")), ..valid.clone() }));

            for request in [
                Request { op: Some(delete("/a")), ..valid },
                nested,
                conditional(delete("/a"), &[]),
                conditional(delete("/a"), &[mzxid, mzxid]),
                conditional(create("/b", CreateMode::Persistent), &[mzxid]),
                conditional(leave("/a"), &[mzxid]),
                conditional(get("/a"), &[mzxid]),
                conditional(Op::Close(CloseRequest {}), &[mzxid]),
            ] {
                is_protocol_violation(&local.endpoint(1), request).await?;
            }

            ensure!(!is_refused(&session.ask(get("/a")).await?), "the node was deleted");
            Ok(())
        },
    );
}
