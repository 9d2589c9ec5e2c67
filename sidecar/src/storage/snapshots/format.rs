//! The on-disk format of a snapshot.
//!
//! ```text
//! header:  magic 8 | format 4 | term 8 | index 8 | meta bytes 4 | checksum 4 | meta | checksum of meta 4
//! chunk:   bytes 4 | checksum 4 | the bytes          (the checksum also covers the chunk's number, from 0)
//! trailer: 0 4 | checksum 4 | bytes of all chunks 8 | number of chunks 8
//! ```
//!
//! Integers are little-endian.

use super::EntryId;
use crate::{
    storage::header::is_other_format,
    storage::header::{u32_at, u64_at},
};

pub(super) const EXTENSION: &str = "snap";
/// The format version. Increment it with every change that an existing reader would misinterpret.
pub(super) const FORMAT: u32 = 1;
const MAGIC: [u8; 8] = *b"QUORSNP\n";

/// The maximum size of a chunk. The writer rejects a larger one, and the reader treats it as corruption.
pub(crate) const CHUNK_BYTES_MAX: usize = 8 << 20;

pub(super) const HEADER_BYTES: usize = 36;
pub(super) const CHUNK_HEADER_BYTES: usize = 8;
pub(super) const TRAILER_BYTES: usize = 24;

/// The file header, which precedes the metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Header {
    pub(super) id: EntryId,
    pub(super) meta_bytes: u32,
}

/// Why a header cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HeaderError {
    UnknownFormat(u32),
    Damaged,
}

impl Header {
    pub(super) fn encode(&self) -> [u8; HEADER_BYTES] {
        let mut head = [0; HEADER_BYTES];
        head[0..8].copy_from_slice(&MAGIC);
        head[8..12].copy_from_slice(&FORMAT.to_le_bytes());
        head[12..20].copy_from_slice(&self.id.term.to_le_bytes());
        head[20..28].copy_from_slice(&self.id.index.to_le_bytes());
        head[28..32].copy_from_slice(&self.meta_bytes.to_le_bytes());
        let checksum = crc32fast::hash(&head[..32]);
        head[32..36].copy_from_slice(&checksum.to_le_bytes());
        head
    }

    pub(super) fn decode(head: &[u8; HEADER_BYTES]) -> Result<Self, HeaderError> {
        if head[0..8] != MAGIC {
            return Err(HeaderError::Damaged);
        }

        if is_other_format(head, FORMAT) {
            return Err(HeaderError::UnknownFormat(u32_at(head, 8)));
        }
        if u32_at(head, 32) != crc32fast::hash(&head[..32]) {
            return Err(HeaderError::Damaged);
        }
        Ok(Self { id: EntryId { term: u64_at(head, 12), index: u64_at(head, 20) }, meta_bytes: u32_at(head, 28) })
    }
}

/// The header of a chunk. A length of 0 marks the start of the trailer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct ChunkHeader {
    pub(super) bytes: u32,
    pub(super) checksum: u32,
}

impl ChunkHeader {
    pub(super) fn of(number: u64, chunk: &[u8]) -> Self {
        let mut hasher = crc32fast::Hasher::new();
        hasher.update(&number.to_le_bytes());
        hasher.update(chunk);
        Self { bytes: chunk.len() as u32, checksum: hasher.finalize() }
    }

    pub(super) fn encode(&self) -> [u8; CHUNK_HEADER_BYTES] {
        let mut head = [0; CHUNK_HEADER_BYTES];
        head[0..4].copy_from_slice(&self.bytes.to_le_bytes());
        head[4..8].copy_from_slice(&self.checksum.to_le_bytes());
        head
    }

    pub(super) fn decode(head: &[u8; CHUNK_HEADER_BYTES]) -> Self {
        Self { bytes: u32_at(head, 0), checksum: u32_at(head, 4) }
    }
}

/// The trailer, which lets a reader detect truncation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Trailer {
    pub(super) bytes: u64,
    pub(super) chunks: u64,
}

impl Trailer {
    pub(super) fn encode(&self) -> [u8; TRAILER_BYTES] {
        let mut end = [0; TRAILER_BYTES];
        end[8..16].copy_from_slice(&self.bytes.to_le_bytes());
        end[16..24].copy_from_slice(&self.chunks.to_le_bytes());
        let checksum = crc32fast::hash(&end[8..]);
        end[4..8].copy_from_slice(&checksum.to_le_bytes());
        end
    }

    pub(super) fn decode(end: &[u8; TRAILER_BYTES]) -> Option<Self> {
        let sound = u32_at(end, 0) == 0 && u32_at(end, 4) == crc32fast::hash(&end[8..]);
        sound.then(|| Self { bytes: u64_at(end, 8), chunks: u64_at(end, 16) })
    }

    /// The expected size of a file with this trailer.
    pub(super) fn file_bytes(&self, meta_bytes: u32) -> Option<u64> {
        let head = HEADER_BYTES as u64 + u64::from(meta_bytes) + 4;
        let chunk_heads = self.chunks.checked_mul(CHUNK_HEADER_BYTES as u64)?;
        head.checked_add(self.bytes)?.checked_add(chunk_heads)?.checked_add(TRAILER_BYTES as u64)
    }
}
