//! Decodes the protocol's primitive types from a frame.
//!
//! The codec checks only the encoding, and the tree validates the values. Invalid UTF-8 becomes U+FFFD, which no valid
//! path contains, so the tree rejects such a path. The samples in `tests/wire/samples.rs` pin the bytes and seed the
//! fuzzer.

use std::borrow::Cow;

use bytes::Bytes;

/// Why a message cannot be decoded.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum DecodeError {
    /// The frame ends in the middle of a record.
    #[error(
        "failed to decode a ZooKeeper message: the frame ends inside a record; check that the sender uses the ZooKeeper protocol"
    )]
    Truncated,
    /// A length is negative, and is not the -1 that means null.
    #[error(
        "failed to decode a ZooKeeper message: a field has the invalid length {0}; check that the sender uses the ZooKeeper protocol"
    )]
    Length(i32),
    /// A required field is null.
    #[error("failed to decode a ZooKeeper message: a required field is null; set it in the request")]
    Null,
    /// An opcode is unknown, or is not allowed in this position.
    #[error(
        "failed to decode a ZooKeeper message: operation {0} is unknown or not allowed here; use the operations of ZooKeeper 3.9"
    )]
    Operation(i32),
    /// An enumerated field has an undefined value.
    #[error("failed to decode a ZooKeeper message: invalid {what} {value}; use a value that ZooKeeper 3.9 defines")]
    Value {
        /// The name of the field.
        what: &'static str,
        /// The value that was received.
        value: i32,
    },
}

/// A cursor over the contents of one frame.
#[derive(Debug)]
pub struct Decoder<'a> {
    frame: &'a Bytes,
    rest: &'a [u8],
}

impl<'a> Decoder<'a> {
    /// Creates a decoder at the start of `frame`.
    #[must_use]
    #[inline]
    pub fn new(frame: &'a Bytes) -> Self {
        Self { frame, rest: frame }
    }

    /// Returns the number of unread bytes.
    #[must_use]
    pub fn remaining(&self) -> usize {
        self.rest.len()
    }

    #[inline]
    fn take(&mut self, bytes: usize) -> Result<&'a [u8], DecodeError> {
        let (taken, rest) = self.rest.split_at_checked(bytes).ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(taken)
    }

    #[inline]
    fn chunk<const N: usize>(&mut self) -> Result<[u8; N], DecodeError> {
        let (taken, rest) = self.rest.split_first_chunk::<N>().ok_or(DecodeError::Truncated)?;
        self.rest = rest;
        Ok(*taken)
    }

    /// Decodes an `int`.
    ///
    /// # Errors
    /// Fails if the frame is truncated.
    #[inline]
    pub fn int(&mut self) -> Result<i32, DecodeError> {
        self.chunk().map(i32::from_be_bytes)
    }

    /// Decodes a `long`.
    ///
    /// # Errors
    /// Fails if the frame is truncated.
    #[inline]
    pub fn long(&mut self) -> Result<i64, DecodeError> {
        self.chunk().map(i64::from_be_bytes)
    }

    /// Decodes a `boolean`. Any nonzero byte is true.
    ///
    /// # Errors
    /// Fails if the frame is truncated.
    #[inline]
    pub fn boolean(&mut self) -> Result<bool, DecodeError> {
        let [byte] = self.chunk()?;
        Ok(byte != 0)
    }

    /// Decodes a length or a count, where -1 means null.
    #[inline]
    fn length(&mut self) -> Result<Option<usize>, DecodeError> {
        match self.int()? {
            -1 => Ok(None),
            length => usize::try_from(length).map(Some).map_err(|_negative| DecodeError::Length(length)),
        }
    }

    /// Decodes a nullable `buffer` as a borrowed slice.
    ///
    /// # Errors
    /// Fails if the frame is truncated or the length is below -1.
    #[inline]
    pub fn slice(&mut self) -> Result<Option<&'a [u8]>, DecodeError> {
        match self.length()? {
            None => Ok(None),
            Some(bytes) => self.take(bytes).map(Some),
        }
    }

    /// Decodes a nullable `buffer` that shares the frame's memory.
    ///
    /// # Errors
    /// The same as for [`Decoder::slice`].
    pub fn buffer(&mut self) -> Result<Option<Bytes>, DecodeError> {
        Ok(self.slice()?.map(|slice| self.frame.slice_ref(slice)))
    }

    /// Decodes a nullable `ustring`. Invalid UTF-8 becomes U+FFFD, which no valid path contains.
    ///
    /// # Errors
    /// The same as for [`Decoder::slice`].
    pub fn text(&mut self) -> Result<Option<Cow<'a, str>>, DecodeError> {
        Ok(self.slice()?.map(|slice| match str::from_utf8(slice) {
            Ok(text) => Cow::Borrowed(text),
            Err(_) => String::from_utf8_lossy(slice),
        }))
    }

    /// Decodes a `ustring` that must not be null.
    ///
    /// # Errors
    /// The same as for [`Decoder::slice`]. Also fails if the string is null.
    pub fn some_text(&mut self) -> Result<Cow<'a, str>, DecodeError> {
        self.text()?.ok_or(DecodeError::Null)
    }

    /// Decodes a nullable `vector` whose elements each take at least `element_bytes_min` bytes. A count that cannot fit
    /// in the frame is rejected before any allocation.
    ///
    /// # Errors
    /// Fails if the frame is truncated, the count is below -1, or `element` fails.
    pub fn vector<T>(
        &mut self,
        element_bytes_min: usize,
        mut element: impl FnMut(&mut Self) -> Result<T, DecodeError>,
    ) -> Result<Option<Vec<T>>, DecodeError> {
        let Some(count) = self.length()? else { return Ok(None) };
        if count.saturating_mul(element_bytes_min) > self.rest.len() {
            return Err(DecodeError::Truncated);
        }
        let mut elements = Vec::with_capacity(count);
        for _ in 0..count {
            elements.push(element(self)?);
        }
        Ok(Some(elements))
    }
}
