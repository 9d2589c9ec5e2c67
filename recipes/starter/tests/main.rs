//! The integration tests of the starter, in one binary.

mod management;
mod reference;
mod released;
mod startup;
mod testing;
