//! `quorate init`: creates a new ensemble.

use std::{
    fmt::Display,
    fs, io,
    path::{self, PathBuf},
    time::Duration,
};

use clap::Args;
use quorate::Error;
use serde_json::json;

use crate::{
    ensemble::{Ensemble, duration},
    exit::{Exit, Failure},
    output::{self, Format},
};

/// Create a new, empty ensemble from running members
///
/// Members with empty data directories wait for this command. Run it once, at the first installation. All members in
/// --ensemble must be running with the same list. If one has data, the command changes nothing and exits with code 16.
///
/// Do not run it at every boot. After the loss of all disks, it would start an ensemble without your settings and your
/// access policy; restore a backup instead.
#[derive(Args, Debug)]
pub(crate) struct Init {
    /// Do nothing if this file exists, and create it once the ensemble exists. For automation, with a file that outlives
    /// the members' disks. The command then also succeeds if a member has data
    #[arg(long, value_name = "FILE")]
    marker: Option<PathBuf>,

    #[command(flatten)]
    request: Request,
}

/// The options of every command that creates an ensemble.
#[derive(Args, Debug)]
pub(crate) struct Request {
    /// How long to wait for the members to start, and for the new ensemble to serve
    #[arg(long, value_name = "DURATION", default_value = "30s", value_parser = duration)]
    wait: Duration,

    #[command(flatten)]
    ensemble: Ensemble,
}

/// What a command that succeeds has found or done.
pub(crate) enum Outcome<'a> {
    Created,
    HasData,
    /// This marker shows that the ensemble was created earlier.
    Marked(&'a dyn Display),
}

impl Init {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let Self { marker, request } = self;
        let Some(marker) = marker else {
            if let created @ Outcome::Created = request.send().await? {
                return request.report(created);
            }
            return Err(Failure::new(
                Exit::AlreadyInitialized,
                "cannot create the ensemble: a member already has data",
            )
            .next("run `quorate status` to check the existing ensemble"));
        };
        let failed =
            |error| Failure::new(Exit::Refused, format!("cannot use the marker {}: {error}", marker.display()));
        if marker.is_dir() {
            return Err(failed(io::ErrorKind::IsADirectory.into()));
        }
        if fs::exists(&marker).map_err(failed)? {
            return request.report(Outcome::Marked(&marker.display()));
        }
        // An ensemble without its marker would be created again after the loss of its disks.
        tempfile::tempfile_in(path::absolute(&marker).map_err(failed)?.with_file_name("")).map_err(failed)?;
        let outcome = request.send().await?;
        fs::File::create(&marker).and_then(|file| file.sync_all()).map_err(failed)?;
        request.report(outcome)
    }
}

impl Request {
    pub(crate) async fn send(&self) -> Result<Outcome<'static>, Failure> {
        let created = self.ensemble.admin()?.initialize(self.wait).await.map_err(|error| match error {
            Error::Timeout { after, .. } => {
                Failure::new(Exit::TimedOut, format!("created the ensemble, but it is incomplete after {after:?}"))
                    .next("run `quorate status` to see which members are not ready")
            }
            Error::Unreachable { .. } => Failure::from(error)
                .next("start all members in --ensemble, and check --endpoint; with TLS, connect as an operator"),
            error => error.into(),
        })?;
        Ok(if created { Outcome::Created } else { Outcome::HasData })
    }

    pub(crate) fn report(&self, outcome: Outcome<'_>) -> Result<(), Failure> {
        Ok(match (self.ensemble.output, outcome) {
            (Format::Json, outcome) => output::json(&json!({ "created": matches!(outcome, Outcome::Created) })),
            (Format::Table, Outcome::Created) => output::line("created the ensemble"),
            (Format::Table, Outcome::HasData) => output::line("nothing to do: a member already has data"),
            (Format::Table, Outcome::Marked(marker)) => output::line(format!(
                "nothing to do: the marker {marker} exists; if the members have lost their data, restore a backup"
            )),
        }?)
    }
}
