//! Tests of the log's guarantees, on real files. See `damage` for corruption, and `killed` for process crashes.

mod damage;
mod killed;

use std::{
    fs,
    future::Future,
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
        mpsc,
    },
    time::Duration,
};

use parking_lot::Mutex;
use quorate_testkit::failpoint::Blocked;
use tokio::sync::oneshot;

use super::*;

const LOG_ID: u64 = 0x1234_5678;
/// A timeout that only a hanging test reaches.
const DEADLINE: Duration = Duration::from_secs(60);

fn options() -> LogOptions {
    LogOptions { sync: false, segment_bytes: 64 << 10, ..LogOptions::default() }
}

/// The fail point `name` of the log in `dir`. The directory in the name isolates concurrent tests.
fn point(name: &str, dir: &Path) -> String {
    format!("{name}@{}", dir.display())
}

/// Options with segments so small that a few entries fill one.
fn small() -> LogOptions {
    LogOptions { segment_bytes: 512, ..options() }
}

fn open(dir: &Path, options: LogOptions) -> Result<Log, OpenError> {
    Log::open(dir, LOG_ID, None, options)
}

fn run<T>(future: impl Future<Output = T>) -> T {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async { tokio::time::timeout(DEADLINE, future).await.expect("the test timed out") })
}

fn id(term: u64, index: u64) -> EntryId {
    EntryId { index, term }
}

/// An entry whose payload contains its term and index.
fn entry(term: u64, index: u64) -> LogEntry {
    LogEntry { id: id(term, index), payload: format!("entry {index} of term {term}").into_bytes().into() }
}

fn entries(term: u64, indexes: std::ops::RangeInclusive<u64>) -> Vec<LogEntry> {
    indexes.map(|index| entry(term, index)).collect()
}

/// Options that count flushes.
fn counted(options: LogOptions) -> (LogOptions, Arc<AtomicU64>) {
    let flushes = Arc::<AtomicU64>::default();
    let counter = flushes.clone();
    let on_flush: FlushObserver = Arc::new(move |_report| _ = counter.fetch_add(1, Ordering::Relaxed));
    (LogOptions { on_flush: Some(on_flush), ..options }, flushes)
}

/// Appends entries, and waits until they are durable.
async fn append(log: &Log, entries: Vec<LogEntry>) -> io::Result<()> {
    let (done, acknowledged) = oneshot::channel();
    log.append(entries, |result| done.send(result).unwrap()).await?;
    acknowledged.await.unwrap()
}

async fn save_vote(log: &Log, vote: &'static str) -> io::Result<()> {
    let (done, acknowledged) = oneshot::channel();
    log.save_vote(vote.into(), |result| done.send(result).unwrap());
    acknowledged.await.unwrap()
}

async fn read_all(log: &Log) -> Vec<LogEntry> {
    log.read(0..u64::MAX, usize::MAX).await.unwrap()
}

fn segments(dir: &Path) -> Vec<PathBuf> {
    let mut paths: Vec<_> = fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path()).collect();
    // Skip the preallocated spare files.
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    paths.sort();
    paths
}

#[test]
fn appended_entries_can_be_read_before_they_are_flushed() {
    let dir = tempfile::tempdir().unwrap();
    let (options, flushes) = counted(options());
    let log = open(dir.path(), options).unwrap();
    let hung = Blocked::at(point("log-before-write", dir.path()));

    run(async {
        log.append(entries(1, 1..=3), |_| {}).await.unwrap();

        assert_eq!(read_all(&log).await, entries(1, 1..=3));
        assert_eq!(log.state().last, Some(id(1, 3)));
    });
    assert_eq!(flushes.load(Ordering::Relaxed), 0);
    drop(hung);
}

