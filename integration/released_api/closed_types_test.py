"""Tests closed_types.py on a small crate. rustdoc's JSON is unstable, so a new Rust version could silently weaken the check."""

import json
import os
import subprocess
import tempfile
from pathlib import Path

from closed_types import new_closed_types
from public_items import lines_of
from rustdoc import Json

RELEASED = """
pub struct Stat { pub version: i32 }
pub enum Seat { Voter { id: u8 } }
#[non_exhaustive] pub enum Error { Timeout { path: u8 } }
#[doc(hidden)] pub enum Promoted { A }
#[doc(hidden)] pub mod detail { pub enum Exposed { A } }
pub use detail::Exposed;
"""

CURRENT = """
pub struct Stat { pub version: i32 }
pub mod prelude { pub use crate::Stat; }
pub enum Member { Voter { id: u8 } }
pub type Seat = Member;
#[non_exhaustive]
pub enum Error {
    Timeout { path: u8 },
    Unit,
    Named { path: u8 },
    Tuple(u8),
    #[non_exhaustive] Open { path: u8 },
    #[doc(hidden)] Hidden { path: u8 },
}
pub enum Promoted { A }
#[doc(hidden)] pub mod detail { pub enum Exposed { A } pub enum Internal { A } }
pub use detail::Exposed;

pub enum Mode { A }
pub struct Options { pub limit: u8 }
pub struct Pair(pub u8, pub u8);
#[non_exhaustive] pub struct OpenOptions { pub limit: u8 }
pub struct Handle { pub id: u8, state: u8 }
pub struct TupleHandle(pub u8, u8);
pub struct Weight(pub u32);
pub struct Marker;

mod private {
    pub enum Exported { A }
    pub enum Unreachable { A }
    pub enum HiddenExport { A }
    #[doc(hidden)] pub enum HiddenDefinition { A }
    pub mod all { pub enum Globbed { A } }
}
pub use private::{Exported, HiddenDefinition, all::*};
#[doc(hidden)] pub use private::HiddenExport;
pub use std::cmp::Ordering;
"""

REJECTED = {"Error::Named", "Error::Tuple", "Promoted", "Mode", "Options", "Pair", "Exported", "Globbed"}


def rustdoc(source: str) -> Json:
    with tempfile.TemporaryDirectory() as directory:
        Path(directory, "sample.rs").write_text(source)
        command = ["rustdoc", f"{directory}/sample.rs", "-o", directory, "--edition=2024", "-Zunstable-options", "--output-format=json"]
        subprocess.run([*command, "--document-hidden-items"], env=os.environ | {"RUSTC_BOOTSTRAP": "1"}, check=True)
        return json.loads(Path(directory, "sample.json").read_text())


def main() -> None:
    released_items = lines_of("sample", rustdoc(RELEASED))

    found = {path.removeprefix("sample::") for path in new_closed_types("sample", rustdoc(CURRENT), released_items)}

    assert found == REJECTED, f"not detected: {REJECTED - found}; wrongly rejected: {found - REJECTED}"
    print(f"== {len(found)} closed types detected in the sample")


if __name__ == "__main__":
    main()
