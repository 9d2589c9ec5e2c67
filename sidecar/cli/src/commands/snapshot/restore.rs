//! `quorate snapshot restore`: creates a new ensemble from a backup.

use std::path::{Path, PathBuf};

use clap::{Args, builder::RangedI64ValueParser};
use quorate_sidecar::{
    Voters,
    internal::backup::{self, Begun, ClockPolicy, FirstMember, Purpose},
};
use quorate_tree::MemberId;
use serde::Serialize;

use crate::{
    exit::Failure,
    output::{self, Format},
    progress::{Progress, Unit},
    signals::Stop,
    telemetry::print_warnings,
};

/// Create a new ensemble from a backup
///
/// Writes the data directory of the first member. Start that member first, then the others with empty data directories;
/// they replicate from it. All sessions in the backup are expired, and new fencing tokens are greater than all earlier
/// ones. The command fails while any of the backup's members is running.
///
/// The new ensemble grants no lock and creates no other ephemeral node until the longest session timeout has passed, because
/// clients of the old ensemble may still hold leases. Everything returns to its state in the backup: tokens revoked since
/// then are valid again, and jobs may repeat runs.
#[derive(Args, Debug)]
pub(crate) struct Restore {
    /// Backup file to restore, or `-` for standard input
    #[arg(value_name = "FILE")]
    file: PathBuf,

    /// Data directory of the first member; must be empty or not exist
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,

    /// ID of the first member
    #[arg(long, value_name = "ID", value_parser = member_id())]
    id: u8,

    /// All members of the new ensemble, as in their --ensemble flag
    #[arg(long, value_name = "ID=HOST:PORT,...")]
    ensemble: Voters,

    /// Create an unrelated copy for a test, while the original ensemble may be running. The copy has no service
    /// registrations, and never supersedes the original
    #[arg(long)]
    separate: bool,

    /// Continue although the last write or the fencing tokens are ahead of this machine's clock. Check that clock
    /// first: if it is behind, fencing tokens can go back
    #[arg(long)]
    trust_clock: bool,

    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table")]
    pub(super) output: Format,
}

pub(crate) fn member_id() -> RangedI64ValueParser<u8> {
    clap::value_parser!(u8).range(1..=254)
}

/// A new ensemble that is ready to start.
pub(crate) struct Begin<'a> {
    pub(crate) id: u8,
    pub(crate) list: &'a Voters,
    pub(crate) begun: &'a Begun,
    /// Where the previous contents of the data directory were moved.
    pub(crate) replaced: Option<&'a Path>,
    pub(crate) purpose: Purpose,
}

#[derive(Serialize)]
struct RestoreOutput<'a> {
    member: u8,
    ensemble: String,
    zxid: u64,
    nodes: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    replaced: Option<&'a Path>,
    notes: &'static [&'static str],
}

/// What an operator must know after going back to an earlier state. The first note is only for a replacement.
const NOTES: [&str; 4] = [
    "stop all members of the old ensemble before you start the new one",
    "locks and other ephemeral nodes are delayed until the longest session timeout has passed (45 s by default)",
    "tokens revoked after this state was saved are valid again, and the access policy is the one from then: check both",
    "job records are those from then too, so jobs may repeat runs",
];

impl Restore {
    pub(super) async fn run(self) -> Result<(), Failure> {
        let Self { file, data_dir, id, ensemble, separate, trust_clock, output } = self;
        let peers = ensemble.iter().map(|(member, address)| (member, address.to_string())).collect();
        let first = FirstMember { member: MemberId(id), peers };
        let clock = if trust_clock { ClockPolicy::Trust } else { ClockPolicy::Check };
        let purpose = if separate { Purpose::Separate } else { Purpose::Replace };
        let progress = Progress::new("restoring the backup", Unit::Bytes);
        let restoring = async {
            let source = super::input::open(&file, &progress).await?;
            Ok(progress.during(backup::restore(source, &data_dir, &first, purpose, clock)).await?)
        };
        let begun = Stop::listen()?.or(print_warnings(restoring)).await?;
        Begin { id, list: &ensemble, begun: &begun, replaced: None, purpose }.show(output)
    }
}

impl Begin<'_> {
    /// Prints the result and the next step.
    pub(crate) fn show(&self, format: Format) -> Result<(), Failure> {
        let Self { id, list, begun: &Begun { ensemble_id, zxid, nodes }, replaced, purpose } = *self;
        let notes = if purpose == Purpose::Separate { &NOTES[1..] } else { &NOTES };
        let ensemble = format!("{ensemble_id:016x}");
        if format == Format::Json {
            output::json(&RestoreOutput { member: id, ensemble, zxid, nodes, replaced, notes })?;
            return Ok(());
        }
        output::line(format!("created ensemble {ensemble} with {nodes} nodes on member {id}"))?;
        if let Some(replaced) = replaced {
            output::line(format!("moved the previous data to {}", replaced.display()))?;
        }
        if list.len() > 1 {
            output::line(format!("start member {id} first, then the others with empty data directories"))?;
        }
        notes.iter().try_for_each(output::line)?;
        Ok(())
    }
}
