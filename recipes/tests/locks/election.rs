//! Elections have one leader, observers see who it is, and leader code runs only during its term.

use std::sync::{
    Arc,
    atomic::{AtomicBool, Ordering},
    mpsc as std_mpsc,
};

use futures_util::StreamExt;
use quorate::{Client, LostReason};
use quorate_recipes::{
    Election, Error, FencingToken, Leadership,
    election::{CandidateState, LeaderEvent, LeaderStream, RoleError, Roles},
};
use tokio::{sync::mpsc, task::JoinHandle};
use tokio_util::sync::CancellationToken;

use super::support::{
    PATIENCE, assert_queue_is_empty, client, entries, eventually, expire, in_time, member_of, patient_ensemble,
    reconnected,
};

const PATH: &str = "/orders/leader";

fn candidate(client: &Client, id: &str) -> Election {
    Election::builder(client, PATH).id(id).build().unwrap()
}

/// Spawns a campaign, and waits until it is queued behind another candidate.
async fn queued(election: &Election) -> JoinHandle<quorate_recipes::Result<Leadership>> {
    let mut state = election.watch_state();
    let campaign = tokio::spawn({
        let election = election.clone();
        async move { election.campaign().await }
    });
    let queued = |state: &CandidateState| matches!(state, CandidateState::Waiting { position: Some(1..) });
    in_time(state.wait_for(queued)).await.unwrap();
    campaign
}

async fn next(leaders: &mut LeaderStream) -> LeaderEvent {
    in_time(leaders.next()).await.unwrap().unwrap()
}

fn leader(id: &str, token: FencingToken) -> LeaderEvent {
    LeaderEvent::Leader { id: id.into(), token }
}

/// A candidate whose leader code reports the token of each term, and runs until it is cancelled.
struct Running {
    terms: mpsc::Receiver<FencingToken>,
    shutdown: CancellationToken,
    run: JoinHandle<quorate_recipes::Result<()>>,
}

fn run(election: &Election) -> Running {
    let (tell, terms) = mpsc::channel(64);
    let shutdown = CancellationToken::new();
    let election = election.clone();
    let stop = shutdown.clone();
    let run = tokio::spawn(async move {
        let lead = |lease: Leadership| {
            let tell = tell.clone();
            async move {
                tell.send(lease.token()).await.unwrap();
                lease.cancellation().cancelled().await;
                anyhow::Ok(())
            }
        };
        election.try_run(stop, lead).await
    });
    Running { terms, shutdown, run }
}

impl Running {
    async fn leads(&mut self) -> FencingToken {
        in_time(self.terms.recv()).await.unwrap()
    }

    async fn ends(self) {
        self.shutdown.cancel();
        in_time(self.run).await.unwrap().unwrap();
    }
}

#[quorate_testkit::test]
async fn candidate_node_has_curators_layout() {
    let ensemble = super::support::level_9_ensemble().await;
    let client = client(&ensemble).await;

    let leadership = candidate(&client, "orders-1").campaign().await.unwrap();

    let name = leadership.path().strip_prefix("/orders/leader/").unwrap();
    let id = name.strip_prefix("_c_").and_then(|rest| rest.strip_suffix("-latch-0000000000")).unwrap();
    assert_eq!(uuid::Uuid::parse_str(id).unwrap().to_string(), id);
    let node = client.get(leadership.path()).await.unwrap();
    assert_eq!(node.data, "orders-1");
    assert_eq!(node.stat.ephemeral_owner, Some(leadership.session().id()));
    assert_eq!(node.stat.czxid, leadership.token().get());
}

#[quorate_testkit::test]
async fn next_candidate_leads_when_the_leader_resigns() {
    let ensemble = patient_ensemble(3).await;
    let one = candidate(&client(&ensemble).await, "a");
    let other = candidate(&client(&ensemble).await, "b");
    assert!(one.leader().await.unwrap().is_none());
    assert_eq!(*one.watch_state().borrow(), CandidateState::Idle);

    let first = one.campaign().await.unwrap();
    let campaign = queued(&other).await;
    assert!(one.is_leader() && !other.is_leader());
    assert_eq!(*one.watch_state().borrow(), CandidateState::Leading { token: first.token() });
    let ids: Vec<_> = other.participants().await.unwrap().iter().map(|participant| participant.id()).collect();
    assert_eq!(ids, ["a", "b"]);
    assert_eq!(other.leader().await.unwrap().unwrap().id(), "a");

    let token = first.token();
    first.resign().await.unwrap();
    assert!(!one.is_leader());
    assert_eq!(*one.watch_state().borrow(), CandidateState::Idle);
    let second = in_time(campaign).await.unwrap().unwrap();
    assert!(second.token() > token);
    assert!(other.is_leader());
    assert_eq!(one.leader().await.unwrap().unwrap().token, second.token());
}

