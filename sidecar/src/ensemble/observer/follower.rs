//! Applies the log that an observer's upstream sends, and writes snapshots. Only this task modifies the replica.

use std::{io, sync::Arc, time::Duration};

use bytes::Bytes;
use futures_util::StreamExt;
use quorate_proto::peer::{self, follow_frame::Content};
use quorate_tree::Tree;
use tokio::{
    sync::{mpsc, oneshot, watch},
    time::{Instant, sleep, timeout},
};
use tokio_util::sync::CancellationToken;
use tracing::{debug, error, info, warn};

use super::{replica::ObserverReplica, search::Responses};
use crate::{
    blocking::{BlockingTask, spawn_blocking},
    ensemble::{
        codec,
        error::EnsembleError,
        handle::Parts,
        identity::{lineage::Lineage, list},
        store::{
            snapshot_writer,
            snapshots::{SnapshotPoint, SnapshotRequest, SnapshotWriteError, StoredSnapshot},
        },
        topology::upstream::UpstreamView,
        watchdog::Watchdog,
    },
    opaque_arc::OpaqueArc,
    storage::SavedAddresses,
    telemetry::metrics::EnsembleMetrics,
};

/// The delay before a failed snapshot is retried.
const RETRY_AFTER: Duration = Duration::from_secs(10);

/// The longest backoff between repeated snapshot fetches, each of which makes the upstream send its whole tree.
const FETCH_PAUSE_MAX: Duration = Duration::from_secs(16);

/// Snapshot fetches within this time of each other count as consecutive.
const FETCH_WINDOW: Duration = Duration::from_secs(30);

/// The number of consecutive fetches that need no backoff.
const FETCHES_WITHOUT_PAUSE: u32 = 3;

/// A newly opened replication stream from an upstream.
pub(super) struct LogStream {
    pub(super) ensemble_id: u64,
    pub(super) request: mpsc::Sender<peer::FollowRequest>,
    pub(super) frames: Responses<peer::FollowRequest, peer::FollowFrame>,
    /// Whether the replica's log is known to be a prefix of the upstream's. Dropping either end closes both streams.
    pub(super) in_step: watch::Sender<bool>,
}

/// The channels on which the follower task receives requests.
pub(super) struct Inbox {
    pub(super) streams: mpsc::Receiver<LogStream>,
    pub(super) snapshot_requests: mpsc::Receiver<SnapshotRequest>,
    pub(super) liveness_probes: mpsc::Receiver<oneshot::Sender<()>>,
}

/// The task that replicates from the upstream.
pub(super) struct Follower {
    parts: OpaqueArc<Parts>,
    view: Arc<UpstreamView>,
    metrics: EnsembleMetrics,
    local: ObserverReplica,
    log_bytes_min: u64,
    writing: Option<Writing>,
    no_snapshot_before: Instant,
    /// When the stream was opened, or last delivered a frame.
    heard_at: Instant,
    /// Watches that time, and the number of partial reads.
    watchdog: Watchdog<(Instant, u64)>,
    /// The number of consecutive snapshot fetches, and the time of the last one.
    fetches: (u32, Instant),
}

/// A snapshot that is being written.
struct Writing {
    written: BlockingTask<Result<StoredSnapshot, SnapshotWriteError>>,
    stop: CancellationToken,
    request: Option<SnapshotRequest>,
}

/// Why a replication stream was abandoned.
enum End {
    Broken(io::Error),
    /// The replica does not match the upstream's history and must be discarded.
    Wrong(String),
    Fatal(EnsembleError),
}

impl Follower {
    pub(super) fn new(
        parts: OpaqueArc<Parts>,
        view: Arc<UpstreamView>,
        metrics: EnsembleMetrics,
        local: ObserverReplica,
        log_bytes_min: u64,
    ) -> Self {
        let now = Instant::now();
        Self {
            watchdog: Watchdog::new(parts.timing, now),
            parts,
            view,
            metrics,
            local,
            log_bytes_min,
            writing: None,
            heard_at: now,
            no_snapshot_before: now,
            fetches: (0, now),
        }
    }

