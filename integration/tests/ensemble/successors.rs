//! Lost disks, and restored or recovered ensembles next to what remains of the old one.

use anyhow::{Context, Result, ensure};
use quorate::{Admin, Client};
use quorate_integration::{
    cluster::{Cluster, Options, on_processes, run_until_exit},
    ensemble::Ensemble,
    eventually::{SOON, eventually},
    load::connect,
    proxy::Side,
};
use quorate_recipes::{Instance, Registry, lock::Mutex};
use quorate_testkit::proxy::{Link, Proxy};
use tokio::time::timeout;

use crate::{
    backups::{DIGEST, ROOT, directory_and_members, done},
    observer_processes::{Observer, free_address, open_feeds, words},
};

fn with_operator(members: u8) -> Options {
    Options { members, tick_ms: 200, arguments: words(&format!("--super-digest {DIGEST}")), ..Options::default() }
}

async fn client_of(cluster: &Cluster, id: u8) -> Result<Client> {
    connect(vec![cluster.endpoint(id)], cluster.tick() * 20).await
}

/// Runs a command against these members, and returns its exit code and output.
async fn command(cluster: &Cluster, ids: &[u8], line: &str) -> Result<(Option<i32>, String)> {
    let endpoints: Vec<String> = ids.iter().map(|id| cluster.endpoint(*id)).collect();
    let output = run_until_exit(words(&format!("{line} --auth {ROOT} --endpoint {}", endpoints.join(",")))).await?;
    Ok((output.status.code(), String::from_utf8([output.stdout, output.stderr].concat())?))
}

async fn back_up(cluster: &Cluster) -> Result<String> {
    let file = cluster.data(1).with_file_name("backup").display().to_string();
    done(&["snapshot", "save", &file, "--endpoint", &cluster.endpoint(1), "--auth", ROOT]).await?;
    Ok(file)
}

/// Replaces the data of member 1 with a backup, and starts it.
async fn restore(cluster: &mut Cluster, file: &str) -> Result<()> {
    restore_without_start(cluster, file).await?;
    cluster.start(1).await?;
    cluster.started(1).await
}

/// Kills member 1, and replaces its data with a backup. The other members must be down.
async fn restore_without_start(cluster: &mut Cluster, file: &str) -> Result<()> {
    cluster.kill(1).await?;
    cluster.wipe(1).await?;
    let [dir, list] = directory_and_members(cluster, 1)?;
    let begun = done(&["snapshot", "restore", file, "--data-dir", &dir, "--id", "1", "--ensemble", &list]).await?;
    ensure!(begun["notes"].to_string().contains("tokens revoked"), "{begun}");
    Ok(())
}

async fn logs(cluster: &Cluster, id: u8, text: &str, times: usize) -> Result<()> {
    let logged = eventually(format!("member {id} logs {text:?}"), SOON, || async {
        ensure!(cluster.log(id).matches(text).count() >= times);
        Ok(())
    });
    Ok(logged.await?)
}

#[test]
fn restored_ensemble_ignores_the_member_list_of_an_old_member_which_then_stops() {
    on_processes(with_operator(3), async |cluster| {
        // Any membership change gives the old ensemble a versioned member list.
        for change in [format!("member add --no-wait 4={}", free_address()), "member remove 4".into()] {
            let (code, output) = command(cluster, &[1], &change).await?;
            ensure!(code == Some(0), "{output}");
        }
        let file = back_up(cluster).await?;
        cluster.kill(2).await?;
        cluster.wipe(2).await?;
        cluster.kill(3).await?;
        restore_without_start(cluster, &file).await?;
        cluster.start(3).await?;
        // The empty disk meets the old ensemble first.
        cluster.start(2).await?;
        let (code, output) = command(cluster, &[2], "init").await?;
        ensure!(code == Some(16), "member 2 has not met member 3: {output}");

        cluster.start(1).await?;

        cluster.ready(1).await?;
        cluster.ready(2).await?;
        ensure!(cluster.ended(3).await?.code() == Some(1));
        cluster.start(3).await?;
        ensure!(cluster.ended(3).await?.code() == Some(1));
        logs(cluster, 3, "was superseded by ensemble", 2).await?;
        ensure!(!cluster.data(1).join("roster").exists() && !cluster.data(2).join("roster").exists());
        cluster.wipe(3).await?;
        cluster.start(3).await?;
        cluster.all_ready().await?;
        let (code, output) = command(cluster, &[1], &format!("member add --no-wait 5={}", free_address())).await?;
        ensure!(code == Some(0), "{output}");
        Ok(())
    });
}

