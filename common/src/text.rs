//! Decodes the text files that people edit: UTF-8 with or without a byte-order mark, and UTF-16 with one.

use std::{char::REPLACEMENT_CHARACTER, fs, io, path::Path};

/// A file is in an unsupported encoding, or is not text. The error omits the text, which may be secret.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line} is not valid UTF-8 text")]
pub struct Undecodable {
    /// The line, counted from 1.
    pub line: usize,
}

impl Undecodable {
    fn after(text: &str) -> Self {
        Self { line: 1 + text.replace("\r\n", "\n").matches(['\r', '\n']).count() }
    }
}

impl From<Undecodable> for io::Error {
    fn from(error: Undecodable) -> Self {
        Self::new(io::ErrorKind::InvalidData, error)
    }
}

/// Text in which U+FFFD replaces the bytes that cannot be decoded.
pub struct Lossy {
    /// The text, without a byte-order mark.
    pub text: String,
    /// Whether any bytes were replaced. If not, each U+FFFD is part of the file.
    pub has_replacements: bool,
}

/// Reads and decodes a file.
pub fn read(path: &Path) -> io::Result<String> {
    Ok(decode(&fs::read(path)?)?)
}

/// Decodes the contents of a file, and removes its byte-order mark.
pub fn decode(bytes: &[u8]) -> Result<String, Undecodable> {
    let Lossy { text, has_replacements } = decode_lossy(bytes)?;
    match text.split_once(REPLACEMENT_CHARACTER) {
        Some((before, _)) if has_replacements => Err(Undecodable::after(before)),
        _ => Ok(text),
    }
}

/// Like [`decode`], for a format that tolerates invalid bytes in its comments. The caller must reject all others.
pub fn decode_lossy(bytes: &[u8]) -> Result<Lossy, Undecodable> {
    let (text, _, has_replacements) = encoding_rs::UTF_8.decode(bytes);
    // UTF-16 without a byte-order mark can be valid UTF-8, with a NUL next to each ASCII character.
    match text.split_once('\0') {
        Some((before, _)) => Err(Undecodable::after(before)),
        None => Ok(Lossy { text: text.into_owned(), has_replacements }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn utf16(text: &str, unit: fn(u16) -> [u8; 2]) -> Vec<u8> {
        text.encode_utf16().flat_map(unit).collect()
    }

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_text() {
        let marked = "\u{feff}é=1";

        for bytes in ["é=1".into(), marked.into(), utf16(marked, u16::to_le_bytes), utf16(marked, u16::to_be_bytes)] {
            assert_eq!(decode(&bytes).as_deref(), Ok("é=1"), "{bytes:?}");
        }
    }

    #[test]
    fn a_replacement_character_in_a_valid_file_is_kept() {
        assert_eq!(decode("a=\u{fffd}".as_bytes()).as_deref(), Ok("a=\u{fffd}"));
    }

    #[test]
    fn invalid_bytes_are_an_error_with_their_line() {
        let two_lines = utf16("\u{feff}\u{10a}\r\nb", u16::to_le_bytes);
        let half_a_unit = [&two_lines[..], b"c"].concat();
        let unpaired_surrogate = [&two_lines[..], b"\x00\xd8"].concat();

        for (bytes, line) in [
            (&b"caf\xe9"[..], 1),
            (b"a\nb\r\nc\rcaf\xe9\n", 4),
            (b"\xef\xbb\xbfa\ncaf\xe9", 2),
            (&half_a_unit, 2),
            (&unpaired_surrogate, 2),
        ] {
            assert_eq!(decode(bytes), Err(Undecodable { line }), "{bytes:?}");
        }
    }

    #[test]
    fn utf16_without_a_byte_order_mark_is_an_error() {
        let appended = [&b"a=1\n"[..], &utf16("b=2", u16::to_le_bytes)].concat();

        assert_eq!(decode(&utf16("a=1", u16::to_le_bytes)), Err(Undecodable { line: 1 }));
        assert_eq!(decode(&utf16("a=1", u16::to_be_bytes)), Err(Undecodable { line: 1 }));
        assert_eq!(decode(&appended), Err(Undecodable { line: 2 }));
    }
}
