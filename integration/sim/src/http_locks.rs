//! Callers that contend for one lock over HTTP. No sidecar promises a deadline that overlaps a later grant, unless an operator has
//! evicted the holder, whose renewals must then fail.

use std::{
    collections::BTreeMap,
    fs,
    net::SocketAddr,
    sync::{Arc, Mutex},
    time::Duration,
};

use anyhow::{Context, Result, ensure};
use quorate_integration::{admin, checkers::holds::Holds, ensemble::Ensemble, eventually::SOON};
use quorate_recipes::FencingToken;
use serde_json::{Value, json};
use tokio::{
    task::JoinSet,
    time::{Instant, sleep},
};

use crate::{fault::Listener, machine, members::Members, poll::poll, verdict};

const TTL: Duration = Duration::from_secs(2);
/// The TTL of callers whose locks must survive restarts.
const LONG_TTL: Duration = Duration::from_secs(10);
/// Shorter than the wait for the lock, so that a grant can answer a later request than the one that asked for it.
const BATCH_WAIT_MS: u64 = 500;

/// The running callers. The default value has none.
#[derive(Default)]
pub(crate) struct HttpLocks {
    callers: JoinSet<()>,
    promises: Promises,
}

#[derive(Clone, Default)]
struct Promises {
    /// For each fencing token, when its caller first received it and until when it may work.
    periods: Arc<Mutex<BTreeMap<FencingToken, (Instant, Instant)>>>,
    holds: Holds,
    /// Whether the loss of a lock fails the run.
    forbids_losses: bool,
}

impl HttpLocks {
    /// Starts one anonymous caller for each sidecar.
    pub(crate) fn start(members: &Members) -> Self {
        Self::spawn(members.ids().into_iter().map(|id| (id, None)), members.rest(), Promises::default())
    }

    /// Like [`HttpLocks::start`], for faults that no lock may be lost to.
    pub(crate) fn start_without_losses(members: &Members) -> Self {
        let promises = Promises { forbids_losses: true, ..Promises::default() };
        Self::spawn(members.ids().into_iter().map(|id| (id, None)), members.rest(), promises)
    }

