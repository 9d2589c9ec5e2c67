//! Recovery from a flip of any bit, a truncation at any byte, and a write that is torn at any byte.

use std::os::unix::fs::FileExt;

use super::*;

/// The state that a log had acknowledged when its process crashed.
struct Acknowledged {
    state: LogState,
    entries: Vec<LogEntry>,
}

/// Logs of a few segments that cover every kind of record. Each was abandoned after its last acknowledgement.
fn scenarios() -> Vec<(&'static str, tempfile::TempDir, Acknowledged)> {
    vec![
        scenario("one entry", async |log| append(log, entries(1, 0..=0)).await.unwrap()),
        scenario("a vote alone", async |log| save_vote(log, "for two").await.unwrap()),
        scenario("many small batches", async |log| {
            for index in 1..=10 {
                append(log, entries(1, index..=index)).await.unwrap();
            }
        }),
        scenario("one batch over two segments", async |log| append(log, entries(1, 1..=16)).await.unwrap()),
        scenario("everything", async |log| {
            save_vote(log, "for one").await.unwrap();
            append(log, entries(1, 1..=4)).await.unwrap();
            save_vote(log, "for two").await.unwrap();
            log.truncate_after(Some(2)).unwrap();
            append(log, entries(2, 3..=7)).await.unwrap();
            log.purge(id(1, 1));
            append(log, entries(2, 8..=8)).await.unwrap();
        }),
        scenario("ends with a truncation", async |log| {
            append(log, entries(1, 1..=4)).await.unwrap();
            log.truncate_after(Some(2)).unwrap();
            save_vote(log, "for two").await.unwrap();
        }),
        scenario("first segments purged", async |log| {
            append(log, entries(1, 1..=30)).await.unwrap();
            log.purge(id(1, 25));
            append(log, entries(2, 31..=32)).await.unwrap();
        }),
        scenario("purged beyond the end", async |log| {
            append(log, entries(1, 1..=3)).await.unwrap();
            log.purge(id(2, 9));
            append(log, entries(2, 10..=10)).await.unwrap();
        }),
        {
            let used_again = scenario("in a file that was a segment before", async |log| {
                append(log, entries(1, 1..=14)).await.unwrap();
                save_vote(log, "for two").await.unwrap();
            });
            let path = segments(used_again.1.path()).pop().unwrap();
            let mut bytes = fs::read(&path).unwrap();
            let end = end_of(&bytes);
            bytes[end..].copy_from_slice(&recycled_contents()[end..]);
            fs::write(path, bytes).unwrap();
            used_again
        },
    ]
}

fn zeros() -> Vec<u8> {
    vec![0; small().segment_bytes as usize]
}

/// The stale contents of a recycled file: a segment of another log, full of batches and marks.
fn recycled_contents() -> Vec<u8> {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    run(async {
        for index in 1..=20 {
            append(&log, entries(1, index..=index)).await.unwrap();
        }
        log.close().await;
    });
    fs::read(&segments(dir.path())[0]).unwrap()
}

fn scenario(name: &'static str, play: impl AsyncFnOnce(&Log)) -> (&'static str, tempfile::TempDir, Acknowledged) {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    let acknowledged = run(async {
        play(&log).await;
        log.abandon().await;
        Acknowledged { state: log.state(), entries: read_all(&log).await }
    });
    (name, dir, acknowledged)
}

/// A copy of a log's files, which is restored after each trial.
struct Image(Vec<(PathBuf, Vec<u8>)>);

impl Image {
    fn of(dir: &Path) -> Self {
        Self(segments(dir).into_iter().map(|path| (path.clone(), fs::read(path).unwrap())).collect())
    }

    fn restore(&self) {
        for (path, bytes) in &self.0 {
            overwrite(path, bytes);
        }
    }
}

/// Like `fs::write`, but without truncating first, which makes some file systems wait for the disk.
fn overwrite(path: &Path, bytes: &[u8]) {
    let file = fs::File::options().write(true).create(true).truncate(false).open(path).unwrap();
    file.write_all_at(bytes, 0).unwrap();
    file.set_len(bytes.len() as u64).unwrap();
}

