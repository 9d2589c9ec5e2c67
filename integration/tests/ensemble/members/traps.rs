//! Regression tests for membership bugs that other systems have had. Each comment names the original issues.

use std::time::Duration;

use quorate_integration::{
    pki::{Pki, admit_local},
    proxy::Side,
};
use tokio::time::{Instant, timeout};

use super::*;

/// openraft issue 2002. The log starts with member 1 as the only voter, and reaches the new member 1 in pieces.
#[test]
#[ignore = "slow"]
fn readded_member_does_not_lead_under_an_old_single_voter_membership() {
    on_processes(Options { proxied: true, election_timeout_ms: 2_000, ..with_voters(1) }, async |cluster| {
        cluster.add_machines(&[2]).await?;
        let client = client_of(cluster, 1).await?;
        for _ in 0..4 {
            client.set("/", vec![7; 700_000]).await?;
        }
        close(client).await?;
        cluster.start(2).await?;
        member(cluster, &format!("replace 1 {}", cluster.list(&[2]))).await?;
        leaves(cluster, 1).await?;
        cluster.wipe(1).await?;
        write(cluster, 2, "/later").await?;
        let end = cluster.status(2).await?.log_index;
        cluster.peer_flags(1, &["--join", cluster.list(&[2]).trim_start_matches("2=")]);
        cluster.proxies().cut(Side::Member(2), 1);
        cluster.start(1).await?;
        cluster.started(1).await?;
        member(cluster, &format!("add {} --no-wait", cluster.list(&[1]))).await?;

        let mut fed = 0;
        while fed < end {
            cluster.proxies().heal(Side::Member(2), 1);
            cluster.proxies().delay(Side::Member(2), 1, Duration::from_millis(3));
            let more = eventually("member 1 has received more entries", SOON, || async {
                let index = cluster.status(1).await?.log_index;
                ensure!(index > fed, "its last index is {index}");
                Ok(index)
            });
            fed = more.await?;
            cluster.proxies().cut(Side::Member(2), 1);
            let leads = never("member 1 leads under an old membership", cluster.election_timeout() * 2, || async {
                let status = cluster.status(1).await?;
                ensure!(status.role == "leader" && status.members.len() == 1);
                Ok(())
            });
            leads.await?;
            eprintln!("replicated up to entry {fed} of {end}");
        }
        cluster.proxies().heal(Side::Member(2), 1);
        settled(cluster, &[1, 2]).await?;
        all_have(cluster, "/later").await
    });
}

/// openraft issue 2091, qdrant issue 10691 and nebula issue 4472.
#[test]
fn remaining_members_elect_a_leader_after_the_leader_is_removed() {
    on_processes(with_voters(3), async |cluster| {
        // Remove the leader of three members, and then the leader of two.
        for _ in 0..2 {
            let leader = cluster.leader().await?;
            member(cluster, &format!("remove {leader}")).await?;
            leaves(cluster, leader).await?;
            settled(cluster, &cluster.running()).await?;
            write(cluster, cluster.running()[0], &format!("/without-{leader}")).await?;
        }
        Ok(())
    });
}

/// Kills the removed leader right after the change commits, and after each further step that a member logs.
#[test]
#[ignore = "slow"]
fn leader_removal_completes_after_a_crash_at_any_step() {
    for members in [2, 3] {
        for step in ["", "transferring leadership", "changing the set of voters"] {
            on_processes(with_voters(members), async |cluster| {
                let leader = cluster.leader().await?;
                let rest = without(cluster.ids(), leader);
                let client = client_of(cluster, rest[0]).await?;
                let places = rest.iter().map(|id| (u32::from(*id), cluster.peer_address(*id).to_string()));
                Admin::new([cluster.endpoint(leader)])?.change_members(places, 0).await?;
                let taken = || ready(cluster.ids().into_iter().find(|id| cluster.log(*id).contains(step)).ok_or("no"));
                eventually("the step is taken", SOON, taken).await?;

                cluster.kill(leader).await?;
                let died = Instant::now();
                if members == 2 {
                    // Until the change completes, the remaining member alone is not a majority.
                    cluster.start(leader).await?;
                }

                client.create("/after").await?;
                eprintln!("leader of {members} killed at {step:?}: a write after {:?}", died.elapsed());
                settled(cluster, &rest).await?;
                close(client).await
            });
        }
    }
}

