//! Checks of the manual and the example programs.

mod embedded;
mod environments;
mod etcd_migration;
mod first_programs;
mod manual;
mod signals;
