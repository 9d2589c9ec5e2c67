//! `quorate snapshot save`: a backup of a running ensemble.

use std::{
    fs::File,
    io::{self, Write},
    path::{Path, PathBuf},
    process::ExitCode,
};

use clap::Args;
use quorate::{Backup, Error};
use quorate_sidecar::internal::backup;
use serde::Serialize;
use tempfile::{Builder, NamedTempFile};

use crate::{
    ensemble::Ensemble,
    exit::{Exit, Failure},
    output::{self, Format},
    signals::Stop,
};

/// Save a backup of the running ensemble to a file
///
/// The backup contains every write that was acknowledged before the command started, regardless of ACLs, so protect it
/// like the members' data directories. Requires operator permissions.
#[derive(Args, Debug)]
pub(crate) struct Save {
    /// File to write the backup to
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Overwrite the file if it exists
    #[arg(long)]
    force: bool,

    #[command(flatten)]
    pub(super) ensemble: Ensemble,
}

#[derive(Serialize)]
struct SaveOutput<'a> {
    file: &'a Path,
    zxid: u64,
    bytes: u64,
}

impl Save {
    pub(super) async fn run(self) -> Result<ExitCode, Failure> {
        let mut stop = Stop::listen()?;
        let (zxid, bytes) = stop.or(self.save()).await?;
        let file = &self.file;
        match self.ensemble.output {
            Format::Json => output::json(&SaveOutput { file, zxid, bytes })?,
            Format::Table => output::line(&format!("{}: zxid {zxid}, {bytes} bytes, verified", file.display()))?,
        }
        Ok(ExitCode::SUCCESS)
    }

    /// Leaves no file behind if it is cancelled.
    async fn save(&self) -> Result<(u64, u64), Failure> {
        // Fail before a member starts to produce the backup.
        if !self.force && self.file.symlink_metadata().is_ok() {
            return Err(self.exists());
        }
        // The file is readable only by its owner.
        let partial = Builder::new().prefix(".quorate-").suffix(".part").tempfile_in(self.dir());
        let mut partial = partial.map_err(|error| self.not_written(&error))?;
        let admin = self.ensemble.admin()?;
        self.ensemble.within(admin.status()).await??;
        let mut backup = match admin.backup().await {
            Ok(backup) => backup,
            Err(error) => return Err(self.explain(error).await),
        };
        self.receive(&mut backup, &mut partial).await?;
        let written = partial.path().to_owned();
        let checked = tokio::task::spawn_blocking(move || backup::check(&written)).await;
        checked.map_err(|panicked| Failure::new(Exit::Refused, panicked))??;
        self.publish(partial)?;
        Ok((backup.zxid(), backup.bytes()))
    }

    async fn receive(&self, backup: &mut Backup, partial: &mut NamedTempFile) -> Result<(), Failure> {
        while let Some(piece) = backup.next().await? {
            partial.write_all(&piece).map_err(|error| self.not_written(&error))?;
        }
        partial.as_file().sync_all().map_err(|error| self.not_written(&error))
    }

    /// A reachable member may have no quorum, or be too old to support backups.
    async fn explain(&self, error: Error) -> Failure {
        if matches!(error, Error::Config { .. }) {
            return Failure::new(
                Exit::Refused,
                "cannot save a backup: the member runs a version that does not support backups",
            )
            .next("upgrade the member, or stop each member in turn and copy its data directory");
        }
        let is_alone = async { Ok::<_, Failure>(self.ensemble.admin()?.status().await?.may_fail.is_none()) };
        if matches!(error, Error::Unreachable { .. }) && is_alone.await.is_ok_and(|is_alone| is_alone) {
            return Failure::new(Exit::NoQuorum, error).next(
                "run `quorate status` to see which members are up; if a majority is lost, see `quorate \
                 recover --help`",
            );
        }
        error.into()
    }

    fn publish(&self, partial: NamedTempFile) -> Result<(), Failure> {
        let published = if self.force { partial.persist(&self.file) } else { partial.persist_noclobber(&self.file) };
        let synced = published.map_err(|failed| failed.error).and_then(|_file| File::open(self.dir())?.sync_all());
        synced.map_err(|error| match error.kind() {
            io::ErrorKind::AlreadyExists => self.exists(),
            _ => self.not_written(&error),
        })
    }

    fn dir(&self) -> &Path {
        self.file.parent().filter(|dir| !dir.as_os_str().is_empty()).unwrap_or(Path::new("."))
    }

    fn exists(&self) -> Failure {
        Failure::new(Exit::Refused, format_args!("cannot save the backup: {} already exists", self.file.display()))
            .next("pass --force to overwrite it")
    }

    fn not_written(&self, error: &io::Error) -> Failure {
        Failure::new(
            Exit::Refused,
            format_args!(
                "cannot write the backup to {}: {error}; \
                 check that its directory exists, is writable and has free space",
                self.file.display()
            ),
        )
    }
}