/// openraft issue 2080, in an ensemble that has grown without a restart.
#[test]
fn partially_partitioned_leader_does_not_block_an_election() {
    on_processes(Options { proxied: true, election_timeout_ms: 2_000, ..with_voters(3) }, async |cluster| {
        grow(cluster, &[4, 5]).await?;
        let leader = cluster.leader().await?;
        let others = without(cluster.ids(), leader);
        // `others[0]` still reaches the leader, and the majority needs its vote.
        cluster.kill(others[3]).await?;
        for far in &others[1..3] {
            cluster.proxies().cut(Side::Member(leader), *far);
            cluster.proxies().cut(Side::Member(*far), leader);
        }

        cluster.successor(leader, &others[..3]).await?;
        write(cluster, others[1], "/after").await
    });
}

/// etcd issues 21694, 18347 and 19557. Member 2 stays a learner while 3 is down, because two voters are fragile.
#[test]
fn a_learner_whose_address_was_changed_is_neither_counted_nor_shown_as_a_voter() {
    on_processes(with_voters(1), async |cluster| {
        cluster.add_machines(&[2, 3]).await?;
        member(cluster, &format!("add {} --no-wait", cluster.list(&[2, 3]))).await?;
        cluster.start(2).await?;
        logs(cluster, 2, "joined the ensemble").await?;
        cluster.kill(2).await?;
        cluster.move_peer_address(2, free_address());
        member(cluster, &format!("move 2 {} --no-wait", cluster.peer_address(2))).await?;
        write(cluster, 1, "/alone").await?;
        cluster.start(2).await?;
        logs(cluster, 1, "member is reachable at its new address").await?;

        for from_snapshot in [false, true] {
            if from_snapshot {
                for id in [1, 2] {
                    Admin::new([cluster.endpoint(id)])?.snapshot().await?;
                }
                cluster.kill_all().await?;
                start(cluster, &[1, 2]).await?;
            }
            for id in [1, 2] {
                let seat = waits_for(cluster, id, 2, "becomes a voter once").await?;
                ensure!(!seat.voter && seat.peer_address == cluster.peer_address(2).to_string(), "{seat:?}");
                ensure!(cluster.status(id).await?.members.iter().all(|member| member.voter == (member.id == 1)));
            }
        }
        cluster.start(3).await?;
        settled(cluster, &[1, 2, 3]).await
    });
}

/// etcd promotes a learner at 90% of the log. With `QUORATE_LONG`, the learner here is 100,000 entries behind.
#[test]
#[ignore = "slow"]
fn learner_is_promoted_only_after_it_has_caught_up() {
    on_processes(Options { proxied: true, election_timeout_ms: 2_000, ..with_voters(1) }, async |cluster| {
        cluster.add_machines(&[2]).await?;
        let client = client_of(cluster, 1).await?;
        for _ in 0..5_000 * crate::rounds() {
            client.set("/", vec![7; 400]).await?;
        }
        let end = cluster.status(1).await?.log_index;
        cluster.proxies().delay(Side::Member(1), 2, Duration::from_millis(5));
        cluster.start(2).await?;
        cluster.started(2).await?;
        member(cluster, &format!("add {} --no-wait", cluster.list(&[2]))).await?;

        logs(cluster, 1, "changing the set of voters").await?;

        let has = cluster.status(2).await?.log_index;
        ensure!(has >= end, "the learner was promoted with {has} of {end} entries");
        close(client).await
    });
}

/// etcd issue 10329 and pd issue 11236.
#[test]
fn adding_members_that_have_not_started_keeps_the_quorum() {
    on_processes(with_voters(1), async |cluster| {
        cluster.add_machines(&[2, 3]).await?;

        let (code, said) = try_member(cluster, &[1], &format!("add {} --no-wait", cluster.list(&[2, 3]))).await?;

        ensure!(code == Some(0) && said.contains("quorate serve --id 3 --join"), "{said}");
        waits_for(cluster, 1, 3, "does not answer").await?;
        let warned = eventually("`status` warns", SOON, || async {
            let warnings = Admin::new([cluster.endpoint(1)])?.status().await?.warnings;
            ensure!(warnings.iter().any(|warning| warning.contains("change is pending")), "{warnings:?}");
            Ok(())
        });
        warned.await?;
        cluster.crash(1).await?;
        write(cluster, 1, "/alone").await?;
        start(cluster, &[2, 3]).await?;
        settled(cluster, &[1, 2, 3]).await
    });
}

