//! Checks of the manual and the example programs.

mod manual;
mod signals;
