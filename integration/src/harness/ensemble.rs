//! The interface that scenarios use to control an ensemble, whether it runs in separate processes or in this one.

use std::{net::SocketAddr, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use quorate::Admin;

use crate::{
    admin::{self, Status},
    eventually::{SOON, eventually},
};

/// An ensemble under test, with the faults that can be injected into it. Members are numbered from 1.
#[allow(async_fn_in_trait, reason = "a scenario is generic over its ensemble and runs on one task")]
pub trait Ensemble {
    /// The ids of all members, running or stopped.
    fn ids(&self) -> Vec<u8>;

    /// The ids of the running members, including paused ones.
    fn running(&self) -> Vec<u8>;

    /// The client endpoint of a member.
    fn endpoint(&self, id: u8) -> String;

    /// The admin address of a member.
    fn admin_address(&self, id: u8) -> SocketAddr;

    /// The tick length. Session timeouts range from 2 to 20 ticks.
    fn tick(&self) -> Duration;

    /// The election timeout, within which a silent leader is replaced.
    fn election_timeout(&self) -> Duration;

    /// The pause that each workload client makes after a request.
    fn rest(&self) -> Duration {
        Duration::ZERO
    }

    /// Starts a stopped member. May return before it is ready.
    async fn start(&mut self, id: u8) -> Result<()>;

    /// Crashes a member, without a log flush, a leadership transfer or a goodbye to its clients.
    async fn kill(&mut self, id: u8) -> Result<()>;

    /// Shuts a member down gracefully, as SIGTERM does, and waits until it has stopped.
    async fn stop(&mut self, id: u8) -> Result<()>;

    /// Deletes the data directory of a stopped member.
    async fn wipe(&mut self, id: u8) -> Result<()>;

    /// Pauses a member, as if its machine were suspended.
    async fn pause(&mut self, id: u8) -> Result<()>;

    /// Resumes a paused member.
    async fn resume(&mut self, id: u8) -> Result<()>;

    /// Partitions a member from the other members. Clients can still reach it.
    async fn cut_off(&mut self, id: u8) -> Result<()>;

    /// Ends a member's partition.
    async fn heal(&mut self, id: u8) -> Result<()>;

    /// Fails if a member has exited unexpectedly.
    fn check_alive(&mut self, id: u8) -> Result<()>;

    /// The client endpoints of all members.
    fn endpoints(&self) -> Vec<String> {
        self.ids().into_iter().map(|id| self.endpoint(id)).collect()
    }

    /// Whether no member has had a data directory yet, so that [`Ensemble::start_all`] must create the ensemble.
    fn is_new(&self) -> bool {
        false
    }

    /// Creates the ensemble from running members, as `quorate init` does.
    async fn initialize(&self) -> Result<()> {
        let created = Admin::new(self.endpoint(self.ids()[0]))?.initialize(SOON).await?;
        ensure!(created, "a member already has data");
        Ok(())
    }

    /// Starts all stopped members, and creates the ensemble if they are new.
    async fn start_all(&mut self) -> Result<()> {
        let is_new = self.is_new();
        for id in self.ids() {
            if !self.running().contains(&id) {
                self.start(id).await?;
            }
        }
        if is_new { self.initialize().await } else { Ok(()) }
    }

    /// Kills all running members in quick succession.
    async fn kill_all(&mut self) -> Result<()> {
        for id in self.running() {
            self.kill(id).await?;
        }
        Ok(())
    }

    /// Kills a member, restarts it, and waits until it is ready.
    async fn crash(&mut self, id: u8) -> Result<()> {
        self.kill(id).await?;
        self.start(id).await?;
        self.ready(id).await
    }

    /// Fetches a member's status.
    async fn status(&self, id: u8) -> Result<Status> {
        admin::status(self.admin_address(id)).await
    }

    /// Waits until a member's admin port responds, whether or not the member is ready.
    async fn started(&mut self, id: u8) -> Result<()> {
        let admin = self.admin_address(id);
        let started = eventually(format!("member {id} has started"), SOON, || {
            let alive = self.check_alive(id);
            async move {
                if alive.is_err() {
                    return Ok(alive);
                }
                admin::get(admin, "/livez").await.map(|_| Ok(()))
            }
        });
        started.await?
    }

    /// Waits until a member serves clients.
    async fn ready(&mut self, id: u8) -> Result<()> {
        let admin = self.admin_address(id);
        let ready = eventually(format!("member {id} is ready"), SOON, || {
            let alive = self.check_alive(id);
            async move {
                if alive.is_err() {
                    return Ok(alive);
                }
                match admin::get(admin, "/readyz").await? {
                    (200, _) => Ok(Ok(())),
                    (code, body) => bail!("{code} {body}"),
                }
            }
        });
        ready.await?
    }

    /// Waits until all running members are ready.
    async fn all_ready(&mut self) -> Result<()> {
        for id in self.running() {
            self.ready(id).await?;
        }
        Ok(())
    }

    /// Waits until every running member reports member `id` as a voter.
    async fn votes(&self, id: u8) -> Result<()> {
        let votes = eventually(format!("member {id} has a vote"), SOON, || async {
            for other in self.running() {
                let members = self.status(other).await?.members;
                ensure!(
                    members.iter().any(|member| member.id == id && member.voter),
                    "member {other} reports {members:?}"
                );
            }
            anyhow::Ok(())
        });
        Ok(votes.await?)
    }

    /// Waits until all running members agree on a leader, and returns it.
    async fn leader(&self) -> Result<u8> {
        self.leader_of(&self.running()).await
    }

    /// Waits until these members agree on a leader, and returns it.
    async fn leader_of(&self, members: &[u8]) -> Result<u8> {
        let agreed = eventually(format!("members {members:?} know the same leader"), SOON, || async {
            let mut leaders = Vec::new();
            for id in members {
                leaders.push(self.status(*id).await?.leader);
            }
            match leaders.first() {
                Some(Some(leader)) if leaders.iter().all(|other| other == &Some(*leader)) => Ok(*leader),
                _ => bail!("the members report the leaders {leaders:?}"),
            }
        });
        Ok(agreed.await?)
    }

    /// Waits until these members agree on a leader other than `before`, and returns it.
    async fn successor(&self, before: u8, members: &[u8]) -> Result<u8> {
        let succeeded = eventually(format!("members {members:?} have a leader other than {before}"), SOON, || async {
            match self.leader_of(members).await? {
                leader if leader == before => bail!("the leader is unchanged"),
                leader => Ok(leader),
            }
        });
        Ok(succeeded.await?)
    }

    /// Returns a running member that is not the leader.
    async fn follower(&self) -> Result<u8> {
        let leader = self.leader().await?;
        self.running().into_iter().find(|id| *id != leader).context("no member follows")
    }

    /// Waits until all running members are at the same zxid, and checks that their digests are equal.
    async fn converged(&self) -> Result<Status> {
        let running = self.running();
        let statuses = eventually("all members have applied the same changes", SOON, || async {
            let mut statuses = Vec::new();
            for id in &running {
                statuses.push(self.status(*id).await?);
            }
            let zxids: Vec<_> = statuses.iter().map(|status| status.zxid).collect();
            ensure!(zxids.iter().all(|zxid| *zxid == zxids[0]), "members {running:?} are at {zxids:?}");
            Ok(statuses)
        });
        let statuses = statuses.await?;
        let digests: Vec<_> = statuses.iter().map(|status| status.digest.as_str()).collect();
        ensure!(
            digests.iter().all(|digest| *digest == digests[0]),
            "members {running:?} differ at zxid {}: {digests:?}",
            statuses[0].zxid
        );
        statuses.into_iter().next().context("no member runs")
    }
}
