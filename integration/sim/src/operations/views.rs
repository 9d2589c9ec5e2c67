//! The web team's local copies of the tree, and the client of the other team that changes what they show.

use std::{collections::BTreeMap, fmt::Debug, fs, net::SocketAddr, time::Duration};

use anyhow::{Context, Result, ensure};
use futures_util::{Stream, StreamExt};
use quorate::{Client, Permissions};
use quorate_integration::{admin, ensemble::Ensemble};
use quorate_recipes::{
    Cache, Config, Counter, Discovery, Election, Instance, Registration, Registry, ServiceView, SharedValue,
    config::{Committed, History},
    discovery::InstanceBuilder,
    election::LeaderEvent,
};
use tokio::{sync::watch, time::sleep};

use super::teams::{Teams, WEB};
use crate::{fault::Listener, machine, members::Members};

pub(super) const ELECTION: &str = "/shop/leader";
const PRICES: &str = "/shop/prices";
const SETTINGS: &str = "/config/web";
const MODE: &str = "/shop/mode";
const VISITS: &str = "/shop/visits";
const SERVICE: &str = "stock";
const INSTANCES: &str = "/services/stock";

/// The last value of a stream, and whether no error has followed it.
type Latest<T> = watch::Receiver<(Option<T>, bool)>;

pub(super) struct Views {
    prices: Cache,
    settings: Config,
    instances: ServiceView,
    mode: Latest<Option<u64>>,
    visits: Latest<i64>,
    leader: Latest<Option<u64>>,
    /// The sidecar that serves the instances over HTTP. It is the observer, if there is one.
    http: SocketAddr,
    /// One instance of each team, which stays registered.
    pub(super) registrations: Vec<Registration>,
    teams: Teams,
}

impl Views {
    pub(super) async fn start(members: &Members, teams: &Teams) -> Result<Self> {
        let web = &teams.web;
        let mut registrations = Vec::new();
        for (team, client) in teams.both() {
            registrations.push(Registry::spring(client).register(instance(team)).await?);
        }
        let mode = SharedValue::json::<u64>(web, MODE)?;
        let visits = Counter::new(web, VISITS)?;
        let election = Election::builder(web, ELECTION).build()?;
        let token = |event| match event {
            LeaderEvent::Leader { token, .. } => Some(token.get()),
            _ => None,
        };
        let views = Self {
            prices: Cache::new(web, PRICES).await?,
            settings: Config::spring(web).application(WEB).await?,
            instances: Discovery::spring(web).service(SERVICE).watch().await?,
            mode: follow(move || mode.watch()),
            visits: follow(move || visits.watch()),
            leader: follow(move || election.observe().map(move |event| event.map(token))),
            http: Listener::Http.socket(*members.ids().last().expect("there is a sidecar")),
            registrations,
            teams: teams.clone(),
        };
        // The sidecar creates its view at the first request.
        _ = views.over_http().await;
        Ok(views)
    }

    /// Fails if a view that reports itself as fresh differs from the tree. With access, every view must also be fresh.
    pub(super) async fn check(&self, has_access: bool) -> Result<()> {
        let tree = &self.teams.operator;
        let compare = |view: &str, is_fresh: bool, seen: &dyn Debug, stored: &dyn Debug| {
            let seen = format!("{seen:?}");
            let stored = format!("{stored:?}");
            ensure!(seen == stored || !is_fresh, "the {view} is fresh and shows {seen}, but the tree has {stored}");
            ensure!(is_fresh || !has_access, "the {view} is stale; it shows {seen}, and the tree has {stored}");
            Ok(())
        };
        let stored = children(tree, PRICES).await?;
        let snapshot = self.prices.snapshot();
        let seen: BTreeMap<_, _> = snapshot.iter().map(|(key, data)| (key, String::from_utf8_lossy(data))).collect();
        compare("cache", self.prices.freshness().is_fresh(), &seen, &stored)?;

        let stored = children(tree, SETTINGS).await?;
        let snapshot = self.settings.snapshot();
        let seen: BTreeMap<_, _> = snapshot.keys().filter_map(|key| Some((key, snapshot.text(key)?))).collect();
        compare("configuration", self.settings.freshness().is_fresh(), &seen, &stored)?;

        let stored: Vec<String> = children(tree, INSTANCES).await?.into_keys().collect();
        compare("service view", self.instances.freshness().is_fresh(), &self.instance_ids(), &stored)?;
        let (seen, is_fresh) = self.over_http().await.unwrap_or_default();
        compare("service view over HTTP", is_fresh, &seen, &stored)?;

        // A stream counts as fresh if its last item was not an error and the client is connected.
        let is_fresh = |has_no_error| has_no_error && self.teams.web.state().is_connected();
        let stored = Some(SharedValue::json::<u64>(tree, MODE)?.get().await?);
        let (seen, has_no_error) = *self.mode.borrow();
        compare("shared value", is_fresh(has_no_error), &seen, &stored)?;

        let stored = Some(Counter::new(tree, VISITS)?.get().await?);
        let (seen, has_no_error) = *self.visits.borrow();
        compare("counter", is_fresh(has_no_error), &seen, &stored)?;

        let stored = Some(Election::builder(tree, ELECTION).build()?.leader().await?.map(|leader| leader.token.get()));
        let (seen, has_no_error) = *self.leader.borrow();
        compare("observer of the election", is_fresh(has_no_error), &seen, &stored)
    }