#[quorate_testkit::test]
async fn observers_see_each_term_each_proclamation_and_vacancies() {
    let ensemble = patient_ensemble(1).await;
    let one = candidate(&client(&ensemble).await, "a");
    let observer = candidate(&client(&ensemble).await, "x");
    let mut leaders = observer.observe();
    assert_eq!(next(&mut leaders).await, LeaderEvent::NoLeader);

    let first = one.campaign().await.unwrap();
    assert_eq!(next(&mut leaders).await, leader("a", first.token()));
    first.proclaim("a at 10.0.0.7").await.unwrap();
    assert_eq!(next(&mut leaders).await, leader("a at 10.0.0.7", first.token()));
    let token = first.token();
    first.resign().await.unwrap();
    assert_eq!(next(&mut leaders).await, LeaderEvent::NoLeader);

    // Re-electing the same candidate starts a new term.
    let second = one.campaign().await.unwrap();
    assert!(second.token() > token);
    assert_eq!(next(&mut leaders).await, leader("a", second.token()));
}

#[quorate_testkit::test]
async fn observers_get_no_events_for_waiting_candidates() {
    let ensemble = patient_ensemble(1).await;
    let one = candidate(&client(&ensemble).await, "a");
    let other = candidate(&client(&ensemble).await, "b");
    let mut leaders = one.observe();
    assert_eq!(next(&mut leaders).await, LeaderEvent::NoLeader);
    let first = one.campaign().await.unwrap();
    assert_eq!(next(&mut leaders).await, leader("a", first.token()));

    queued(&other).await.abort();
    let campaign = queued(&other).await;
    first.resign().await.unwrap();

    let second = in_time(campaign).await.unwrap().unwrap();
    assert_eq!(next(&mut leaders).await, leader("b", second.token()));
}

#[quorate_testkit::test]
async fn observer_yields_resync_and_the_current_leader_after_session_loss() {
    let ensemble = patient_ensemble(1).await;
    let candidates = client(&ensemble).await;
    let observing = client(&ensemble).await;
    let mut leaders = candidate(&observing, "x").observe();
    let first = candidate(&candidates, "a").campaign().await.unwrap();
    let seen = async { while next(&mut leaders).await != leader("a", first.token()) {} };
    seen.await;

    expire(&ensemble, &observing).await;

    assert_eq!(next(&mut leaders).await, LeaderEvent::Resync);
    assert_eq!(next(&mut leaders).await, leader("a", first.token()));
}

#[quorate_testkit::test]
async fn observer_stream_ends_when_its_client_closes() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mut leaders = candidate(&client, "x").observe();
    assert_eq!(next(&mut leaders).await, LeaderEvent::NoLeader);

    let _drained = in_time(client.close(PATIENCE)).await.unwrap();

    assert!(matches!(in_time(leaders.next()).await, Some(Err(Error::Client(_)))));
    for _ in 0..2 {
        assert!(in_time(leaders.next()).await.is_none());
    }
}

#[quorate_testkit::test]
async fn leadership_regained_after_a_loss_is_a_new_term() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let election = candidate(&client, "a");
    let first = election.campaign().await.unwrap();

    expire(&ensemble, &client).await;
    let second = in_time(election.campaign()).await.unwrap();

    assert_eq!(in_time(first.lost()).await, LostReason::SessionExpired);
    assert!(second.token() > first.token());
    assert!(second.is_held() && !first.is_held());
    // Dropping the old guard does not affect the new term.
    drop(first);
    assert!(election.is_leader());
    assert_eq!(*election.watch_state().borrow(), CandidateState::Leading { token: second.token() });
    assert!(matches!(second.verify().await, Ok(())));
}