    /// Runs until stopped, or until a fatal error.
    pub(super) async fn run(mut self, mut inbox: Inbox) -> Result<(), EnsembleError> {
        let mut member_feeds = self.parts.member_feeds.subscribe();
        let mut link = self.view.link();
        let mut stream = None;
        loop {
            let is_writing = self.writing.is_some();
            let taken = tokio::select! {
                biased;
                () = self.parts.stop.cancelled() => break,
                error = self.local.cache.log.failed() => return Err(EnsembleError::Log(error.into())),
                Some(asked) = inbox.liveness_probes.recv() => {
                    // The liveness probe may have been cancelled.
                    _ = asked.send(());
                    Ok(())
                }
                Some(written) = written(&mut self.writing) => {
                    self.end_snapshot(written).await;
                    Ok(())
                }
                Some(request) = inbox.snapshot_requests.recv(), if !is_writing => {
                    self.begin_snapshot(Some(request));
                    Ok(())
                }
                Some(new) = inbox.streams.recv() => {
                    // Save the new lineage before the replica of a superseded ensemble is discarded.
                    self.save_upstreams().await;
                    self.begin(stream.insert(new))
                }
                Ok(()) = member_feeds.changed() => {
                    self.save_upstreams().await;
                    Ok(())
                }
                Some((stream, content)) = next(&mut stream) => self.take(content, stream).await,
                Ok(()) = link.changed() => stream.as_ref().map_or(Ok(()), |stream| self.check_progress(stream)),
            };
            let Err(end) = taken else { continue };
            stream = None;
            match end {
                End::Broken(error) => debug!(%error, "replication stream closed"),
                End::Wrong(reason) => {
                    self.before_replacement().await;
                    self.metrics.copies_discarded.increment();
                    self.local = self.local.start_over(&reason).await?;
                    self.parts.source.replace(self.local.cache.log.clone(), self.local.cache.snapshots.clone());
                    self.pause_between_fetches().await;
                }
                End::Fatal(error) => return Err(error),
            }
        }
        self.stop_snapshot().await;
        self.local.cache.close().await;
        Ok(())
    }

    /// Fails a stream that delivers nothing although the upstream is ahead, or has not responded on it yet.
    fn check_progress(&mut self, stream: &LogStream) -> Result<(), End> {
        let is_behind = self.view.upstream_state().applied_index >= self.local.next_index();
        let is_waiting = is_behind || !*stream.in_step.borrow();
        if !self.view.link().borrow().is_verified {
            // The stream may be queued for a snapshot.
            self.watchdog.use_longest_limit();
        }
        let progress = is_waiting.then_some((self.heard_at, stream.frames.partial_reads()));
        if self.watchdog.is_hung(progress, Instant::now()) {
            warn!(
                "replication from the upstream is stuck although its heartbeats arrive; reconnecting (if this repeats, check the network path)"
            );
            return Err(broken("the upstream sends no log entries"));
        }
        Ok(())
    }

    /// Saves which ensemble this observer follows and where its members are, if that has changed.
    async fn save_upstreams(&mut self) {
        let Lineage { ensemble_id, first_zxid } = *self.view.lineage.lock();
        let dir = self.local.cache.dir.clone();
        let list = list::text(&self.parts.member_feeds.current());
        let upstreams = SavedAddresses { ensemble_id, version: first_zxid.0, list };
        let save = move || {
            let is_saved = SavedAddresses::read_upstreams(dir.path()).as_ref() == Some(&upstreams);
            if is_saved { Ok(()) } else { dir.save_upstreams(&upstreams) }
        };
        if let Ok(Err(error)) = spawn_blocking(save).await {
            warn!(
                %error,
                "failed to save the addresses of the members; after a restart, this observer may depend on --join to \
                 find them"
            );
        }
    }

