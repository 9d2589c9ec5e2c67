//! Programs written against the released versions. If this crate stops compiling, so do the programs of users.
//!
//! It calls each public function with its released arguments, and uses each field, variant and trait. There is nothing to
//! run. The top-level modules cover 0.1.0 (commit 80cc9e1), and each later release has a module for its additions.

#![allow(dead_code, reason = "it is compiled, and that is all")]
#![allow(deprecated, reason = "what is deprecated goes on to work")]
#![allow(clippy::all, reason = "the signatures are those of the released version")]

mod recipes;
mod sdk;
mod testing;
mod v0_2;