#[test]
fn backup_restored_onto_one_member_by_mistake_does_not_stop_the_others() {
    on_processes(with_operator(3), async |cluster| {
        let file = back_up(cluster).await?;
        // The restore is possible only because the others are down at that moment.
        cluster.kill(2).await?;
        cluster.kill(3).await?;
        restore_without_start(cluster, &file).await?;
        cluster.start(2).await?;
        cluster.start(3).await?;
        cluster.all_ready().await?;

        cluster.start(1).await?;

        for id in [2, 3] {
            logs(cluster, id, "check which of them was started with the wrong data directory", 1).await?;
        }
        cluster.ready(2).await?;
        client_of(cluster, 2).await?.create("/still-serving").await?;
        let (code, output) = command(cluster, &[1, 2, 3], "check").await?;
        ensure!(code == Some(5) && output.contains("2 different ensembles"), "{output}");
        cluster.check_alive(2)?;
        cluster.check_alive(3)
    });
}

/// The lock was taken after the backup, so nothing in the restored state mentions its holder.
#[test]
fn restored_ensemble_accepts_writes_but_grants_no_lock_while_an_old_lease_may_run() {
    on_processes(Options { proxied: true, tick_ms: 400, ..with_operator(1) }, async |cluster| {
        let file = back_up(cluster).await?;
        let old = client_of(cluster, 1).await?;
        let old_guard = Mutex::new(&old, "/lock")?.lock().await?;
        // The holder must not learn from the new ensemble that its session is gone.
        cluster.proxies().cut(Side::Client, 1);

        restore(cluster, &file).await?;
        cluster.ready(1).await?;

        let new = connect(vec![format!("http://{}", cluster.client_address(1))], cluster.tick() * 10).await?;
        let session = new.session().context("the client has no session")?.id();
        new.create("/persistent").await?;
        let status = Admin::new(format!("http://{}", cluster.client_address(1)))?.status().await?;
        ensure!(status.warnings.iter().any(|warning| warning.contains("ephemeral nodes are delayed")), "{status:?}");
        let _guard = timeout(SOON, Mutex::new(&new, "/lock")?.lock()).await??;
        ensure!(!old_guard.is_held(), "two holders");
        ensure!(new.session().is_some_and(|now| now.id() == session), "the waiting session was not kept alive");
        Ok(())
    });
}

#[test]
fn restored_ensemble_retains_instances_and_lock_command_keeps_its_time_limit() {
    on_processes(Options { tick_ms: 2_000, ..with_operator(1) }, async |cluster| {
        let provider = client_of(cluster, 1).await?;
        let instance = Instance::builder("stock").id("a").address("10.0.0.1").port(80);
        let _registration = Registry::spring(&provider).register(instance).await?;
        let file = back_up(cluster).await?;
        provider.abandon();

        restore(cluster, &file).await?;
        cluster.ready(1).await?;

        ensure!(client_of(cluster, 1).await?.children("/services/stock").await?.names == ["a~retained"]);
        for limit in ["--try", "--wait 100ms"] {
            let line = format!("lock {limit} --endpoint {} report -- true", cluster.endpoint(1));
            let output = timeout(cluster.tick() * 5, run_until_exit(words(&line))).await??;
            let message = String::from_utf8(output.stderr)?;
            ensure!(output.status.code() == Some(7) && message.contains("restored or recovered"), "{message}");
        }
        Ok(())
    });
}

