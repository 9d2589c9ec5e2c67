//! Who did what: a line of JSON for each, apart from the member's own log. Never data, passwords or hashes of them.
//!
//! Thread: `quorate-audit`, which begins with the first entry and ends with the last handle. Bound: [`ENTRIES_WAITING_MAX`] entries; further ones are
//! dropped and counted, for a full disk must not stop an ensemble.

use std::{
    fs::{File, OpenOptions},
    io::{self, Write},
    net::IpAddr,
    path::{Path, PathBuf},
    sync::{
        Arc, OnceLock,
        mpsc::{Receiver, RecvTimeoutError, SyncSender, sync_channel},
    },
    thread,
    time::{Duration, Instant, SystemTime},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use parking_lot::Mutex;
use quorate_tree::{Identity, MemberId, Op, Refusal, Refused, SessionId, Zxid};
use serde::Serialize;
use sha1_smol::Sha1;

use super::metrics::AuditMetrics;
use crate::config::{self, Audited};

const ENTRIES_WAITING_MAX: usize = 8_192;
/// Equal entries that follow each other within this time become one line with their number.
const TOGETHER: Duration = Duration::from_secs(1);

/// The audit log of a member; clones write to the same. The default writes nothing.
#[derive(Clone, Debug, Default)]
pub(crate) struct Audit(Option<Arc<Log>>);

#[derive(Debug)]
struct Log {
    member: MemberId,
    what: Told,
    /// To the thread, which begins with the first entry.
    entries: OnceLock<SyncSender<(SystemTime, Entry)>>,
    output: Mutex<Option<Output>>,
    metrics: AuditMetrics,
}

/// What is written down; each includes those before it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Told {
    Nothing,
    /// What the rules of access are about, which nobody has who did not ask for them.
    Rules,
    Access,
    Writes,
    All,
}

/// Who did what, and what became of it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Entry {
    /// By what it has proved, or `anyone`.
    who: String,
    #[serde(skip_serializing_if = "Option::is_none")]
    from: Option<IpAddr>,
    #[serde(skip_serializing_if = "Option::is_none", serialize_with = "display")]
    session: Option<SessionId>,
    op: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    path: Option<String>,
    /// Whose token, or which mode of the rules.
    #[serde(skip_serializing_if = "Option::is_none")]
    about: Option<String>,
    result: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    zxid: Option<u64>,
}

#[derive(Serialize)]
struct Line<'a> {
    time: String,
    target: &'static str,
    member: u8,
    #[serde(flatten)]
    entry: &'a Entry,
    /// How often, if more than once.
    #[serde(skip_serializing_if = "Option::is_none")]
    times: Option<u64>,
}

/// Where lines go.
#[derive(Debug)]
enum Output {
    Stderr,
    File { path: PathBuf, file: File },
}

impl Audit {
    /// Begins to write, if anything is to be written.
    pub(crate) fn start(
        member: MemberId,
        config: &config::Audit,
        has_tls: bool,
        metrics: AuditMetrics,
    ) -> io::Result<Self> {
        let what = match config.what {
            Some(Audited::Off) => Told::Nothing,
            Some(Audited::Access) => Told::Access,
            Some(Audited::Writes) => Told::Writes,
            Some(Audited::All) => Told::All,
            None if has_tls => Told::Access,
            None => Told::Rules,
        };
        let output = if what == Told::Nothing { None } else { Some(Output::open(config.file.as_deref())?) };
        let output = Mutex::new(output);
        Ok(Self(Some(Arc::new(Log { member, what, entries: OnceLock::new(), output, metrics }))))
    }

    fn write(&self, what: Told, entry: impl FnOnce() -> Entry) {
        let Some(log) = self.0.as_ref().filter(|log| log.what >= what) else { return };
        if log.entries.get_or_init(|| log.begin()).try_send((SystemTime::now(), entry())).is_err() {
            log.metrics.dropped();
        }
    }

    /// Somebody has got a session, or proved to be somebody else in it.
    pub(crate) fn came(&self, op: &'static str, identities: &[Identity], session: SessionId, is_accepted: bool) {
        let result = if is_accepted { "done" } else { "refused" };
        self.write(Told::Access, || Entry::new(identities, Some(session), op, None, result));
    }

