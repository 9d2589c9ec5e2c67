//! Watches catch up when a withdrawn permission returns.

use quorate::Admin;
use quorate_sidecar::testing::TestEnsemble;
use quorate_wire::{
    AddWatchMode,
    EventType::{self, NodeChildrenChanged, NodeCreated, NodeDataChanged, NodeDeleted},
    Request, SetAcl, SetWatches,
};

use super::client::{Client, auth, delete, exists, get, get_data, member, open_acl, set};

struct Setup {
    ensemble: TestEnsemble,
    admin: Admin,
    watcher: Client,
    writer: Client,
}

impl Setup {
    async fn start() -> Self {
        let ensemble = member().await;
        let admin = Admin::new(ensemble.endpoints()).unwrap();
        let watcher = Client::open(&ensemble.zookeeper_endpoint(1)).await;
        let mut writer = Client::open(&ensemble.zookeeper_endpoint(1)).await;
        let token = admin.issue_token("writer").await.unwrap();
        writer.ask(auth("token", token.leak())).await.unwrap();
        for path in ["/a", "/a/changed", "/a/deleted", "/a/same"] {
            writer.create_empty(path).await;
        }
        Self { ensemble, admin, watcher, writer }
    }

    /// Lets the watcher read only below `path`.
    async fn grant(&self, path: &str) {
        let policy = format!(
            "mode = 'on'\n[writer]\nwho = ['token:writer']\nwrite = ['/']\n\
             [local]\nwho = ['local']\nensemble = ['access']\nread = ['{path}']\n"
        );
        self.admin.set_access(&policy, None).await.unwrap();
    }

    async fn allow_reading(&mut self, path: &str, may_read: bool) {
        let mut acl = open_acl();
        acl[0].permissions &= !i32::from(!may_read);
        self.writer.ask(Request::SetAcl(SetAcl { path: path.into(), acl, version: -1 })).await.unwrap();
    }

    /// Checks the events so far, in the order of their paths.
    async fn assert_events(&mut self, expected: &[(EventType, &str)]) {
        self.watcher.ask(Request::Sync { path: None }).await.unwrap();
        let mut events = self.watcher.take_events();
        events.sort_by(|a, b| a.1.cmp(&b.1));
        assert_eq!(events.iter().map(|(kind, path)| (*kind, path.as_str())).collect::<Vec<_>>(), expected);
    }

    async fn reconnect(&mut self, relative_zxid: i64, path: &'static str) {
        let resumption = self.watcher.resumption();
        self.watcher = Client::connect(&self.ensemble.zookeeper_endpoint(1), &resumption).await.unwrap();
        let watches = SetWatches { relative_zxid, data: vec![path.into()], ..SetWatches::default() };
        self.watcher.ask(Request::SetWatches(watches)).await.unwrap();
    }
}

#[quorate_testkit::test]
async fn one_shot_watches_fire_for_what_they_missed_when_the_policy_permits_it() {
    let mut setup = Setup::start().await;
    for path in ["/a/changed", "/a/deleted", "/a/same", "/a/new", "/a/transient"] {
        _ = setup.watcher.ask(exists(path, true)).await;
    }
    setup.watcher.ask(Request::GetChildren(get("/a", true))).await.unwrap();

    setup.grant("/typo").await;
    setup.writer.create_empty("/a/new").await;
    setup.writer.create_empty("/a/transient").await;
    for write in [set("/a/changed", "x", -1), delete("/a/deleted", -1), delete("/a/transient", -1)] {
        setup.writer.ask(write).await.unwrap();
    }
    setup.assert_events(&[]).await;
    setup.grant("/a").await;

    let missed = [
        (NodeChildrenChanged, "/a"),
        (NodeDataChanged, "/a/changed"),
        (NodeDeleted, "/a/deleted"),
        (NodeCreated, "/a/new"),
    ];
    setup.assert_events(&missed).await;
    setup.writer.ask(set("/a/same", "x", -1)).await.unwrap();
    setup.writer.ask(set("/a/changed", "y", -1)).await.unwrap();
    setup.writer.create_empty("/a/transient").await;
    setup.assert_events(&[(NodeDataChanged, "/a/same"), (NodeCreated, "/a/transient")]).await;
}