#[quorate_testkit::test]
async fn a_candidate_that_keeps_the_guard_of_a_lost_term_becomes_idle() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let election = candidate(&client, "a");
    let leadership = election.campaign().await.unwrap();

    client.delete(leadership.path()).await.unwrap();

    eventually("it is idle", async || *election.watch_state().borrow() == CandidateState::Idle).await;
    assert!(!election.is_leader() && !leadership.is_held());
}

#[quorate_testkit::test]
async fn candidate_keeps_its_queue_entry_when_its_predecessor_leaves() {
    let ensemble = patient_ensemble(1).await;
    let clients = [client(&ensemble).await, client(&ensemble).await, client(&ensemble).await];
    let leadership = candidate(&clients[0], "a").campaign().await.unwrap();
    let second = candidate(&clients[1], "b");
    let third = candidate(&clients[2], "c");
    let vanishing = queued(&second).await;
    let campaign = queued(&third).await;
    let place = entries(&clients[0], PATH).await[2].clone();

    vanishing.abort();
    eventually("the position is updated", async || {
        *third.watch_state().borrow() == CandidateState::Waiting { position: Some(1) }
    })
    .await;

    assert_eq!(entries(&clients[0], PATH).await[1], place);
    assert!(leadership.is_held());
    leadership.resign().await.unwrap();
    assert!(in_time(campaign).await.unwrap().unwrap().path().ends_with(&place));
}

#[quorate_testkit::test]
async fn a_term_outlives_the_member_that_served_the_leader() {
    let mut ensemble = patient_ensemble(3).await;
    let client = client(&ensemble).await;
    let mut running = run(&candidate(&client, "a"));
    let token = running.leads().await;

    let member = member_of(&ensemble, &client).await;
    let epoch = client.epoch();
    ensemble.kill(member);
    reconnected(&client, epoch).await;

    let leader = in_time(candidate(&client, "x").leader()).await.unwrap().unwrap();
    assert_eq!(leader.token, token);
    assert!(running.terms.try_recv().is_err());
    running.ends().await;
}

/// This test expires sessions by force, within their leases, so the next leader may be notified before the previous
/// one. The tests in which sessions time out check that terms never overlap.
#[quorate_testkit::test]
async fn each_session_expiry_elects_a_leader_with_a_higher_token() {
    let ensemble = patient_ensemble(3).await;
    let clients = [client(&ensemble).await, client(&ensemble).await, client(&ensemble).await];
    // Keeps the guard of every term, even after the term has ended.
    let leaderships = Arc::new(std::sync::Mutex::new(Vec::<Arc<Leadership>>::new()));
    let (tell, mut terms) = mpsc::channel(64);
    let shutdown = CancellationToken::new();
    let mut runs = Vec::new();
    for (number, client) in clients.iter().enumerate() {
        let election = candidate(client, &number.to_string());
        let leaderships = leaderships.clone();
        let tell = tell.clone();
        let stop = shutdown.clone();
        runs.push(tokio::spawn(async move {
            let lead = |lease: Leadership| {
                let lease = Arc::new(lease);
                leaderships.lock().unwrap().push(lease.clone());
                let tell = tell.clone();
                async move {
                    tell.send((number, lease.token())).await.unwrap();
                    lease.cancellation().cancelled().await;
                    anyhow::Ok(())
                }
            };
            election.try_run(stop, lead).await
        }));
    }

    let mut last = FencingToken(0);
    // The term after two expiries would be delayed, as after a crash loop.
    for _ in 0..2 {
        let (number, token) = in_time(terms.recv()).await.unwrap();
        assert!(token > last);
        last = token;
        let leader = candidate(&clients[0], "x").leader().await.unwrap().unwrap();
        assert_eq!((leader.token, leader.id()), (token, number.to_string()));
        let over = leaderships.lock().unwrap().last().unwrap().clone();
        assert_eq!(over.token(), token);
        expire(&ensemble, &clients[number]).await;
        eventually("the leadership is no longer held", async || !over.is_held()).await;
    }
    shutdown.cancel();
    for run in runs {
        in_time(run).await.unwrap().unwrap();
    }
    // Every term has ended, although its guard is still alive.
    assert!(leaderships.lock().unwrap().iter().all(|leadership| !leadership.is_held()));
}