    fn begin(&mut self, stream: &LogStream) -> Result<(), End> {
        self.heard_at = Instant::now();
        if let Some(ours) = self.parts.replica.read(Tree::ensemble_id).filter(|ours| *ours != stream.ensemble_id) {
            return Err(End::Wrong(format!(
                "the replica belongs to ensemble {ours:016x}, which was superseded by ensemble {:016x}",
                stream.ensemble_id
            )));
        }
        let last = self.local.last.map(|last| codec::log_id_to_proto(&codec::log_id_of(last.term, last.index)));
        stream.request.try_send(peer::FollowRequest { last }).map_err(broken)
    }

    async fn take(&mut self, content: io::Result<Content>, stream: &mut LogStream) -> Result<(), End> {
        self.heard_at = Instant::now();
        match content.map_err(End::Broken)? {
            Content::Committed(peer::Committed { entries, digest }) => {
                self.extend(entries, digest).await?;
                stream.in_step.send_if_modified(|in_step| !std::mem::replace(in_step, true));
                Ok(())
            }
            Content::Snapshot(meta) => {
                // Warn before loading it, because this process may be killed for its memory use while it does.
                let budget = self.parts.replica.budget();
                if meta.bytes > budget.tree() {
                    warn!(
                        snapshot_bytes = meta.bytes,
                        memory_limit = budget.limit(),
                        "this observer's memory limit is too small for the tree; give it as much memory as the members"
                    );
                }
                self.before_replacement().await;
                let received = self.receive(&meta, stream).await;
                let installed = match received {
                    Ok((snapshot, tree)) => {
                        info!(index = snapshot.index(), zxid = %snapshot.zxid, "installing snapshot from upstream");
                        self.local.install(snapshot, tree).await.map_err(End::Fatal)
                    }
                    Err(error) => Err(End::Broken(error)),
                };
                self.pause_between_fetches().await;
                installed
            }
            Content::Chunk(_) => Err(broken("received a snapshot chunk without a snapshot header")),
            Content::OtherHistory(_) => Err(End::Wrong(format!(
                "the replica's log, up to index {}, does not match the ensemble's log, as happens after a restore",
                self.local.next_index().saturating_sub(1)
            ))),
        }
    }

    async fn extend(&mut self, encoded: Vec<Bytes>, digest: Option<u64>) -> Result<(), End> {
        let mut entries = Vec::with_capacity(encoded.len());
        for (payload, index) in encoded.into_iter().zip(self.local.next_index()..) {
            let entry =
                codec::decode_entry(payload.clone()).map_err(|error| End::Broken(codec::undecodable(index, error)))?;
            if entry.log_id.index != index {
                return Err(broken("received log entries that are not consecutive"));
            }
            entries.push((entry, payload));
        }
        self.local.extend(entries).await.map_err(End::Fatal)?;
        if let (Some(theirs), Some(last)) = (digest, self.local.last) {
            let (zxid, ours) = self.parts.replica.read(|tree| (tree.zxid(), tree.digest()));
            if ours != theirs {
                error!(
                    %zxid, digest = format!("{ours:016x}"), upstream_digest = format!("{theirs:016x}"),
                    "this observer's state has diverged from its upstream; fetching a new replica (keep the \
                     `set-aside` directory and report this as a bug)"
                );
                return Err(End::Wrong(format!("its state digest at zxid {zxid} differs from that of its upstream")));
            }
            self.parts.source.reach(last, ours);
            self.view.set_verified(true);
        }
        if self.writing.is_none()
            && self.local.has_grown(self.log_bytes_min)
            && Instant::now() >= self.no_snapshot_before
        {
            self.begin_snapshot(None);
        }
        Ok(())
    }

    /// Writes an incoming snapshot to disk, and loads it into a tree.
    async fn receive(&self, meta: &peer::SnapshotMeta, stream: &mut LogStream) -> io::Result<(StoredSnapshot, Tree)> {
        let point = SnapshotPoint::from_proto(meta).map_err(|error| {
            io::Error::other(format!(
                "invalid snapshot from upstream: {error}; check that it runs a compatible version"
            ))
        })?;
        if point.applied.index < self.local.next_index() {
            return Err(io::Error::other("the snapshot is older than the local replica"));
        }
        // Log entries follow the last chunk on the same stream.
        let chunks = futures_util::stream::try_unfold((stream, meta.bytes), |(stream, missing)| async move {
            if missing == 0 {
                return Ok(None);
            }
            // Any other frame leaves the snapshot incomplete, which `receive` reports.
            let Content::Chunk(chunk) = stream.next_unless_hung(self.parts.timing.hung_after_max()).await? else {
                return Ok(None);
            };
            self.view.made_progress();
            let missing = missing.saturating_sub(chunk.len() as u64);
            io::Result::Ok(Some((chunk, (stream, missing))))
        });
        let cache = &self.local.cache;
        snapshot_writer::receive(cache.snapshots.clone(), cache.space.clone(), point, meta.bytes, chunks).await
    }