/// etcd issue 16798.
#[test]
fn members_can_be_added_while_some_are_down() {
    on_processes(with_voters(5), async |cluster| {
        cluster.add_machines(&[6, 7]).await?;
        cluster.kill(4).await?;
        cluster.kill(5).await?;
        start(cluster, &[6, 7]).await?;

        member(cluster, &format!("replace 4,5 {}", cluster.list(&[6, 7]))).await?;

        // The command waited for the change to complete, so the ensemble tolerates two more failures.
        cluster.kill(1).await?;
        cluster.kill(2).await?;
        settled(cluster, &[1, 2, 3, 6, 7]).await?;
        write(cluster, 7, "/after").await
    });
}

/// braft issue 292. No client ever connects, so the log does not grow.
#[test]
fn new_member_is_promoted_in_an_idle_ensemble() {
    on_processes(with_voters(1), async |cluster| {
        cluster.add_machines(&[2]).await?;
        cluster.start(2).await?;
        waits_for(cluster, 1, 2, "waiting to be added").await?;
        logs(cluster, 2, "quorate member add 2=").await?;

        member(cluster, "promote 2").await?;

        settled(cluster, &[1, 2]).await
    });
}

/// ClickHouse Keeper issue 88058.
#[test]
#[ignore = "slow"]
fn member_added_after_log_compaction_catches_up_from_a_snapshot() {
    on_processes(with_voters(1), async |cluster| {
        write(cluster, 1, "/early").await?;
        purge(cluster, 1).await?;
        cluster.add_machines(&[2, 3]).await?;
        member(cluster, &format!("add {} --no-wait", cluster.list(&[2, 3]))).await?;
        cluster.start(2).await?;
        logs(cluster, 2, "receiving snapshot").await?;

        cluster.pause(2).await?;
        purge(cluster, 1).await?;
        cluster.resume(2).await?;

        cluster.start(3).await?;
        settled(cluster, &[1, 2, 3]).await?;
        all_have(cluster, "/early").await
    });
}

/// ClickHouse Keeper 60501, NuRaft 596, zookeeper-operator 94 and 448: scaling 1, 3, 1, 3 while keeping the volumes.
#[test]
fn removed_member_id_can_be_added_again() {
    on_processes(with_voters(1), async |cluster| {
        grow(cluster, &[2, 3]).await?;
        // Member 2 learns of its removal immediately, and member 3 at its next start.
        cluster.stop(3).await?;
        member(cluster, "remove 2 3").await?;
        leaves(cluster, 2).await?;
        write(cluster, 1, "/between").await?;

        cluster.start(3).await?;
        logs(cluster, 3, "rejoining with an empty one").await?;
        member(cluster, &format!("add {} --no-wait", cluster.list(&[2, 3]))).await?;
        cluster.start(2).await?;

        settled(cluster, &[1, 2, 3]).await?;
        all_have(cluster, "/between").await
    });
}

/// ClickHouse Keeper issues 53481 and 113595.
#[test]
fn stuck_membership_change_can_be_reverted_and_is_reported_as_cancelled() {
    on_processes(with_voters(3), async |cluster| {
        let nobody = free_address();
        let home = cluster.peer_address(3);
        let changes = [
            (4, format!("add 4={nobody}"), "does not answer", "remove 4".to_owned()),
            (3, format!("move 3 {nobody}"), "not yet reachable at", format!("move 3 {home}")),
        ];
        for (id, change, reason, undo) in changes {
            let take_back = async {
                waits_for(cluster, 1, id, reason).await?;
                write(cluster, 3, &format!("/meanwhile-{id}")).await?;
                member(cluster, &undo).await
            };
            let ((code, said), ()) = tokio::try_join!(try_member(cluster, &[1, 2, 3], &change), take_back)?;
            ensure!(code == Some(1) && said.contains("cancelled or superseded"), "{said}");
            settled(cluster, &[1, 2, 3]).await?;
        }
        Ok(())
    });
}

/// bitnami issues 5443 and 1640, and Consul issue 454. Member 2's snapshot and flags name no other current member, and
/// the desired membership is in a part of its log that is applied only after an election.
#[test]
fn restarts_do_not_remove_members() {
    on_processes(with_voters(1), async |cluster| {
        write(cluster, 1, "/first").await?;
        grow(cluster, &[2]).await?;
        Admin::new([cluster.endpoint(2)])?.snapshot().await?;
        grow(cluster, &[3, 4]).await?;
        member(cluster, "remove 1").await?;
        leaves(cluster, 1).await?;

        for loses_file in [false, true] {
            for id in [2, 3, 4] {
                cluster.stop(id).await?;
                if loses_file {
                    std::fs::remove_file(cluster.data(id).join("roster"))?;
                }
            }
            start(cluster, &[2, 4]).await?;
            cluster.all_ready().await?;
            cluster.start(3).await?;
            settled(cluster, &[2, 3, 4]).await?;
        }
        cluster.start(1).await?;
        ensure!(cluster.ended(1).await?.code() == Some(10), "without --join a removed disk is refused");
        all_have(cluster, "/first").await
    });
}

