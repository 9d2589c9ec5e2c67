//! The sizes of the directories that `mntr`, `conf` and `dirs` report.

use std::{fs, path::Path, time::Duration};

use tokio::{sync::Mutex, time::timeout};

use crate::blocking::spawn_blocking;

/// How long a command waits for the disk.
const MEASURE_WITHIN: Duration = Duration::from_secs(1);

/// Held during a measurement, so that a stalled volume occupies only one thread.
static MEASURING: Mutex<()> = Mutex::const_new(());

/// The total size of the files in each directory, or 0 if it cannot be read in time.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct DirSizes {
    pub(super) snapshots: u64,
    pub(super) log: u64,
}

impl DirSizes {
    pub(super) async fn measure(data_dir: &Path) -> Self {
        let dir = data_dir.to_owned();
        let measure = async {
            let turn = MEASURING.lock().await;
            let sizes = spawn_blocking(move || {
                let _turn = turn;
                Self { snapshots: size_of(&dir.join("snapshots")), log: size_of(&dir.join("log")) }
            });
            sizes.await.unwrap_or_default()
        };
        timeout(MEASURE_WITHIN, measure).await.unwrap_or_default()
    }
}

fn size_of(dir: &Path) -> u64 {
    let entries = fs::read_dir(dir).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.metadata().ok()).filter(fs::Metadata::is_file).map(|file| file.len()).sum()
}
