//! What a test needs to know about the service that it has started.

use std::{collections::BTreeMap, net::SocketAddr};

use quorate::Client;
use quorate_recipes::app::Running;

use crate::{Config, server::Server, service::Unheld, settings::check::Names};

/// A service that is listening, and may not be ready yet.
pub(super) struct Started {
    pub(super) address: SocketAddr,
    pub(super) management: SocketAddr,
    pub(super) client: Client,
    pub(super) config: Config,
    pub(super) app: Running,
    pub(super) names: Names,
    pub(super) roles: Vec<Unheld>,
    /// The path of each job, by name.
    pub(super) jobs: BTreeMap<String, String>,
}

impl Started {
    pub(super) fn new(server: &Server, app: &Running, management: SocketAddr) -> Self {
        let parts = &server.parts;
        let address = server.listener.as_ref().map_or(Ok(management), |listener| listener.local_addr());
        let paths = parts.paths.iter();
        let jobs =
            paths.filter_map(|(path, prefix)| Some((prefix.strip_prefix("quorate.jobs.")?.into(), path.clone())));
        Self {
            address: address.expect("the server has already read its address"),
            management,
            client: parts.boot.client().clone(),
            config: parts.boot.config().clone(),
            app: app.clone(),
            names: parts.boot.names(),
            roles: parts.roles.clone(),
            jobs: jobs.collect(),
        }
    }
}
