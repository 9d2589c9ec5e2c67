//! `quorate recover`: creates a new ensemble from one surviving member after quorum is permanently lost.

use std::path::PathBuf;

use clap::Args;
use quorate_sidecar::{
    Voters,
    internal::backup::{self, ClockPolicy, FirstMember, Purpose, Survivor},
};
use quorate_tree::MemberId;
use serde::Serialize;

use super::snapshot::{Begin, Stored, member_id};
use crate::{
    exit::Failure,
    output::{self, Format},
    signals::Stop,
    telemetry::print_warnings,
};

/// Create a new ensemble from one surviving member after quorum is permanently lost
///
/// Stop the surviving members and run this command on each. Without --accept-loss it only prints what the data
/// directory contains. Choose the member with the highest term and, among those, the highest index.
///
/// On that member, run it again with --accept-loss, --id and --ensemble. The new ensemble contains the member's entire
/// log, including entries not known to be committed. Writes that reached only other members are lost. Start that member
/// first, then the others with empty data directories.
///
/// The new ensemble grants no lock and creates no other ephemeral node until the longest session timeout has passed, because
/// clients of the old ensemble may still hold leases. Lost writes may include revocations of tokens, changes of the access
/// policy and records of job runs.
#[derive(Args, Debug)]
pub(crate) struct Recover {
    /// Data directory of the surviving member, which must be stopped
    #[arg(long, value_name = "DIR")]
    data_dir: PathBuf,

    /// Create the new ensemble, accepting the loss of writes that this member does not have
    #[arg(long, requires_all = ["id", "ensemble"])]
    accept_loss: bool,

    /// ID of this member in the new ensemble
    #[arg(long, value_name = "ID", value_parser = member_id(), requires = "accept_loss")]
    id: Option<u8>,

    /// All members of the new ensemble, as in their --ensemble flag
    #[arg(long, value_name = "ID=HOST:PORT,...", requires = "accept_loss")]
    ensemble: Option<Voters>,

    /// Continue although the last write or the fencing tokens are ahead of this machine's clock. Check that clock
    /// first: if it is behind, fencing tokens can go back
    #[arg(long, requires = "accept_loss")]
    trust_clock: bool,

    /// Output format
    #[arg(short, long, value_enum, value_name = "FORMAT", default_value = "table")]
    pub(crate) output: Format,
}

#[derive(Serialize)]
struct Left {
    member: u8,
    members: String,
    term: u64,
    index: u64,
    at_ms: i64,
    /// Why the member refuses to start from this directory.
    doubt: Option<String>,
    #[serde(flatten)]
    stored: Stored,
}

impl Recover {
    pub(crate) async fn run(self) -> Result<(), Failure> {
        let mut stop = Stop::listen()?;
        let Some((id, list)) = self.id.zip(self.ensemble) else {
            let left = stop.or(async { Ok(backup::look(&self.data_dir).await?) }).await?;
            return show(left, self.output);
        };
        let first =
            FirstMember { member: MemberId(id), peers: list.iter().map(|(id, at)| (id, at.to_string())).collect() };
        let clock = if self.trust_clock { ClockPolicy::Trust } else { ClockPolicy::Check };
        let recovering = async { Ok(backup::recover(&self.data_dir, &first, clock).await?) };
        let (begun, replaced) = stop.or(print_warnings(recovering)).await?;
        Begin { id, list: &list, begun: &begun, replaced: Some(&replaced), purpose: Purpose::Replace }.show(self.output)
    }
}

fn show(left: Survivor, format: Format) -> Result<(), Failure> {
    let Survivor { member, list, term, index, at_ms, contents, doubt } = left;
    let left = Left { member: member.0, members: list, term, index, at_ms, doubt, stored: contents.into() };
    match format {
        Format::Json => output::json(&left)?,
        Format::Table => {
            let at = crate::commands::inspect::moment(at_ms);
            output::line(format!("member        {member} of {}", left.members))?;
            output::line(format!("last entry    term {term}, index {index}, at {at}"))?;
            output::line(left.stored.lines())?;
            if let Some(doubt) = &left.doubt {
                output::line(format!("doubtful      {doubt}"))?;
            }
        }
    }
    Ok(())
}