impl Acknowledged {
    /// Opens the log, and asserts that nothing acknowledged was lost. Returns the error if opening fails.
    fn check(&self, dir: &Path, what: &str) -> Result<(), OpenError> {
        let log = open(dir, LogOptions { cache_bytes: 0, ..small() })?;
        assert_eq!(log.state(), self.state, "{what}");
        assert_eq!(run(read_all(&log)), self.entries, "{what}");
        run(log.abandon());
        Ok(())
    }
}

#[test]
fn flush_mark_ending_in_a_zero_byte_is_recognized() {
    // Each log has a random salt, so retry until the mark's checksum ends with a zero byte (1 in 256).
    loop {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), small()).unwrap();
        run(append(&log, entries(1, 0..=0))).unwrap();
        run(log.abandon());
        let path = segments(dir.path()).remove(0);
        let mut bytes = fs::read(&path).unwrap();
        let mark = bytes.windows(4).rposition(|magic| magic == b"QFLU").unwrap();
        if bytes[mark + 15] != 0 {
            continue;
        }

        bytes[mark - 1] ^= 1;
        overwrite(&path, &bytes);

        let opened = open(dir.path(), small());
        assert!(matches!(opened, Err(OpenError::Damaged { .. })), "{:?}", opened.map(|log| log.state()));
        return;
    }
}

/// With direct I/O, the flush mark is written with the next batch, or separately if the log is idle.
#[test]
fn flush_mark_is_written_when_idle_and_on_close() {
    let options = || LogOptions { sync: true, ..options() };
    for close in [true, false] {
        let dir = tempfile::tempdir().unwrap();
        let log = open(dir.path(), options()).unwrap();
        run(append(&log, entries(1, 0..=0))).unwrap();
        if close {
            run(log.close());
        }
        let path = segments(dir.path()).remove(0);
        let mark = |bytes: &[u8]| bytes.windows(4).rposition(|magic| magic == b"QFLU");
        let mut bytes = fs::read(&path).unwrap();
        run(async {
            while !close && mark(&bytes).is_none() {
                tokio::time::sleep(Duration::from_millis(1)).await;
                bytes = fs::read(&path).unwrap();
            }
        });
        let mark = mark(&bytes).expect("the segment has a flush mark");
        run(log.abandon());

        bytes[mark - 1] ^= 1;
        overwrite(&path, &bytes);

        let opened = open(dir.path(), options());
        assert!(matches!(opened, Err(OpenError::Damaged { .. })), "{:?}", opened.map(|log| log.state()));
    }
}

#[test]
#[ignore = "second tier: long"]
fn any_bit_flip_is_detected_or_harmless() {
    for (name, dir, acknowledged) in scenarios() {
        let image = Image::of(dir.path());
        let mut refused = 0;
        for (path, bytes) in &image.0 {
            for bit in 0..bytes.len() * 8 {
                image.restore();
                let mut flipped = bytes.clone();
                flipped[bit / 8] ^= 1 << (bit % 8);
                overwrite(path, &flipped);

                if let Err(error) = acknowledged.check(dir.path(), &format!("{name}: {} bit {bit}", path.display())) {
                    assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
                    refused += 1;
                }
            }
        }
        // At least every flip within a batch must be detected.
        assert!(refused > 8 * 40, "{name}: {refused}");
        image.restore();
        acknowledged.check(dir.path(), name).unwrap();
    }
}

#[test]
fn truncated_or_extended_segment_is_rejected() {
    for (name, dir, acknowledged) in scenarios() {
        let image = Image::of(dir.path());
        for (path, bytes) in &image.0 {
            for len in (0..bytes.len()).chain([bytes.len() + 1, bytes.len() * 2]) {
                image.restore();
                fs::File::options().write(true).open(path).unwrap().set_len(len as u64).unwrap();

                let error = acknowledged.check(dir.path(), name).expect_err("a file of the wrong size was accepted");

                assert!(error.to_string().contains(path.to_str().unwrap()), "{error}");
            }
        }
    }
}