#[test]
fn acknowledged_requests_survive_reopen() {
    let dir = tempfile::tempdir().unwrap();
    // Direct I/O is used only if the segment size is a multiple of the block size.
    for (sync, segment_bytes) in [(true, 512), (true, 4096), (true, 64 << 10), (false, 512)] {
        let path = dir.path().join(format!("{sync} {segment_bytes}"));
        let options = || LogOptions { sync, segment_bytes, ..small() };
        let log = open(&path, options()).unwrap();
        run(async {
            append(&log, entries(1, 1..=20)).await.unwrap();
            save_vote(&log, "for two").await.unwrap();
            log.truncate_after(Some(15)).unwrap();
            append(&log, entries(2, 16..=40)).await.unwrap();
            log.purge(id(1, 7));
            append(&log, entries(2, 41..=41)).await.unwrap();
            log.abandon().await;
        });
        drop(log);

        let log = open(&path, options()).unwrap();

        let expected = [entries(1, 8..=15), entries(2, 16..=41)].concat();
        assert_eq!(run(read_all(&log)), expected);
        let state = LogState { vote: Some("for two".into()), purged: Some(id(1, 7)), last: Some(id(2, 41)) };
        assert_eq!(log.state(), state);
        assert_eq!((log.term(7), log.term(15), log.term(16)), (Some(1), Some(1), Some(2)));
        run(append(&log, entries(3, 42..=42))).unwrap();
    }
}

#[test]
fn purge_deletes_only_fully_purged_segments() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    run(append(&log, entries(1, 1..=60))).unwrap();
    let before = segments(dir.path());

    run(async {
        log.purge(id(1, 30));
        append(&log, entries(1, 61..=61)).await.unwrap();
        // Segments are removed after the callbacks run, so wait for the threads to exit.
        log.close().await;
    });

    let after = segments(dir.path());
    assert!(after.len() < before.len() && after.len() > 1, "{before:?} {after:?}");
    assert_eq!(after.last(), before.last());
    let log = open(dir.path(), small()).unwrap();
    assert_eq!(run(read_all(&log)), entries(1, 31..=61));
}

#[test]
fn recycled_segment_exposes_no_stale_entries() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LogOptions { cache_bytes: 0, ..small() }).unwrap();
    let file_of = |path: &PathBuf| fs::metadata(path).unwrap().ino();
    run(append(&log, entries(1, 1..=20))).unwrap();
    let first = file_of(&segments(dir.path())[0]);
    log.purge(id(1, 15));

    let mut last = 20;
    run(async {
        // Append until the background thread has recycled the file and the writer has reused it.
        while !segments(dir.path())[1..].iter().any(|path| file_of(path) == first) {
            last += 1;
            append(&log, entries(1, last..=last)).await.unwrap();
        }
        assert_eq!(read_all(&log).await, entries(1, 16..=last));
        log.abandon().await;
    });

    let log = open(dir.path(), small()).unwrap();
    assert_eq!(run(read_all(&log)), entries(1, 16..=last));
    assert_eq!(fs::read_dir(dir.path()).unwrap().count(), segments(dir.path()).len(), "a spare survived a reopen");
}

#[test]
fn segment_with_an_active_reader_is_not_recycled() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LogOptions { cache_bytes: 0, ..small() }).unwrap();
    run(append(&log, entries(1, 1..=20))).unwrap();
    let slow_reader = Plan::new(&log.shared.inner.lock(), 1..16, usize::MAX);

    run(async {
        log.purge(id(1, 15));
        for last in 21..=200 {
            append(&log, entries(1, last..=last)).await.unwrap();
            log.purge(id(1, last - 5));
        }
    });

    assert_eq!(slow_reader.read().unwrap(), entries(1, 1..=15));
}

#[test]
fn purge_beyond_the_last_entry_leaves_one_segment_and_advances_the_log() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    run(async {
        append(&log, entries(1, 1..=60)).await.unwrap();
        log.purge(id(4, 1000));
        save_vote(&log, "for two").await.unwrap();
        log.close().await;
    });
    assert_eq!(segments(dir.path()).len(), 1);

    let log = open(dir.path(), small()).unwrap();

    assert_eq!(log.state().last, Some(id(4, 1000)));
    let hole = run(log.append(entries(4, 61..=61), |_| {}));
    assert!(matches!(hole, Err(LogError::Hole { found: 61, expected: 1001 })));
    run(append(&log, entries(4, 1001..=1001))).unwrap();
    assert_eq!(run(read_all(&log)), entries(4, 1001..=1001));
}

