//! The name of a contender that is a single node, which the recipes use from feature level 10.
//!
//! The client chooses a prefix: a letter for its [`Role`], a unique ID of 32 hexadecimal digits, an optional description
//! and a label. The server inserts the sequence number, here `N`, wherever another client looks for it:
//!
//! | Role | Name |
//! |---|---|
//! | Mutex | `NmID__WRIT__N__lock__N` |
//! | Reader | `NrID__READ__N__lock__N` |
//! | Candidate | `NlIDlatch-N__WRIT__N__lock__N` |
//!
//! Curator sorts a name by what follows its recipe's label, or else by the whole name. Its readers wait only for names
//! that contain `__WRIT__`. kazoo and go-zookeeper read the end. The name of a lock has no dash, because go-zookeeper
//! fails unless only a number follows `lock-`, or in its release 1.0.2 any dash.

use super::Label;

/// The number of digits of a sequence number.
const DIGITS: usize = 10;
const ID_DIGITS: usize = 32;

/// What a contender waits for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Role {
    /// A mutex.
    Mutex,
    /// The leadership of an election that is shared with Curator's `LeaderSelector`.
    Selector,
    /// One permit of a semaphore.
    OnePermit,
    /// The leadership of an election that is shared with Curator's `LeaderLatch`.
    Latch,
    /// A write lock.
    Writer,
    /// A read lock.
    Reader,
}

/// The parts of the name of a single node, or of its prefix.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Single<'a> {
    pub role: Role,
    /// 32 hexadecimal digits.
    pub id: &'a str,
    /// Text without dashes and underscores, so that it contains no label.
    pub description: &'a str,
}

impl Role {
    const ALL: [Self; 6] = [Self::Mutex, Self::Selector, Self::OnePermit, Self::Latch, Self::Writer, Self::Reader];

    /// The label that the role has in a name with one sequence number.
    pub fn label(self) -> Label {
        match self {
            Self::Mutex | Self::Selector | Self::OnePermit => Label::LOCK,
            Self::Latch => Label::LATCH,
            Self::Writer => Label::WRITE,
            Self::Reader => Label::READ,
        }
    }

    fn letter(self) -> &'static str {
        match self {
            Self::Mutex => "m",
            Self::Selector => "s",
            Self::OnePermit => "p",
            Self::Latch => "l",
            Self::Writer => "w",
            Self::Reader => "r",
        }
    }

    /// The end of the prefix.
    fn ending(self) -> &'static str {
        if self.label() == Label::LOCK { Label::WRITE } else { self.label() }.as_str()
    }
}

impl<'a> Single<'a> {
    /// Parses a node's name. Returns `None` if it has another form.
    pub fn of(name: &'a str) -> Option<Self> {
        split(name).map(|(_, single)| single)
    }

    /// Parses what [`Single::prefix`] returns.
    pub fn of_prefix(prefix: &'a str) -> Option<Self> {
        let (letter, rest) = prefix.split_at_checked(1)?;
        let role = Role::ALL.into_iter().find(|role| role.letter() == letter)?;
        let (id, description) = rest.strip_suffix(role.ending())?.split_at_checked(ID_DIGITS)?;
        // This is vectorized, because it has no early exit.
        let is_hex = id.bytes().fold(true, |all, byte| all & byte.is_ascii_hexdigit());
        is_hex.then_some(Self { role, id, description })
    }

    /// The part of the name that the client chooses, which identifies the contender in requests for its turn.
    pub fn prefix(self) -> String {
        [self.role.letter(), self.id, self.description, self.role.ending()].concat()
    }
}

/// Returns the prefix in the name of a single node, and its parts.
pub(super) fn split(name: &str) -> Option<(&str, Single<'_>)> {
    let (number, rest) = name.split_at_checked(DIGITS)?;
    let mut prefix = rest.strip_suffix(number)?.strip_suffix(Label::KAZOO_LOCK.as_str())?.strip_suffix(number)?;
    if prefix.starts_with(Role::Latch.letter()) {
        prefix = prefix.strip_suffix(Label::WRITE.as_str())?.strip_suffix(number)?;
    }
    let single = Single::of_prefix(prefix)?;
    number.bytes().all(|byte| byte.is_ascii_digit()).then_some((prefix, single))
}
