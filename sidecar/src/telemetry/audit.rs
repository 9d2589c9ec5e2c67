//! The audit log: one JSON line per event, separate from the server log. It omits node data, passwords and hashes.
//!
//! The thread `quorate-audit` starts with the first entry and exits when the last handle is dropped. Its queue holds
//! [`ENTRIES_WAITING_MAX`] entries. Further ones are dropped and counted, so that a full disk cannot stop an ensemble.
//!
//! An administrative action is logged when it completes, as `done`, `failed`, or `unknown` if the caller stopped
//! waiting. A transaction has one line per path; a denied transaction has one line for the operation that was denied.
//!
//! `edit_settings` has each context and its changed keys in `about`, `set_instance_status` has `SERVICE/ID STATUS`,
//! `evict_lock` has the path and the fencing token, and `run_job`, `pause_job` and `resume_job` have the job's path. An
//! action that has nothing to change has no line. The line of `set_access` lists up to 100 removed and added values of
//! the policy in `changes`, such as `+ web.write /orders`.
//!
//! Without TLS and without `--audit`, only events of the access policy are written. Reads that the gateway's cache
//! answers are never written.

use std::{
    io,
    net::IpAddr,
    sync::{
        Arc, OnceLock,
        mpsc::{SyncSender, sync_channel},
    },
    thread,
    time::{Duration, SystemTime},
};

use parking_lot::Mutex;
pub(crate) use quorate_tree::caller_name as name_of;
use quorate_tree::{
    Author, Change, Command, Delete, Identity, Join, MemberId, MultiOp, Op, Refusal, Refused, SessionId, Zxid,
    not_a_write,
};
use serde::Serialize;

use super::metrics::AuditMetrics;
use crate::config::{self, Audited};

mod policy_changes;
mod writer;

use quorate_common::LogThrottle;
use writer::{Output, Writer};

const ENTRIES_WAITING_MAX: usize = 8_192;
/// The maximum number of authentication failures logged per second, so that anonymous callers cannot fill the disk.
const STRANGERS_A_SECOND: u64 = 20;
/// Limits the `about` field, whose content comes from the caller. It fits seven members with their addresses.
const ABOUT_CHARS_MAX: usize = 2_048;

/// A handle to a member's audit log. Clones share the log, and the default handle records nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Audit(Option<Arc<Log>>);

#[derive(Debug)]
struct Log {
    member: MemberId,
    what: Level,
    /// The queue to the writer thread, which starts with the first entry.
    entries: OnceLock<SyncSender<(SystemTime, Entry)>>,
    output: Mutex<Option<Output>>,
    /// Limits the rate of entries for authentication failures.
    strangers: LogThrottle,
    metrics: AuditMetrics,
}

/// Selects the events to record. Each level includes the previous ones.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Level {
    Nothing,
    /// Only access policy changes and violations, which occur only if an operator has configured a policy.
    Rules,
    Access,
    Writes,
    All,
}

/// An audit event: who attempted which operation, and the result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Entry {
    /// The authenticated identity of the caller, or `anyone`.
    who: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "display")]
    session: Option<SessionId>,
    op: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
    /// The affected session, member, token or access policy mode, or the reason why the caller was rejected.
    #[serde(skip_serializing_if = "Option::is_none")]
    about: Option<String>,
    /// The lines that a change of the access policy removed and added.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    changes: Vec<String>,
    result: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    zxid: Option<u64>,
}

/// The operator action that a write performs, according to the client that sent it.
#[derive(Debug)]
pub(crate) struct Action {
    op: &'static str,
    about: String,
}

impl Action {
    pub(crate) fn new(op: &'static str, about: &str) -> Self {
        Self { op, about: about.chars().take(ABOUT_CHARS_MAX).collect() }
    }

    pub(crate) fn is_eviction(&self) -> bool {
        self.op == "evict_lock"
    }
}

