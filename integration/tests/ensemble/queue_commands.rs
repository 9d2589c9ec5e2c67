//! When a server accepts the commands that join and leave a wait queue.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use quorate::Admin;
use quorate_integration::{
    cluster::{Options, on_processes},
    ensemble::Ensemble,
    eventually::SOON,
    local::{Local, in_process_with},
    raw::{RawSession, create, get, heartbeat, is_refused, join, leave},
};
use quorate_proto::v1::{
    CreateMode, TransactionOp, TransactionRequest, goodbye::Reason, request::Op, server_item::Item, transaction_op,
};
use quorate_tree::LEVEL_MAX;
use tokio::time::timeout;

/// No session expires during a test, and the wait for old leases lasts a minute.
const TICK: Duration = Duration::from_secs(3);
const SESSION_MS: u32 = 60_000;

async fn is_protocol_violation(local: &mut Local, op: Op) -> Result<()> {
    let mut session = RawSession::open(&local.endpoint(1), SESSION_MS).await?;
    let before = local.kit().status(1)?.zxid;

    session.send_write(op.clone()).await?;

    let item = timeout(SOON, session.next()).await??;
    ensure!(matches!(&item, Some(Item::Goodbye(goodbye)) if goodbye.reason() == Reason::Protocol), "{op:?}: {item:?}");
    // This write follows any that the server has proposed for the other session.
    RawSession::open(&local.endpoint(1), SESSION_MS).await?;
    ensure!(local.kit().status(1)?.zxid == before + 1, "{op:?} was proposed");
    Ok(())
}

#[test]
fn new_ensemble_starts_at_the_highest_feature_level() {
    on_processes(Options { members: 1, ..Options::default() }, async |cluster| {
        ensure!(Admin::new(cluster.endpoints())?.status().await?.level == LEVEL_MAX);
        Ok(())
    });
}

#[test]
fn join_or_leave_in_a_transaction_closes_the_stream_and_writes_nothing() {
    in_process_with(
        |builder| builder.members(1).tick(TICK),
        async |local| {
            for op in [join("/lock"), leave("/lock")] {
                let part = match op {
                    Op::Create(request) => transaction_op::Op::Create(request),
                    Op::Delete(request) => transaction_op::Op::Delete(request),
                    other => bail!("unexpected request: {other:?}"),
                };
                let ops = vec![TransactionOp { op: Some(part) }];
                is_protocol_violation(local, Op::Transaction(TransactionRequest { ops })).await?;
            }
            Ok(())
        },
    );
}

#[test]
fn join_is_delayed_until_the_leases_of_the_previous_ensemble_are_over() {
    in_process_with(
        |builder| builder.members(1).tick(TICK),
        async |local| {
            local.kit().recover(1).await?;
            let mut contender = RawSession::open(&local.endpoint(1), SESSION_MS).await?;
            let mut other = RawSession::open(&local.endpoint(1), SESSION_MS).await?;

            let seq = contender.send_write(join("/lock")).await?;
            // The heartbeat is read after the join, and the other session's write would be committed after it.
            contender.ask(heartbeat()).await?;
            other.write(create("/later", CreateMode::Persistent)).await?;
            ensure!(is_refused(&other.ask(get("/lock")).await?), "the join was not delayed");

            local.kit().skip_lease_wait().await?;
            ensure!(!is_refused(&contender.reply_to(seq).await?));
            Ok(())
        },
    );
}