#[quorate_testkit::test]
async fn watches_catch_up_when_an_acl_permits_it_or_is_deleted_with_its_node() {
    let mut setup = Setup::start().await;
    for path in ["/a/changed", "/a/deleted"] {
        setup.watcher.ask(get_data(path, true)).await.unwrap();
    }
    setup.watcher.ask(Request::AddWatch { path: "/a/same".into(), mode: AddWatchMode::Recursive }).await.unwrap();
    for path in ["/a/changed", "/a/deleted", "/a/same"] {
        setup.allow_reading(path, false).await;
        setup.writer.ask(set(path, "x", -1)).await.unwrap();
    }
    setup.assert_events(&[]).await;

    setup.allow_reading("/a/changed", true).await;
    setup.writer.ask(delete("/a/deleted", -1)).await.unwrap();
    setup.allow_reading("/a/same", true).await;

    let missed = [(NodeDataChanged, "/a/changed"), (NodeDeleted, "/a/deleted"), (NodeDataChanged, "/a/same")];
    setup.assert_events(&missed).await;
}

#[quorate_testkit::test]
async fn a_missed_event_survives_a_reconnect_before_or_after_the_permission_returns() {
    for is_granted_first in [false, true] {
        let mut setup = Setup::start().await;
        setup.watcher.ask(get_data("/a/changed", true)).await.unwrap();
        setup.grant("/typo").await;
        setup.writer.ask(set("/a/changed", "x", -1)).await.unwrap();
        setup.assert_events(&[]).await;
        let seen = setup.watcher.zxid;

        if is_granted_first {
            setup.grant("/a").await;
        }
        setup.reconnect(seen, "/a/changed").await;
        if !is_granted_first {
            setup.assert_events(&[]).await;
            setup.grant("/a").await;
        }

        setup.assert_events(&[(NodeDataChanged, "/a/changed")]).await;
    }
}

#[quorate_testkit::test]
async fn a_persistent_watch_is_disconnected_only_when_the_policy_permits_it_again() {
    let mut setup = Setup::start().await;
    setup.watcher.ask(Request::AddWatch { path: "/a".into(), mode: AddWatchMode::Recursive }).await.unwrap();
    for path in ["/a", "/", "/typo", "/other"] {
        setup.grant(path).await;
        setup.assert_events(&[]).await;
    }

    setup.grant("/a").await;

    setup.watcher.ended().await;
    let resumed = Client::connect(&setup.ensemble.zookeeper_endpoint(1), &setup.watcher.resumption()).await;
    assert_eq!(resumed.unwrap().granted.session_id, setup.watcher.granted.session_id);
}

#[quorate_testkit::test]
async fn a_client_with_very_many_watches_is_disconnected_only_by_a_change_that_affects_it() {
    let mut setup = Setup::start().await;
    let exist = (0..66_000).map(|n| format!("/a/{n:x}").into()).collect();
    setup.watcher.ask(Request::SetWatches(SetWatches { exist, ..SetWatches::default() })).await.unwrap();
    setup.grant("/").await;
    setup.admin.issue_token("another").await.unwrap();
    setup.assert_events(&[]).await;

    setup.grant("/typo").await;

    setup.watcher.ended().await;
}

#[quorate_testkit::test]
async fn watch_that_is_restored_before_authentication_fires_after_it() {
    let mut setup = Setup::start().await;
    setup.grant("/typo").await;
    setup.reconnect(0, "/a/changed").await;

    let token = setup.admin.issue_token("writer").await.unwrap();
    setup.watcher.ask(auth("token", token.leak())).await.unwrap();
    setup.writer.ask(set("/a/changed", "x", -1)).await.unwrap();

    setup.assert_events(&[(NodeDataChanged, "/a/changed")]).await;
}