    /// Prepares to replace the replica: marks it unverified, disconnects downstream observers, and stops any snapshot.
    async fn before_replacement(&mut self) {
        self.view.set_verified(false);
        self.parts.slots.dismiss_all();
        self.stop_snapshot().await;
    }

    async fn pause_between_fetches(&mut self) {
        let (count, last) = self.fetches;
        let count = if last.elapsed() < FETCH_WINDOW { count.saturating_add(1) } else { 1 };
        if count > FETCHES_WITHOUT_PAUSE {
            let pause = Duration::from_secs((count - FETCHES_WITHOUT_PAUSE).into()).min(FETCH_PAUSE_MAX);
            warn!(
                count,
                ?pause,
                "this observer repeatedly needs a full snapshot; check whether its host is overloaded or its disk is \
                 full"
            );
            self.parts.stop.run_until_cancelled(sleep(pause)).await;
        }
        self.fetches = (count, Instant::now());
    }

    fn begin_snapshot(&mut self, request: Option<SnapshotRequest>) {
        let stop = self.parts.stop.child_token();
        self.writing = Some(Writing { written: self.local.write_snapshot(stop.clone()), stop, request });
    }

    async fn stop_snapshot(&mut self) {
        if let Some(writing) = &self.writing {
            writing.stop.cancel();
        }
        if let Some(written) = written(&mut self.writing).await {
            self.end_snapshot(written).await;
        }
    }

    async fn end_snapshot(&mut self, written: Result<StoredSnapshot, SnapshotWriteError>) {
        match &written {
            Ok(snapshot) => self.local.snapshot_written(snapshot.clone()).await,
            Err(SnapshotWriteError::Stopped) => {}
            Err(error) => {
                warn!(%error, "failed to write a snapshot; retrying");
                self.no_snapshot_before = Instant::now() + RETRY_AFTER;
            }
        }
        if let Some(request) = self.writing.take().and_then(|writing| writing.request) {
            // The requester may have been cancelled.
            _ = request.send(written);
        }
    }
}

impl LogStream {
    /// Returns the content of the next frame, or an error when the stream has closed. Cancel safe.
    async fn next(&mut self) -> io::Result<Content> {
        let frame = tokio::select! {
            biased;
            () = self.in_step.closed() => None,
            frame = self.frames.next() => frame.transpose().map_err(io::Error::other)?,
        };
        frame.and_then(|frame| frame.content).ok_or_else(|| io::ErrorKind::UnexpectedEof.into())
    }

    /// Like [`Self::next`], but fails if no part of the frame arrives for `limit`.
    async fn next_unless_hung(&mut self, limit: Duration) -> io::Result<Content> {
        loop {
            let before = self.frames.partial_reads();
            match timeout(limit, self.next()).await {
                Ok(content) => return content,
                Err(elapsed) if self.frames.partial_reads() == before => return Err(elapsed.into()),
                Err(_still_arriving) => {}
            }
        }
    }
}

async fn next(stream: &mut Option<LogStream>) -> Option<(&mut LogStream, io::Result<Content>)> {
    let stream = stream.as_mut()?;
    let content = stream.next().await;
    Some((stream, content))
}

async fn written(writing: &mut Option<Writing>) -> Option<Result<StoredSnapshot, SnapshotWriteError>> {
    Some((&mut writing.as_mut()?.written).await.unwrap_or(Err(SnapshotWriteError::Stopped)))
}

fn broken(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> End {
    End::Broken(io::Error::other(error))
}
