//! Raw gRPC sessions that write and watch the same node. Responses must arrive in request order, and the event for a change must
//! arrive before any response that shows the change.

use std::time::Duration;

use anyhow::{Result, bail, ensure};
use quorate_proto::v1::{
    SetDataRequest, WatchMode, WatchRequest, reply::Result as ReplyResult, request::Op, server_item::Item,
};
use tokio::{task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    ensemble::Ensemble,
    load::{close, connect, pause},
    raw::{self, RawSession},
};

const PATH: &str = "/ordered";

/// The running sessions.
pub(crate) struct Ordered {
    tasks: JoinSet<Result<usize>>,
    stop: CancellationToken,
}

/// What one stream has delivered so far.
#[derive(Default)]
struct Delivered {
    /// The last request that got a response.
    seq: u64,
    /// The zxid of the last response. The events from `watched_from` up to it must have arrived before that response.
    zxid: u64,
    watched_from: u64,
    /// The zxid of the last event.
    change: u64,
}

impl Ordered {
    pub(crate) async fn start(ensemble: &impl Ensemble, count: usize) -> Result<Self> {
        let client = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        client.create(PATH).await?;
        close(client).await?;
        let mut tasks = JoinSet::new();
        let stop = CancellationToken::new();
        for nth in 0..count {
            let endpoints = ensemble.endpoints();
            let response_timeout = ensemble.tick() * 10;
            let rest = ensemble.rest() * 2;
            let stop = stop.clone();
            tasks.spawn(async move {
                let mut rounds = 0;
                for endpoint in endpoints.iter().cycle().skip(nth) {
                    if stop.is_cancelled() {
                        break;
                    }
                    // The session is left to expire.
                    if let Ok(Ok(session)) = timeout(response_timeout, RawSession::open(endpoint, 2_000)).await {
                        rounds += run_session(session, response_timeout, rest, &stop).await?;
                    }
                    pause(Duration::from_millis(50)).await;
                }
                Ok(rounds)
            });
        }
        Ok(Self { tasks, stop })
    }

    /// Stops the sessions and returns the number of completed rounds.
    pub(crate) async fn finish(mut self) -> Result<usize> {
        self.stop.cancel();
        let mut rounds = 0;
        while let Some(result) = self.tasks.join_next().await {
            rounds += result??;
        }
        Ok(rounds)
    }
}

/// Runs until the stream closes or stalls. An error is a violated guarantee.
async fn run_session(
    mut session: RawSession,
    response_timeout: Duration,
    rest: Duration,
    stop: &CancellationToken,
) -> Result<usize> {
    let mut delivered = Delivered::default();
    let mut rounds = 0;
    let watch = WatchRequest { path: PATH.into(), mode: WatchMode::Persistent.into() };
    let Ok(mut last) = session.send(Op::Watch(watch)).await else { return Ok(rounds) };
    loop {
        while delivered.seq < last {
            let Ok(Ok(Some(item))) = timeout(response_timeout, session.next()).await else { return Ok(rounds) };
            delivered.record(&item)?;
        }
        rounds += 1;
        pause(rest).await;
        if stop.is_cancelled() {
            return Ok(rounds);
        }
        let set = SetDataRequest { path: PATH.into(), version: -1, ..SetDataRequest::default() };
        let sent = async {
            session.send_write(Op::SetData(set)).await?;
            session.send(raw::get(PATH)).await
        };
        let Ok(sent) = sent.await else { return Ok(rounds) };
        last = sent;
    }
}

impl Delivered {
    fn record(&mut self, item: &Item) -> Result<()> {
        match item {
            Item::Event(event) => {
                let zxid = event.zxid;
                let before = self.zxid.max(self.change);
                ensure!(zxid > before, "the event {zxid:#x} for {PATH} arrived after {before:#x}");
                self.change = zxid;
            }
            Item::Reply(reply) => {
                let seq = reply.seq;
                let before = self.seq;
                ensure!(seq == before + 1, "the response to request {seq} followed the response to {before}");
                ensure!(
                    reply.zxid >= self.zxid,
                    "the zxid of the responses went back from {:#x} to {:#x}",
                    self.zxid,
                    reply.zxid
                );
                if seq == 1 {
                    self.watched_from = reply.zxid;
                }
                self.seq = seq;
                self.zxid = reply.zxid;
                let shown = match &reply.result {
                    Some(ReplyResult::Stat(stat)) => stat.mzxid,
                    Some(ReplyResult::Get(get)) => get.stat.map_or(0, |stat| stat.mzxid),
                    _ => 0,
                };
                if shown > self.watched_from && shown != self.change {
                    bail!(
                        "a response shows the change {shown:#x} of {PATH}, but the last event was {:#x}",
                        self.change
                    );
                }
            }
            Item::Attached(_) | Item::Goodbye(_) => {}
        }
        Ok(())
    }
}