#[test]
fn appends_succeed_after_truncating_all_entries() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    run(async {
        append(&log, entries(1, 0..=30)).await.unwrap();
        log.truncate_after(None).unwrap();
        append(&log, entries(2, 0..=1)).await.unwrap();
        log.close().await;
    });

    let log = open(dir.path(), small()).unwrap();

    assert_eq!(run(read_all(&log)), entries(2, 0..=1));
}

#[test]
fn entry_larger_than_a_segment_gets_a_larger_segment() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    let large = LogEntry { id: id(1, 2), payload: vec![7; 10_000].into() };
    let all = [entries(1, 1..=1), vec![large], entries(1, 3..=3)].concat();

    run(async {
        append(&log, all.clone()).await.unwrap();
        log.close().await;
    });

    assert_eq!(run(read_all(&open(dir.path(), small()).unwrap())), all);
}

#[test]
fn entry_above_the_payload_limit_is_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();
    let huge = LogEntry { id: id(1, 1), payload: vec![0; PAYLOAD_BYTES_MAX + 1].into() };

    let refused = run(log.append(vec![huge], |_| panic!("a rejected append ran its callback")));

    assert!(matches!(refused, Err(LogError::TooLarge { index: 1, .. })));
    assert_eq!(log.state().last, None);
}

#[test]
fn rejected_append_changes_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();
    run(append(&log, entries(1, 1..=3))).unwrap();

    let holes = [entries(1, 5..=5), entries(1, 3..=3), vec![entry(1, 4), entry(1, 6)]];
    for hole in holes {
        let refused = run(log.append(hole, |_| panic!("a rejected append ran its callback")));
        assert!(matches!(refused, Err(LogError::Hole { .. })));
    }

    assert_eq!(run(read_all(&log)), entries(1, 1..=3));
    run(append(&log, entries(1, 4..=4))).unwrap();
}

#[test]
fn appends_queued_during_a_flush_share_the_next_flush() {
    let dir = tempfile::tempdir().unwrap();
    let (options, flushes) = counted(LogOptions { sync: true, ..options() });
    let log = open(dir.path(), options).unwrap();
    let hung = Blocked::at(point("log-before-write", dir.path()));

    run(async {
        let (done, first) = oneshot::channel();
        log.append(entries(1, 1..=1), |result| done.send(result).unwrap()).await.unwrap();
        // The first flush is in progress once its request has left the queue.
        while !log.shared.inner.lock().queue.is_empty() {
            tokio::task::yield_now().await;
        }
        let mut waiting = Vec::new();
        for index in 2..=101 {
            let (done, acknowledged) = oneshot::channel();
            log.append(entries(1, index..=index), |result| done.send(result).unwrap()).await.unwrap();
            waiting.push(acknowledged);
        }
        drop(hung);
        first.await.unwrap().unwrap();
        for acknowledged in waiting {
            acknowledged.await.unwrap().unwrap();
        }
    });

    assert_eq!(flushes.load(Ordering::Relaxed), 2);
}

#[test]
fn callbacks_run_in_request_order() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    let completed = Arc::new(Mutex::new(Vec::new()));

    run(async {
        for at in 0..200 {
            let completed = completed.clone();
            let done = move |_| completed.lock().push(at);
            match at % 3 {
                0 => log.save_vote("vote".into(), done),
                _ => log.append(vec![entry(1, log.state().last.map_or(1, |last| last.index + 1))], done).await.unwrap(),
            }
        }
        log.close().await;
    });

    assert_eq!(*completed.lock(), (0..200).collect::<Vec<_>>());
}

