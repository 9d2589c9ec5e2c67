//! Reads that return only what has changed since a cursor.

use std::collections::BTreeMap;

use quorate::Client;
use rand::{RngExt as _, SeedableRng as _, rngs::StdRng};
use serde_json::{Value, json};

use crate::harness::{Harness, Http, eventually};

/// A copy of a list that applies changes.
struct Follower {
    http: Http,
    query: &'static str,
    list: &'static str,
    key: &'static str,
    cursor: String,
    items: BTreeMap<String, Value>,
}

impl Follower {
    async fn start(http: Http, query: &'static str, list: &'static str, key: &'static str) -> Self {
        let mut follower = Self { http, query, list, key, cursor: String::new(), items: BTreeMap::new() };
        assert!(follower.read().await["removed"].is_null());
        follower
    }

    async fn read(&mut self) -> Value {
        let body = self.http.get(&format!("/api/v1/{}&since={}", self.query, self.cursor)).await.ok();
        match body["removed"].as_array() {
            Some(removed) => removed.iter().for_each(|key| drop(self.items.remove(key.as_str().unwrap()))),
            None => self.items.clear(),
        }
        let items = body[self.list].as_array().unwrap().iter();
        self.items.extend(items.map(|item| (item[self.key].as_str().unwrap().to_owned(), item.clone())));
        self.cursor = body["cursor"].as_str().unwrap().to_owned();
        body
    }

    /// Reads only changes, until they are those of the whole list.
    async fn assert_equal_to_the_list(&mut self) {
        loop {
            let changes = self.read().await;
            assert!(changes["removed"].is_array(), "{changes}");
            let whole = self.http.get(&format!("/api/v1/{}", self.query)).await.ok();
            if whole["index"] == changes["index"] {
                return assert_eq!(json!(Vec::from_iter(self.items.values())), whole[self.list]);
            }
        }
    }
}

async fn set_instance(client: &Client, id: usize, zone: &str, is_enabled: bool) {
    let payload = json!({"@class": "org.springframework.cloud.zookeeper.discovery.ZookeeperInstance", "metadata": {"zone": zone}});
    let data = json!({"address": "10.0.0.1", "port": 80, "enabled": is_enabled, "payload": payload});
    client.set(&format!("/services/orders/{id}"), data.to_string()).or_create().await.unwrap();
}

#[quorate_testkit::test]
async fn applying_the_changes_gives_the_whole_list() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let mut followers = [
        Follower::start(h.http(1), "instances?at=orders&zone=a", "instances", "id").await,
        Follower::start(h.http(1), "instances?at=orders&all=true", "instances", "id").await,
        Follower::start(h.http(1), "config?at=orders", "settings", "key").await,
    ];
    let mut random = StdRng::seed_from_u64(1);
    let mut longest = [0; 3];

    for _ in 0..60 {
        let id = random.random_range(0..5);
        let setting = format!("/config/{}/k{id}", ["orders", "application"][random.random_range(0..2)]);
        if random.random_bool(0.3) {
            // Either may be missing.
            _ = client.delete(&format!("/services/orders/{id}")).await;
            _ = client.delete(&setting).await;
        } else {
            set_instance(&client, id, ["a", "b"][random.random_range(0..2)], random.random_bool(0.8)).await;
            client.set(&setting, ["x", "y", "${k0}", "${k1}"][random.random_range(0..4)]).or_create().await.unwrap();
        }
        for (follower, longest) in followers.iter_mut().zip(&mut longest) {
            follower.assert_equal_to_the_list().await;
            *longest = follower.items.len().max(*longest);
        }
    }

    assert!(longest.iter().all(|&length| length > 1), "{longest:?}");
}

#[quorate_testkit::test]
async fn one_change_is_sent_alone_unless_the_cursor_is_too_old_or_foreign() {
    let h = Harness::start(1).await;
    let client = h.client().await;
    let http = h.http(1);
    let mut follower = Follower::start(http.clone(), "instances?at=orders", "instances", "id").await;
    let has = async |count: usize| {
        let is_listed =
            async || http.get("/api/v1/instances?at=orders").await.ok()["instances"].get(count - 1).map(drop);
        eventually("the instances", is_listed).await;
    };

    futures_util::future::join_all((0..200).map(|id| set_instance(&client, id, "a", true))).await;
    has(200).await;
    assert!(follower.read().await["removed"].is_null());

    set_instance(&client, 200, "a", true).await;
    has(201).await;
    let change = follower.read().await;
    assert_eq!((change["instances"].as_array().unwrap().len(), &change["removed"]), (1, &json!([])));

    let other = http.get(&format!("/api/v1/instances?at=other&since={}", follower.cursor)).await.ok();
    assert!(other["removed"].is_null());
}
