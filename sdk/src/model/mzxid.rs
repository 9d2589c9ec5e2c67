//! The condition that a node has an mzxid.

/// The mzxid that an operation expects. Whether the ensemble supports that is known only when the write is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ExpectedMzxid {
    Any,
    /// The write fails below feature level 9.
    Required(u64),
    /// The write is sent without the condition below feature level 9.
    IfSupported(u64),
}

impl ExpectedMzxid {
    pub(crate) fn value(self) -> Option<u64> {
        match self {
            Self::Any => None,
            Self::Required(mzxid) | Self::IfSupported(mzxid) => Some(mzxid),
        }
    }
}