/// An administrative operation in progress. It is logged on drop, with the result `unknown` if it was cancelled.
#[derive(Debug)]
#[must_use]
pub(crate) struct AuditedOperation {
    audit: Audit,
    what: Level,
    entry: Entry,
}

impl AuditedOperation {
    /// Sets the target of the operation.
    pub(crate) fn about(&mut self, about: impl ToString) {
        let about = about.to_string();
        self.entry.about = Some(about.chars().take(ABOUT_CHARS_MAX).collect());
    }

    /// Records how the access policy has changed.
    pub(crate) fn changed(&mut self, before: &str, after: &str) {
        self.entry.changes = policy_changes::between(before, after);
    }

    /// Marks the operation as an access policy change, which is logged at every level unless auditing is off.
    pub(crate) fn changes_rules(mut self) -> Self {
        self.what = Level::Rules;
        self
    }

    /// Records whether the operation succeeded.
    pub(crate) fn end<T, E>(mut self, outcome: Result<T, E>) -> Result<T, E> {
        self.entry.result = if outcome.is_ok() { "done" } else { "failed" };
        outcome
    }
}

impl Drop for AuditedOperation {
    fn drop(&mut self) {
        self.audit.write(self.what, || self.entry.clone());
    }
}

impl Audit {
    /// Opens the audit log, unless auditing is off.
    pub(crate) fn start(
        member: MemberId,
        config: &config::Audit,
        has_tls: bool,
        metrics: AuditMetrics,
    ) -> io::Result<Self> {
        let what = match config.what {
            Some(Audited::Off) => Level::Nothing,
            Some(Audited::Access) => Level::Access,
            Some(Audited::Writes) => Level::Writes,
            Some(Audited::All) => Level::All,
            None if has_tls => Level::Access,
            None => Level::Rules,
        };
        let output = if what == Level::Nothing { None } else { Some(Output::open(config.file.as_deref())?) };
        let output = Mutex::new(output);
        let strangers = LogThrottle::new(STRANGERS_A_SECOND, Duration::from_secs(1));
        Ok(Self(Some(Arc::new(Log { member, what, entries: OnceLock::new(), output, strangers, metrics }))))
    }

    /// Checks whether [`Audit::start`] could open the file, without creating it.
    pub(crate) fn check(config: &config::Audit) -> io::Result<()> {
        let Some(path) = config.file.as_ref().filter(|_| config.what != Some(Audited::Off)) else { return Ok(()) };
        match (path.metadata(), path.parent()) {
            // Opening a pipe would wait for its reader.
            (Ok(file), _) if !file.is_file() && !file.is_dir() => Ok(()),
            (Ok(_), _) => Output::open(Some(path)).map(drop),
            (Err(_), Some(dir)) => tempfile::tempfile_in(dir.join(".")).map(drop),
            (Err(error), None) => Err(error),
        }
    }

    fn write(&self, what: Level, entry: impl FnOnce() -> Entry) {
        let Some(log) = self.0.as_ref().filter(|log| log.what >= what) else { return };
        if log.entries.get_or_init(|| log.begin()).try_send((SystemTime::now(), entry())).is_err() {
            log.metrics.dropped();
        }
    }

    /// Records an attempt to open or resume a session, or to authenticate in one.
    pub(crate) fn came(&self, op: &'static str, identities: &[Identity], session: SessionId, is_accepted: bool) {
        let result = if is_accepted { "done" } else { "refused" };
        self.write(Level::Access, || Entry::new(identities, Some(session), op, None, result));
    }

    /// Records an administrative request, and whether it was authorized.
    pub(crate) fn operated(&self, identities: &[Identity], from: Option<IpAddr>, op: &'static str, is_allowed: bool) {
        let result = if is_allowed { "done" } else { "no_auth" };
        self.write(Level::Access, || Entry { from, ..Entry::new(identities, None, op, None, result) });
    }