#[quorate_testkit::test]
async fn leader_code_that_panics_resigns_and_leads_again_later() {
    let ensemble = patient_ensemble(1).await;
    let one = candidate(&client(&ensemble).await, "a");
    let other = candidate(&client(&ensemble).await, "b");
    let (begin, begun) = tokio::sync::oneshot::channel::<()>();
    let begun = std::sync::Mutex::new(Some(begun));
    let (tell, mut terms) = mpsc::channel(4);
    let shutdown = CancellationToken::new();
    let election = one.clone();
    let stop = shutdown.clone();
    let running = tokio::spawn(async move {
        let lead = |lease: Leadership| {
            let first_term = begun.lock().unwrap().take();
            let tell = tell.clone();
            async move {
                tell.send(lease.token()).await.unwrap();
                if let Some(begun) = first_term {
                    begun.await.unwrap();
                    panic!("leader code has a bug");
                }
                lease.cancellation().cancelled().await;
                anyhow::Ok(())
            }
        };
        election.try_run(stop, lead).await
    });
    let first = in_time(terms.recv()).await.unwrap();
    let campaign = queued(&other).await;

    begin.send(()).unwrap();

    let others = in_time(campaign).await.unwrap().unwrap();
    assert!(others.token() > first);
    others.resign().await.unwrap();
    assert!(in_time(terms.recv()).await.unwrap() > first);
    shutdown.cancel();
    in_time(running).await.unwrap().unwrap();
}

#[quorate_testkit::test]
async fn leader_closure_that_panics_resigns_even_if_it_stored_its_guard() {
    let ensemble = patient_ensemble(1).await;
    let one = candidate(&client(&ensemble).await, "a");
    let other = candidate(&client(&ensemble).await, "b");
    let kept = Arc::new(std::sync::Mutex::new(Vec::new()));
    let shutdown = CancellationToken::new();
    let election = one.clone();
    let stop = shutdown.clone();
    let keep = kept.clone();
    let running = tokio::spawn(async move {
        let lead = |lease: Leadership| -> std::future::Ready<anyhow::Result<()>> {
            keep.lock().unwrap().push(lease);
            panic!("leader code has a bug");
        };
        election.try_run(stop, lead).await
    });
    eventually("the candidate has led", async || !kept.lock().unwrap().is_empty()).await;

    in_time(other.campaign()).await.unwrap().resign().await.unwrap();

    shutdown.cancel();
    in_time(running).await.unwrap().unwrap();
}

#[quorate_testkit::test(worker_threads = 2)]
async fn leadership_is_kept_until_blocked_leader_code_returns() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let (begun, mut begins) = mpsc::channel(1);
    let (end, may_end) = std_mpsc::channel::<()>();
    let may_end = std::sync::Mutex::new(Some(may_end));
    let election = candidate(&client, "a");
    let running = tokio::spawn(async move {
        let lead = |_: Leadership| {
            let begun = begun.clone();
            let may_end = may_end.lock().unwrap().take();
            async move {
                begun.try_send(()).unwrap();
                may_end.unwrap().recv().unwrap_err();
                anyhow::Ok(())
            }
        };
        election.try_run(CancellationToken::new(), lead).await
    });
    in_time(begins.recv()).await.unwrap();

    running.abort();
    assert!(in_time(running).await.unwrap_err().is_cancelled());
    assert_eq!(client.janitor().pending(), 0, "no release is pending yet");
    assert_eq!(entries(&client, PATH).await.len(), 1);

    drop(end);
    eventually("the queue is empty", async || entries(&client, PATH).await.is_empty()).await;
}

