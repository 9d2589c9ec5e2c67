//! `quorate member`: which members an ensemble has.

use std::{
    collections::{BTreeMap, BTreeSet},
    process::ExitCode,
    time::Duration,
};

use clap::{Args, Subcommand, value_parser};
use quorate::{Admin, Error, Seat, Seats};
use quorate_sidecar::{Address, Voters};
use quorate_tree::MemberId;
use serde::Serialize;

use super::{
    ensemble::Ensemble,
    exit::{Exit, Failure},
    output::{self, Format},
};

/// How often it is looked whether the members are as wanted.
const ASKED_EVERY: Duration = Duration::from_millis(200);

/// The member that was asked may go itself; others answer.
const SILENT_MAX: Duration = Duration::from_secs(20);

/// Show, add, remove, replace and move members
#[derive(Debug, Subcommand)]
pub(super) enum Member {
    List(List),
    Add(Add),
    Remove(Remove),
    Replace(Replace),
    Move(Move),
    Promote(Promote),
}

/// Show the members, and those that wait to be added
#[derive(Args, Debug)]
pub(super) struct List {
    #[command(flatten)]
    ensemble: Ensemble,
}

/// Add members, and wait until they have a vote
///
/// Start each with `quorate serve --id ID --join ...`, before or after this. It votes when it has caught up; until then the others go on
/// as before.
#[derive(Args, Debug)]
pub(super) struct Add {
    /// Its id, and the peer address at which the others find it
    #[arg(value_name = "ID=HOST:PORT", required = true)]
    members: Vec<Voters>,

    #[command(flatten)]
    change: Change,
}

/// Remove members, running or dead, and wait until the others do without them
///
/// A member that runs sends its clients to the others, and ends.
#[derive(Args, Debug)]
pub(super) struct Remove {
    #[arg(value_name = "ID", required = true, value_parser = value_parser!(u8).range(1..=254))]
    members: Vec<u8>,

    #[command(flatten)]
    change: Change,
}

/// Replace members by others, and wait until those have their votes
///
/// The old ones keep their votes until the new ones have caught up. They may be dead.
#[derive(Args, Debug)]
pub(super) struct Replace {
    /// Those that go
    #[arg(value_name = "ID,...", value_parser = ids)]
    old: BTreeSet<u8>,

    /// Those that come, with the peer addresses at which the others find them
    #[arg(value_name = "ID=HOST:PORT,...")]
    new: Voters,

    #[command(flatten)]
    change: Change,
}

/// Tell the others the new peer address of a member, and wait until they find it there
///
/// Its data stays as it is. Start the member there before or after this.
#[derive(Args, Debug)]
pub(super) struct Move {
    #[arg(value_name = "ID", value_parser = value_parser!(u8).range(1..=254))]
    member: u8,

    /// Where the others find it from now on
    #[arg(value_name = "HOST:PORT")]
    address: Address,

    #[command(flatten)]
    change: Change,
}

/// Add members that wait for it, at the addresses that they tell
#[derive(Args, Debug)]
pub(super) struct Promote {
    #[arg(value_name = "ID", required = true, value_parser = value_parser!(u8).range(1..=254))]
    members: Vec<u8>,

    #[command(flatten)]
    change: Change,
}

/// What every change takes.
#[derive(Args, Debug)]
pub(super) struct Change {
    /// Do not wait until it is done
    #[arg(long)]
    no_wait: bool,

    #[command(flatten)]
    ensemble: Ensemble,
}

#[derive(Serialize)]
struct Shown<'a> {
    version: u64,
    members: Vec<ShownSeat<'a>>,
}

#[derive(Serialize)]
struct ShownSeat<'a> {
    id: u32,
    peer_address: &'a str,
    wanted: bool,
    voter: bool,
    waits_for: Option<&'a str>,
}

type Members = BTreeMap<u32, String>;

impl Member {
    pub(super) fn format(&self) -> Format {
        match self {
            Self::List(List { ensemble }) => ensemble.output,
            Self::Add(Add { change, .. })
            | Self::Remove(Remove { change, .. })
            | Self::Replace(Replace { change, .. })
            | Self::Move(Move { change, .. })
            | Self::Promote(Promote { change, .. }) => change.ensemble.output,
        }
    }