    /// Begins the record of an authorized administrative operation that can fail.
    pub(crate) fn begin(&self, identities: &[Identity], op: &'static str) -> AuditedOperation {
        AuditedOperation {
            audit: self.clone(),
            what: Level::Access,
            entry: Entry::new(identities, None, op, None, "unknown"),
        }
    }

    /// Records that a caller lacked the credentials that the listener requires. These entries are rate-limited.
    pub(crate) fn kept_out(&self, from: Option<IpAddr>, op: &'static str, reason: &str) {
        let Some(log) = self.0.as_ref().filter(|log| log.what >= Level::Access) else { return };
        if !log.strangers.is_due() {
            return log.metrics.dropped();
        }
        self.write(Level::Access, || Entry {
            from,
            about: Some(reason.into()),
            ..Entry::new(&[], None, op, None, "no_auth")
        });
    }

    /// Records a committed write. `ungranted` is the part that the access policy does not grant: the write was either
    /// rejected for that reason, or applied because the policy is in trial mode.
    pub(crate) fn wrote(
        &self,
        Command { author, op, .. }: &Command,
        changes: &[Change],
        refused: Option<&Refused>,
        ungranted: Option<&Refused>,
        zxid: Zxid,
    ) {
        let op = op.without_conditions();
        let is_refused = refused.is_some_and(|refused| refused.reason == Refusal::NoAuth);
        let tell = |name, path, by_rules| {
            let result = match refused {
                _ if is_refused => "no_auth",
                _ if by_rules => "not_granted",
                None => "done",
                Some(_) => "refused",
            };
            let what = match op {
                _ if by_rules => Level::Rules,
                _ if is_refused => Level::Access,
                Op::SetAcl(_) => Level::Access,
                _ => Level::Writes,
            };
            self.write(what, || Entry {
                zxid: Some(zxid.0),
                ..Entry::new(&author.identities, Some(author.session), name, path, result)
            });
        };
        let by_rules = ungranted.is_some();
        if by_rules {
            self.not_granted(is_refused);
        }
        match op {
            // These commands do not name all nodes that they write.
            Op::Join(_) | Op::Leave { .. } if !changes.is_empty() => {
                for change in changes {
                    match change {
                        Change::Created { path } => tell("create", Some(path.as_str()), by_rules),
                        Change::Deleted { path, .. } => tell("delete", Some(path.as_str()), by_rules),
                        _ => {}
                    }
                }
            }
            Op::Create(create) | Op::Join(Join { first: create, .. }) => {
                tell("create", Some(create.path.as_str()), by_rules)
            }
            Op::SetData(set) => tell("set", Some(set.path.as_str()), by_rules),
            Op::SetAcl(set) => tell("set_acl", Some(set.path.as_str()), by_rules),
            Op::Delete(Delete { path, .. }) | Op::Leave { path, .. } => tell("delete", Some(path.as_str()), by_rules),
            // Log every operation of a successful multi, but only the failing operation of a rejected one.
            Op::Multi(parts) => {
                let blamed = ungranted.or(refused).map(|refused| refused.failed_op.unwrap_or(0) as usize);
                for (nth, part) in parts.iter().enumerate().filter(|(nth, _)| refused.is_none() || blamed == Some(*nth))
                {
                    tell("transaction", Some(path_of(part)), by_rules && blamed == Some(nth));
                }
            }
            Op::Conditional(_) | not_a_write!() => {}
        }
    }

