//! Implements openraft's log traits on the write-ahead log of `storage`.
//!
//! Votes and entries are written in one order, and are acknowledged only when they are on disk. The commit index is not
//! saved: a restarted member applies its log again once a leader has confirmed that index. It must therefore not resume
//! leadership without an election, so `enable_leader_restore` stays off.
//!
//! openraft handles no heartbeat while it waits for a method of this store. Only a vote waits for the disk, as openraft
//! requires, so a member with a hung disk stops following at the next change of leader.
//!
//! Queuing an entry never waits. Instead, the leader task and a follower's replication stream wait for `Log::capacity`
//! before they hand entries to Raft (`docs/decisions/0036-slow-disks.md`).
//!
//! This store refuses to purge entries that the replica has not applied, because the next start would need them.

use std::{
    fmt::Debug,
    io,
    ops::{Bound, Range, RangeBounds},
    sync::Arc,
};

use futures_core::Stream;
use futures_util::stream;
use openraft::{
    EntryPayload, LogState, OptionalSend, RaftLogReader,
    storage::{IOFlushed, RaftLogStorage},
};
use tokio::sync::{oneshot, watch};

use super::election_pause::ElectionPause;
use crate::{
    ensemble::codec::{
        self,
        types::{Entry, LogId, Types, Vote},
    },
    injection::{ON_MEMBERSHIP, hook, is_injected},
    replica::AppliedTo,
    storage::{EntryId, Log, LogEntry},
};

/// The size limit of one read for replication or applying. A read always returns at least one entry.
const READ_BYTES_MAX: usize = 1 << 20;

/// A handle for reading and writing the Raft log. Clones share the same log.
#[derive(Clone, Debug)]
pub(crate) struct LogStore {
    log: Log,
    /// The replica's applied index, which limits purging. If it is `None`, nothing can be purged.
    applied: Option<watch::Receiver<AppliedTo>>,
    /// The last entry that was written to disk.
    stored: watch::Sender<Option<EntryId>>,
    election_pause: Arc<ElectionPause>,
}

impl LogStore {
    pub(crate) fn new(log: Log) -> Self {
        let election_pause = Arc::new(ElectionPause::new(log.clone()));
        Self { log, applied: None, stored: watch::Sender::new(None), election_pause }
    }

    /// The pause around each vote that this store writes.
    pub(crate) fn election_pause(&self) -> Arc<ElectionPause> {
        self.election_pause.clone()
    }

    /// Subscribes to the last durable entry among those appended since the log was opened.
    pub(crate) fn stored(&self) -> watch::Receiver<Option<EntryId>> {
        self.stored.subscribe()
    }

    /// Allows purging entries up to the replica's applied index.
    pub(crate) fn with_purge_limit(self, applied: watch::Receiver<AppliedTo>) -> Self {
        Self { applied: Some(applied), ..self }
    }

    async fn read(&self, range: Range<u64>, bytes_max: usize) -> io::Result<Vec<Entry>> {
        let entries = self.log.read(range, bytes_max).await?;
        entries.into_iter().map(decode).collect()
    }
}

impl RaftLogReader<Types> for LogStore {
    async fn try_get_log_entries<R>(&mut self, range: R) -> io::Result<Vec<Entry>>
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        self.read(indexes(&range), usize::MAX).await
    }

    async fn limited_get_log_entries(&mut self, start: u64, end: u64) -> io::Result<Vec<Entry>> {
        self.read(start..end, READ_BYTES_MAX).await
    }

    /// Reads the range in chunks to limit memory use, because a starting member applies its whole log.
    async fn entries_stream<R>(&mut self, range: R) -> impl Stream<Item = io::Result<Entry>> + OptionalSend
    where
        R: RangeBounds<u64> + Clone + Debug + OptionalSend,
    {
        let store = self.clone();
        let pieces = stream::try_unfold(indexes(&range), move |rest| {
            let store = store.clone();
            async move {
                let entries = store.read(rest.clone(), READ_BYTES_MAX).await?;
                let Some(last) = entries.last() else { return Ok(None) };
                let rest = last.log_id.index + 1..rest.end;
                Ok::<_, io::Error>(Some((stream::iter(entries.into_iter().map(Ok)), rest)))
            }
        });
        Box::pin(futures_util::TryStreamExt::try_flatten(pieces))
    }

    async fn read_vote(&mut self) -> io::Result<Option<Vote>> {
        if is_injected("forget-the-vote") {
            return Ok(None);
        }
        let vote = self.log.state().vote.map(codec::decode_vote).transpose();
        vote.map_err(|error| io::Error::other(format!("{error}; run the version of Quorate that wrote the Raft log")))
    }
}

