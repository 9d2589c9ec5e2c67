//! Reads the recent runs of a job.

use super::{
    Job,
    record::{Outcome, Record, RunRecord},
};
use crate::Result;

impl Job {
    /// Returns the last ten runs on any replica, newest first. The caller does not have to run the job.
    ///
    /// The run of a crashed replica is reported as [`Outcome::Lost`] as soon as the replica's session expires.
    ///
    /// ```no_run
    /// # async fn example(job: quorate_recipes::Job) -> quorate_recipes::Result<()> {
    /// for run in job.history().await? {
    ///     println!("{:?} on {}: {:?} {:?}", run.due, run.replica, run.outcome, run.error);
    /// }
    /// # Ok(()) }
    /// ```
    ///
    /// # Errors
    /// Returns an error if the job's node cannot be read.
    ///
    /// # Cancel safety
    /// This method only reads, so it is cancel safe.
    pub async fn history(&self) -> Result<Vec<RunRecord>> {
        let queue = &self.settings.queue;
        let read = || async {
            let node = queue.client().get(queue.path()).linearizable().opt().await?;
            Ok::<_, quorate::Error>(node.map_or_else(Vec::new, |node| Record::parse(&node).history()))
        };
        let runs = read().await?;
        let Some(token) = runs.first().filter(|run| run.outcome == Outcome::Running).map(|run| run.token) else {
            return Ok(runs);
        };
        if queue.participants().await?.iter().any(|contender| contender.token == token) {
            return Ok(runs);
        }
        // The run no longer holds the lock. Read again, because it may have finished since the first read.
        let mut runs = read().await?;
        if let Some(run) = runs.iter_mut().find(|run| run.token == token && run.outcome == Outcome::Running) {
            run.outcome = Outcome::Lost;
        }
        Ok(runs)
    }
}
