//! The layout of batches in a segment, and the evidence that a batch was flushed.
//!
//! ```text
//! batch:  magic 4 | payload bytes 4 | batch number 8 | payload checksum 4 | header checksum 4 | payload
//! slot:   16 bytes, unwritten until the batch is flushed, then a mark: magic 4 | batch number 8 | checksum 4
//! ```
//!
//! The slot is followed by the next batch or, in a full segment, by a seal, which is laid out like a mark. Batch
//! numbers are consecutive across segments, and batch n + 1 is written only after batch n is flushed. So the flush of
//! batch n is proven by its mark, by a seal with its number, or by the header of batch n + 1. The mark is written with
//! the next batch, or shortly after the flush if the log is idle. Recovery can therefore distinguish corruption of an
//! acknowledged batch from a torn write. The exception is the last batch, if the process crashed within milliseconds of
//! flushing it and it contains no vote.
//!
//! The checksums of headers and marks cover their offset and the segment's secret salt. Payloads, copied blocks and
//! stale blocks in a recycled file therefore never pass as valid blocks.

use crate::storage::header::{u32_at, u64_at};

/// The size of a batch header: magic, length, number and both checksums.
pub(super) const BATCH_HEADER_BYTES: usize = 24;
/// The size of a flush mark or a seal.
pub(super) const MARK_BYTES: usize = 16;

const BATCH_MAGIC: [u8; 4] = *b"QBAT";
pub(super) const FLUSHED_MAGIC: [u8; 4] = *b"QFLU";
pub(super) const SEALED_MAGIC: [u8; 4] = *b"QEND";

/// The header of a batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct BatchHeader {
    pub(super) number: u64,
    pub(super) payload_bytes: u32,
    pub(super) payload_checksum: u32,
}

/// A proof that a batch, and so every batch before it, was flushed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Mark {
    Flushed(u64),
    /// Also records that the log continues in the next segment.
    Sealed(u64),
}

/// The location of a block, which its checksum covers.
#[derive(Clone, Copy, Debug)]
pub(super) struct BlockPosition {
    pub(super) salt: u64,
    pub(super) offset: u32,
}

impl BlockPosition {
    fn checksum(self, bytes: &[u8]) -> u32 {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&self.salt.to_le_bytes());
        hasher.update(&self.offset.to_le_bytes());
        hasher.update(bytes);
        hasher.finalize()
    }
}

impl BatchHeader {
    pub(super) fn of(number: u64, payload: &[u8]) -> Self {
        let payload_bytes = u32::try_from(payload.len()).expect("a batch is smaller than a segment");
        Self { number, payload_bytes, payload_checksum: crc32fast::hash(payload) }
    }

    pub(super) fn encode(&self, position: BlockPosition) -> [u8; BATCH_HEADER_BYTES] {
        let mut head = [0; BATCH_HEADER_BYTES];
        head[0..4].copy_from_slice(&BATCH_MAGIC);
        head[4..8].copy_from_slice(&self.payload_bytes.to_le_bytes());
        head[8..16].copy_from_slice(&self.number.to_le_bytes());
        head[16..20].copy_from_slice(&self.payload_checksum.to_le_bytes());
        let checksum = position.checksum(&head[..20]);
        head[20..24].copy_from_slice(&checksum.to_le_bytes());
        head
    }

    /// Decodes the header at the start of `bytes`, or returns `None` if there is no valid one.
    pub(super) fn decode(bytes: &[u8], position: BlockPosition) -> Option<Self> {
        let head: &[u8; BATCH_HEADER_BYTES] = bytes.first_chunk()?;
        let sound = head[0..4] == BATCH_MAGIC && u32_at(head, 20) == position.checksum(&head[..20]);
        sound.then(|| Self {
            number: u64_at(head, 8),
            payload_bytes: u32_at(head, 4),
            payload_checksum: u32_at(head, 16),
        })
    }
}

impl Mark {
    pub(super) fn number(self) -> u64 {
        match self {
            Self::Flushed(number) | Self::Sealed(number) => number,
        }
    }

