//! Address lists that a sidecar remembers across restarts. Each file is one line: checksum, ensemble, version, list.
//!
//! A member saves the peer addresses of the newest desired membership that it knows. An observer saves the feed
//! addresses of the members, with the first zxid of the ensemble as the version. Both can be learned again, so an
//! unreadable file is ignored.

use std::path::Path;

use xxhash_rust::xxh3::xxh3_64;

pub(super) const MEMBERSHIP: &str = "roster";
pub(super) const UPSTREAMS: &str = "upstreams";

/// The contents of an address file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct SavedAddresses {
    pub(crate) ensemble_id: u64,
    pub(crate) version: u64,
    pub(crate) list: String,
}

impl SavedAddresses {
    /// Reads the desired membership that a member saved in its data directory. Blocks on the disk.
    pub(crate) fn read_membership(dir: &Path) -> Option<Self> {
        Self::decode(&std::fs::read_to_string(dir.join(MEMBERSHIP)).ok()?)
    }

    /// Reads what an observer saved in its data directory. Blocks on the disk.
    pub(crate) fn read_upstreams(dir: &Path) -> Option<Self> {
        Self::decode(&std::fs::read_to_string(dir.join(UPSTREAMS)).ok()?)
    }

    pub(super) fn encode(&self) -> String {
        let content = format!("{:016x} {} {}", self.ensemble_id, self.version, self.list);
        format!("{:016x} {content}\n", xxh3_64(content.as_bytes()))
    }

    fn decode(text: &str) -> Option<Self> {
        let (checksum, content) = text.trim_end_matches('\n').split_once(' ')?;
        if u64::from_str_radix(checksum, 16) != Ok(xxh3_64(content.as_bytes())) {
            return None;
        }
        let (ensemble_id, rest) = content.split_once(' ')?;
        let (version, list) = rest.split_once(' ')?;
        Some(Self {
            ensemble_id: u64::from_str_radix(ensemble_id, 16).ok()?,
            version: version.parse().ok()?,
            list: list.to_owned(),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_round_trip_and_corruption_is_detected() {
        let saved = SavedAddresses { ensemble_id: 7, version: 12, list: "1=a:1,4=b:1".into() };
        let text = saved.encode();

        assert_eq!(SavedAddresses::decode(&text), Some(saved));
        assert_eq!(SavedAddresses::decode(&text.replace("4=", "5=")), None);
        assert_eq!(SavedAddresses::decode(""), None);
    }
}
