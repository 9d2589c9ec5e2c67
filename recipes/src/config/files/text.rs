//! Decodes configuration files in the encodings that editors produce.
//!
//! A byte-order mark identifies the encoding and is removed; otherwise it would become part of the first key or value.

/// Decodes the bytes; `None` if the encoding is not recognized.
pub fn decode(bytes: &[u8]) -> Option<String> {
    match bytes {
        [0xef, 0xbb, 0xbf, text @ ..] => std::str::from_utf8(text).ok().map(str::to_owned),
        [0xff, 0xfe, text @ ..] => utf16(text, u16::from_le_bytes),
        [0xfe, 0xff, text @ ..] => utf16(text, u16::from_be_bytes),
        text => std::str::from_utf8(text).ok().map(str::to_owned),
    }
}

/// Decodes ISO 8859-1, the default encoding of Java's properties files.
pub fn latin1(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

fn utf16(bytes: &[u8], unit: fn([u8; 2]) -> u16) -> Option<String> {
    let (pairs, []) = bytes.as_chunks::<2>() else { return None };
    String::from_utf16(&pairs.iter().copied().map(unit).collect::<Vec<_>>()).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_byte_order_mark_is_not_part_of_the_text() {
        let of_units = |bytes: fn(u16) -> [u8; 2]| "\u{feff}é=1".encode_utf16().flat_map(bytes).collect::<Vec<_>>();

        assert_eq!(decode("é=1".as_bytes()).as_deref(), Some("é=1"));
        assert_eq!(decode("\u{feff}é=1".as_bytes()).as_deref(), Some("é=1"));
        assert_eq!(decode(&of_units(u16::to_le_bytes)).as_deref(), Some("é=1"));
        assert_eq!(decode(&of_units(u16::to_be_bytes)).as_deref(), Some("é=1"));
        for bytes in [&b"caf\xe9"[..], b"\xff\xfea", b"\xff\xfe\x00\xd8"] {
            assert_eq!(decode(bytes), None, "{bytes:?}");
        }
    }
}
