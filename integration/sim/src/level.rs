//! The feature level of a run, which is that of the previous release or the highest.

use quorate_tree::{LEVEL_MAX, LEVEL_MIN};

/// When the ensemble reaches the highest feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Upgrade {
    AtInit,
    DuringFaults,
    Never,
}

impl Upgrade {
    /// The modulus is coprime to those of the other choices by seed, so that every combination occurs.
    pub(crate) fn of(seed: u64) -> Self {
        match seed % 7 {
            1 | 3 => Self::DuringFaults,
            5 => Self::Never,
            _ => Self::AtInit,
        }
    }

    pub(crate) fn initial_level(self) -> u32 {
        match self {
            Self::AtInit => LEVEL_MAX,
            Self::DuringFaults | Self::Never => LEVEL_MIN,
        }
    }
}