    /// Records the operator action of a committed write. The entry has the path that the write has changed first,
    /// because the description of the action is not verified.
    pub(crate) fn acted(&self, author: &Author, action: &Action, op: &Op, refused: Option<&Refused>, zxid: Zxid) {
        let op = op.without_conditions();
        let result = match refused.map(|refused| refused.reason) {
            None => "done",
            // The client has lost a race, and either retries or finds that there is nothing left to do.
            Some(Refusal::NoNode | Refusal::NodeExists | Refusal::BadVersion | Refusal::NotEmpty) => return,
            // The client retries with a smaller record of its edit, or with none.
            Some(_) if refused.is_some_and(|refused| is_about_record(op, refused)) => return,
            Some(_) => "failed",
        };
        let path = match op {
            Op::Create(create) | Op::Join(Join { first: create, .. }) => Some(create.path.as_str()),
            Op::SetData(set) => Some(set.path.as_str()),
            Op::Delete(Delete { path, .. }) | Op::Leave { path, .. } => Some(path.as_str()),
            Op::Multi(parts) => parts.iter().find(|part| !matches!(part, MultiOp::Check(_))).map(path_of),
            Op::SetAcl(_) | Op::Conditional(_) | not_a_write!() => None,
        };
        self.write(Level::Access, || Entry {
            about: Some(action.about.clone()),
            zxid: Some(zxid.0),
            ..Entry::new(&author.identities, Some(author.session), action.op, path, result)
        });
    }

    /// Records an operator action that has failed without a write that records it.
    pub(crate) fn abandoned(&self, identities: &[Identity], session: SessionId, action: &Action) {
        self.write(Level::Access, || Entry {
            about: Some(action.about.clone()),
            ..Entry::new(identities, Some(session), action.op, None, "failed")
        });
    }

    /// Records a read. `by_rules` is true if the access policy does not grant it.
    pub(crate) fn read(
        &self,
        identities: &[Identity],
        session: SessionId,
        op: &'static str,
        path: &str,
        is_refused: bool,
        by_rules: bool,
    ) {
        let result = match (is_refused, by_rules) {
            (true, _) => "no_auth",
            (false, true) => "not_granted",
            (false, false) => "done",
        };
        let what = match (is_refused, by_rules) {
            (_, true) => Level::Rules,
            (true, false) => Level::Access,
            (false, false) => Level::All,
        };
        if by_rules {
            self.not_granted(is_refused);
        }
        self.write(what, || Entry::new(identities, Some(session), op, Some(path), result));
    }

    /// Records a read of nodes through the administration API.
    pub(crate) fn read_without_session(&self, identities: &[Identity], op: &'static str) {
        self.write(Level::All, || Entry::new(identities, None, op, None, "done"));
    }

    /// Counts a request that the access policy does not grant.
    pub(crate) fn not_granted(&self, is_refused: bool) {
        if let Some(log) = &self.0 {
            log.metrics.not_granted(is_refused);
        }
    }
}

impl Log {
    /// Starts the writer thread. If it cannot be spawned, entries are dropped and counted.
    fn begin(&self) -> SyncSender<(SystemTime, Entry)> {
        let (entries, waiting) = sync_channel(ENTRIES_WAITING_MAX);
        if let Some(output) = self.output.lock().take() {
            let writer = Writer { member: self.member, output, metrics: self.metrics.clone() };
            _ = thread::Builder::new().name("quorate-audit".into()).spawn(move || writer.run(&waiting));
        }
        entries
    }
}

impl Entry {
    fn new(
        identities: &[Identity],
        session: Option<SessionId>,
        op: &'static str,
        path: Option<&str>,
        result: &'static str,
    ) -> Self {
        let from = identities.iter().find(|identity| identity.scheme == "ip").and_then(|ip| ip.id.parse().ok());
        let who = name_of(identities).unwrap_or_else(|| "anyone".into());
        Self {
            who,
            from,
            session,
            op,
            path: path.map(str::to_owned),
            about: None,
            changes: Vec::new(),
            result,
            zxid: None,
        }
    }

    /// Whether the entries are equal apart from their zxids.
    fn repeats(&self, other: &Self) -> bool {
        Self { zxid: None, ..self.clone() } == Self { zxid: None, ..other.clone() }
    }
}

/// Whether a write was rejected for creating a record in the history of settings.
fn is_about_record(op: &Op, refused: &Refused) -> bool {
    let create = match op {
        // The placeholder of a write that did not fit into the tree.
        Op::Create(create) => create,
        Op::Multi(parts) => match refused.failed_op.and_then(|nth| parts.get(nth as usize)) {
            Some(MultiOp::Create(create)) => create,
            _ => return false,
        },
        _ => return false,
    };
    quorate_tree::is_history_record(&create.path)
}