#[quorate_testkit::test]
async fn leader_code_is_dropped_when_the_leadership_is_lost() {
    struct OnDrop(mpsc::Sender<&'static str>);
    impl Drop for OnDrop {
        fn drop(&mut self) {
            self.0.try_send("dropped").unwrap();
        }
    }

    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let (tell, mut told) = mpsc::channel(8);
    let shutdown = CancellationToken::new();
    let election = candidate(&client, "a");
    let stop = shutdown.clone();
    let running = tokio::spawn(async move {
        let lead = |_lease: Leadership| {
            let tell = tell.clone();
            async move {
                tell.try_send("leads").unwrap();
                let _on_drop = OnDrop(tell);
                // The leader code ignores cancellation.
                std::future::pending::<()>().await;
                anyhow::Ok(())
            }
        };
        election.try_run(stop, lead).await
    });
    assert_eq!(in_time(told.recv()).await, Some("leads"));

    let leader = candidate(&client, "x").leader().await.unwrap().unwrap();
    client.delete(&leader.path).await.unwrap();

    assert_eq!(in_time(told.recv()).await, Some("dropped"));
    // The leader code does not keep its guard, but the term lasts as long as the code runs.
    assert_eq!(in_time(told.recv()).await, Some("leads"));
    assert!(candidate(&client, "x").leader().await.unwrap().unwrap().token > leader.token);

    // The leader code also ignores the shutdown, so it is dropped after the grace period.
    shutdown.cancel();
    assert_eq!(in_time(told.recv()).await, Some("dropped"));
    in_time(running).await.unwrap().unwrap();
    assert_queue_is_empty(&client, PATH).await;
}

#[quorate_testkit::test]
async fn leadership_is_kept_until_cancelled_leader_code_returns() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let election = Election::builder(&client, PATH).id("a").grace(PATIENCE).build().unwrap();
    let (tell, mut told) = mpsc::channel(8);
    let shutdown = CancellationToken::new();
    let stop = shutdown.clone();
    let running = tokio::spawn({
        let election = election.clone();
        async move {
            let lead = |lease: Leadership| {
                let tell = tell.clone();
                async move {
                    tell.send(true).await.unwrap();
                    lease.cancellation().cancelled().await;
                    // Cleanup code can still use the leadership.
                    tell.send(lease.verify().await.is_ok()).await.unwrap();
                    anyhow::Ok(())
                }
            };
            election.try_run(stop, lead).await
        }
    });
    assert_eq!(in_time(told.recv()).await, Some(true));

    shutdown.cancel();

    assert_eq!(in_time(told.recv()).await, Some(true));
    in_time(running).await.unwrap().unwrap();
    assert_queue_is_empty(&client, PATH).await;
    assert_eq!(*election.watch_state().borrow(), CandidateState::Idle);
}

#[quorate_testkit::test]
async fn revoked_leader_resigns_and_keeps_its_id_until_then() {
    let ensemble = patient_ensemble(1).await;
    let others = client(&ensemble).await;
    let client = client(&ensemble).await;
    let guard = candidate(&client, "a").campaign().await.unwrap();
    let observer = candidate(&others, "x");

    observer.revoke(&observer.leader().await.unwrap().unwrap()).await.unwrap();
    in_time(guard.revocation_requested()).await;
    eventually("the id is restored", async || observer.leader().await.unwrap().unwrap().id() == "a").await;
    assert!(guard.is_held());
    guard.resign().await.unwrap();

    let mut running = run(&candidate(&client, "a"));
    let first = running.leads().await;
    observer.revoke(&observer.leader().await.unwrap().unwrap()).await.unwrap();
    assert!(running.leads().await > first);
    running.ends().await;
}

#[quorate_testkit::test]
async fn a_run_that_is_dropped_resigns_and_drops_its_leader_code() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let election = candidate(&client, "a");
    let mut running = run(&election);
    running.leads().await;

    running.run.abort();

    eventually("the leader has resigned", async || entries(&client, PATH).await.is_empty()).await;
    assert!(!election.is_leader());
    // The channel closes because the leader code was dropped.
    assert!(in_time(running.terms.recv()).await.is_none());
}

#[quorate_testkit::test]
async fn run_returns_an_error_when_its_client_closes() {
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mut running = run(&candidate(&client, "a"));
    running.leads().await;

    let drained = in_time(client.close(PATIENCE)).await.unwrap();

    assert!(drained.is_complete(), "{drained:?}");
    assert!(matches!(in_time(running.run).await.unwrap(), Err(Error::Client(_))));
}