    /// An operator has asked for something, or somebody who is none.
    pub(crate) fn operated(&self, identities: &[Identity], from: Option<IpAddr>, op: &'static str, is_allowed: bool) {
        let result = if is_allowed { "done" } else { "no_auth" };
        self.write(Told::Access, || Entry { from, ..Entry::new(identities, None, op, None, result) });
    }

    /// The rules of access or a token have changed. `about` says whose, or what they are good for.
    pub(crate) fn ruled(&self, identities: &[Identity], op: &'static str, about: String) {
        self.write(Told::Rules, || Entry { about: Some(about), ..Entry::new(identities, None, op, None, "done") });
    }

    /// A write was agreed on. `by_rules` says that the rules of access do not grant it: it was refused for that, or done
    /// because they are only tried.
    pub(crate) fn wrote(
        &self,
        identities: &[Identity],
        session: SessionId,
        op: &Op,
        refused: Option<&Refused>,
        by_rules: bool,
        zxid: Zxid,
    ) {
        let Some((name, path)) = name_and_path(op, refused.and_then(|refused| refused.failed_op)) else { return };
        let is_refused = refused.is_some_and(|refused| refused.reason == Refusal::NoAuth);
        let result = match refused {
            _ if is_refused => "no_auth",
            _ if by_rules => "not_granted",
            None => "done",
            Some(_) => "refused",
        };
        let what = match op {
            _ if by_rules => Told::Rules,
            _ if is_refused => Told::Access,
            Op::SetAcl(_) => Told::Access,
            _ => Told::Writes,
        };
        if by_rules {
            self.not_granted(is_refused);
        }
        self.write(what, || Entry { zxid: Some(zxid.0), ..Entry::new(identities, Some(session), name, path, result) });
    }

    /// A read was answered.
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
            (_, true) => Told::Rules,
            (true, false) => Told::Access,
            (false, false) => Told::All,
        };
        if by_rules {
            self.not_granted(is_refused);
        }
        self.write(what, || Entry::new(identities, Some(session), op, Some(path), result));
    }

    /// The rules of access do not grant something.
    pub(crate) fn not_granted(&self, is_refused: bool) {
        if let Some(log) = &self.0 {
            log.metrics.not_granted(is_refused);
        }
    }
}

impl Log {
    /// Where there is no thread to be had, entries are dropped and counted.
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
        let proved = identities.iter().find(|identity| !matches!(identity.scheme.as_str(), "ip" | "super"));
        let who = proved.map_or_else(|| "anyone".into(), name_of);
        Self { who, from, session, op, path: path.map(str::to_owned), about: None, result, zxid: None }
    }

    /// Whether it says the same, but for the change it is about.
    fn repeats(&self, other: &Self) -> bool {
        Self { zxid: None, ..self.clone() } == Self { zxid: None, ..other.clone() }
    }
}

/// Without the hash of a password. A credential without a colon is its own user, and may be a password.
pub(crate) fn name_of(identity: &Identity) -> String {
    let has_password = |(user, hash): &(&str, &str)| STANDARD.encode(Sha1::from(user).digest().bytes()) != *hash;
    let id = match identity.scheme.as_str() {
        "digest" => identity.id.split_once(':').filter(has_password).map_or("", |(user, _)| user),
        _ => &identity.id,
    };
    format!("{}:{id}", identity.scheme)
}

fn name_and_path(op: &Op, failed: Option<u32>) -> Option<(&'static str, Option<&str>)> {
    use quorate_tree::MultiOp;

    Some(match op {
        Op::Create(create) => ("create", Some(&create.path)),
        Op::SetData(set) => ("set", Some(&set.path)),
        Op::SetAcl(set) => ("set_acl", Some(&set.path)),
        Op::Delete(delete) => ("delete", Some(&delete.path)),
        Op::Multi(ops) => {
            let blamed = failed.and_then(|nth| ops.get(nth as usize)).or(ops.first());
            let path = blamed.map(|op| match op {
                MultiOp::Create(create) => create.path.as_str(),
                MultiOp::SetData(set) => set.path.as_str(),
                MultiOp::Delete(delete) => delete.path.as_str(),
                MultiOp::Check(check) => check.path.as_str(),
            });
            ("transaction", path)
        }
        _ => return None,
    })
}

struct Writer {
    member: MemberId,
    output: Output,
    metrics: AuditMetrics,
}