fn path_of(part: &MultiOp) -> &str {
    match part {
        MultiOp::Create(create) => &create.path,
        MultiOp::SetData(set) => &set.path,
        MultiOp::Delete(delete) => &delete.path,
        MultiOp::Check(check) => &check.path,
    }
}

#[expect(clippy::ref_option, reason = "serde calls it so")]
fn display<S: serde::Serializer>(session: &Option<SessionId>, serializer: S) -> Result<S::Ok, S::Error> {
    match session {
        Some(session) => serializer.collect_str(session),
        None => serializer.serialize_none(),
    }
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path};

    use quorate_tree::SetData;

    use super::*;
    use crate::telemetry::metrics::Metrics;

    fn identity(scheme: &str, id: &str) -> Identity {
        Identity { scheme: scheme.into(), id: id.into() }
    }

    fn lines(path: &Path) -> Vec<serde_json::Value> {
        let text = fs::read_to_string(path).unwrap();
        text.lines().map(|line| serde_json::from_str(line).unwrap()).collect()
    }

    fn command(identities: &[Identity], session: SessionId, op: &Op) -> Command {
        let position = quorate_tree::StreamPosition { member: MemberId(1), incarnation: 1, seq: 1 };
        let author = Author { session, identities: identities.into(), ..Author::default() };
        Command { lane: position, stamp_ms: 0, author, op: op.clone() }
    }

    #[test]
    fn entries_are_dropped_and_counted_when_the_queue_is_full() {
        let metrics = Metrics::new(MemberId(3));
        let audit = Audit::start(MemberId(3), &config::Audit::default(), true, metrics.audit.clone()).unwrap();
        let (entries, _unread) = sync_channel(3);
        audit.0.as_ref().unwrap().entries.set(entries).unwrap();

        (0..10).for_each(|session| audit.came("session", &[], SessionId(session), true));

        assert!(metrics.render(&Default::default()).contains("\nquorate_audit_dropped_total 7\n"));
    }

    #[test]
    fn audit_lines_contain_caller_and_operation_but_no_secrets() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        let config = config::Audit { what: Some(Audited::Writes), file: Some(path.clone()) };
        let audit = Audit::start(MemberId(3), &config, true, Metrics::new(MemberId(3)).audit).unwrap();
        let who = [identity("ip", "10.0.0.7"), identity("digest", "ann:c2VjcmV0")];
        let set = Op::SetData(SetData { path: "/a\n\"b\"".into(), data: Some("secret".into()), version: -1 });

        audit.came("open", &who, SessionId(9), true);
        for zxid in 1..=3 {
            audit.wrote(&command(&who, SessionId(9), &set), &[], Some(&Refusal::NoAuth.into()), None, Zxid(zxid));
        }
        audit.wrote(&command(&who, SessionId(9), &set), &[], None, None, Zxid(4));
        audit.read(&who, SessionId(9), "get", "/a", false, false);
        drop(audit);
        // The writer thread flushes the last line before it exits.
        while lines(&path).len() < 3 {
            thread::yield_now();
        }

        let lines = lines(&path);
        let told = |nth: usize, key: &str| lines[nth][key].to_string();
        assert_eq!(
            (told(0, "op"), told(0, "who"), told(0, "from")),
            ("\"open\"".into(), "\"digest:ann\"".into(), "\"10.0.0.7\"".into())
        );
        assert_eq!(
            (told(1, "result"), told(1, "times"), told(1, "zxid")),
            ("\"no_auth\"".into(), "3".into(), "1".into())
        );
        assert_eq!((lines[1]["path"].as_str(), told(2, "result")), (Some("/a\n\"b\""), "\"done\"".into()));
        assert!(!fs::read_to_string(&path).unwrap().contains("secret"));
    }

    /// Returns an audit log that sends its entries to the test instead of a writer thread.
    fn held() -> (Audit, std::sync::mpsc::Receiver<(SystemTime, Entry)>) {
        let config = config::Audit { what: Some(Audited::Writes), ..Default::default() };
        let audit = Audit::start(MemberId(1), &config, true, Metrics::new(MemberId(1)).audit).unwrap();
        let (entries, written) = sync_channel(100);
        audit.0.as_ref().unwrap().entries.set(entries).unwrap();
        (audit, written)
    }

    #[test]
    fn verified_identity_is_logged_in_preference_to_a_digest_user() {
        let made_up = identity("digest", "ann:x");
        let root = identity("digest", "root:y");

        assert_eq!(name_of(&[made_up.clone(), identity("token", "web")]).unwrap(), "token:web");
        assert_eq!(name_of(&[made_up.clone(), Identity::superuser(), root]).unwrap(), "digest:root");
        assert_eq!(name_of(&[identity("ip", "::1"), made_up]).unwrap(), "digest:ann");
    }

    #[test]
    fn admin_operation_is_logged_with_its_outcome() {
        let (audit, written) = held();

        audit.begin(&[], "snapshot").end(Ok::<_, ()>(())).unwrap();
        audit.begin(&[], "snapshot").end(Err::<(), _>(())).unwrap_err();
        drop(audit.begin(&[], "snapshot"));

        let results: Vec<_> = written.try_iter().map(|(_, entry)| entry.result).collect();
        assert_eq!(results, ["done", "failed", "unknown"]);
    }

    #[test]
    fn multi_logs_all_operations_or_only_the_failing_one() {
        let (audit, written) = held();
        let set = |path: &str| MultiOp::SetData(SetData { path: path.into(), data: None, version: -1 });
        let both = Op::Multi(vec![set("/a"), set("/b")]);
        let second = Refused { reason: Refusal::NoAuth, failed_op: Some(1) };
        let told = |refused, ungranted| {
            audit.wrote(&command(&[], SessionId(1), &both), &[], refused, ungranted, Zxid(1));
            written.try_iter().map(|(_, entry)| format!("{} {}", entry.path.unwrap(), entry.result)).collect::<Vec<_>>()
        };

        assert_eq!(told(None, None), ["/a done", "/b done"]);
        assert_eq!(told(None, Some(&second)), ["/a done", "/b not_granted"]);
        assert_eq!(told(Some(&second), Some(&second)), ["/b no_auth"]);
    }

    #[test]
    fn queue_commands_log_every_node_that_they_write() {
        let (audit, written) = held();
        let leave = command(&[], SessionId(1), &Op::Leave { path: "/q/first".into(), with_parent: false });
        let deleted = |path: &str| Change::Deleted { path: path.into(), acl: Arc::default() };

        audit.wrote(&leave, &[deleted("/q/first"), deleted("/q/second")], None, None, Zxid(1));

        let paths: Vec<_> = written.try_iter().map(|(_, entry)| entry.path.unwrap()).collect();
        assert_eq!(paths, ["/q/first", "/q/second"]);
    }

    #[tokio::test(start_paused = true)]
    async fn authentication_failure_entries_are_rate_limited() {
        let log = held().0.0.unwrap();
        let written = || (0..1_000).filter(|_| log.strangers.is_due()).count() as u64;

        assert_eq!(written(), STRANGERS_A_SECOND);
        tokio::time::advance(Duration::from_secs(1)).await;
        assert_eq!(written(), STRANGERS_A_SECOND);
    }

    #[test]
    fn default_audit_level_depends_on_tls() {
        let start = |has_tls| {
            let metrics = Metrics::new(MemberId(1)).audit;
            Audit::start(MemberId(1), &config::Audit::default(), has_tls, metrics).unwrap()
        };

        assert_eq!(start(false).0.unwrap().what, Level::Rules);
        assert_eq!(start(true).0.unwrap().what, Level::Access);
    }
}
