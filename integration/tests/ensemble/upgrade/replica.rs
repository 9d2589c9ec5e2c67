//! A replica of a service with partitions and a job, which appends what it does to a file.
//!
//! `scripts/released` also builds this file against the previous release, as a program that runs until its standard
//! input is closed.

use std::{
    fs::File,
    io::Write,
    path::Path,
    sync::Arc,
    time::{Duration, UNIX_EPOCH},
};

use anyhow::Result;
use quorate::Client;
use quorate_recipes::{CancellationToken, Job, Partition, Partitions, job::Run};

pub(crate) const PARTITIONS: [&str; 4] = ["a", "b", "c", "d"];

#[cfg(not(test))]
#[tokio::main]
async fn main() -> Result<()> {
    let stop = CancellationToken::new();
    let guard = stop.clone().drop_guard();
    std::thread::spawn(move || {
        std::io::stdin().read_line(&mut String::new()).expect("the standard input is a pipe");
        drop(guard);
    });
    let arguments: Vec<String> = std::env::args().collect();
    let [_, name, journal, endpoints @ ..] = arguments.as_slice() else {
        anyhow::bail!("usage: replica NAME JOURNAL ENDPOINT...");
    };
    run(name, Path::new(journal), endpoints.to_vec(), stop).await
}

/// Writes the lines `NAME owns PARTITION`, `NAME leaves PARTITION` and `NAME runs DUE_TIME` to the journal.
pub(crate) async fn run(name: &str, journal: &Path, endpoints: Vec<String>, stop: CancellationToken) -> Result<()> {
    let journal = Arc::new(Journal { file: File::options().append(true).open(journal)?, replica: name.to_owned() });
    let client = Client::builder(endpoints).session_timeout(Duration::from_secs(20)).connect().await?;
    let partitions = Partitions::new(&client, "/replicas/partitions", PARTITIONS)?;
    let job = Job::builder(&client, "/jobs/replicas").every(Duration::from_millis(200)).build()?;
    tokio::try_join!(
        partitions.try_run(stop.clone(), |partition| own(journal.clone(), partition)),
        job.run(stop.clone(), |run| record_run(journal.clone(), run)),
    )?;
    let drained = client.close(Duration::from_secs(20)).await?;
    anyhow::ensure!(drained.is_complete(), "the client did not shut down gracefully: {drained:?}");
    Ok(())
}

async fn own(journal: Arc<Journal>, partition: Partition) -> Result<()> {
    journal.append("owns", partition.name());
    let _ownership = Ownership { journal: &journal, partition: partition.name() };
    partition.cancellation().cancelled().await;
    Ok(())
}

async fn record_run(journal: Arc<Journal>, run: Run) -> Result<()> {
    journal.append("runs", &run.due().duration_since(UNIX_EPOCH)?.as_millis().to_string());
    Ok(())
}

struct Journal {
    file: File,
    replica: String,
}

impl Journal {
    /// Writes the line with one call, so that those of two processes do not mix.
    fn append(&self, event: &str, subject: &str) {
        let line = format!("{} {event} {subject}\n", self.replica);
        (&self.file).write_all(line.as_bytes()).expect("the journal is writable");
    }
}

/// Records the end of an ownership, also if its task is aborted.
struct Ownership<'a> {
    journal: &'a Journal,
    partition: &'a str,
}

impl Drop for Ownership<'_> {
    fn drop(&mut self) {
        self.journal.append("leaves", self.partition);
    }
}
