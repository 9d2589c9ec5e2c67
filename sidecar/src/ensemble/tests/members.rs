//! Membership changes: adding, removing, replacing and moving members.

use super::*;
use crate::ensemble::handle::members::MembersError;

impl Cluster {
    /// Adds a host for a new member without starting it, and returns its peer address.
    fn machine(&mut self, member: u8) -> String {
        let address = format!("127.0.0.1:{}", free_port());
        self.peers.insert(MemberId(member), address.clone());
        self.hosts.insert(member, Host { data_dir: tempfile::tempdir().unwrap(), running: None });
        address
    }

    /// Starts a member that knows only the address of member `by`.
    async fn join(&mut self, member: u8, by: u8) {
        self.join = vec![self.peers[&MemberId(by)].clone()];
        self.try_start(member, BTreeMap::new()).await.unwrap();
        self.join.clear();
    }

    /// Sets the desired membership through member `by`.
    async fn want(&self, by: u8, members: &[u8]) {
        let members = members.iter().map(|id| (MemberId(*id), self.peers[&MemberId(*id)].clone())).collect();
        let ensemble = &self.member(by).ensemble;
        let version = ensemble.member_list().version;
        timeout(PATIENCE, ensemble.change_members(members, version)).await.unwrap().unwrap();
    }

    /// Waits until member `by` reports exactly `members` as voters, with no change pending.
    async fn settled(&self, by: u8, members: &[u8]) {
        self.eventually("the desired membership", || {
            let entries = self.member(by).ensemble.member_list().entries;
            let voters: Vec<u8> = entries.iter().filter(|entry| entry.voter).map(|entry| entry.member.0).collect();
            (voters == members && entries.iter().all(|entry| entry.waits_for.is_none())).then_some(())
        })
        .await;
    }

    async fn gone(&mut self, member: u8) {
        let failed = timeout(PATIENCE, self.member(member).ensemble.failed()).await.unwrap();
        assert!(matches!(*failed, EnsembleError::Removed { .. }), "{failed}");
        self.kill(member).await;
    }
}