/// The last segment before and after an unacknowledged write, without that write's flush mark.
struct LastWrite {
    dir: tempfile::TempDir,
    acknowledged: Acknowledged,
    /// The entries of the log if the write completes.
    written: Vec<LogEntry>,
    path: PathBuf,
    before: Vec<u8>,
    after: Vec<u8>,
    /// The byte range of the write.
    range: Range<usize>,
}

/// Builds the segment images around a write. The previous flush mark is never synced, so `mark_before` selects whether
/// it reached the disk. `background` supplies the bytes after the end of the log.
fn last_write(entries_of_write: u64, mark_before: bool, background: &[u8]) -> LastWrite {
    let (_, dir, acknowledged) = scenario("", async |log| {
        save_vote(log, "for two").await.unwrap();
        append(log, entries(1, 1..=2)).await.unwrap();
    });
    let path = segments(dir.path()).pop().unwrap();
    let mut before = fs::read(&path).unwrap();
    let start = end_of(&before);
    let written = run(async {
        let log = open(dir.path(), small()).unwrap();
        append(&log, entries(3, 3..=2 + entries_of_write)).await.unwrap();
        log.abandon().await;
        read_all(&log).await
    });
    let mut after = fs::read(&path).unwrap();
    let range = start..end_of(&after) - block::MARK_BYTES;
    before[range.start..].copy_from_slice(&background[range.start..]);
    after[range.end..].copy_from_slice(&background[range.end..]);
    if !mark_before {
        before[start - block::MARK_BYTES..start].fill(0);
    }
    LastWrite { dir, acknowledged, written, path, before, after, range }
}

/// The offset just after the segment's last mark. The last nonzero byte would not do, as a checksum can end with zeros.
fn end_of(segment: &[u8]) -> usize {
    let is_mark = |magic: &[u8]| magic == block::FLUSHED_MAGIC || magic == block::SEALED_MAGIC;
    segment.windows(4).rposition(is_mark).unwrap() + block::MARK_BYTES
}

impl LastWrite {
    /// Opens the log from `bytes`, and asserts that acknowledged entries survive and that the last write is atomic.
    fn check(&self, bytes: &[u8], what: &str) {
        overwrite(&self.path, bytes);
        // Remove any segment that the previous trial created after filling this one.
        for later in segments(self.dir.path()).iter().filter(|path| **path != self.path) {
            fs::remove_file(later).unwrap();
        }
        let complete = bytes[self.range.clone()] == self.after[self.range.clone()];
        let mut expected = if complete { self.written.clone() } else { self.acknowledged.entries.clone() };
        for opened in ["first", "second"] {
            let log = open(self.dir.path(), small()).unwrap_or_else(|error| panic!("{what}, {opened}: {error}"));
            assert_eq!(log.state().vote, self.acknowledged.state.vote, "{what}, {opened}");
            assert_eq!(run(read_all(&log)), expected, "{what}, {opened}");
            // Appending must work, and overwrites any remains of the torn write.
            let next = entry(9, log.state().last.unwrap().index + 1);
            expected.push(next.clone());
            run(append(&log, vec![next])).unwrap();
            run(log.abandon());
        }
    }
}

#[test]
#[ignore = "second tier: long"]
fn write_torn_at_any_byte_is_discarded() {
    for (mark_before, background) in
        [(true, zeros()), (false, zeros()), (true, recycled_contents()), (false, recycled_contents())]
    {
        let write = last_write(3, mark_before, &background);
        for len in 0..=write.range.len() {
            let mut bytes = write.before.clone();
            let written = write.range.start..write.range.start + len;
            bytes[written.clone()].copy_from_slice(&write.after[written]);

            write.check(&bytes, &format!("{len} bytes written"));
        }
    }
}