    pub(super) async fn run(self) -> Result<ExitCode, Failure> {
        match self {
            Self::List(List { ensemble }) => {
                let seats = ensemble.within(ensemble.admin()?.members()).await??;
                show(&seats, ensemble.output)?;
                Ok(ExitCode::SUCCESS)
            }
            Self::Add(Add { members, change }) => {
                change
                    .make(|now, _| {
                        for (id, address) in members.iter().flat_map(Voters::iter) {
                            add(now, id, address.to_string())?;
                        }
                        Ok(())
                    })
                    .await
            }
            Self::Remove(Remove { members, change }) => {
                change.make(|now, _| members.iter().try_for_each(|member| remove(now, *member))).await
            }
            Self::Replace(Replace { old, new, change }) => {
                change
                    .make(|now, _| {
                        if old.len() != new.len() {
                            return Err(Failure::new(Exit::Usage, "name as many new members as old ones"));
                        }
                        old.iter().try_for_each(|member| remove(now, *member))?;
                        new.iter().try_for_each(|(id, address)| add(now, id, address.to_string()))
                    })
                    .await
            }
            Self::Move(Move { member, address, change }) => {
                change
                    .make(|now, _| {
                        let place = now.get_mut(&member.into()).ok_or_else(|| no_member(member))?;
                        *place = address.to_string();
                        Ok(())
                    })
                    .await
            }
            Self::Promote(Promote { members, change }) => {
                change
                    .make(|now, seats| {
                        for member in &members {
                            let waits = |seat: &&Seat| seat.id == u32::from(*member) && !seat.wanted && !seat.voter;
                            let Some(seat) = seats.seats.iter().find(waits) else {
                                return Err(Failure::new(
                                    Exit::NotFound,
                                    format_args!("member {member} does not wait"),
                                )
                                .next("`quorate member list` shows who does"));
                            };
                            if seat.peer_address.is_empty()
                                || is_loopback(&seat.peer_address) && !now.values().all(|other| is_loopback(other))
                            {
                                return Err(Failure::new(
                                    Exit::Usage,
                                    format_args!("member {member} does not say where others can reach it"),
                                )
                                .next(format!("say where the others find it: quorate member add {member}=HOST:PORT")));
                            }
                            add(now, MemberId(*member), seat.peer_address.clone())?;
                        }
                        Ok(())
                    })
                    .await
            }
        }
    }
}

impl Change {
    /// Changes the members as they are now, and waits until votes have followed.
    async fn make(self, edit: impl Fn(&mut Members, &Seats) -> Result<(), Failure>) -> Result<ExitCode, Failure> {
        let Self { no_wait, ensemble } = self;
        let admin = ensemble.admin()?;
        let seats = ensemble.within(admin.members()).await??;
        let before = wanted(&seats);
        let mut members = before.clone();
        edit(&mut members, &seats)?;
        if members.is_empty() {
            return Err(Failure::new(Exit::Usage, "an ensemble has one member at least"));
        }
        let mut version = seats.version;
        if members != before {
            version = ensemble.within(admin.change_members(members.clone(), version)).await??;
            help_to_start(&before, &members);
        }
        let seats = wait(&admin, version, &members, no_wait).await?;
        show(&seats, ensemble.output)?;
        Ok(ExitCode::SUCCESS)
    }
}

