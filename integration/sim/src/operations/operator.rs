//! Performs the operator's actions of a plan, and rolls them back. Each request is retried until it succeeds.

use std::{collections::BTreeMap, fs};

use anyhow::Result;
use futures_util::future::join_all;
use quorate::{Acl, Admin, EphemeralFilter, Error, Permissions};
use quorate_integration::{checkers::holds::Holds, eventually::SOON};
use quorate_recipes::{inspect, internal::queues};
use tokio::time::{Instant, sleep_until};
use tracing::info;

use super::teams::{OTHER, Teams, WEB};
use crate::{
    fault::{Action, Fault, Kind},
    machine,
    members::Members,
    poll::poll,
};

const FULL_ACCESS: &str = "write = ['/']";

pub(super) struct Operator {
    admin: Admin,
    teams: Teams,
    holds: Holds,
    /// The nodes whose ACLs may have been changed.
    restricted: Vec<String>,
}

impl Operator {
    /// Applies a policy that grants both teams everything.
    pub(super) async fn new(members: &Members, teams: &Teams, holds: &Holds) -> Result<Self> {
        let admin = members.admin(members.wanted())?;
        let operator = Self { admin, teams: teams.clone(), holds: holds.clone(), restricted: Vec::new() };
        poll("the first policy is applied", SOON, async || operator.grant(FULL_ACCESS).await).await?;
        Ok(operator)
    }

    /// Performs the actions among `faults`, and returns those that it has not rolled back.
    pub(super) async fn run(&mut self, faults: &[Fault]) -> Result<Vec<Action>> {
        let started = Instant::now();
        let mut steps = BTreeMap::new();
        let mut lasting = Vec::new();
        for (nth, fault) in faults.iter().enumerate() {
            let Kind::Operator(action) = fault.kind else { continue };
            steps.insert((fault.at, nth, false), action);
            match fault.lasts {
                Fault::UNTIL_CHECKED => lasting.push(action),
                lasts => _ = steps.insert((fault.at + lasts, nth, true), action),
            }
        }
        for ((at, _, is_rollback), action) in steps {
            sleep_until(started + at).await;
            if is_rollback {
                self.roll_back(action).await?;
            } else {
                poll(&format!("{action:?} is done"), SOON, async || self.perform(action).await).await?;
                info!(?action, "the operator acted");
            }
        }
        Ok(lasting)
    }

    async fn perform(&mut self, action: Action) -> Result<()> {
        match action {
            Action::Policy(grants) => self.grant(grants).await,
            Action::Acl(permissions) => self.restrict_nodes(permissions).await,
            Action::RotateToken => {
                let tokens = self.admin.access().await?.tokens;
                self.issue_token().await?;
                for token in tokens.iter().filter(|token| token.name == WEB) {
                    self.admin.end_tokens(WEB, Some(&token.id)).await?;
                }
                Ok(())
            }
            Action::RevokeToken => {
                // An earlier action, or an attempt whose response was lost, may have revoked it.
                if self.admin.access().await?.tokens.iter().any(|token| token.name == WEB) {
                    self.admin.end_tokens(WEB, None).await?;
                }
                Ok(())
            }
            Action::Evict => self.evict().await,
            Action::ExpireSession => {
                if let Some(session) = self.teams.web.session() {
                    self.holds.expiring(session.id());
                    // It may have expired already.
                    _ = self.admin.expire(session.id()).await;
                }
                Ok(())
            }
        }
    }

    pub(super) async fn roll_back(&mut self, action: Action) -> Result<()> {
        let undo = async || match action {
            Action::Policy(_) => self.grant(FULL_ACCESS).await,
            Action::Acl(_) => self.set_acls(&self.restricted, vec![Acl::world(Permissions::ALL)]).await,
            Action::RevokeToken => self.issue_token().await,
            Action::RotateToken | Action::Evict | Action::ExpireSession => Ok(()),
        };
        poll(&format!("{action:?} is rolled back"), SOON, undo).await?;
        info!(?action, "the operator rolled back");
        Ok(())
    }

    /// Applies a policy with these grants for the web team.
    async fn grant(&self, grants: &str) -> Result<()> {
        let rule = |team, grants| format!("[{team}]\nwho = ['token:{team}']\n{grants}\n");
        self.admin.set_access(&format!("mode = 'on'\n{}{}", rule(OTHER, FULL_ACCESS), rule(WEB, grants)), None).await?;
        Ok(())
    }

    async fn issue_token(&self) -> Result<()> {
        fs::write("next-token", self.admin.issue_token(WEB).await?)?;
        Ok(fs::rename("next-token", WEB)?)
    }

    /// Leaves the web team only these permissions on a random half of the nodes.
    async fn restrict_nodes(&mut self, permissions: Permissions) -> Result<()> {
        let client = &self.teams.operator;
        let mut chosen = Vec::new();
        let mut level = ["/shop", "/config", "/services", "/http"].map(String::from).to_vec();
        while !level.is_empty() {
            let listings = join_all(level.iter().map(|path| client.children(path).into_future())).await;
            let mut next = Vec::new();
            for (path, children) in level.into_iter().zip(listings) {
                next.extend(children.into_iter().flat_map(|found| found.names).map(|name| format!("{path}/{name}")));
                chosen.extend(machine::random().bool().then_some(path));
            }
            level = next;
        }
        self.restricted.extend(chosen.clone());
        let other = Acl { permissions: Permissions::ALL, scheme: "token".into(), id: OTHER.into() };
        self.set_acls(&chosen, vec![other, Acl::world(permissions)]).await
    }

    async fn set_acls(&self, paths: &[String], acl: Vec<Acl>) -> Result<()> {
        let requests = paths.iter().map(|path| self.teams.operator.set_acl(path, acl.clone()).into_future());
        let mut errors = join_all(requests).await.into_iter().filter_map(Result::err);
        errors.find(|error| !matches!(error, Error::NoNode { .. })).map_or(Ok(()), |error| Err(error.into()))
    }

    /// Evicts one contender of each lock and election, usually its holder.
    async fn evict(&self) -> Result<()> {
        let nodes = self.admin.ephemerals(EphemeralFilter::default().sequential()).await?;
        let evict = |queue: inspect::Queue| async move {
            let nth = if machine::random().u8(..4) == 0 { queue.entries.len() - 1 } else { 0 };
            let entry = &queue.entries[nth];
            let token = entry.participant.token;
            self.holds.evicting(token);
            if let Ok(Some(_)) = inspect::evict(&self.teams.operator, &queue.path, token).await {
                info!(path = queue.path, %token, entry.is_holder, "the operator evicted a contender");
                self.holds.evicted(token);
            }
        };
        join_all(queues(&nodes).into_iter().map(evict)).await;
        Ok(())
    }
}