#[test]
fn full_queue_makes_senders_wait_and_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LogOptions { queue_bytes: 2000, ..options() }).unwrap();
    let hung = Blocked::at(point("log-before-write", dir.path()));

    run(async {
        let mut index = 0;
        let blocked = loop {
            index += 1;
            let mut appended = Box::pin(log.append(vec![entry(1, index)], |_| {}));
            // An append that is not ready on its first poll is waiting for queue capacity.
            if futures_util::poll!(&mut appended).is_pending() {
                break appended;
            }
            assert!(index < 1000, "the queue is unbounded");
        };
        assert_eq!(log.state().last, Some(id(1, index - 1)), "a blocked append must not be visible");

        drop(hung);
        blocked.await.unwrap();

        assert_eq!(log.state().last, Some(id(1, index)));
    });
}

#[test]
fn pending_write_has_an_age_until_the_disk_completes_it() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();
    assert_eq!(log.pending_write_age(), Duration::ZERO);
    let hung = Blocked::at(point("log-before-write", dir.path()));

    log.append_now(entries(1, 1..=1), drop).unwrap();
    let deadline = std::time::Instant::now() + Duration::from_secs(60);
    while log.pending_write_age() < Duration::from_millis(5) {
        assert!(std::time::Instant::now() < deadline, "the write has no age");
        std::thread::park_timeout(Duration::from_millis(1));
    }
    drop(hung);
    run(log.close());

    assert_eq!(log.pending_write_age(), Duration::ZERO);
}

#[test]
fn append_larger_than_the_queue_is_accepted() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LogOptions { queue_bytes: 100, ..options() }).unwrap();

    run(async {
        append(&log, entries(1, 1..=100)).await.unwrap();
        append(&log, entries(1, 101..=200)).await.unwrap();
    });

    assert_eq!(run(read_all(&log)).len(), 200);
}

#[test]
fn failed_write_or_sync_fails_the_log_permanently() {
    for name in ["log-before-write", "log-after-sync"] {
        let dir = tempfile::tempdir().unwrap();
        let point = point(name, dir.path());
        let log = open(dir.path(), small()).unwrap();
        run(async {
            append(&log, entries(1, 1..=3)).await.unwrap();
            fail::cfg(&point, "return").unwrap();

            let failed = append(&log, entries(1, 4..=4)).await.unwrap_err();
            fail::remove(&point);

            assert!(failed.to_string().starts_with("I/O error while writing "), "{failed}");
            assert!(matches!(log.failed().await, LogFailure::Io { .. }));
            // The log stays failed although the disk works again.
            append(&log, entries(1, 5..=5)).await.unwrap_err();
            save_vote(&log, "for two").await.unwrap_err();
            log.close().await;
        });
        drop(log);

        let found = run(read_all(&open(dir.path(), small()).unwrap()));
        assert!(found == entries(1, 1..=3) || found == entries(1, 1..=4), "{found:?}");
    }
}

#[test]
fn write_failure_fails_all_queued_requests_in_order() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();
    let point = point("log-before-write", dir.path());
    // Pause the first write until all requests are queued, then fail the later writes.
    fail::cfg(&point, "1*pause->return").unwrap();
    let (completed, failures) = mpsc::channel();

    run(async {
        for index in 1..=10 {
            let completed = completed.clone();
            let done = move |result: io::Result<()>| completed.send((index, result.is_err())).unwrap();
            log.append(vec![entry(1, index)], done).await.unwrap();
        }
        fail::cfg(&point, "return").unwrap();
        log.failed().await;
    });

    let completed: Vec<_> = (0..10).map(|_| failures.recv_timeout(DEADLINE).unwrap()).collect();
    assert!(completed.iter().map(|(index, _)| *index).eq(1..=10), "{completed:?}");
    // The first batch succeeds if the writer paused on it. After the first failure, every request fails.
    assert!(completed.is_sorted_by_key(|(_, failed)| *failed) && completed[9].1, "{completed:?}");
    fail::remove(point);
}

