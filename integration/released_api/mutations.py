"""Tests the API comparison on a small crate. rustdoc's JSON is unstable, so a new Rust version could silently weaken it."""

import tempfile
from pathlib import Path

from main import build, cargo, generate

LIBRARY = """
mod private { #[derive(Clone, Default)] pub struct Client(u8); }
pub use private::Client;
pub mod prelude { pub use crate::Client; }
impl Client {
    pub const fn limit(_: u32) {}
    pub fn name(&self, _: &str) -> &str { todo!() }
    pub fn label<T: Clone>(self, _: T, _: impl Into<String>) {}
    pub async fn get<T>(&self, _: T) -> Option<T> { async {}.await; None }
    pub fn lost(&self) -> impl Future<Output = ()> + use<> { std::future::ready(()) }
}
impl Iterator for Client { type Item = i8; fn next(&mut self) -> Option<Self::Item> { None } }
pub struct Stat { pub version: i32 }
pub struct Guard<'a, T = ()>(&'a T);
pub enum Mode { Off, On(u16), Trial { days: usize } }
#[non_exhaustive] pub enum Error { Closed, Busy }
pub trait Strategy: Send { fn choose(&self, _: i64); fn reset(&self) {} }
pub type Id = u128;
pub const MAX: isize = 1;
"""

BREAKING = {
    "parameter type": ("_: u32", "_: u64"),
    "generic parameter made concrete": ("impl Into<String>", "String"),
    "stricter bound": ("T: Clone", "T: Copy"),
    "receiver": ("name(&self", "name(&mut self"),
    "return type": ("-> &str", "-> String"),
    "async return type": ("Option<T>", "Option<Box<T>>"),
    "function no longer const": ("const fn", "fn"),
    "future no longer Send": ("async {}.await", "let _held = std::rc::Rc::new(()); async {}.await"),
    "future no longer Unpin": ("std::future::ready(())", "async {}"),
    "future no longer 'static": (" + use<>", ""),
    "removed method": ("pub fn label", "fn label"),
    "removed re-export": ("pub use crate::Client;", ""),
    "re-export of another type": ("pub use crate::Client;", "pub struct Client;"),
    "removed variant": (", Busy", ""),
    "field type": ("i32", "Box<i32>"),
    "variant's field type": ("u16", "u8"),
    "new field": ("i32", "i32, pub size: u8"),
    "new private field": ("i32", "i32, size: u8"),
    "new field of a variant": ("days: usize", "days: usize, hours: u8"),
    "new variant": ("Off,", "Off, Auto,"),
    "struct made non-exhaustive": ("pub struct Stat", "#[non_exhaustive] pub struct Stat"),
    "lost Send": ("(&'a T)", "(&'a T, std::sync::MutexGuard<'a, ()>)"),
    "lost Sync": ("(&'a T)", "(&'a T, std::cell::Cell<u8>)"),
    "lost trait": ("Clone, Default", "Clone"),
    "lost default parameter": ("T = ()", "T"),
    "associated type": ("Item = i8", "Item = u8"),
    "new required method": ("fn reset", "fn start(&self); fn reset"),
    "lost default method": ("reset(&self) {}", "reset(&self);"),
    "trait method's parameter": ("i64", "u64"),
    "new supertrait": (": Send", ": Send + Sync"),
    "lost dyn compatibility": ("fn reset", "fn new() {} fn reset"),
    "alias": ("u128", "u64"),
    "constant's type": ("isize", "usize"),
}

COMPATIBLE = {
    "moved type": ("private", "elsewhere"),
    "renamed type with an alias": ("pub struct Stat", "#[deprecated] pub type Stat = Status; pub struct Status"),
    "more general parameter": ("_: &str", "_: impl AsRef<str>"),
    "new variant of a non-exhaustive enum": ("Busy", "Busy, Denied"),
    "new provided method": ("fn reset", "fn start(&self) {} fn reset"),
}


def main() -> None:
    with tempfile.TemporaryDirectory() as directory:
        source = Path(directory, "source")
        (source / "examples").mkdir(parents=True)
        (source / "examples/connect.rs").write_text("fn main() {}")
        (source / "Cargo.toml").write_text('package = { name = "sample", version = "1.0.0", edition = "2024" }\nlib.path = "lib.rs"')
        (source / "lib.rs").write_text(LIBRARY)
        cargo(source, "generate-lockfile")
        checks = generate(source)
        for name, (old, new) in (BREAKING | COMPATIBLE).items():
            assert old in LIBRARY, name
            (source / "lib.rs").write_text("#![allow(warnings)]" + LIBRARY.replace(old, new))
            errors = build(source, CARGO_TERM_QUIET="true").errors(checks, source / "program.rs")
            assert bool(errors) == (name in BREAKING), f"{name}: {errors or 'not detected'}"
    print(f"== {len(BREAKING)} breaking changes detected, {len(COMPATIBLE)} compatible changes accepted")


if __name__ == "__main__":
    main()
