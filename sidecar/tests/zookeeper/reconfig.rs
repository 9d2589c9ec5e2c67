//! Membership changes through ZooKeeper's `reconfig` operation.

use std::fs;

use quorate::Admin;
use quorate_sidecar::{Address, Audited, Running, Settings, Sidecar, Voters, testing::free_port};
use quorate_tree::MemberId;
use quorate_wire::{ConnectRequest, ErrorCode, EventType, Reconfig, Request, Response, SetAcl, XID_PING};
use tempfile::TempDir;
use tokio::time::timeout;

use super::client::{Client, Message, PATIENCE, auth, create, eventually, get_data, new_session, open_acl};

const CONFIG: &str = "/zookeeper/config";

struct Member {
    id: u8,
    running: Running,
    dir: TempDir,
}

impl Member {
    /// Starts a single-member ensemble.
    async fn first() -> Self {
        let first = Self::start(1, None).await;
        first.running.initialize().await.unwrap();
        first.ready().await;
        first
    }

    /// Starts a member that waits to be added.
    async fn joiner(&self, id: u8) -> Self {
        let joiner = Self::start(id, Some(Address::loopback(self.running.addresses().peer.port()))).await;
        eventually("the joiner is listed", async || self.is_wanted(id).await.is_some()).await;
        joiner
    }

    async fn start(id: u8, join: Option<Address>) -> Self {
        let dir = TempDir::new().unwrap();
        let peer = Address::loopback(free_port());
        let voters: Voters = join.is_none().then(|| (MemberId(id), peer.clone())).into_iter().collect();
        let mut settings = Settings::new(MemberId(id), dir.path().join("data"), voters);
        settings.ensemble.peer_addr = peer;
        settings.ensemble.join = join.into_iter().collect();
        settings.listeners.client_addr = Some(Address::loopback(0));
        settings.listeners.admin_addr = None;
        settings.zookeeper.address = Some(Address::loopback(0));
        settings.zookeeper.reconfig = true;
        // The digest of `root:root`.
        settings.auth.super_digest = "root:qiTlqPLK7XM2ht3HMn02qRpkKIE=".parse().ok();
        settings.audit.what = Some(Audited::Access);
        settings.audit.file = Some(dir.path().join("audit"));
        Self { id, running: Sidecar::start(settings).await.unwrap(), dir }
    }

    async fn ready(&self) {
        timeout(PATIENCE, self.running.ready()).await.expect("the member becomes ready");
    }

    fn admin(&self) -> Admin {
        Admin::new(self.running.addresses().client.unwrap().to_string()).unwrap()
    }

    async fn is_wanted(&self, id: u8) -> Option<bool> {
        let seats = self.admin().members().await.unwrap().seats;
        seats.iter().find(|seat| seat.id == u32::from(id)).map(|seat| seat.wanted)
    }

    fn zookeeper_address(&self) -> String {
        self.running.addresses().zookeeper.unwrap().to_string()
    }

    fn line(&self) -> String {
        format!("server.{}={}:1;{}", self.id, self.running.addresses().peer, self.zookeeper_address())
    }

    async fn root(&self) -> Client {
        let mut client = Client::open(&self.zookeeper_address()).await;
        client.ask(auth("digest", "root:root")).await.unwrap();
        client
    }
}

fn reconfig<'a>(joining: &'a str, leaving: &'a str, from: i64) -> Request<'a> {
    let [joining, leaving] = [joining, leaving].map(|list| (!list.is_empty()).then(|| list.into()));
    Request::Reconfig(Reconfig { joining, leaving, new_members: None, current_config_id: from })
}

/// Parses the member IDs and the version from the data of `/zookeeper/config`.
#[track_caller]
fn listed(answer: Result<Response, ErrorCode>) -> (Vec<u8>, i64) {
    let Ok(Response::Data { data: Some(data), .. }) = answer else { panic!("{answer:?}") };
    let text = std::str::from_utf8(&data).unwrap();
    let ids = text.lines().filter_map(|line| line.strip_prefix("server.")?.split_once('=')?.0.parse().ok());
    (ids.collect(), text.split_once("version=").map_or(0, |(_, hex)| i64::from_str_radix(hex, 16).unwrap()))
}

