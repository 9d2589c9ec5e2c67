//! Checks of the `.proto` files.

mod generated;
mod released;
