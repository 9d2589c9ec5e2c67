//! Reads one snapshot sequentially, from a file or a pipe, and verifies each chunk.

use std::{
    fmt,
    fs::File,
    io::{self, BufReader, Read},
    os::unix::fs::FileExt as _,
    path::{Path, PathBuf},
    sync::Arc,
};

use bytes::{Bytes, BytesMut};

use super::{
    EntryId, SnapshotError, SnapshotInfo,
    format::{
        CHUNK_BYTES_MAX, CHUNK_HEADER_BYTES, ChunkHeader, HEADER_BYTES, Header, HeaderError, TRAILER_BYTES, Trailer,
    },
    io_error,
};

/// Enough for headers. Chunks are larger and bypass the buffer.
const BUFFER_BYTES: usize = 4 << 10;

/// An open snapshot with a valid header.
pub(crate) struct SnapshotReader {
    path: PathBuf,
    input: BufReader<Box<dyn Read + Send + Sync>>,
    info: SnapshotInfo,
    /// The totals of the chunks that have been read, which the trailer must match.
    read: Trailer,
    is_finished: bool,
    /// The buffer for chunks. Its memory is reused once the previous chunk is dropped.
    chunk: BytesMut,
}

impl SnapshotReader {
    pub(super) fn open(path: &Path, id: EntryId) -> Result<Self, SnapshotError> {
        let reader = Self::open_file(path)?;
        if reader.info.id == id { Ok(reader) } else { Err(reader.damaged("the header does not match the file name")) }
    }

    /// Opens a snapshot file with any name. Also checks its trailer, so that truncation is detected immediately.
    pub(crate) fn open_file(path: &Path) -> Result<Self, SnapshotError> {
        let file = Arc::new(File::open(path).map_err(io_error("opening", path))?);
        let length = file.metadata().map_err(io_error("opening", path))?.len();
        let mut reader = Self::from_stream(path, Box::new(file.clone()))?;
        // The header has been read, and is longer than a trailer.
        let mut end = [0; TRAILER_BYTES];
        file.read_exact_at(&mut end, length.saturating_sub(TRAILER_BYTES as u64)).map_err(io_error("reading", path))?;
        let end = Trailer::decode(&end).filter(|end| end.file_bytes(reader.info.meta.len() as u32) == Some(length));
        reader.info.bytes =
            end.ok_or_else(|| reader.damaged("the trailer is missing or does not match the file size"))?.bytes;
        Ok(reader)
    }

    /// Reads the header from `input`, which errors refer to as `name`. The size in [`Self::info`] is unknown and 0.
    pub(crate) fn from_stream(name: &Path, input: Box<dyn Read + Send + Sync>) -> Result<Self, SnapshotError> {
        let mut reader = Self {
            path: name.to_owned(),
            input: BufReader::with_capacity(BUFFER_BYTES, input),
            info: SnapshotInfo { id: EntryId { index: 0, term: 0 }, meta: Bytes::new(), bytes: 0 },
            read: Trailer::default(),
            is_finished: false,
            chunk: BytesMut::new(),
        };
        let head = Header::decode(&reader.take::<HEADER_BYTES>()?).map_err(|error| match error {
            HeaderError::UnknownFormat(found) => SnapshotError::UnknownFormat { file: name.to_owned(), found },
            HeaderError::Damaged => reader.damaged("invalid header (decompress or decrypt the file first, if needed)"),
        })?;
        // The buffer grows with the input, because the length is untrusted.
        let mut meta = Vec::new();
        (&mut reader.input).take(head.meta_bytes.into()).read_to_end(&mut meta).map_err(io_error("reading", name))?;
        if u32::from_le_bytes(reader.take()?) != crc32fast::hash(&meta) {
            return Err(reader.damaged("metadata checksum mismatch"));
        }
        reader.info.id = head.id;
        reader.info.meta = meta.into();
        Ok(reader)
    }

    pub(crate) fn path(&self) -> &Path {
        &self.path
    }

    pub(crate) fn info(&self) -> &SnapshotInfo {
        &self.info
    }

    /// Returns the next chunk, or `None` once the trailer has confirmed that all were read.
    pub(crate) fn next_chunk(&mut self) -> Result<Option<Bytes>, SnapshotError> {
        if self.is_finished {
            return Ok(None);
        }
        let encoded = self.take::<CHUNK_HEADER_BYTES>()?;
        let head = ChunkHeader::decode(&encoded);
        if head.bytes == 0 {
            return self.finish(encoded).map(|()| None);
        }
        if head.bytes as usize > CHUNK_BYTES_MAX {
            return Err(
                self.damaged(&format!("chunk {} has an invalid length of {} bytes", self.read.chunks, head.bytes))
            );
        }
        self.chunk.resize(head.bytes as usize, 0);
        self.input.read_exact(&mut self.chunk).map_err(|error| self.unreadable(error))?;
        let chunk = self.chunk.split().freeze();
        if head != ChunkHeader::of(self.read.chunks, &chunk) {
            return Err(self.damaged(&format!("checksum mismatch in chunk {}", self.read.chunks)));
        }
        self.read.chunks += 1;
        self.read.bytes += u64::from(head.bytes);
        Ok(Some(chunk))
    }

    /// Checks the trailer, of which `start` has been read, and that nothing follows it.
    fn finish(&mut self, start: [u8; CHUNK_HEADER_BYTES]) -> Result<(), SnapshotError> {
        let mut rest = start.to_vec();
        let limit = (TRAILER_BYTES - CHUNK_HEADER_BYTES + 1) as u64;
        (&mut self.input).take(limit).read_to_end(&mut rest).map_err(io_error("reading", &self.path))?;
        if rest != self.read.encode() {
            return Err(
                self.damaged("the trailer is truncated, does not match the chunks, or is followed by more data")
            );
        }
        self.is_finished = true;
        Ok(())
    }

    fn take<const N: usize>(&mut self) -> Result<[u8; N], SnapshotError> {
        let mut bytes = [0; N];
        self.input.read_exact(&mut bytes).map_err(|error| self.unreadable(error))?;
        Ok(bytes)
    }

    fn unreadable(&self, error: io::Error) -> SnapshotError {
        match error.kind() {
            io::ErrorKind::UnexpectedEof => self.damaged("the file is truncated, or is not a snapshot"),
            _ => io_error("reading", &self.path)(error),
        }
    }

    pub(crate) fn damaged(&self, what: &str) -> SnapshotError {
        SnapshotError::Damaged { file: self.path.clone(), what: what.to_owned() }
    }
}

impl fmt::Debug for SnapshotReader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SnapshotReader").field("path", &self.path).field("info", &self.info).finish_non_exhaustive()
    }
}