    pub(super) fn encode(self, position: BlockPosition) -> [u8; MARK_BYTES] {
        let mut mark = [0; MARK_BYTES];
        mark[0..4].copy_from_slice(match self {
            Self::Flushed(_) => &FLUSHED_MAGIC,
            Self::Sealed(_) => &SEALED_MAGIC,
        });
        mark[4..12].copy_from_slice(&self.number().to_le_bytes());
        let checksum = position.checksum(&mark[..12]);
        mark[12..16].copy_from_slice(&checksum.to_le_bytes());
        mark
    }

    /// Decodes the mark at the start of `bytes`, or returns `None` if there is no valid one.
    pub(super) fn decode(bytes: &[u8], position: BlockPosition) -> Option<Self> {
        let mark: &[u8; MARK_BYTES] = bytes.first_chunk()?;
        let number = u64_at(mark, 4);
        let decoded = match [mark[0], mark[1], mark[2], mark[3]] {
            FLUSHED_MAGIC => Self::Flushed(number),
            SEALED_MAGIC => Self::Sealed(number),
            _ => return None,
        };
        (u32_at(mark, 12) == position.checksum(&mark[..12])).then_some(decoded)
    }
}

/// Scans `bytes` at every offset, and returns the highest batch number that is proven to have been flushed.
pub(super) fn flush_proven(bytes: &[u8], salt: u64, offset: u32) -> Option<u64> {
    let mut proven = None;
    for (at, rest) in (0..bytes.len()).map(|at| (at, &bytes[at..])) {
        // Every magic number starts with the same byte, so most offsets can be skipped cheaply.
        if rest[0] != BATCH_MAGIC[0] {
            continue;
        }
        let position = BlockPosition { salt, offset: offset + at as u32 };
        let mark = Mark::decode(rest, position).map(Mark::number);
        // A header is written only after the previous batch was flushed.
        let head = BatchHeader::decode(rest, position).map(|head| head.number.saturating_sub(1));
        proven = proven.max(mark).max(head);
    }
    proven
}

#[cfg(test)]
mod tests {
    use super::*;

    const POSITION: BlockPosition = BlockPosition { salt: 77, offset: 4096 };

    #[test]
    fn blocks_decode_only_at_their_own_offset_and_salt() {
        let head = BatchHeader::of(5, b"payload");
        let elsewhere = [BlockPosition { salt: 78, ..POSITION }, BlockPosition { offset: 4097, ..POSITION }];

        assert_eq!(BatchHeader::decode(&head.encode(POSITION), POSITION), Some(head));
        for mark in [Mark::Flushed(5), Mark::Sealed(6)] {
            assert_eq!(Mark::decode(&mark.encode(POSITION), POSITION), Some(mark));
            assert!(elsewhere.iter().all(|&position| Mark::decode(&mark.encode(POSITION), position).is_none()));
        }
        assert!(elsewhere.iter().all(|&position| BatchHeader::decode(&head.encode(POSITION), position).is_none()));
    }

    #[test]
    fn bit_flip_invalidates_headers_and_marks() {
        for bit in 0..BATCH_HEADER_BYTES * 8 {
            let mut head = BatchHeader::of(5, b"payload").encode(POSITION);
            head[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(BatchHeader::decode(&head, POSITION), None, "bit {bit}");
        }
        for bit in 0..MARK_BYTES * 8 {
            let mut mark = Mark::Flushed(5).encode(POSITION);
            mark[bit / 8] ^= 1 << (bit % 8);
            assert_eq!(Mark::decode(&mark, POSITION), None, "bit {bit}");
        }
    }

    #[test]
    fn flush_marks_and_headers_are_found_at_any_offset() {
        for at in [0, 1, 2, 33] {
            let position = BlockPosition { offset: POSITION.offset + at as u32, ..POSITION };
            let mut bytes = vec![b'Q'; 100];
            assert_eq!(flush_proven(&bytes, POSITION.salt, POSITION.offset), None);

            bytes[at..at + MARK_BYTES].copy_from_slice(&Mark::Flushed(9).encode(position));
            assert_eq!(flush_proven(&bytes, POSITION.salt, POSITION.offset), Some(9));

            bytes[at..at + BATCH_HEADER_BYTES].copy_from_slice(&BatchHeader::of(9, b"").encode(position));
            assert_eq!(flush_proven(&bytes, POSITION.salt, POSITION.offset), Some(8));
        }
    }
}
