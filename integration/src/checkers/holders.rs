//! Checks mutual exclusion: holders of one lock never overlap, and their fencing tokens increase.

use std::sync::{Mutex, MutexGuard, PoisonError};

use anyhow::{Result, ensure};
use quorate_recipes::{FencingToken, SharedGuard};

/// Who holds one lock, as far as its contenders have told.
#[derive(Debug, Default)]
pub struct Holders {
    told: Mutex<Told>,
}

/// What contenders have told of one lock.
#[derive(Debug, Default)]
pub struct Told {
    /// Who was granted and has not let go, whatever their guards say.
    guards: Vec<SharedGuard>,
    /// The greatest token of a hold that was not lost at once.
    pub last: Option<FencingToken>,
}

impl Holders {
    /// What was told until now. Nobody is granted while this is held.
    pub fn told(&self) -> MutexGuard<'_, Told> {
        self.told.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Somebody was granted. If its guard holds, no other does, and its token is the greatest so far.
    pub fn granted(&self, guard: &SharedGuard) -> Result<()> {
        let mut told = self.told();
        for other in &told.guards {
            // Asked in this order: a hold that is lost does not come back.
            let overlap = other.is_held() && guard.is_held();
            ensure!(!overlap, "{} and {} hold at once", other.token(), guard.token());
        }
        if guard.is_held() {
            ensure!(told.last < Some(guard.token()), "token {} after {:?}", guard.token(), told.last);
            told.last = Some(guard.token());
        }
        told.guards.push(guard.clone());
        Ok(())
    }

    /// Somebody is about to let go.
    pub fn lets_go(&self, guard: &SharedGuard) {
        self.told().guards.retain(|other| other.token() != guard.token());
    }
}