impl RaftLogStorage<Types> for LogStore {
    type LogReader = Self;

    async fn get_log_state(&mut self) -> io::Result<LogState<Types>> {
        let state = self.log.state();
        Ok(LogState { last_purged_log_id: state.purged.map(log_id), last_log_id: state.last.map(log_id) })
    }

    async fn get_log_reader(&mut self) -> Self {
        self.clone()
    }

    async fn save_vote(&mut self, vote: &Vote) -> io::Result<()> {
        let (done, durable) = oneshot::channel();
        // The send fails only if Raft has been aborted.
        self.log.save_vote(codec::encode_vote(vote), move |result| _ = done.send(result));
        if is_injected("vote-before-sync") {
            return Ok(());
        }
        self.election_pause.around(durable).await.expect("the log reports the result of every write")
    }

    async fn append<I>(&mut self, entries: I, callback: IOFlushed<Types>) -> io::Result<()>
    where
        I: IntoIterator<Item = Entry> + OptionalSend,
        I::IntoIter: OptionalSend,
    {
        let entries: Vec<LogEntry> = entries.into_iter().map(encode).collect();
        let last = entries.last().map(|entry| entry.id);
        let stored = self.stored.clone();
        let done = move |result: io::Result<()>| {
            let is_stored = result.is_ok();
            callback.io_completed(result);
            if is_stored {
                stored.send_replace(last);
            }
        };
        // The leader task and the replication stream have waited for capacity.
        Ok(self.log.append_now(entries, done)?)
    }

    async fn truncate_after(&mut self, last_log_id: Option<LogId>) -> io::Result<()> {
        // The truncation is durable before any later append. If a crash loses it, the leader truncates again.
        Ok(self.log.truncate_after(last_log_id.map(|log_id| log_id.index))?)
    }

    async fn purge(&mut self, log_id: LogId) -> io::Result<()> {
        let applied = self.applied.as_ref().map(|applied| applied.borrow().log_index);
        if applied.is_none_or(|applied| applied < log_id.index) {
            let error = format!(
                "cannot compact the log up to entry {}: the last applied entry is {}; restart the member and report \
                 this as a bug",
                log_id.index,
                applied.unwrap_or_default()
            );
            return Err(io::Error::other(error));
        }
        self.log.purge(EntryId { index: log_id.index, term: log_id.leader_id.term });
        Ok(())
    }
}

fn encode(entry: Entry) -> LogEntry {
    if let EntryPayload::Membership(membership) = &entry.payload
        && let Some(report) = hook(&ON_MEMBERSHIP)
    {
        report(entry.log_id.index, membership.get_joint_config());
    }
    let id = EntryId { index: entry.log_id.index, term: entry.log_id.leader_id.term };
    LogEntry { id, payload: codec::encode_entry(&entry) }
}

fn decode(stored: LogEntry) -> io::Result<Entry> {
    let entry = codec::decode_entry(stored.payload).map_err(|error| codec::undecodable(stored.id.index, error))?;
    assert_eq!(entry.log_id, log_id(stored.id), "the log returned a different entry than the one requested");
    Ok(entry)
}

fn log_id(id: EntryId) -> LogId {
    codec::log_id_of(id.term, id.index)
}

fn indexes(range: &impl RangeBounds<u64>) -> Range<u64> {
    let start = match range.start_bound() {
        Bound::Included(&start) => start,
        Bound::Excluded(&before) => before.saturating_add(1),
        Bound::Unbounded => 0,
    };
    let end = match range.end_bound() {
        Bound::Included(&last) => last.saturating_add(1),
        Bound::Excluded(&end) => end,
        Bound::Unbounded => u64::MAX,
    };
    start..end
}