    /// Stores a price and a setting. If a recovered ensemble has none, their views keep the last values and stay stale.
    pub(super) async fn ensure_data(&self) -> Result<()> {
        for parent in [PRICES, SETTINGS] {
            self.teams.operator.set(&format!("{parent}/kept"), "1").or_create().await?;
        }
        Ok(())
    }

    /// Returns only if a service view loses an instance that stays registered.
    pub(super) async fn watch_instances(&self) -> Result<()> {
        loop {
            let over_http = self.over_http().await.ok().map(|(ids, _)| ("service view over HTTP", ids));
            for (view, ids) in over_http.into_iter().chain([("service view", self.instance_ids())]) {
                for instance in self.registrations.iter().map(Registration::instance) {
                    let id = instance.id();
                    ensure!(ids.iter().any(|seen| seen == id), "the {view} lost the instance {id}; it shows {ids:?}");
                }
            }
            sleep(Duration::from_millis(250)).await;
        }
    }

    fn instance_ids(&self) -> Vec<String> {
        let mut ids: Vec<String> = self.instances.instances().iter().map(|one| one.id().to_owned()).collect();
        ids.sort();
        ids
    }

    /// Returns the ids of the instances, and whether the response is fresh.
    async fn over_http(&self) -> Result<(Vec<String>, bool)> {
        let path = format!("/api/v1/instances?at={SERVICE}");
        let token = fs::read_to_string(WEB)?;
        let (_, response) = admin::call(self.http, &path, Some(&token), None).await?;
        let instances = response["instances"].as_array().context("the request failed")?;
        let ids = instances.iter().filter_map(|instance| instance["id"].as_str().map(String::from));
        Ok((ids.collect(), response["stale_ms"] == 0))
    }
}

/// Keeps changing the nodes behind the views. It spreads the changes over many nodes, so that a later event rarely hides a missed one.
pub(super) async fn change_nodes(client: Client, rest: Duration) -> Result<()> {
    let mode = SharedValue::json::<u64>(&client, MODE)?;
    let visits = Counter::new(&client, VISITS)?;
    loop {
        let mut random = machine::random();
        let parent = if random.bool() { PRICES } else { SETTINGS };
        let value = random.u64(..1_000);
        let path = format!("{parent}/key{}", random.u8(..6));
        // Errors are expected while the ensemble is unavailable.
        match random.u8(..8) {
            0 => _ = mode.set(&value).await,
            1 => _ = visits.increment().await,
            2 => _ = client.delete(&path).await,
            3 if parent == SETTINGS => edit_setting(&client, &path[parent.len() + 1..], value).await?,
            _ => _ = client.set(&path, value.to_string()).or_create().await,
        }
        sleep(rest / 2).await;
    }
}

/// Fails if an edit that reports no warning is missing from the history.
async fn edit_setting(client: &Client, key: &str, value: u64) -> Result<()> {
    let Ok(config) = Config::spring(client).application(WEB).viewer().await else { return Ok(()) };
    if let Ok(Committed { revision, changes, warning: None, .. }) = config.edit().set(key, value).apply().await
        && !changes.is_empty()
        && let Ok(entries) = History::new(client, "/config", WEB).entries().await
    {
        let is_recorded = entries.iter().any(|entry| entry.revision == revision && entry.author.is_some());
        ensure!(is_recorded, "the history lacks the edit {revision}: {entries:?}");
    }
    Ok(())
}

/// Keeps replacing one instance with another.
pub(super) async fn replace_instances(client: Client, rest: Duration) -> Result<()> {
    loop {
        let id = format!("temporary-{}", machine::random().u32(..));
        let _registration = Registry::spring(&client).register(instance(&id)).await;
        sleep(rest * 4).await;
    }
}

fn instance(id: &str) -> InstanceBuilder {
    Instance::builder(SERVICE).id(id).address("127.0.0.1").port(9999)
}

/// Reads a stream in the background, and opens it again if it finishes.
fn follow<T, S>(open: impl Fn() -> S + Send + 'static) -> Latest<T>
where
    T: Send + Sync + 'static,
    S: Stream<Item = quorate_recipes::Result<T>> + Send + Unpin + 'static,
{
    let (sender, latest) = watch::channel((None, false));
    tokio::spawn(async move {
        loop {
            let mut stream = open();
            while let Some(item) = stream.next().await {
                sender.send_modify(|latest| match item {
                    Ok(value) => *latest = (Some(value), true),
                    Err(_) => latest.1 = false,
                });
            }
            sleep(Duration::from_millis(500)).await;
        }
    });
    latest
}

/// Reads the names and the data of a node's children. Like the views, it omits those whose own ACL hides them from the web team.
async fn children(client: &Client, parent: &str) -> Result<BTreeMap<String, String>> {
    let mut nodes = BTreeMap::new();
    if client.exists(parent).linearizable().await?.is_some() {
        for name in client.children(parent).await?.names {
            let path = format!("{parent}/{name}");
            let acl = client.get_acl(&path).await?.acl;
            if acl.iter().any(|entry| entry.scheme == "world" && entry.permissions.contains(Permissions::READ)) {
                nodes.insert(name, String::from_utf8(client.get(&path).await?.data.to_vec())?);
            }
        }
    }
    Ok(nodes)
}
