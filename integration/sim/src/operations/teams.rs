//! The clients of the scenario, and their credentials.

use std::{
    fs,
    sync::{Arc, atomic::AtomicUsize},
    time::Duration,
};

use anyhow::{Context, Result};
use quorate::Client;
use quorate_integration::{ensemble::Ensemble, eventually::SOON};

use crate::members::{Members, OPERATOR};

/// The team whose permissions and tokens the operator changes. A team's name is also that of its token, and of the file with the token.
pub(super) const WEB: &str = "web";
/// The team that always has access.
pub(super) const OTHER: &str = "other";

/// One client for each team, and one for the operator.
#[derive(Clone)]
pub(super) struct Teams {
    pub(super) web: Client,
    pub(super) other: Client,
    /// The superuser, whose reads show the true state of the tree.
    pub(super) operator: Client,
    pub(super) session_timeout: Duration,
    /// How long a client pauses between requests.
    pub(super) rest: Duration,
    /// The number of reasons for which the web team's health check fails.
    pub(super) failed_checks: Arc<AtomicUsize>,
}

impl Teams {
    /// Issues the tokens and connects the clients.
    pub(super) async fn connect(members: &Members) -> Result<Self> {
        let admin = members.admin(members.wanted())?.timeout(SOON);
        for team in [WEB, OTHER] {
            fs::write(team, admin.issue_token(team).await.context("failed to issue a token")?)?;
        }
        let session_timeout = members.tick() * 6;
        let builder = || Client::builder(members.endpoints()).session_timeout(session_timeout).request_timeout(SOON);
        let (web, other, operator) = tokio::try_join!(
            biased;
            builder().token_file(WEB).connect(),
            builder().token_file(OTHER).connect(),
            builder().auth("digest", OPERATOR).connect(),
        )?;
        Ok(Self { web, other, operator, session_timeout, rest: members.rest(), failed_checks: Arc::default() })
    }

    pub(super) fn both(&self) -> [(&'static str, &Client); 2] {
        [(WEB, &self.web), (OTHER, &self.other)]
    }

    /// The time within which a client must notice a change. A live session has seen it after one timeout, unless it had to move first.
    pub(super) fn notice_bound(&self) -> Duration {
        self.session_timeout * 3
    }
}
