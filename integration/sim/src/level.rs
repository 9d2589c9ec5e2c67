//! The feature level of a run. Locks use transactions below level 7, and the commands to join and leave from then on.

use quorate_tree::{LEVEL_MAX, QUEUE_LEVEL};

use crate::scenario::Scenario;

/// When the ensemble reaches the highest feature level.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Upgrade {
    AtBootstrap,
    DuringFaults,
    Never,
}

impl Upgrade {
    /// The modulus is coprime to those of the other choices by seed, so that every combination occurs.
    pub(crate) fn of(seed: u64) -> Self {
        match seed % 7 {
            1 | 3 => Self::DuringFaults,
            5 => Self::Never,
            _ => Self::AtBootstrap,
        }
    }

    pub(crate) fn initial_level(self, scenario: Scenario) -> u32 {
        match self {
            Self::AtBootstrap => LEVEL_MAX,
            // This scenario needs tokens, and releases that no permission can deny.
            _ if scenario == Scenario::Operations => QUEUE_LEVEL - 1,
            _ => 0,
        }
    }
}