impl Writer {
    fn run(mut self, waiting: &Receiver<(SystemTime, Entry)>) {
        // What was not written yet, since when, and how often it came.
        let mut held: Option<(SystemTime, Instant, Entry, u64)> = None;
        loop {
            let patience = held.as_ref().map_or(TOGETHER, |(_, since, ..)| TOGETHER.saturating_sub(since.elapsed()));
            let next = match waiting.recv_timeout(patience) {
                Ok(next) => Some(next),
                Err(RecvTimeoutError::Timeout) => None,
                Err(RecvTimeoutError::Disconnected) => {
                    self.write(held.take());
                    return;
                }
            };
            match (next, &mut held) {
                (Some((_, entry)), Some((_, since, first, times)))
                    if entry.repeats(first) && since.elapsed() < TOGETHER =>
                {
                    *times += 1;
                }
                (next, _) => {
                    let next = next.map(|(at, entry)| (at, Instant::now(), entry, 1));
                    self.write(std::mem::replace(&mut held, next));
                }
            }
        }
    }

    fn write(&mut self, held: Option<(SystemTime, Instant, Entry, u64)>) {
        let Some((at, _, entry, times)) = held else { return };
        let time = humantime::format_rfc3339_millis(at).to_string();
        let times = (times > 1).then_some(times);
        let line = Line { time, target: "audit", member: self.member.0, entry: &entry, times };
        let mut text = serde_json::to_string(&line).expect("strings and numbers always serialize");
        text.push('\n');
        if self.output.write(text.as_bytes()).is_err() {
            self.metrics.dropped();
        }
    }
}

impl Output {
    fn open(path: Option<&Path>) -> io::Result<Self> {
        let Some(path) = path else { return Ok(Self::Stderr) };
        Ok(Self::File { path: path.into(), file: append_to(path)? })
    }

    fn write(&mut self, line: &[u8]) -> io::Result<()> {
        match self {
            Self::Stderr => io::stderr().write_all(line),
            Self::File { path, file } => {
                // Whoever rotates it moves it away.
                if !path.exists() {
                    *file = append_to(path)?;
                }
                file.write_all(line)
            }
        }
    }
}

fn append_to(path: &Path) -> io::Result<File> {
    let mut options = OpenOptions::new();
    options.append(true).create(true);
    #[cfg(unix)]
    std::os::unix::fs::OpenOptionsExt::mode(&mut options, 0o600);
    options.open(path)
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
    use std::fs;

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

    #[test]
    fn what_a_stalled_writer_has_no_room_for_is_dropped_and_counted() {
        let metrics = Metrics::new(MemberId(3));
        let audit = Audit::start(MemberId(3), &config::Audit::default(), true, metrics.audit.clone()).unwrap();
        let (entries, _unread) = sync_channel(3);
        audit.0.as_ref().unwrap().entries.set(entries).unwrap();

        (0..10).for_each(|session| audit.came("session", &[], SessionId(session), true));

        assert!(metrics.render(&Default::default()).contains("\nquorate_audit_dropped_total 7\n"));
    }

    #[test]
    fn lines_say_who_did_what_and_no_secret() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("audit");
        let mut config = config::Audit::default();
        (config.what, config.file) = (Some(Audited::Writes), Some(path.clone()));
        let audit = Audit::start(MemberId(3), &config, true, Metrics::new(MemberId(3)).audit).unwrap();
        let who = [identity("ip", "10.0.0.7"), identity("digest", "ann:c2VjcmV0")];
        let set = Op::SetData(SetData { path: "/a\n\"b\"".into(), data: Some("secret".into()), version: -1 });

        audit.came("open", &who, SessionId(9), true);
        for zxid in 1..=3 {
            audit.wrote(&who, SessionId(9), &set, Some(&Refusal::NoAuth.into()), false, Zxid(zxid));
        }
        audit.wrote(&who, SessionId(9), &set, None, false, Zxid(4));
        audit.read(&who, SessionId(9), "get", "/a", false, false);
        drop(audit);
        // The thread ends behind the last line.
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

    #[test]
    fn without_tls_only_what_concerns_the_rules_is_written_unless_more_is_asked_for() {
        let start = |has_tls| {
            let metrics = Metrics::new(MemberId(1)).audit;
            Audit::start(MemberId(1), &config::Audit::default(), has_tls, metrics).unwrap()
        };

        assert_eq!(start(false).0.unwrap().what, Told::Rules);
        assert_eq!(start(true).0.unwrap().what, Told::Access);
    }
}