#[test]
#[ignore = "second tier: long"]
fn write_with_any_sectors_missing_is_discarded() {
    const SECTOR: usize = 32;
    for background in [zeros(), recycled_contents()] {
        let write = last_write(4, false, &background);
        // Include the sector with the previous flush mark, which becomes durable together with this write.
        let first = (write.range.start - block::MARK_BYTES) / SECTOR;
        let sectors = write.range.end.div_ceil(SECTOR) - first;
        assert!((6..=10).contains(&sectors), "{sectors} sectors");
        for subset in 0..1_u32 << sectors {
            let mut bytes = write.before.clone();
            for at in (0..sectors).filter(|at| subset & 1 << at != 0) {
                let sector = (first + at) * SECTOR..((first + at + 1) * SECTOR).min(bytes.len());
                bytes[sector.clone()].copy_from_slice(&write.after[sector]);
            }

            write.check(&bytes, &format!("sectors {subset:b}"));
        }
    }
}

/// A direct write starts at a block boundary, so it rewrites bytes that were already acknowledged.
#[test]
fn torn_direct_write_preserves_acknowledged_entries() {
    const SECTOR: usize = 512;
    let direct = || LogOptions { sync: true, segment_bytes: 16 << 10, ..options() };
    let dir = tempfile::tempdir().unwrap();
    // The previous batch's flush mark is part of this write.
    let log = open(dir.path(), direct()).unwrap();
    let acknowledged = entries(1, 1..=40);
    for entry in &acknowledged {
        run(append(&log, vec![entry.clone()])).unwrap();
    }
    let path = segments(dir.path()).remove(0);
    let before = fs::read(&path).unwrap();
    let large = LogEntry { id: id(1, 41), payload: vec![b'x'; 4000].into() };
    run(append(&log, vec![large.clone()])).unwrap();
    let mut after = fs::read(&path).unwrap();
    run(log.abandon());
    // Erase the write's own flush mark, which may have been written by now.
    let end = after.windows(4).rposition(|payload| payload == b"xxxx").unwrap() + 4;
    after[end..].fill(0);
    let written: Vec<_> = (0..before.len() / SECTOR)
        .map(|sector| sector * SECTOR..(sector + 1) * SECTOR)
        .filter(|sector| before[sector.clone()] != after[sector.clone()])
        .collect();
    assert!((8..=10).contains(&written.len()), "{written:?}");

    for subset in 0..1_u32 << written.len() {
        let mut bytes = before.clone();
        for (_, sector) in written.iter().enumerate().filter(|(at, _)| subset & 1 << at != 0) {
            bytes[sector.clone()].copy_from_slice(&after[sector.clone()]);
        }
        overwrite(&path, &bytes);

        let log = open(dir.path(), options()).unwrap_or_else(|error| panic!("sectors {subset:b}: {error}"));

        let mut expected = acknowledged.clone();
        if subset.count_ones() as usize == written.len() {
            expected.push(large.clone());
        }
        assert_eq!(run(read_all(&log)), expected, "sectors {subset:b}");
        run(log.abandon());
    }
}

#[test]
fn payload_cannot_forge_a_flush_mark() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), options()).unwrap();
    run(append(&log, entries(1, 1..=1))).unwrap();
    run(log.abandon());
    let path = segments(dir.path()).pop().unwrap();
    let mut before = fs::read(&path).unwrap();
    let log = open(dir.path(), options()).unwrap();
    // A client stores copies of the segment's bytes as a payload, at several alignments.
    let stolen = &before[..end_of(&before)];
    let copy = LogEntry { id: id(1, 2), payload: [stolen, &stolen[1..], &stolen[7..]].concat().into() };
    run(append(&log, vec![copy])).unwrap();
    run(log.abandon());
    let after = fs::read(&path).unwrap();

    // Simulate a torn write that lost its header but kept its payload.
    let start = end_of(&before);
    let end = end_of(&after) - block::MARK_BYTES;
    before[start + 100..end].copy_from_slice(&after[start + 100..end]);
    fs::write(&path, before).unwrap();

    assert_eq!(run(read_all(&open(dir.path(), options()).unwrap())), entries(1, 1..=1));
}