#[quorate_testkit::test(worker_threads = 2)]
async fn blocked_leader_code_does_not_prevent_another_candidate_from_leading() {
    let ensemble = patient_ensemble(1).await;
    let one = client(&ensemble).await;
    let other = client(&ensemble).await;
    let (unblock, blocked) = std_mpsc::channel::<()>();
    let blocked = Arc::new(std::sync::Mutex::new(blocked));
    let (tell, mut terms) = mpsc::channel(4);
    let is_blocked = Arc::new(AtomicBool::new(false));
    let shutdown = CancellationToken::new();
    let election = candidate(&one, "a");
    let stop = shutdown.clone();
    let blocking = is_blocked.clone();
    let running = tokio::spawn(async move {
        let lead = |lease: Leadership| {
            let tell = tell.clone();
            let blocked = blocked.clone();
            let blocking = blocking.clone();
            async move {
                blocking.store(true, Ordering::SeqCst);
                tell.send(lease.token()).await.unwrap();
                let _ = blocked.lock().unwrap().recv();
                blocking.store(false, Ordering::SeqCst);
                lease.cancellation().cancelled().await;
                anyhow::Ok(())
            }
        };
        election.try_run(stop, lead).await
    });
    let first = in_time(terms.recv()).await.unwrap();

    expire(&ensemble, &one).await;
    let others = in_time(candidate(&other, "b").campaign()).await.unwrap();
    let others_token = others.token();
    assert!(others_token > first);
    // The blocked code cannot be cancelled, so its candidate starts no new term even when there is no leader.
    others.resign().await.unwrap();
    assert!(is_blocked.load(Ordering::SeqCst));
    assert!(terms.try_recv().is_err());

    unblock.send(()).unwrap();
    drop(unblock);
    assert!(in_time(terms.recv()).await.unwrap() > others_token);
    shutdown.cancel();
    in_time(running).await.unwrap().unwrap();
}

#[quorate_testkit::test]
async fn campaign_reports_a_permanent_error() {
    let ensemble = patient_ensemble(1).await;
    let owner = client(&ensemble).await;
    let other = client(&ensemble).await;
    let readable = vec![quorate::Acl::world(quorate::Permissions::READ)];
    owner.create("/orders").await.unwrap();
    owner.create(PATH).acl(readable).await.unwrap();
    let election = candidate(&other, "a");

    let run = in_time(election.try_run(CancellationToken::new(), |_| async { anyhow::Ok(()) })).await;

    assert!(matches!(run, Err(Error::Client(quorate::Error::NoAuth { .. }))), "{run:?}");
    assert!(matches!(&*election.watch_state().borrow(), CandidateState::Failed { .. }));
}

#[quorate_testkit::test]
fn candidates_run_in_a_runtime_without_timers() {
    let members = tokio::runtime::Runtime::new().unwrap();
    let (_ensemble, client) = members.block_on(async {
        let ensemble = patient_ensemble(1).await;
        let client = client(&ensemble).await;
        (ensemble, client)
    });
    let bare = tokio::runtime::Builder::new_current_thread().build().unwrap();

    // Run two terms, which exercises the pause between terms and the grace period at shutdown.
    let shutdown = CancellationToken::new();
    let mut terms = 0;
    let ran = bare.block_on(candidate(&client, "ada").try_run(shutdown.clone(), |_| {
        terms += 1;
        let last = (terms == 2).then(|| shutdown.clone());
        async move {
            if let Some(shutdown) = last {
                shutdown.cancel();
                std::future::pending::<()>().await;
            }
            anyhow::Ok(())
        }
    }));

    ran.unwrap();
    assert_eq!(terms, 2);
}

#[quorate_testkit::test]
async fn work_under_a_role_is_logged_if_it_is_dropped_with_its_runtime() {
    crate::logs::capture();
    let ensemble = patient_ensemble(1).await;
    let client = client(&ensemble).await;
    let mut running = run(&Election::builder(&client, PATH).role("dropped-role").build().unwrap());
    running.leads().await;
    let roles = Roles::of(&client);
    roles.as_leader("dropped-role", async |_| Ok::<_, RoleError>(())).await.unwrap();

    let work = roles.as_leader("dropped-role", |_| std::future::pending::<Result<(), RoleError>>());
    let on_temporary_runtime = || {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        assert!(runtime.block_on(futures_util::future::poll_immediate(work)).is_none());
    };
    tokio::task::spawn_blocking(on_temporary_runtime).await.unwrap();

    assert_eq!(crate::logs::count(&["dropped-role", "dropped with its runtime"]), 1);
}