#[quorate_testkit::test]
async fn member_that_was_just_removed_can_be_added_again() {
    let first = Member::first().await;
    let (second, third) = tokio::join!(first.joiner(2), first.joiner(3));
    let both = format!("{},{}", second.line(), third.line());
    assert_eq!(listed(first.root().await.ask(reconfig(&both, "", -1)).await).0, [1, 2, 3]);
    second.ready().await;
    let mut client = second.root().await;

    // The first member is the leader.
    for removed in [&third, &first] {
        assert_eq!(listed(client.ask(reconfig("", &removed.id.to_string(), -1)).await).0.len(), 2);
        assert_eq!(second.is_wanted(removed.id).await, None);
        assert_eq!(second.admin().status().await.unwrap().members.len(), 2);

        assert_eq!(listed(client.ask(reconfig(&removed.line(), "", -1)).await).0, [1, 2, 3]);
        removed.ready().await;
    }
}

#[quorate_testkit::test]
async fn pipelined_requests_see_earlier_reconfigs_but_not_later_ones() {
    let first = Member::first().await;
    let (second, third) = tokio::join!(first.joiner(2), first.joiner(3));
    let mut client = first.root().await;
    let two = second.line();
    let three = third.line();

    let add_two = reconfig(&two, "", 0);
    let add_three = reconfig(&three, "", -1);
    client.send_all(&[get_data(CONFIG, true), add_two, get_data(CONFIG, false), add_three]).await;
    // More requests than the server queues behind a reconfig.
    client.send_all(&vec![get_data(CONFIG, false); 1500]).await;

    assert_eq!(listed(client.reply().await), (vec![], 0));
    let with_two = listed(client.reply().await);
    assert_eq!(with_two.0, [1, 2]);
    assert_eq!(client.take_events(), [(EventType::NodeDataChanged, CONFIG.into())]);
    assert_eq!(listed(client.reply().await).0, [1, 2]);
    for _ in 0..=1500 {
        assert_eq!(listed(client.reply().await).0, [1, 2, 3]);
    }
    assert_eq!(client.ask(reconfig("", "3", with_two.1)).await, Err(ErrorCode::BAD_VERSION));

    // A member that removes itself still replies, with a version that is valid for the next change.
    let (left, version) = listed(client.ask(reconfig("", "1", -1)).await);
    assert_eq!(left, [2, 3]);
    eventually("member 1 is removed", async || {
        second.is_wanted(1).await.is_none() && second.is_wanted(2).await.is_some()
    })
    .await;
    second.ready().await;
    let alone = Reconfig { joining: None, leaving: None, new_members: Some(two.into()), current_config_id: version };
    assert_eq!(listed(second.root().await.ask(Request::Reconfig(alone)).await), (vec![], 0));
}

#[quorate_testkit::test]
async fn stalled_reconfig_blocks_all_requests_but_pings_and_can_be_reverted() {
    let first = Member::first().await;
    let _second = first.joiner(2).await;
    let mut waits = first.root().await;
    let mut other = first.root().await;
    let wrong_port = format!("2=127.0.0.1:{}:1", free_port());

    waits.send_all(&[reconfig(&wrong_port, "", -1), create("/behind", "", 0)]).await;
    eventually("the addition is requested", async || first.is_wanted(2).await == Some(true)).await;

    waits.send(&Request::Ping).await;
    assert!(matches!(waits.hear().await, Some(Message::Reply { xid: XID_PING, .. })));
    assert_eq!(other.ask(reconfig("", "9", -1)).await, Err(ErrorCode::RECONFIG_IN_PROGRESS));
    assert_eq!(other.stat("/behind").await, Err(ErrorCode::NO_NODE));
    other.ask(reconfig("", "2", -1)).await.unwrap();
    assert_eq!(waits.reply().await, Err(ErrorCode::BAD_VERSION));
    waits.reply().await.unwrap();
}

#[quorate_testkit::test]
async fn invalid_reconfig_is_rejected_and_changes_nothing() {
    let first = Member::first().await;
    let mut client = first.root().await;
    let too_many: String = (2..=8).map(|id| format!("{id}=127.0.0.1:{id}:1,")).collect();

    for joining in [
        "",
        "2",
        "2=",
        "2=127.0.0.1:2",
        "2=127.0.0.1:2:2",
        "2=127.0.0.1:2:3;x",
        "2=[::1:2:3",
        "2=0.0.0.0:2:3",
        "2=127.0.0.1:2:3:observer",
        "2=127.0.0.1:2:3|[::1]:2:3",
        "2=127.0.0.1:2:3,2=127.0.0.1:4:5",
        "0=127.0.0.1:2:3",
        "255=127.0.0.1:2:3",
        "258=127.0.0.1:2:3",
        "group.1=1:2",
        &first.line().replace("server.1", "2"),
        &too_many,
        &"é".repeat(100_000),
    ] {
        assert_eq!(client.ask(reconfig(joining, "", -1)).await, Err(ErrorCode::BAD_ARGUMENTS), "{joining:.80}");
    }
    for leaving in ["1", "one"] {
        assert_eq!(client.ask(reconfig("", leaving, -1)).await, Err(ErrorCode::BAD_ARGUMENTS), "{leaving}");
    }
    let not_started = format!("2=127.0.0.1:{}:1", free_port());
    assert_eq!(client.ask(reconfig(&not_started, "", -1)).await, Err(ErrorCode::NEW_CONFIG_NO_QUORUM));
    assert_eq!(first.admin().members().await.unwrap().version, 0);
}