#[cfg(test)]
mod tests {
    use std::{fs, path::Path, time::Duration};

    use futures_util::{FutureExt, TryStreamExt};
    use openraft::{EntryPayload, type_config::TypeConfigExt};
    use parking_lot::Mutex;
    use quorate_testkit::failpoint::Blocked;
    use quorate_tree::MemberId;
    use tempfile::TempDir;

    use super::*;
    use crate::{
        ensemble::codec::types::BatchBytes,
        storage::{DataDir, LogOptions},
    };

    fn open(dir: &Path) -> (DataDir, LogStore) {
        let data = DataDir::open(dir, MemberId(1), true, None).unwrap();
        let options = LogOptions { segment_bytes: 4096, cache_bytes: 500, ..LogOptions::default() };
        let log = data.open_log(options).unwrap();
        (data, LogStore::new(log))
    }

    fn entry(term: u64, index: u64, payload_bytes: usize) -> Entry {
        let payload = EntryPayload::Normal(BatchBytes(vec![index as u8; payload_bytes].into()));
        Entry { log_id: codec::log_id_of(term, index), payload }
    }

    async fn append(store: &mut LogStore, entries: Vec<Entry>) -> io::Result<()> {
        let (done, flushed) = Types::oneshot();
        store.append(entries, IOFlushed::signal(done)).await?;
        flushed.await.unwrap()
    }

    /// Copies a data directory after each sync of its log. The latest copy is what a power loss would leave.
    struct PowerLoss {
        point: String,
        image: Arc<Mutex<Option<TempDir>>>,
    }

    impl PowerLoss {
        fn at(dir: &Path) -> Self {
            let point = format!("log-after-sync@{}", dir.join("log").display());
            let image = Arc::new(Mutex::new(None));
            let latest = image.clone();
            let dir = dir.to_owned();
            fail::cfg_callback(&point, move || *latest.lock() = Some(copy_of(&dir))).unwrap();
            Self { point, image }
        }

        /// Reopens the store from the latest copy.
        async fn survivors(&self) -> (Option<Vote>, Vec<Entry>) {
            let image = self.image.lock().take().expect("nothing was synced");
            let (_data, mut store) = open(image.path());
            (store.read_vote().await.unwrap(), store.try_get_log_entries(..).await.unwrap())
        }
    }

    impl Drop for PowerLoss {
        fn drop(&mut self) {
            fail::remove(&self.point);
        }
    }

    fn copy_of(dir: &Path) -> TempDir {
        let copy = tempfile::tempdir().unwrap();
        let mut open = vec![(dir.to_owned(), copy.path().to_owned())];
        while let Some((from, to)) = open.pop() {
            if from.is_dir() {
                fs::create_dir_all(&to).unwrap();
                let names = fs::read_dir(&from).unwrap().map(|entry| entry.unwrap().file_name());
                open.extend(names.map(|name| (from.join(&name), to.join(&name))));
            } else if let Err(error) = fs::copy(&from, &to) {
                // The log renames spare segments in the background.
                assert_eq!(error.kind(), io::ErrorKind::NotFound);
            }
        }
        copy
    }

    #[quorate_testkit::test(real_time = "races the callback against the sync")]
    async fn every_completed_vote_and_append_survives_a_power_loss() {
        let dir = tempfile::tempdir().unwrap();
        let (_data, mut store) = open(dir.path());
        let power_loss = PowerLoss::at(dir.path());
        let mut entries = Vec::new();
        let votes = [Vote::new(1, 1), Vote::new_committed(1, 1), Vote::new(2, 2), Vote::new_committed(3, 3)];

        for vote in votes {
            store.save_vote(&vote).await.unwrap();
            assert_eq!(power_loss.survivors().await, (Some(vote), entries.clone()));

            // Each new leader replaces the last entry, and the entries span several segments.
            entries.pop();
            store.truncate_after(entries.last().map(|last: &Entry| last.log_id)).await.unwrap();
            let next = entries.len() as u64;
            let added: Vec<_> = (next..next + 3).map(|index| entry(vote.leader_id.term, index, 1000)).collect();
            append(&mut store, added.clone()).await.unwrap();
            entries.extend(added);
            assert_eq!(power_loss.survivors().await, (Some(vote), entries.clone()));
        }
    }