async fn write(cluster: &Cluster, by: u8, session: SessionId, names: &mut Vec<String>) {
    let name = format!("n{}", names.len());
    cluster.member(by).write(session, create(&format!("/{name}"))).await;
    names.push(name);
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn ensemble_grows_to_three_and_replaces_every_member_without_data_loss() {
    let mut cluster = Cluster::started(1).await;
    let mut session = cluster.member(1).open_session(40_000).await;
    let mut names = Vec::new();
    write(&cluster, 1, session, &mut names).await;

    // Writes continue although the new members have not started yet.
    for member in [2, 3] {
        cluster.machine(member);
    }
    cluster.want(1, &[1, 2, 3]).await;
    for _ in 0..20 {
        write(&cluster, 1, session, &mut names).await;
    }
    cluster.join(2, 1).await;
    write(&cluster, 1, session, &mut names).await;
    cluster.join(3, 1).await;
    cluster.settled(1, &[1, 2, 3]).await;
    cluster.ready().await;

    // Replace the first member last. It may or may not be the leader by then.
    for (old, new) in [(2, 4), (3, 5), (1, 6)] {
        cluster.machine(new);
        let left: Vec<u8> = cluster.running().map(|(member, _)| member).filter(|member| *member != old).collect();
        cluster.join(new, left[0]).await;
        let mut wanted = left.clone();
        wanted.push(new);
        write(&cluster, old, session, &mut names).await;
        cluster.want(old, &wanted).await;
        cluster.settled(new, &wanted).await;
        cluster.gone(old).await;
        cluster.ready().await;
        assert!(cluster.member(new).has_session(session), "sessions outlive the member to which they were attached");
        session = cluster.member(new).open_session(40_000).await;
    }

    let found = cluster.agreed("/").await;
    for name in names {
        assert!(found.contains(&name), "{name} is gone");
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn two_failed_members_of_five_are_replaced_in_one_change() {
    let mut cluster = Cluster::started(5).await;
    let leader = cluster.leader().await;
    let dead = [cluster.followers(leader)[0], cluster.followers(leader)[1]];
    for member in dead {
        cluster.kill(member).await;
    }
    let mut wanted: Vec<u8> = cluster.running().map(|(member, _)| member).collect();
    for new in [6, 7] {
        cluster.machine(new);
        wanted.push(new);
    }

    cluster.want(leader, &wanted).await;
    for new in [6, 7] {
        cluster.join(new, leader).await;
    }

    cluster.settled(leader, &wanted).await;
    cluster.ready().await;
    // The ensemble tolerates two failures again.
    cluster.kill(leader).await;
    let other = cluster.successor(leader).await;
    cluster.kill(cluster.followers(other)[0]).await;
    cluster.leader().await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn member_that_is_added_again_while_it_shuts_down_gets_no_vote() {
    let cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let removed = cluster.followers(leader)[0];
    cluster.want(leader, &[leader, cluster.followers(leader)[1]]).await;
    timeout(PATIENCE, cluster.member(removed).ensemble.failed()).await.unwrap();

    cluster.want(leader, &[1, 2, 3]).await;

    let reports_the_removal = || {
        let entries = cluster.member(leader).ensemble.member_list().entries;
        let entry = entries.into_iter().find(|entry| entry.member.0 == removed)?;
        assert!(!entry.voter);
        entry.waits_for.filter(|reason| reason.contains("start it again with --join"))
    };
    cluster.eventually("the reason", reports_the_removal).await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
#[ignore = "second tier: long"]
async fn removed_member_stops_and_can_be_added_again_with_an_empty_disk() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let others = cluster.followers(leader);
    let disk = |cluster: &Cluster, member| cluster.member(member).ensemble.voter().unwrap().view.identity.disk_id();
    let before = disk(&cluster, leader);

    // The leader removes itself.
    cluster.want(leader, &others).await;
    cluster.settled(others[0], &others).await;
    cluster.gone(leader).await;

    // The removed member starts with an empty disk and its old member list, and waits to be added.
    cluster.wipe(leader);
    cluster.start(leader).await;
    cluster
        .eventually("a member waiting to be added", || {
            let entries = cluster.member(others[0]).ensemble.member_list().entries;
            entries.iter().any(|entry| entry.member.0 == leader && !entry.wanted).then_some(())
        })
        .await;
    assert_ne!(disk(&cluster, leader), before);
    cluster.want(others[0], &[1, 2, 3]).await;
    cluster.settled(others[0], &[1, 2, 3]).await;
    cluster.ready().await;
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn moved_member_is_reached_at_its_new_address() {
    let mut cluster = Cluster::started(3).await;
    let leader = cluster.leader().await;
    let moved = cluster.followers(leader)[0];
    cluster.kill(moved).await;
    let address = format!("127.0.0.1:{}", free_port());
    cluster.peers.insert(MemberId(moved), address.clone());

    cluster.want(leader, &[1, 2, 3]).await;
    cluster.start(moved).await;

    cluster.ready().await;
    let hosts = |member: u8| cluster.member(member).ensemble.member_list().entries;
    for member in 1..=3 {
        cluster
            .eventually("the new address", || hosts(member).iter().any(|entry| entry.address == address).then_some(()))
            .await;
    }
    cluster.stop().await;
}

#[quorate_testkit::test(worker_threads = 2)]
async fn invalid_and_outdated_membership_changes_are_rejected() {
    let cluster = Cluster::started(3).await;
    let change = async |members: &[(u8, &str)], version| {
        let members = members.iter().map(|(id, address)| (MemberId(*id), (*address).to_owned())).collect();
        cluster.member(1).ensemble.change_members(members, version).await.map(drop)
    };
    let zero = quorate_tree::Zxid(0);

    assert!(matches!(change(&[], zero).await, Err(MembersError::Impossible(_))));
    assert!(matches!(change(&[(1, "a:1"), (2, "a:1")], zero).await, Err(MembersError::Impossible(_))));
    cluster.want(1, &[1, 2, 3]).await;
    let ensemble = &cluster.member(1).ensemble;
    let repeated = ensemble.change_members(cluster.peers.clone(), zero).await.unwrap();
    assert_eq!(repeated, ensemble.member_list().version, "a retry returns the same version");
    assert!(matches!(change(&[(1, "a:1")], zero).await, Err(MembersError::Outdated { .. })));
    cluster.stop().await;
}

#[quorate_testkit::test]
async fn removed_leader_is_succeeded_by_a_remaining_member_with_a_healthy_disk() {
    let cluster = Cluster::started(5).await;
    let leader = cluster.leader().await;
    let [full, removed, also_full, healthy] = cluster.followers(leader)[..] else { panic!("there are four followers") };
    for member in [full, also_full] {
        cluster.member(member).ensemble.disk_space().set_nearly_full(true).unwrap();
    }
    let free_space = &cluster.member(leader).ensemble.voter().unwrap().view.free_space;
    cluster.eventually("the low disk reports", || (free_space.low_members().len() == 2).then_some(())).await;
    let term = cluster.member(leader).status().term;

    cluster.want(leader, &[full, also_full, healthy]).await;

    let status = || cluster.member(healthy).status();
    let successor = cluster.eventually("a successor", || status().leader.filter(|now| now.0 != leader)).await;
    assert_eq!((successor.0, status().term), (healthy, term + 1), "member {removed} is being removed too");
    cluster.stop().await;
}