/// Together, the waiting sessions have more writes in flight than a member allows.
#[test]
fn writes_that_wait_for_old_leases_do_not_block_other_sessions() {
    on_processes(Options { tick_ms: 2_000, ..with_operator(1) }, async |cluster| {
        let file = back_up(cluster).await?;
        restore(cluster, &file).await?;
        cluster.ready(1).await?;
        let mut waiting = tokio::task::JoinSet::new();
        for number in 0..12 {
            let client = client_of(cluster, 1).await?;
            waiting
                .spawn(async move { client.create(&format!("/{number}")).data(vec![0; 900 << 10]).ephemeral().await });
        }

        let other = client_of(cluster, 1).await?;
        for _ in 0..20 {
            timeout(cluster.tick() * 10, other.set("/", vec![0; 900 << 10])).await??;
        }

        ensure!(waiting.try_join_next().is_none(), "an ephemeral node was created during the wait");
        let admin = Admin::new(cluster.endpoint(1))?;
        let placeholder = admin.sessions().await?.into_iter().find(|session| session.member == 0);
        admin.expire(placeholder.context("the placeholder session is listed")?.id).await?;
        for created in timeout(cluster.tick() * 10, waiting.join_all()).await? {
            created?;
        }
        Ok(())
    });
}

#[test]
fn observer_follows_a_recovered_ensemble_and_never_returns_to_the_abandoned_one() {
    on_processes(Options::default(), async |cluster| {
        let feeds: Vec<String> = open_feeds(cluster, "").await?["--join ".len()..].split(',').map(Into::into).collect();
        let join = format!("--join {}", feeds.join(","));
        let mut observer = Observer::start(&join)?;
        observer.client().await?.create("/before").await?;
        cluster.converged().await?;
        cluster.kill_all().await?;
        let dir = cluster.data(1).display().to_string();
        let alone = cluster.list(&[1]);
        done(&["recover", "--data-dir", &dir, "--id", "1", "--ensemble", &alone, "--accept-loss"]).await?;
        cluster.peer_flags(1, &["--ensemble", &alone]);
        let mut start = async |id: u8| {
            cluster.set_arguments(words(&format!("--feed-addr {}", feeds[usize::from(id) - 1])));
            cluster.start(id).await?;
            cluster.ready(id).await
        };
        start(1).await?;
        observer.says("which was superseded by ensemble").await?;
        observer.client().await?.create("/after").await?;

        // The lost machines boot while the new ensemble is down, and elect a leader.
        cluster.kill(1).await?;
        for id in [2, 3] {
            cluster.set_arguments(words(&format!("--feed-addr {}", feeds[usize::from(id) - 1])));
            cluster.start(id).await?;
        }
        cluster.all_ready().await?;
        observer.restart(&join)?;
        observer.says("; stop it").await?;

        cluster.set_arguments(words(&format!("--feed-addr {}", feeds[0])));
        cluster.start(1).await?;
        for id in [2, 3] {
            ensure!(cluster.ended(id).await?.code() == Some(1));
        }
        ensure!(observer.client().await?.exists("/after").await?.is_some());
        Ok(())
    });
}

#[test]
fn observer_survives_the_replacement_of_all_its_configured_members() {
    on_processes(with_operator(1), async |cluster| {
        let join = open_feeds(cluster, &format!("--super-digest {DIGEST}")).await?;
        let mut observer = Observer::start(&join)?;
        observer.client().await?.create("/before").await?;
        cluster.add_machines(&[2, 3, 4]).await?;
        for id in [2, 3, 4] {
            cluster.set_arguments(words(&format!("--feed-addr {} --super-digest {DIGEST}", free_address())));
            cluster.start(id).await?;
        }

        for (at, change) in [(1, format!("member add {}", cluster.list(&[2, 3, 4]))), (2, "member remove 1".into())] {
            let (code, output) = command(cluster, &[at], &change).await?;
            ensure!(code == Some(0), "{output}");
        }
        cluster.ended(1).await?;

        observer.client().await?.create("/after").await?;
        observer.restart(&join)?;
        observer.client().await?.create("/restarted").await?;
        Ok(())
    });
}