#[test]
fn missing_segment_is_detected_at_any_position() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    run(append(&log, entries(1, 1..=60))).unwrap();
    run(log.abandon());
    let image = Image::of(dir.path());
    assert!(image.0.len() >= 4);

    for (at, (path, _)) in image.0.iter().enumerate() {
        image.restore();
        fs::remove_file(path).unwrap();

        let error = open(dir.path(), small()).unwrap_err();

        match at {
            0 => assert!(matches!(error, OpenError::EntriesMissing { first: 0, .. }), "{error}"),
            _ => assert!(matches!(&error, OpenError::Missing { file } if file == path), "{error}"),
        }
    }
}

#[test]
fn foreign_files_and_mismatched_segments_are_rejected() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    run(append(&log, entries(1, 1..=20))).unwrap();
    run(log.abandon());
    let image = Image::of(dir.path());

    let other_log = Log::open(dir.path(), LOG_ID + 1, None, small()).unwrap_err();
    assert!(matches!(other_log, OpenError::OtherLog { .. }), "{other_log}");

    fs::write(dir.path().join("notes.txt"), "x").unwrap();
    let foreign = open(dir.path(), small()).unwrap_err();
    assert!(matches!(&foreign, OpenError::Foreign { file } if file.ends_with("notes.txt")), "{foreign}");
    fs::remove_file(dir.path().join("notes.txt")).unwrap();

    fs::copy(&image.0[0].0, &image.0[1].0).unwrap();
    let misplaced = open(dir.path(), small()).unwrap_err();
    assert!(matches!(&misplaced, OpenError::Damaged { what, .. } if what.contains("segment 1")), "{misplaced}");

    image.restore();
    let file = fs::File::options().write(true).open(&image.0[0].0).unwrap();
    // Overwrite the next field too, because a change of the version alone is corruption.
    file.write_all_at(&9_u64.to_le_bytes(), 8).unwrap();
    let later = open(dir.path(), small()).unwrap_err();
    assert!(matches!(later, OpenError::UnknownFormat { found: 9, known: 1, .. }), "{later}");
}

#[test]
fn temporary_segment_is_removed_on_open() {
    let (_, dir, acknowledged) = scenario("", async |log| append(log, entries(1, 1..=3)).await.unwrap());
    let leftover = dir.path().join("00000002.log.tmp");
    fs::write(&leftover, "half a segm").unwrap();

    acknowledged.check(dir.path(), "").unwrap();

    assert!(!leftover.exists());
}

#[test]
fn crash_before_the_first_write_to_a_new_segment_loses_nothing() {
    let dir = tempfile::tempdir().unwrap();
    let log = open(dir.path(), small()).unwrap();
    run(append(&log, entries(1, 1..=12))).unwrap();
    run(log.abandon());
    let [first, second] = segments(dir.path()).try_into().unwrap();
    let kept = {
        let log_bytes = fs::read(&second).unwrap();
        let mut empty = vec![0; log_bytes.len()];
        empty[..SEGMENT_HEADER_BYTES as usize].copy_from_slice(&log_bytes[..SEGMENT_HEADER_BYTES as usize]);
        fs::write(&second, empty).unwrap();
        run(read_all(&open(dir.path(), small()).unwrap()))
    };
    assert!(!kept.is_empty() && kept.len() < 12);

    // Even without the seal, the second segment's header proves which batches the first must contain.
    let mut bytes = fs::read(&first).unwrap();
    let seal = end_of(&bytes) - block::MARK_BYTES..end_of(&bytes);
    bytes[seal].fill(0);
    fs::write(&first, bytes).unwrap();
    let log = open(dir.path(), small()).unwrap();

    assert_eq!(run(read_all(&log)), kept);
    let next = kept.len() as u64 + 1;
    run(append(&log, entries(2, next..=next))).unwrap();
}