#[test]
fn panicking_callback_fails_the_log_without_hanging_callers() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();

    run(async {
        log.append(entries(1, 1..=1), |_| panic!("as planned by the test")).await.unwrap();

        assert!(matches!(log.failed().await, LogFailure::Panicked));
        append(&log, entries(1, 2..=2)).await.unwrap_err();
        log.close().await;
    });
}

#[test]
fn close_flushes_queued_requests_and_rejects_new_ones() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();
    run(async {
        for index in 1..=50 {
            log.append(vec![entry(1, index)], |result| result.unwrap()).await.unwrap();
        }

        log.close().await;

        let refused = append(&log, entries(1, 51..=51)).await.unwrap_err();
        assert_eq!(refused.kind(), io::ErrorKind::BrokenPipe);
    });
    assert_eq!(run(read_all(&open(dir.path(), options()).unwrap())), entries(1, 1..=50));
}

#[test]
fn abandoned_log_fails_the_callbacks_of_queued_requests() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();
    let hung = Blocked::at(point("log-before-write", dir.path()));
    let (completed, results) = mpsc::channel();

    run(async {
        for index in 1..=10 {
            let completed = completed.clone();
            log.append(vec![entry(1, index)], move |result| completed.send(result).unwrap()).await.unwrap();
            // Wait until the writer has taken the first request, so that the others stay queued.
            while index == 1 && !log.shared.inner.lock().queue.is_empty() {
                tokio::task::yield_now().await;
            }
        }
        let mut abandoned = Box::pin(log.abandon());
        assert!(futures_util::poll!(&mut abandoned).is_pending());
        drop(hung);
        abandoned.await;
    });

    let results: Vec<_> = results.try_iter().map(|result| result.is_ok()).collect();
    assert_eq!(results.len(), 10, "every callback must run");
    assert!(!results[1..].contains(&true), "{results:?}");
}

#[test]
fn entries_beyond_the_cache_are_read_from_disk() {
    let dir = tempfile::tempdir().unwrap();
    let options = || LogOptions { cache_bytes: 300, ..small() };
    let log = open(dir.path(), options()).unwrap();
    run(append(&log, entries(1, 1..=100))).unwrap();
    run(append(&log, entries(2, 101..=102))).unwrap();
    let all = [entries(1, 1..=100), entries(2, 101..=102)].concat();

    assert!(Plan::new(&log.shared.inner.lock(), 1..103, usize::MAX).needs_disk());
    assert!(!Plan::new(&log.shared.inner.lock(), 102..103, usize::MAX).needs_disk());
    assert_eq!(run(read_all(&log)), all);

    let log = {
        run(log.close());
        open(dir.path(), options()).unwrap()
    };
    assert!(Plan::new(&log.shared.inner.lock(), 1..103, usize::MAX).needs_disk());
    assert!(!Plan::new(&log.shared.inner.lock(), 102..103, usize::MAX).needs_disk());
    assert_eq!(run(read_all(&log)), all);
    assert_eq!(run(log.read(50..60, usize::MAX)).unwrap(), entries(1, 50..=59));
}

#[test]
fn corrupt_entry_is_detected_on_read() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), LogOptions { cache_bytes: 0, ..options() }).unwrap();
    run(append(&log, entries(1, 1..=3))).unwrap();
    let file = &segments(dir.path())[0];
    let mut bytes = fs::read(file).unwrap();
    let at = bytes.windows(7).position(|window| window == b"entry 2").unwrap();
    bytes[at] ^= 1;
    fs::write(file, bytes).unwrap();

    let error = run(log.read(1..4, usize::MAX)).unwrap_err();

    assert_eq!(error.kind(), io::ErrorKind::InvalidData);
    assert!(error.to_string().starts_with("log entry 2 is damaged"), "{error}");
}