/// Consul issue 5922.
#[test]
#[ignore = "slow"]
fn failed_members_are_never_removed_automatically() {
    on_processes(with_voters(3), async |cluster| {
        grow(cluster, &[4, 5]).await?;
        let last = cluster.leader().await?;
        let client = client_of(cluster, last).await?;
        for (before, id) in without(cluster.ids(), last).into_iter().enumerate() {
            cluster.kill(id).await?;
            if before < 2 {
                client.set("/", "a majority").await?;
            } else {
                let written = timeout(cluster.election_timeout() * 5, client.set("/", "a minority")).await;
                ensure!(!matches!(written, Ok(Ok(_))), "a minority committed a write");
            }
        }
        ensure!(seats(cluster, last).await?.iter().filter(|seat| seat.voter).count() == 5);
        cluster.start_all().await?;
        settled(cluster, &[1, 2, 3, 4, 5]).await
    });
}

/// ZOOKEEPER-3829 and ZOOKEEPER-2819.
#[test]
#[ignore = "slow"]
fn editing_the_ensemble_flag_does_not_change_the_voters() {
    on_processes(with_voters(3), async |cluster| {
        grow(cluster, &[4, 5]).await?;
        let creators = Creators::start(cluster, "/created", 1).await?;
        for (round, order) in [[1, 2, 3, 4, 5], [5, 3, 1, 4, 2], [2, 4, 5, 1, 3]].into_iter().enumerate() {
            for id in order {
                let old = if id <= 3 { vec![1, 2, 3] } else { vec![1, 4, 5] };
                let lists = [old, cluster.ids(), vec![id]];
                cluster.peer_flags(id, &["--ensemble", &cluster.list(&lists[(round + usize::from(id)) % 3])]);
                cluster.crash(id).await?;
                creators.more(5).await?;
            }
            cluster.kill_all().await?;
            start(cluster, &order).await?;
            settled(cluster, &[1, 2, 3, 4, 5]).await?;
        }
        creators.finish().await?.check(cluster).await
    });
}

/// The two empty disks are a majority of the member list in their flags.
#[test]
#[ignore = "slow"]
fn wiped_members_do_not_bootstrap_a_second_ensemble() {
    on_processes(with_voters(3), async |cluster| {
        let pki = Pki::new().await?;
        grow(cluster, &[4, 5]).await?;
        admit_local(cluster, &["members"]).await?;
        cluster.kill_all().await?;
        // An empty disk has no rule that would admit the requests for its status.
        cluster.set_arguments([pki.member_arguments(), vec!["--client-auth=optional".into()]].concat());
        cluster.start_all().await?;
        cluster.all_ready().await?;
        write(cluster, 1, "/first").await?;
        cluster.converged().await?;
        cluster.pause(3).await?;
        for id in [1, 2] {
            cluster.kill(id).await?;
            cluster.wipe(id).await?;
        }

        start(cluster, &[1, 2]).await?;
        let founds = never("the empty disks elect a leader", cluster.election_timeout() * 6, || async {
            ensure!(matches!(cluster.status(1).await?.leader, Some(1 | 2)));
            Ok(())
        });
        founds.await?;

        cluster.resume(3).await?;
        settled(cluster, &[1, 2, 3, 4, 5]).await?;
        all_have(cluster, "/first").await
    });
}

#[test]
fn membership_change_requires_the_superuser_if_one_is_configured() {
    on_processes(
        Options { arguments: vec!["--super-digest".into(), crate::backups::DIGEST.into()], ..with_voters(1) },
        async |cluster| {
            let add = format!("add 2={} --no-wait", free_address());
            let (code, said) = try_member(cluster, &[1], &add).await?;
            ensure!(code == Some(9) && said.contains("--auth"), "{said}");
            member(cluster, "list").await?;
            member(cluster, &format!("{add} --auth {}", crate::backups::ROOT)).await
        },
    );
}
