//! A service that starts while all members are down.

use std::{future::ready, net::SocketAddr, path::Path, time::Duration};

use axum::{Router, routing::get};
use quorate::Client;
use quorate_recipes::{App, CancellationToken, Config, Discovery, Instance, Registry, discovery::RoundRobin};
use quorate_testkit::wait::eventually;
use serde_json::json;
use tokio::{net::TcpListener, task::JoinHandle};

use super::{PATIENCE, client, ensemble, next, put, soon, unconnected};
use crate::logs;

struct Service {
    address: SocketAddr,
    stop: CancellationToken,
    task: JoinHandle<()>,
}

impl Service {
    async fn start(client: Client, name: &str, router: Router) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let stop = CancellationToken::new();
        let app = App::new(&client, Instance::builder(name).http(address)).drain_for(Duration::ZERO).stop_on(&stop);
        let run = app.run(|app| axum::serve(listener, router).with_graceful_shutdown(app.stopping()));
        Self { address, stop, task: tokio::spawn(async { run.await.unwrap() }) }
    }

    /// Responds with a setting, the response of `stock`, and whether the settings and the view of `stock` are fresh.
    async fn shop(client: Client, cache: &Path) -> Self {
        let config = Config::spring(&client).application("shop").cache_in(cache).await.unwrap();
        let stock = Discovery::spring(&client).service("stock").cache_in(cache).watch().await.unwrap();
        let calls = reqwest_middleware::ClientBuilder::new(http()).with(stock.balancer(RoundRobin).http()).build();
        let handler = move || async move {
            let count = calls.get("http://stock/").send().await.unwrap().text().await.unwrap();
            let fresh = [config.freshness(), stock.freshness()].map(|freshness| freshness.is_fresh());
            format!("{} {count} {fresh:?}", config.get::<String>("greeting").unwrap())
        };
        Self::start(client, "shop", Router::new().route("/", get(handler))).await
    }

    async fn call(&self) -> String {
        http().get(format!("http://{}/", self.address)).send().await.unwrap().text().await.unwrap()
    }

    async fn stop(self) {
        self.stop.cancel();
        soon("a shutdown", self.task).await.unwrap();
    }
}

fn http() -> reqwest::Client {
    reqwest::Client::builder().no_proxy().build().unwrap()
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn a_restarted_service_serves_from_its_cache_until_the_members_return() {
    let mut ensemble = ensemble(3).await;
    let operator = client(&ensemble).await;
    let cache = tempfile::tempdir().unwrap();
    put(&operator, "/config/shop/greeting", "hello").await;
    let stock = Service::start(unconnected(&ensemble), "stock", Router::new().route("/", get(|| ready("7")))).await;
    Discovery::spring(&operator).service("stock").watch().await.unwrap().wait_for(1, PATIENCE).await.unwrap();
    let shop = Service::shop(client(&ensemble).await, cache.path()).await;
    assert_eq!(shop.call().await, "hello 7 [true, true]");
    shop.stop().await;
    drop(operator);

    let members: Vec<_> = ensemble.members().collect();
    members.iter().for_each(|member| ensemble.kill(*member));
    let shop = soon("a start without members", Service::shop(unconnected(&ensemble), cache.path())).await;
    assert_eq!(shop.call().await, "hello 7 [false, false]");

    for member in members {
        ensemble.restart(member).await.unwrap();
    }
    ensemble.ready().await.unwrap();
    let operator = client(&ensemble).await;
    put(&operator, "/config/shop/greeting", "welcome").await;
    let changed = async {
        while shop.call().await != "welcome 7 [true, true]" {
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    soon("the changed value", changed).await;
    Discovery::spring(&operator).service("shop").watch().await.unwrap().wait_for(1, PATIENCE).await.unwrap();
    tokio::join!(shop.stop(), stock.stop());
}

#[quorate_testkit::test]
async fn optional_settings_and_views_start_without_members_and_catch_up() {
    logs::capture();
    let mut ensemble = ensemble(1).await;
    let operator = client(&ensemble).await;
    let cache = tempfile::tempdir().unwrap();
    let settings = |client: &Client, name: &str| {
        Config::spring(client).application(name).defaults(json!({"limit": 1})).cache_in(cache.path()).optional()
    };
    let files = || {
        let paths = cache.path().read_dir().unwrap().map(|file| file.unwrap().path());
        paths.filter(|path| path.extension().is_some_and(|extension| extension == "cache")).count()
    };
    put(&operator, "/config/application/limit", 2).await;
    assert_eq!(settings(&operator, "cached").await.unwrap().get::<u32>("limit").unwrap(), 2);
    eventually("the first cache file", async || files() == 1).await;
    drop(operator);
    ensemble.kill(1);

    let offline = unconnected(&ensemble);
    let config = settings(&offline, "uncached").await.unwrap();
    let view = Discovery::spring(&offline).service("uncached").cache_in(cache.path()).optional().watch().await.unwrap();
    let limit = config.live::<u32>("limit").await.unwrap();
    let mut limits = limit.changes();

    assert_eq!((*limit.load(), view.instances().len()), (1, 0));
    assert!(!config.freshness().is_fresh() && !view.freshness().is_fresh());
    assert_eq!(logs::count(&["starting without its data", "/uncached"]), 2);
    assert_eq!(settings(&offline, "cached").await.unwrap().get::<u32>("limit").unwrap(), 2);
    // These settings never reach the ensemble, so they must leave no file.
    drop(settings(&offline, "dropped").await.unwrap());
    assert_eq!(files(), 1);

    ensemble.restart(1).await.unwrap();
    assert_eq!(*next(&mut limits).await, 2);
    let instance = Instance::builder("uncached").address("127.0.0.1").port(9999);
    let _registration = Registry::spring(&offline).register(instance).await.unwrap();
    view.wait_for(1, PATIENCE).await.unwrap();
    eventually("fresh data", async || config.freshness().is_fresh() && view.freshness().is_fresh()).await;
    eventually("two more cache files", async || files() == 3).await;
}