#[test]
fn read_respects_the_byte_limit_but_returns_at_least_one_entry() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();
    run(append(&log, entries(1, 1..=9))).unwrap();
    let one = entry(1, 1).payload.len();

    for (bytes_max, expected) in [(0, 1), (one, 1), (2 * one - 1, 1), (2 * one, 2), (usize::MAX, 9)] {
        assert_eq!(run(log.read(1..100, bytes_max)).unwrap(), entries(1, 1..=expected), "{bytes_max}");
    }
    assert_eq!(run(log.read(10..100, 1)).unwrap(), []);
}

#[test]
fn flush_callback_reports_every_flush() {
    let dir = tempfile::tempdir().unwrap();
    let seen = Arc::new(Mutex::new(Vec::new()));
    let observed = seen.clone();
    let on_flush: FlushObserver = Arc::new(move |report| observed.lock().push(report));
    let log = open(dir.path(), LogOptions { on_flush: Some(on_flush), ..options() }).unwrap();

    run(append(&log, entries(1, 1..=1))).unwrap();
    run(append(&log, entries(1, 2..=2))).unwrap();

    let seen = seen.lock();
    assert_eq!(seen.len(), 2);
    assert!(seen.iter().all(|report| report.bytes > 0));
}

mod model {
    use proptest::prelude::*;

    use super::*;

    #[derive(Clone, Debug)]
    enum Step {
        Append(u64),
        Vote(u8),
        TruncateBack(u64),
        PurgeForward(u64),
        Reopen,
    }

    fn step() -> impl Strategy<Value = Step> {
        prop_oneof![
            4 => (1..8_u64).prop_map(Step::Append),
            1 => any::<u8>().prop_map(Step::Vote),
            1 => (0..6_u64).prop_map(Step::TruncateBack),
            1 => (0..8_u64).prop_map(Step::PurgeForward),
            1 => Just(Step::Reopen),
        ]
    }

    /// A reference model of the log's contents.
    #[derive(Default)]
    struct Model {
        vote: Option<Bytes>,
        purged: Option<EntryId>,
        entries: Vec<LogEntry>,
    }

    impl Model {
        fn last(&self) -> Option<EntryId> {
            self.entries.last().map(|entry| entry.id).or(self.purged)
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 200, ..ProptestConfig::default() })]

        #[test]
        #[ignore = "second tier: long"]
        fn log_matches_an_in_memory_model(steps in proptest::collection::vec(step(), 1..60)) {
            let dir = tempfile::tempdir().unwrap();
            let options = || LogOptions { cache_bytes: 400, ..small() };
            let mut log = open(dir.path(), options()).unwrap();
            let mut model = Model::default();
            for (term, step) in (1..).zip(steps) {
                run(async {
                    match step {
                        Step::Append(count) => {
                            let next = model.last().map_or(0, |last| last.index + 1);
                            let more = entries(term, next..=next + count - 1);
                            append(&log, more.clone()).await.unwrap();
                            model.entries.extend(more);
                        }
                        Step::Vote(vote) => {
                            let vote = Bytes::from(vec![vote; 3]);
                            // Ignore the result, because the test may drop the log before the vote is written.
                            log.save_vote(vote.clone(), |_| {});
                            model.vote = Some(vote);
                        }
                        Step::TruncateBack(count) => {
                            let kept = model.entries.len().saturating_sub(count as usize);
                            model.entries.truncate(kept);
                            log.truncate_after(model.last().map(|last| last.index)).unwrap();
                        }
                        Step::PurgeForward(count) => {
                            let index = model.purged.map_or(0, |purged| purged.index + 1) + count;
                            let known = model.entries.iter().find(|entry| entry.id.index == index);
                            let upto = known.map_or(id(term, index), |entry| entry.id);
                            model.entries.retain(|entry| entry.id.index > index);
                            model.purged = Some(upto);
                            log.purge(upto);
                        }
                        Step::Reopen => {
                            log.close().await;
                            log = open(dir.path(), options()).unwrap();
                        }
                    }
                    let state = LogState { vote: model.vote.clone(), purged: model.purged, last: model.last() };
                    assert_eq!(log.state(), state);
                    assert_eq!(read_all(&log).await, model.entries);
                });
            }
        }
    }
}