/// Two of three volumes are lost, and the member with the data is the last to restart.
#[test]
fn empty_disks_wait_for_the_survivor() {
    on_processes(with_operator(3), async |cluster| {
        client_of(cluster, 3).await?.create("/precious").await?;
        cluster.kill_all().await?;

        for id in [1, 2] {
            cluster.wipe(id).await?;
            cluster.start(id).await?;
        }
        for id in [1, 2] {
            cluster.started(id).await?;
        }
        let (code, output) = command(cluster, &[1], "init --wait 2s").await?;
        ensure!(code == Some(4), "{output}");

        cluster.start(3).await?;
        cluster.started(3).await?;
        let (code, output) = command(cluster, &[1], "init").await?;
        ensure!(code == Some(16), "{output}");
        let (code, output) = command(cluster, &[1, 2, 3], "check").await?;
        ensure!(code == Some(5) && output.contains("run `quorate recover` on one that has data"), "{output}");
        let (_, output) = command(cluster, &[3], "status").await?;
        ensure!(output.contains(" ? ") && output.contains("member 3 has a log up to index"), "{output}");
        Ok(())
    });
}

#[test]
fn restore_is_refused_until_the_old_members_have_stopped() {
    on_processes(with_operator(3), async |cluster| {
        let file = back_up(cluster).await?;
        let dir = cluster.data(1).with_file_name("restored");
        let line =
            format!("snapshot restore {file} --data-dir {} --id 1 --ensemble 1={}", dir.display(), free_address());
        cluster.kill(3).await?;

        let refused = run_until_exit(words(&line)).await?;

        let message = String::from_utf8(refused.stderr)?;
        ensure!(refused.status.code() == Some(1) && message.contains("--separate"), "{message}");
        let is_named = |id| message.contains(&cluster.list(&[id])[2..]);
        ensure!(is_named(1) && is_named(2) && !is_named(3), "{message}");
        ensure!(!dir.join("identity").exists(), "the refused restore has left data");

        cluster.kill_all().await?;
        // Like a load balancer without a backend, it accepts connections and then closes them.
        let target = free_address().to_string();
        let _proxy = Proxy::start(&cluster.peer_address(2).to_string(), &target, Link::default()).await?;
        let restored = run_until_exit(words(&line)).await?;
        ensure!(restored.status.success(), "{restored:?}");
        Ok(())
    });
}

/// The observer is configured with both ensembles, as after a mistake in a test environment.
#[test]
fn separate_copy_has_no_instances_and_does_not_supersede_the_original() {
    on_processes(with_operator(1), async |original| {
        let join = open_feeds(original, &format!("--super-digest {DIGEST}")).await?;
        let copy_feed = free_address();
        let join = format!("{join},{copy_feed}");
        let mut observer = Observer::start(&join)?;
        let provider = observer.client().await?;
        provider.create("/saved").await?;
        let instance = Instance::builder("stock").id("a").address("10.0.0.1").port(80);
        let _registration = Registry::spring(&provider).register(instance).await?;
        let file = back_up(original).await?;
        provider.create("/after-the-backup").await?;

        let arguments = words(&format!("--feed-addr {copy_feed}"));
        let mut copy = Cluster::new(Options { arguments, ..with_operator(1) }).await?;
        let [dir, list] = directory_and_members(&copy, 1)?;
        done(&["snapshot", "restore", &file, "--separate", "--data-dir", &dir, "--id", "1", "--ensemble", &list])
            .await?;
        copy.start(1).await?;
        copy.ready(1).await?;

        let tester = client_of(&copy, 1).await?;
        tester.get("/saved").await?;
        let instances = tester.children("/services/stock").opt().await?.map(|children| children.names);
        ensure!(instances.as_ref().is_none_or(Vec::is_empty), "{instances:?}");

        // An observer follows a successor as soon as it meets one, and never returns.
        original.kill(1).await?;
        observer.restart(&join)?;
        observer.says("which is unrelated to this observer").await?;
        original.start(1).await?;
        observer.client().await?.get("/after-the-backup").await?;
        original.check_alive(1)
    });
}
