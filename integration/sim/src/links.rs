//! The further clients of the links scenario, whose connections are busy or replaced while the faults last.

use std::{fs, time::Duration};

use anyhow::{Context, Result, bail, ensure};
use futures_util::StreamExt;
use quorate::{ChangeReason, Client};
use quorate_integration::{ensemble::Ensemble, eventually::SOON};
use quorate_recipes::Cache;
use tokio::time::{Instant, timeout};

use crate::{fault::Kind, members::Members, plan::Plan};

const TOKEN_FILE: &str = "token";
const BULK_BYTES: usize = 3_000_000;
const NODE_BYTES_MAX: usize = 1_000_000;

pub(crate) struct LinkClients {
    /// Connected to the observer, with a token file.
    pub(crate) renewing: Client,
    next_token: String,
    /// Connected to the members. It transfers data if their bandwidth is limited.
    pub(crate) bulk: Client,
    mbit: Option<u64>,
}

impl LinkClients {
    pub(crate) async fn connect(plan: &Plan, members: &Members) -> Result<Self> {
        let admin = members.admin(members.wanted())?.timeout(SOON);
        fs::write(TOKEN_FILE, admin.issue_token("renewing").await?)?;
        let next_token = admin.issue_token("renewing").await?;
        let observer = members.endpoint(plan.observer_ids().start);
        let renewing = Client::builder(observer).token_file(TOKEN_FILE).connect().await?;
        let voters: Vec<_> = members.wanted().iter().map(|id| members.endpoint(*id)).collect();
        let bulk = Client::builder(voters).connect().await?;
        let mbit = plan.faults.iter().find_map(|fault| match fault.kind {
            Kind::Bandwidth(_, mbit) => Some(mbit),
            _ => None,
        });
        Ok(Self { renewing, next_token, bulk, mbit })
    }

    /// Call it when the faults begin.
    pub(crate) async fn run(&self) -> Result<()> {
        tokio::try_join!(biased; self.renew(), self.transfer_without_a_move()).map(drop)
    }

    async fn renew(&self) -> Result<()> {
        let mut renewals =
            self.renewing.states().filter(|change| std::future::ready(change.reason == ChangeReason::TokenRenewed));
        fs::write(TOKEN_FILE, &self.next_token)?;
        timeout(SOON, renewals.next()).await.context("a client did not adopt its renewed token")?;
        Ok(())
    }

    async fn transfer_without_a_move(&self) -> Result<()> {
        let Some(mbit) = self.mbit else { return Ok(()) };
        let mut states = self.bulk.states();
        tokio::select! {
            biased;
            change = states.next() => bail!("a client left its server during a transfer: {change:?}"),
            done = self.transfer(mbit) => done,
        }
    }

    async fn transfer(&self, mbit: u64) -> Result<()> {
        let node_bytes = NODE_BYTES_MAX / [1, 2, 25][crate::machine::random().usize(..3)];
        self.bulk.create("/bulk").await?;
        for nth in 0..BULK_BYTES / node_bytes {
            self.bulk.create(&format!("/bulk/{nth}")).data(vec![0; node_bytes]).await?;
        }
        let began = Instant::now();
        Cache::new(&self.bulk, "/bulk").await?;
        let took = began.elapsed();
        let needed = Duration::from_micros(8 * BULK_BYTES as u64 / mbit);
        ensure!(took <= needed * 3 / 2, "a cache loaded in {took:?}, but the link needs only {needed:?}");
        Ok(())
    }
}