#[quorate_testkit::test]
#[ignore = "second tier: long"]
async fn reconfig_is_rejected_if_quorum_would_depend_on_a_failed_member() {
    let first = Member::first().await;
    let (second, third) = tokio::join!(first.joiner(2), first.joiner(3));
    let mut client = first.root().await;
    client.ask(reconfig(&[second.line(), third.line()].join(","), "", -1)).await.unwrap();

    third.running.shutdown_with_all().await;
    let is_missed =
        async || first.admin().status().await.unwrap().members.iter().any(|m| m.id == 3 && m.up == Some(false));
    eventually("the member is reported down", is_missed).await;
    assert_eq!(client.ask(reconfig("", "2", -1)).await, Err(ErrorCode::NEW_CONFIG_NO_QUORUM));
    // A removal that was requested over gRPC stays pending, and `reconfig` does not complete it as a side effect.
    let admin = first.admin().user("root:root".as_bytes());
    let seats = admin.members().await.unwrap();
    let pending = admin.change_members(seats.current_voters().filter(|(id, _)| *id != 2), seats.version).await.unwrap();
    assert_eq!(client.ask(reconfig("", "3", -1)).await, Err(ErrorCode::RECONFIG_IN_PROGRESS));
    admin.change_members(seats.current_voters(), pending).await.unwrap();
    assert_eq!(listed(client.ask(reconfig("", "3", -1)).await).0, [1, 2]);

    second.running.shutdown_with_all().await;
    let reader = ConnectRequest { read_only: Some(true), ..new_session() };
    eventually("a read-only session is rejected", async || {
        let Some(mut reader) = Client::connect(&first.zookeeper_address(), &reader).await else { return false };
        reader.ask(reconfig("", "2", -1)).await == Err(ErrorCode::NOT_READ_ONLY)
    })
    .await;
}

#[quorate_testkit::test]
async fn reconfig_needs_permission_from_both_acl_and_access_policy() {
    let first = Member::first().await;
    let mut anybody = Client::open(&first.zookeeper_address()).await;
    let admin = first.admin();
    let list = |acl| Request::SetAcl(SetAcl { path: CONFIG.into(), acl, version: -1 });
    let rules = |rights| format!("mode = \"on\"\n[here]\nwho = [\"local\"]\nacl = [\"/\"]\nensemble = [{rights}]\n");

    assert_eq!(anybody.ask(reconfig("nonsense", "", 7)).await, Err(ErrorCode::NO_AUTH));
    first.root().await.ask(list(open_acl())).await.unwrap();
    assert_eq!(anybody.ask(reconfig("", "9", -1)).await, Err(ErrorCode::NO_AUTH), "there is a super user");
    admin.set_access(&rules("'access'"), None).await.unwrap();
    assert_eq!(anybody.ask(reconfig("", "9", -1)).await, Err(ErrorCode::NO_AUTH));
    admin.set_access(&rules("'access', 'members'"), None).await.unwrap();
    anybody.ask(reconfig("", "9", -1)).await.unwrap();

    // The reconfig is authorized against the ACL that the preceding write sets.
    let mut only_read = open_acl();
    only_read[0].permissions = 1;
    anybody.send_all(&[list(only_read), reconfig("", "9", -1)]).await;
    anybody.reply().await.unwrap();
    assert_eq!(anybody.reply().await, Err(ErrorCode::NO_AUTH));

    eventually("the audit log has refusals and changes", async || {
        let log = fs::read_to_string(first.dir.path().join("audit")).unwrap();
        let has = |part| log.lines().any(|line| line.contains("change_members") && line.contains(part));
        has("no_auth") && has("1=127.0.0.1:")
    })
    .await;
}
