//! The settings of a member, typed and checked. They do not know its parts: the composition root gives each part the
//! settings it needs.

use std::{ops::RangeInclusive, path::PathBuf, time::Duration};

use quorate_tree::MemberId;

mod address;
mod audit;
mod check;
mod feed;
mod four_letter_words;
pub mod limits;
pub mod server_line;
mod super_digest;
mod tls;
mod voters;

pub use address::{Address, NotAnAddress};
pub use audit::{Audit, Audited, NotAudited};
pub use check::{CheckError, CheckWarning};
pub use feed::Feed;
pub use four_letter_words::{FourLetterWord, FourLetterWords, NotAWord};
pub use super_digest::{NotADigest, SuperDigest};
pub use tls::{ClientAuth, NotAClientAuth, Tls};
pub use voters::{NotVoters, Voters};

/// All settings of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// The id of the member.
    pub id: MemberId,
    /// The directory of its log, snapshots and identity.
    pub data_dir: PathBuf,
    /// The operator's name for the backup that was restored to the data directories of all members. The first start
    /// with a name continues from that backup, whatever other members know was written after it.
    pub from_backup: Option<String>,
    /// The first voters and their peer addresses.
    pub ensemble: Voters,
    /// The address for clients; `None` leaves it closed.
    pub client_addr: Option<Address>,
    /// The address for the other members.
    pub peer_addr: Address,
    /// The address for operators; `None` leaves it closed.
    pub admin_addr: Option<Address>,
    /// The address for ZooKeeper clients; `None` leaves it closed.
    pub zookeeper_addr: Option<Address>,
    /// The four-letter words that ZooKeeper's address answers.
    pub four_letter_words: FourLetterWords,
    /// Whether addresses may be open to other machines without TLS.
    pub insecure: bool,
    /// Maximum number of client connections from one address; 0 is unlimited.
    pub connections_per_address: usize,
    /// Maximum number of sessions opened or resumed per second; 0 is unlimited.
    pub sessions_per_second: u32,
    /// How many of these sessions may be opened or resumed at once; by default, as many as per second.
    pub sessions_burst: Option<u32>,
    /// The identity that passes every ACL.
    pub super_digest: Option<SuperDigest>,
    /// The unit of session timeouts.
    pub tick: Duration,
    /// The shortest session timeout; by default two ticks.
    pub session_timeout_min: Option<Duration>,
    /// The longest session timeout; by default twenty ticks.
    pub session_timeout_max: Option<Duration>,
    /// The time within which a silent leader is replaced.
    pub election_timeout: Duration,
    /// How often the leader looks for container and TTL nodes that are due.
    pub reap_period: Duration,
}

impl Config {
    /// Default settings of member `id`.
    #[must_use]
    pub fn new(id: MemberId, data_dir: impl Into<PathBuf>, ensemble: Voters) -> Self {
        Self {
            id,
            data_dir: data_dir.into(),
            from_backup: None,
            ensemble,
            client_addr: Some(Address::loopback(7101)),
            peer_addr: Address::loopback(7201),
            admin_addr: Some(Address::loopback(7301)),
            zookeeper_addr: None,
            four_letter_words: FourLetterWords::default(),
            insecure: false,
            connections_per_address: 0,
            sessions_per_second: 0,
            sessions_burst: None,
            super_digest: None,
            tick: Duration::from_millis(limits::TICK_MS),
            session_timeout_min: None,
            session_timeout_max: None,
            election_timeout: Duration::from_millis(limits::ELECTION_TIMEOUT_MS),
            reap_period: limits::REAP_PERIOD,
        }
    }

    /// Default settings of an observer: a sidecar without a vote, an id or a peer address.
    /// [`BuildOptions::join`](crate::BuildOptions::join) says whom it follows.
    #[must_use]
    pub fn observer(data_dir: impl Into<PathBuf>) -> Self {
        Self::new(MemberId::OBSERVER, data_dir, Voters::default())
    }

    /// Whether these are the settings of an observer.
    #[must_use]
    pub fn is_observer(&self) -> bool {
        self.id == MemberId::OBSERVER && self.ensemble == Voters::default()
    }

    /// The shortest and the longest session timeout that clients can get.
    #[must_use]
    pub fn session_timeouts(&self) -> RangeInclusive<Duration> {
        let ticks = |n: u64| self.tick * u32::try_from(n).expect("a few ticks");
        let min = self.session_timeout_min.unwrap_or_else(|| ticks(limits::SESSION_TICKS_MIN));
        let max = self.session_timeout_max.unwrap_or_else(|| ticks(limits::SESSION_TICKS_MAX));
        min..=max
    }
}
