//! The value of `--memory-limit`, and its default.

use std::{fmt, str::FromStr};

use super::MemoryBudget;
use serde::{Deserialize, Deserializer, de::Error as _};

mod available;

pub use available::AvailableMemory;

/// The units of Kubernetes quantities. Each may be followed by `B`.
const UNITS: [(&str, u64); 9] = [
    ("Ti", 1 << 40),
    ("Gi", 1 << 30),
    ("Mi", 1 << 20),
    ("T", 1_000_000_000_000),
    ("G", 1_000_000_000),
    ("M", 1_000_000),
    ("Ki", 1 << 10),
    ("K", 1_000),
    ("", 1),
];

/// A memory limit in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct MemoryLimit(pub u64);

/// Why a text is not a valid [`MemoryLimit`].
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub enum MemoryLimitError {
    #[error("expected a number of bytes, or a size such as 256MiB, 1.5GiB or 2G")]
    Syntax,
    #[error("a memory limit of {0} is below the minimum of {min}", min = MemoryLimit::MIN)]
    TooSmall(MemoryLimit),
}

impl MemoryLimit {
    pub const MIN: Self = Self(MemoryBudget::LIMIT_MIN);
}

impl FromStr for MemoryLimit {
    type Err = MemoryLimitError;

    fn from_str(text: &str) -> Result<Self, MemoryLimitError> {
        let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
        let unit = unit.strip_suffix(['B', 'b']).unwrap_or(unit).trim_start();
        let unit = UNITS.into_iter().find(|(name, _)| name.eq_ignore_ascii_case(unit));
        let (number, (_, factor)) = number.parse::<f64>().ok().zip(unit).ok_or(MemoryLimitError::Syntax)?;
        let limit = Self((number * factor as f64).round() as u64);
        if limit < Self::MIN { Err(MemoryLimitError::TooSmall(limit)) } else { Ok(limit) }
    }
}

impl<'de> Deserialize<'de> for MemoryLimit {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let parsed: Result<Self, MemoryLimitError> = match toml::Value::deserialize(deserializer)? {
            toml::Value::Integer(bytes) => bytes.to_string().parse(),
            toml::Value::String(text) => text.parse(),
            _ => Err(MemoryLimitError::Syntax),
        };
        parsed.map_err(D::Error::custom)
    }
}

impl fmt::Display for MemoryLimit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let exact = UNITS.into_iter().find(|(_, factor)| self.0 != 0 && self.0.is_multiple_of(*factor));
        let (unit, factor) = exact.unwrap_or(("", 1));
        write!(f, "{}{unit}B", self.0 / factor)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limit_is_in_bytes_or_has_a_binary_or_decimal_unit() {
        for (text, bytes, printed) in [
            ("33554433", (32 << 20) + 1, "33554433B"),
            ("32MiB", 32 << 20, "32MiB"),
            ("256Mi", 256 << 20, "256MiB"),
            ("1.5GiB", 3 << 29, "1536MiB"),
            ("1G", 1_000_000_000, "1GB"),
            ("4.1 gb", 4_100_000_000, "4100MB"),
        ] {
            assert_eq!(text.parse(), Ok(MemoryLimit(bytes)));
            assert_eq!(MemoryLimit(bytes).to_string(), printed);
        }
    }

    #[test]
    fn malformed_and_small_limits_are_rejected() {
        for text in ["", "GiB", "-1G", "1.2.3G", "1,5G", "1e9", "inf", "80%", "1GBB", "1é"] {
            assert_eq!(text.parse::<MemoryLimit>(), Err(MemoryLimitError::Syntax), "{text}");
        }
        let error = "256".parse::<MemoryLimit>().unwrap_err();
        assert_eq!(error.to_string(), "a memory limit of 256B is below the minimum of 32MiB");
    }
}