/// Waits until the members are those of `version`, and says for what whenever that changes. If it is ended, the change goes on.
async fn wait(admin: &Admin, version: u64, members: &Members, only_agreed: bool) -> Result<Seats, Failure> {
    let (mut told, mut heard) = (String::new(), tokio::time::Instant::now());
    loop {
        match admin.members().await {
            // This member lags, and knows nothing of the change yet.
            Ok(seats) if seats.version < version => heard = tokio::time::Instant::now(),
            Ok(seats) if only_agreed => return Ok(seats),
            Ok(seats) if wanted(&seats) != *members => {
                return Err(Failure::new(Exit::Refused, "somebody has changed the members again meanwhile")
                    .next("`quorate member list` shows how they are"));
            }
            Ok(seats) => {
                heard = tokio::time::Instant::now();
                let is_open = |seat: &&Seat| seat.waits_for.is_some() && (seat.wanted || seat.voter);
                let open = seats.seats.iter().filter(is_open);
                let open = open.map(|seat| {
                    let reason = seat.waits_for.as_deref().unwrap_or_default();
                    if reason.contains(&format!("member {}", seat.id)) {
                        reason.to_owned()
                    } else {
                        format!("member {}: {reason}", seat.id)
                    }
                });
                let open = open.collect::<Vec<_>>().join("\n");
                if open.is_empty() {
                    return Ok(seats);
                }
                if open != told {
                    output::say(format_args!("waits: {open}"));
                    told = open;
                }
            }
            Err(error @ (Error::Unreachable { .. } | Error::Timeout { .. } | Error::Refused { .. }))
                if heard.elapsed() > SILENT_MAX =>
            {
                return Err(Failure::from(error).next(
                    "the change goes on: `quorate member list --endpoint ...` at another member tells how far it is",
                ));
            }
            Err(Error::Unreachable { .. } | Error::Timeout { .. } | Error::Refused { .. }) => {}
            Err(error) => return Err(error.into()),
        }
        tokio::time::sleep(ASKED_EVERY).await;
    }
}

fn wanted(seats: &Seats) -> Members {
    seats.seats.iter().filter(|seat| seat.wanted).map(|seat| (seat.id, seat.peer_address.clone())).collect()
}

fn ids(text: &str) -> Result<BTreeSet<u8>, &'static str> {
    let id = |text: &str| text.trim().parse().ok().filter(|id| (1..=254).contains(id));
    text.split(',').map(id).collect::<Option<_>>().ok_or("ids go from 1 to 254, with commas between them")
}

fn is_loopback(address: &str) -> bool {
    address.parse::<Address>().is_ok_and(|address| address.is_loopback())
}

fn add(members: &mut Members, id: MemberId, address: String) -> Result<(), Failure> {
    let id = u32::from(id.0);
    match members.get(&id) {
        Some(there) if *there != address => {
            Err(Failure::new(Exit::Refused, format_args!("there is a member {id}, at {there}")).next(format!(
                "quorate member move {id} {address}, if it is the same one; else give the new one another id"
            )))
        }
        _ => {
            members.insert(id, address);
            Ok(())
        }
    }
}

fn remove(members: &mut Members, id: u8) -> Result<(), Failure> {
    members.remove(&id.into()).map(drop).ok_or_else(|| no_member(id))
}

fn no_member(id: u8) -> Failure {
    Failure::new(Exit::NotFound, format_args!("there is no member {id}"))
        .next("`quorate member list` shows who there is")
}

/// The line that starts each new member, for those who have not done it yet.
fn help_to_start(before: &Members, now: &Members) {
    let some_stay = before.keys().any(|id| now.contains_key(id));
    let join: Vec<&str> =
        before.iter().filter(|(id, _)| !some_stay || now.contains_key(id)).map(|(_, at)| at.as_str()).collect();
    for (id, address) in now.iter().filter(|(id, _)| !before.contains_key(id)) {
        output::say(format_args!(
            "member {id} starts with: quorate serve --id {id} --join {} --peer-addr {address} --data-dir DIR",
            join.join(",")
        ));
    }
}

fn show(seats: &Seats, format: Format) -> Result<(), Failure> {
    match format {
        Format::Json => {
            let members = seats.seats.iter().map(|seat| ShownSeat {
                id: seat.id,
                peer_address: &seat.peer_address,
                wanted: seat.wanted,
                voter: seat.voter,
                waits_for: seat.waits_for.as_deref(),
            });
            output::json(&Shown { version: seats.version, members: members.collect() })?;
        }
        Format::Table => {
            let rows = seats.seats.iter().map(|seat| {
                let vote = if seat.voter { "votes" } else { "no vote" };
                [
                    seat.id.to_string(),
                    seat.peer_address.clone(),
                    vote.into(),
                    seat.waits_for.clone().unwrap_or_default(),
                ]
            });
            output::line(&output::table(
                ["ID", "PEER ADDRESS", "VOTE", "WAITS FOR"],
                [true, false, false, false],
                rows.collect(),
            ))?;
        }
    }
    Ok(())
}
