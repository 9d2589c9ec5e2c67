//! Limits untrusted JSON before it is parsed into a `Value`, which can take a hundred times the size of the text.

/// The most array elements and object fields in one document.
pub const VALUES_MAX: usize = 16_384;

/// Whether a document has more than [`VALUES_MAX`] values. An empty array or object counts twice.
pub fn has_too_many_values(json: &[u8]) -> bool {
    if json.len() <= VALUES_MAX {
        return false;
    }
    let mut bytes = json.iter();
    let mut is_in_string = false;
    let mut values = 0;
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => _ = bytes.next(),
            b'"' => is_in_string = !is_in_string,
            b'{' | b'[' | b',' if !is_in_string => values += 1,
            _ => {}
        }
    }
    values > VALUES_MAX
}
