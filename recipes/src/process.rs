//! Identifies the current process to other clients.

use std::sync::OnceLock;

/// The host name, if it is available without a DNS lookup.
pub(crate) fn host() -> Option<&'static str> {
    static HOST: OnceLock<Option<String>> = OnceLock::new();
    let read = || {
        let kernel = std::fs::read_to_string("/proc/sys/kernel/hostname").ok();
        let name = kernel.or_else(|| std::env::var("HOSTNAME").ok())?;
        let name = name.trim();
        (!name.is_empty()).then(|| name.to_owned())
    };
    HOST.get_or_init(read).as_deref()
}

/// The file name of the executable.
pub(crate) fn program() -> Option<&'static str> {
    static PROGRAM: OnceLock<Option<String>> = OnceLock::new();
    let read = || {
        let program = std::env::args_os().next()?;
        let name = program.to_string_lossy().rsplit(['/', '\\']).next()?.to_owned();
        (!name.is_empty()).then_some(name)
    };
    PROGRAM.get_or_init(read).as_deref()
}

/// The host name and process ID, as `host[pid]`.
pub(crate) fn id() -> String {
    format!("{}[{}]", host().unwrap_or("unknown host"), std::process::id())
}
