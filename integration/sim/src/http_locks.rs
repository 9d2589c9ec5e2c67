//! Callers that contend for one lock over HTTP. No sidecar promises a deadline that overlaps a later grant.

use std::{
    collections::BTreeMap,
    net::{Ipv4Addr, SocketAddr},
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use quorate_integration::{
    admin::post,
    ensemble::Ensemble,
    eventually::{SOON, eventually},
};
use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{fault::Listener, members::Members, verdict};

/// One caller for each sidecar. The default value has none.
#[derive(Default)]
pub(crate) struct HttpLocks {
    callers: JoinSet<()>,
    promises: Promises,
}

/// For each fencing token, when its caller first received it and until when it may work.
#[derive(Clone, Default)]
struct Promises(Arc<Mutex<BTreeMap<u64, (Instant, Instant)>>>);

impl HttpLocks {
    pub(crate) fn start(members: &Members) -> Self {
        let mut locks = Self::default();
        for id in members.ids() {
            let sidecar = SocketAddr::from((Ipv4Addr::LOCALHOST, Listener::Http.port(id)));
            let contend = contend(sidecar, members.rest(), locks.promises.clone());
            locks.callers.spawn(async { contend.await.unwrap_or_else(|error| verdict::fail(&error)) });
        }
        locks
    }

    /// Waits for one more grant, which shows that the faults have not blocked the lock. Returns the number of grants.
    pub(crate) async fn finish(self) -> Result<usize> {
        let grants = || self.promises.0.lock().expect("a panic ends the run").len();
        let before = grants();
        let probe = || async { (self.callers.is_empty() || grants() > before).then(grants).context("none") };
        Ok(eventually("the lock is granted again", SOON * 5, probe).await?)
    }
}

async fn contend(sidecar: SocketAddr, rest: Duration, promises: Promises) -> Result<()> {
    let call = async |route: &str, body: &Value| post(sidecar, &format!("/api/v1/locks/{route}"), body).await;
    for id in (0_u64..).map(|attempt| attempt.to_string()) {
        let mut request = ("acquire", json!({"id": id, "path": "/http/lock", "ttl_ms": 2000, "wait_ms": 4000}));
        let (mut token, mut renewals) = (None, 0);
        while renewals < 20 {
            let sent = Instant::now();
            match call(request.0, &request.1).await {
                Ok((200, lease)) => {
                    token = Some(promises.record(sent, &lease)?);
                    request = ("renew", json!({"id": id, "wait_ms": rest.as_millis()}));
                    renewals += 1;
                }
                // The promise stands, because no operator evicts these holders.
                Ok((410, _)) => (token, renewals) = (None, u32::MAX),
                Ok((409 | 503 | 504, _)) | Err(_) => sleep(rest).await,
                Ok((status, body)) => anyhow::bail!("{} failed with {status}: {body}", request.0),
            }
        }
        if let Some(token) = token {
            promises.withdraw(token);
            _ = call("release", &json!({"id": id})).await;
        }
    }
    Ok(())
}

impl Promises {
    fn record(&self, sent: Instant, lease: &Value) -> Result<u64> {
        let number = |field: &str| lease[field].as_u64().with_context(|| format!("no {field} in {lease}"));
        let (token, deadline) = (number("token")?, sent + Duration::from_millis(number("valid_for_ms")?));
        let mut all = self.0.lock().expect("a panic ends the run");
        let promise = all.entry(token).or_insert((Instant::now(), deadline));
        promise.1 = promise.1.max(deadline);
        for ((earlier, (_, deadline)), (later, (granted, _))) in all.iter().zip(all.iter().skip(1)) {
            ensure!(
                deadline <= granted,
                "the HTTP lock with token {earlier} was promised for {:?} after the grant of {later}",
                *deadline - *granted
            );
        }
        Ok(token)
    }

    fn withdraw(&self, token: u64) {
        let mut all = self.0.lock().expect("a panic ends the run");
        all.entry(token).and_modify(|(_, deadline)| *deadline = Instant::now().min(*deadline));
    }
}
