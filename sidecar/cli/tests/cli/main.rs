//! Tests of the CLI. They share one binary, so that it is linked once and they run concurrently.

mod access;
#[cfg(target_os = "linux")]
mod addresses;
mod backups;
mod bench;
mod crashes;
mod evidence;
mod http;
mod import;
mod init;
mod inspect;
mod inspect_scale;
mod lock;
mod logs;
mod long_lists;
mod manual_policies;
mod members;
mod membership;
mod memory_warnings;
mod namespace;
mod nodes;
mod observers;
mod print_settings;
mod process;
mod released;
mod serve;
mod settings;
mod signals;
mod status;
#[cfg(target_os = "linux")]
mod suggestions;
#[cfg(target_os = "linux")]
mod terminal;
mod timeouts;
mod tls;
mod traces;
mod usage;
mod watchdog;
mod zoo_cfg;
