//! How `--print-settings` shows each type of value. A new type of setting must decide here whether it is a secret.

use std::path::PathBuf;

use quorate_sidecar::{Address, Audited, ClientAuth, FourLetterWords, SuperDigest, Voters, internal::MemoryLimit};

use super::{file_mode::FileMode, network::Network};
use crate::telemetry::LogFormat;

pub(super) trait Printable {
    /// The value as text, or a placeholder for a secret.
    fn printable(&self) -> String;
}

macro_rules! printable {
    ($($type:ty),* => $print:expr) => {
        $(impl Printable for $type {
            fn printable(&self) -> String {
                let print: fn(&Self) -> String = $print;
                print(self)
            }
        })*
    };
}

printable!(bool, u8, u32, u64, usize, String, Address, FileMode, FourLetterWords, MemoryLimit, Voters, quorate_gateway::Domain => ToString::to_string);
printable!(Audited, ClientAuth, LogFormat => |variant| format!("{variant:?}").to_ascii_lowercase());
printable!(PathBuf => |path| path.display().to_string());
printable!(SuperDigest => |_| HIDDEN.into());
printable!(Vec<Address> => |list| list.iter().map(Address::to_string).collect::<Vec<_>>().join(","));
printable!(Vec<Network> => |list| list.iter().map(|network| network.0.to_string()).collect::<Vec<_>>().join(","));
// Identities can contain commas.
printable!(Vec<String> => |list| list.join(";"));

const HIDDEN: &str = "(hidden)";
