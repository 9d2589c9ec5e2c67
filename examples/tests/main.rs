//! Checks of the manual and the example programs.

mod first_programs;
mod manual;
mod signals;
