//! Reads the fields of file headers, and distinguishes a header of another format from one whose version field is corrupt.

/// Whether a log or snapshot header has a version other than `format`, and corruption of that field does not explain it.
///
/// Every format has its version at offset 8, but only the current one is known to end with its checksum. If that
/// checksum matches the header with `format` restored, the header was written in the current format.
pub(super) fn is_other_format<const N: usize>(header: &[u8; N], format: u32) -> bool {
    let mut restored = *header;
    restored[8..12].copy_from_slice(&format.to_le_bytes());
    let (fields, checksum) = restored.split_at(N - 4);
    restored != *header && crc32fast::hash(fields).to_le_bytes() != checksum
}

pub(super) fn u32_at(bytes: &[u8], at: usize) -> u32 {
    u32::from_le_bytes(bytes[at..at + 4].try_into().expect("the slice has four bytes"))
}

pub(super) fn u64_at(bytes: &[u8], at: usize) -> u64 {
    u64::from_le_bytes(bytes[at..at + 8].try_into().expect("the slice has eight bytes"))
}
