//! ZooKeeper clients that create sequential nodes. Their protocol does not number writes, so the member that serves them must apply
//! each write at most once and in order.

use std::{collections::BTreeMap, time::Duration};

use anyhow::{Result, bail, ensure};
use bytes::Bytes;
use quorate::Client;
use quorate_testkit::zookeeper::{self, Message, creation, new_session};
use quorate_wire::{ConnectRequest, Create, CreateKind, Request, create_flags};
use tokio::{task::JoinSet, time::timeout};
use tokio_util::sync::CancellationToken;

use crate::{
    ensemble::Ensemble,
    load::{close, connect, pause},
};

const PARENT: &str = "/numbered";

/// Marks a write that was pipelined after another one.
const PIPELINED: &str = "+";

/// The running ZooKeeper clients.
pub(crate) struct Numbered {
    tasks: JoinSet<Vec<String>>,
    stop: CancellationToken,
    reader: Client,
}

impl Numbered {
    pub(crate) async fn start(ensemble: &impl Ensemble, addresses: &str, count: usize) -> Result<Self> {
        let reader = connect(ensemble.endpoints(), ensemble.tick() * 20).await?;
        reader.create(PARENT).await?;
        let mut tasks = JoinSet::new();
        let stop = CancellationToken::new();
        for nth in 0..count {
            tasks.spawn(create(nth, addresses.to_owned(), ensemble.tick() * 10, ensemble.rest(), stop.clone()));
        }
        Ok(Self { tasks, stop, reader })
    }

    /// Checks that each acknowledged node exists, and that no write was applied twice or out of order.
    pub(crate) async fn finish(mut self) -> Result<usize> {
        self.stop.cancel();
        let mut acknowledged = Vec::new();
        while let Some(result) = self.tasks.join_next().await {
            acknowledged.extend(result?);
        }
        self.reader.sync("/").await?;
        let mut found = BTreeMap::<String, usize>::new();
        let mut names = self.reader.children(PARENT).await?.names;
        names.sort();
        for name in names {
            let node = self.reader.get(&format!("{PARENT}/{name}")).await?;
            let data = String::from_utf8(node.data.to_vec())?;
            let is_in_order = data
                .strip_suffix(PIPELINED)
                .is_none_or(|first| found.contains_key(first) || !acknowledged.iter().any(|data| data == first));
            ensure!(is_in_order, "a write of a ZooKeeper client has overtaken the one before it: {data}");
            *found.entry(data).or_default() += 1;
        }
        for (data, times) in &found {
            ensure!(*times == 1, "a node of a ZooKeeper client was created {times} times: {data}");
        }
        for data in &acknowledged {
            ensure!(found.contains_key(data), "a node of a ZooKeeper client was acknowledged but is missing: {data}");
        }
        close(self.reader).await?;
        Ok(acknowledged.len())
    }
}

/// Returns the data of the acknowledged nodes.
async fn create(
    nth: usize,
    addresses: String,
    session: Duration,
    rest: Duration,
    stop: CancellationToken,
) -> Vec<String> {
    let mut acknowledged = Vec::new();
    let mut pairs = 0;
    let timeout_ms = session.as_millis() as i32;
    // As in ZooKeeper's own clients, a connection that is silent for this long counts as lost.
    let silence_max = session * 2 / 3;
    let mut lost_session = None;
    for address in addresses.split(',').cycle().take_while(|_| !stop.is_cancelled()) {
        // One attempt to resume follows each lost connection. If it fails, the next address gets a new session.
        let request = ConnectRequest { timeout_ms, ..lost_session.take().unwrap_or_else(new_session) };
        let connected = timeout(silence_max, zookeeper::Client::try_connect(address, &request)).await;
        let Some(mut client) = connected.ok().and_then(Result::ok).filter(|client| client.granted.timeout_ms > 0)
        else {
            pause(Duration::from_millis(50)).await;
            continue;
        };
        while !stop.is_cancelled() {
            // The nodes of a failed pair may have been created, so no data is used twice.
            pairs += 1;
            let pair = [format!("{nth}:{pairs}"), format!("{nth}:{pairs}{PIPELINED}")];
            if let Err(error) = create_pair(&mut client, &pair, silence_max).await {
                tracing::info!(%error, "a ZooKeeper client reconnects");
                lost_session = Some(client.resumption());
                break;
            }
            acknowledged.extend(pair);
            pause(rest * 2).await;
        }
    }
    acknowledged
}

/// Sends two creates without waiting in between, and then waits for both replies.
async fn create_pair(client: &mut zookeeper::Client, pair: &[String; 2], within: Duration) -> Result<()> {
    let path = format!("{PARENT}/n-");
    for data in pair {
        let empty = creation(CreateKind::Create2, &path, "", create_flags::PERSISTENT_SEQUENTIAL);
        let request = Request::Create(Create { data: Some(Bytes::from(data.clone())), ..empty });
        timeout(within, client.try_send_all(&[request])).await??;
    }
    for _ in pair {
        match timeout(within, client.try_hear()).await?? {
            Message::Reply { result: Ok(_), .. } => {}
            other => bail!("a create failed: {other:?}"),
        }
    }
    Ok(())
}