    /// Blocks the writes of a log until the result is dropped.
    fn hang_disk(dir: &Path) -> Blocked {
        Blocked::at(format!("log-before-write@{}", dir.join("log").display()))
    }

    #[quorate_testkit::test]
    async fn append_does_not_wait_for_a_full_queue() {
        let dir = tempfile::tempdir().unwrap();
        let (_data, mut store) = open(dir.path());
        let _hung = hang_disk(dir.path());
        let queue_bytes = LogOptions::default().queue_bytes as usize;
        store.append([entry(1, 0, queue_bytes)], IOFlushed::noop()).await.unwrap();
        assert!(!store.log.has_capacity());

        let appended = store.append([entry(1, 1, 10)], IOFlushed::noop()).now_or_never();

        appended.expect("Raft would handle no heartbeat meanwhile").unwrap();
    }

    #[quorate_testkit::test]
    async fn elections_pause_while_a_vote_is_stored_and_for_a_limited_time_afterwards() {
        let dir = tempfile::tempdir().unwrap();
        let (_data, mut store) = open(dir.path());
        let pause = store.election_pause();
        let hung = hang_disk(dir.path());
        assert!(!pause.is_active());

        let vote = Vote::new(3, 2);
        let mut saved = std::pin::pin!(store.save_vote(&vote));
        assert!(saved.as_mut().now_or_never().is_none());
        assert!(pause.is_active() && pause.is_storing_vote());
        drop(hung);
        saved.await.unwrap();
        assert!(!pause.is_storing_vote());

        tokio::time::pause();
        pause.around(tokio::time::sleep(Duration::from_secs(100))).await;
        tokio::time::advance(Duration::from_secs(3)).await;
        assert!(pause.is_active());
        tokio::time::advance(Duration::from_secs(2)).await;
        assert!(!pause.is_active());
    }

    #[quorate_testkit::test]
    async fn unapplied_entries_are_not_purged() {
        let dir = tempfile::tempdir().unwrap();
        let (_data, store) = open(dir.path());
        let (replica, applied) = watch::channel(AppliedTo { log_index: 3, ..AppliedTo::default() });
        let mut store = store.with_purge_limit(applied);
        append(&mut store, (0..=9).map(|index| entry(1, index, 10)).collect()).await.unwrap();

        store.purge(codec::log_id_of(1, 4)).await.unwrap_err();
        assert_eq!(store.get_log_state().await.unwrap().last_purged_log_id, None);

        store.purge(codec::log_id_of(1, 3)).await.unwrap();
        replica.send_modify(|applied| applied.log_index = 4);
        store.purge(codec::log_id_of(1, 4)).await.unwrap();
        assert_eq!(store.try_get_log_entries(..).await.unwrap()[0].log_id.index, 5);
    }

    #[quorate_testkit::test]
    async fn replication_reads_are_size_limited_but_never_empty() {
        let dir = tempfile::tempdir().unwrap();
        let (_data, mut store) = open(dir.path());
        let entries: Vec<_> = (0..6).map(|index| entry(1, index, 400 << 10)).collect();
        append(&mut store, [entries.clone(), vec![entry(1, 6, 3 << 20)]].concat()).await.unwrap();

        assert_eq!(store.limited_get_log_entries(0, 100).await.unwrap(), entries[..2]);
        assert_eq!(store.limited_get_log_entries(6, 100).await.unwrap().len(), 1);
        assert_eq!(store.limited_get_log_entries(1, 2).await.unwrap(), entries[1..2]);
    }

    #[quorate_testkit::test]
    async fn entry_stream_returns_the_whole_range() {
        let dir = tempfile::tempdir().unwrap();
        let (_data, mut store) = open(dir.path());
        let entries: Vec<_> = (0..20).map(|index| entry(1, index, 400 << 10)).collect();
        append(&mut store, entries.clone()).await.unwrap();

        for range in [0..20, 3..19, 5..5, 18..100] {
            let streamed: Vec<_> = store.entries_stream(range.clone()).await.try_collect().await.unwrap();
            assert_eq!(streamed, store.try_get_log_entries(range).await.unwrap());
        }
    }
}