    /// Starts one caller for each file with a bearer token. `holds` knows the evictions.
    pub(crate) fn start_with_tokens(members: &Members, files: &[&'static str], holds: &Holds) -> Self {
        let callers = members.ids().into_iter().rev().cycle().zip(files.iter().copied().map(Some));
        Self::spawn(callers, members.rest(), Promises { holds: holds.clone(), ..Promises::default() })
    }

    fn spawn(callers: impl Iterator<Item = (u8, Option<&'static str>)>, rest: Duration, promises: Promises) -> Self {
        let mut locks = Self { callers: JoinSet::new(), promises };
        for (id, token_file) in callers {
            let contend = contend(Listener::Http.socket(id), token_file, rest, locks.promises.clone());
            locks.callers.spawn(async { verdict::require(contend.await) });
        }
        locks
    }

    /// Waits for one more grant, which shows that the faults have not blocked the lock. Returns the number of grants.
    pub(crate) async fn wait_for_grant(&self) -> Result<usize> {
        let grants = || self.promises.periods.lock().expect("a panic ends the run").len();
        let before = grants();
        let probe = async || (self.callers.is_empty() || grants() > before).then(grants).context("no new grant");
        poll("the HTTP lock is granted again", SOON * 5, probe).await
    }
}

async fn contend(
    sidecar: SocketAddr,
    token_file: Option<&'static str>,
    rest: Duration,
    promises: Promises,
) -> Result<()> {
    let call = async |route: &str, body: &Value| {
        let bearer = token_file.map(fs::read_to_string).transpose()?;
        let sent = Instant::now();
        let (status, body) =
            admin::call(sidecar, &format!("/api/v1/locks/{route}"), bearer.as_deref(), Some(body)).await?;
        anyhow::Ok((status, body, sent))
    };
    // Returns what the single route would, and when the request with that result was sent.
    let call_in_batch = async |operation: &str, request: &Value| {
        let channel = machine::random().u64(..).to_string();
        let mut batch = json!({"channel": channel, "wait_ms": BATCH_WAIT_MS});
        batch[operation] = json!([if operation == "acquire" { request } else { &request["id"] }]);
        let mut generation = None;
        loop {
            let (status, results, sent) = call("batch", &batch).await?;
            if let Some((status, body)) =
                if status == 200 { first_result(&results) } else { Some((status, results.clone())) }
            {
                return Ok((status, body, sent));
            }
            ensure!(
                *generation.get_or_insert(results["generation"].clone()) == results["generation"],
                "the channel was dropped"
            );
            batch = json!({"channel": channel, "wait_ms": BATCH_WAIT_MS});
        }
    };
    let ttl = if promises.forbids_losses { LONG_TTL } else { TTL };
    for id in (0_u64..).map(|attempt| format!("{attempt:032x}")) {
        let mut request =
            ("acquire", json!({"id": id, "path": "/http/lock", "ttl_ms": ttl.as_millis(), "wait_ms": 4000}));
        let is_batched = machine::random().bool();
        let call = async |operation: &str, request: &Value| {
            if is_batched { call_in_batch(operation, request).await } else { call(operation, request).await }
        };
        let mut token = None;
        let mut renewals = if token_file.is_some() { machine::random().u8(4..20) } else { 20 };
        // An evicted holder continues until it notices the loss.
        while renewals > 0 || token.is_some_and(|token| promises.holds.may_be_evicted(token)) {
            match call(request.0, &request.1).await {
                Ok((200, lease, sent)) => {
                    token = Some(promises.record(sent, &lease)?);
                    request = ("renew", json!({"id": id, "wait_ms": rest.as_millis()}));
                    renewals = renewals.saturating_sub(1);
                    // A batch does not delay a renewal.
                    if is_batched {
                        sleep(rest.min(ttl / 10)).await;
                    }
                }
                Ok((410, body, _)) if promises.forbids_losses => anyhow::bail!("a restart lost an HTTP lock: {body}"),
                // The promise stands, because the caller could have missed this response.
                Ok((410, ..)) => {
                    token = None;
                    renewals = 0;
                }
                Ok((401 | 403, ..)) if token_file.is_some() => sleep(rest).await,
                Ok((409 | 503 | 504, ..)) | Err(_) => sleep(rest).await,
                Ok((status, body, _)) => anyhow::bail!("{} failed with {status}: {body}", request.0),
            }
        }
        if let Some(token) = token {
            promises.withdraw(token);
            _ = call("release", &json!({"id": id})).await;
        }
    }
    Ok(())
}

/// Returns the status and the body of the first result of a batch.
fn first_result(results: &Value) -> Option<(u16, Value)> {
    if let Some(result) = ["acquired", "renewed", "released"].iter().find_map(|list| results[list].get(0)) {
        return Some((200, result.clone()));
    }
    let error = &results["failed"].get(0)?["error"];
    let status = match error["code"].as_str() {
        Some("unauthenticated") => 401,
        Some("forbidden") => 403,
        Some("lock_busy" | "id_in_use") => 409,
        Some("lock_lost") => 410,
        Some("unavailable") => 503,
        Some("outcome_unknown") => 504,
        _ => 500,
    };
    Some((status, error.clone()))
}

impl Promises {
    fn record(&self, sent: Instant, lease: &Value) -> Result<FencingToken> {
        let number = |field: &str| lease[field].as_u64().with_context(|| format!("no {field} in {lease}"));
        let token = FencingToken(number("token")?);
        let deadline = sent + Duration::from_millis(number("valid_for_ms")?);
        if let Some(late) = self.holds.evicted_at(token).map(|at| sent.saturating_duration_since(at)) {
            // A sidecar that has not seen the eviction after one TTL has not renewed its session either.
            ensure!(late <= TTL * 3 / 2, "the HTTP lock with token {token} was renewed {late:?} after its eviction");
        }
        let mut all = self.periods.lock().expect("a panic ends the run");
        let promise = all.entry(token).or_insert((Instant::now(), deadline));
        promise.1 = promise.1.max(deadline);
        let periods = all.iter().filter(|(token, _)| !self.holds.may_be_evicted(**token));
        for ((earlier, (_, deadline)), (later, (granted, _))) in periods.clone().zip(periods.skip(1)) {
            ensure!(
                deadline <= granted,
                "the HTTP lock with token {earlier} was promised for {:?} after the grant of {later}",
                *deadline - *granted
            );
        }
        Ok(token)
    }

    fn withdraw(&self, token: FencingToken) {
        let mut all = self.periods.lock().expect("a panic ends the run");
        all.entry(token).and_modify(|(_, deadline)| *deadline = Instant::now().min(*deadline));
    }
}
