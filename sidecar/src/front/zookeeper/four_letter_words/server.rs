//! The four-letter words that describe the server itself.

use std::{
    fmt::Write as _,
    fs,
    time::{Duration, UNIX_EPOCH},
};

use super::sizes::DirSizes;
use crate::{
    front::zookeeper::ZookeeperService,
    status::{Role, Status, StatusSource as _},
    telemetry,
};

/// The emulated ZooKeeper version, followed by Quorate's own. Clients parse the leading digits.
pub(crate) fn version() -> String {
    let built_s = env!("QUORATE_BUILT_UNIX_S").parse().expect("the build script writes a number");
    format!("3.9.5-quorate-{}, built on {}", telemetry::VERSION, minute_of(built_s))
}

/// Formats a time like ZooKeeper's build date. `unix_s` comes from the build script, so it is within range.
fn minute_of(unix_s: u64) -> String {
    let time = humantime::format_rfc3339_seconds(UNIX_EPOCH + Duration::from_secs(unix_s)).to_string();
    format!("{} UTC", time[.."2026-02-11T20:18".len()].replace('T', " "))
}

/// The server's role, under ZooKeeper's name for it.
pub(crate) fn mode(service: &ZookeeperService, status: &Status) -> &'static str {
    match status.role {
        _ if service.read_only().is_some() => "read-only",
        _ if status.members.len() <= 1 => "standalone",
        Role::Leader => "leader",
        Role::Follower | Role::Candidate => "follower",
        Role::Observer => "observer",
    }
}

/// The response to `srvr`, or to `stat`, which inserts `clients` after the first line.
pub(crate) fn summary(service: &ZookeeperService, clients: &str) -> String {
    let status = service.member.status(false);
    let totals = service.connections.totals();
    let load = |value: &std::sync::atomic::AtomicU64| value.load(std::sync::atomic::Ordering::Relaxed);
    let latency = totals.latency();
    let only_reads = match service.read_only() {
        Some(_) => "READ-ONLY mode; serving only read-only clients\n",
        None => "",
    };
    let mut text = format!("Zookeeper version: {}\n{only_reads}{clients}", version());
    let min = latency.min / 1000;
    let max = latency.max / 1000;
    let average = trimmed(latency.average() / 1000.0);
    let outstanding = service.connections.outstanding();
    let _ = write!(
        text,
        "Latency min/avg/max: {min}/{average}/{max}\nReceived: {}\nSent: {}\nConnections: {}\nOutstanding: \
         {outstanding}\nZxid: 0x{:x}\nMode: {}\nNode count: {}\n",
        load(&totals.received),
        load(&totals.sent),
        service.connections.count(),
        status.zxid.0,
        mode(service, &status),
        status.znodes,
    );
    text
}

/// Formats a number like ZooKeeper, with one to four decimal places.
pub(crate) fn trimmed(value: f64) -> String {
    let text = format!("{value:.4}");
    let text = text.trim_end_matches('0');
    if text.ends_with('.') { format!("{text}0") } else { text.into() }
}

/// `isro`: whether the server is read-only. Read-only clients poll it to find a read-write server.
pub(crate) fn read_only(service: &ZookeeperService) -> &'static str {
    match service.read_only() {
        Some(_) => "ro",
        None if service.is_serving() => "rw",
        None => "null",
    }
}

/// `envi`: those of ZooKeeper's environment keys that apply to Quorate.
pub(crate) fn environment() -> String {
    let mut text = format!("Environment:\nzookeeper.version={}\n", version());
    let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let os_version = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap_or_default();
    for (key, value) in [
        ("host.name", host.trim()),
        ("os.name", std::env::consts::OS),
        ("os.arch", std::env::consts::ARCH),
        ("os.version", os_version.trim()),
    ] {
        let _ = writeln!(text, "{key}={value}");
    }
    text
}

/// `conf`: those of ZooKeeper's settings that apply to Quorate.
pub(super) fn configuration(service: &ZookeeperService, sizes: DirSizes) -> String {
    let settings = &service.settings;
    let sessions = service.sessions.limits();
    let status = service.member.status(false);
    let mut text = String::new();
    let dir = settings.storage.data_dir.display();
    let _ = write!(
        text,
        "clientPort={}\nsecureClientPort={}\ndataDir={dir}\ndataDirSize={}\ndataLogDir={dir}\ndataLogSize={}\n\
         tickTime={}\nmaxClientCnxns={}\nminSessionTimeout={}\nmaxSessionTimeout={}\nserverId={}\n",
        service.port,
        service.secure_port.map_or(-1, i32::from),
        sizes.snapshots,
        sizes.log,
        settings.sessions.tick.as_millis(),
        settings.listeners.connections_per_address,
        sessions.timeout_ms_min,
        sessions.timeout_ms_max,
        status.id,
    );
    if status.members.len() > 1 {
        let me = status.members.iter().find(|member| member.id == status.id);
        let observes = me.is_some_and(|member| !member.voter);
        let servers = service.member.replica().read(|tree| tree.published_config());
        let _ = writeln!(text, "peerType={}\nmembership: \n{servers}", u8::from(observes));
    }
    text
}

/// `dirs`: the sizes of the snapshot and log directories.
pub(super) fn directories(DirSizes { snapshots, log }: DirSizes) -> String {
    format!("datadir_size: {snapshots}\nlogdir_size: {log}\n")
}

/// `hash`: the current zxid and the digest of the tree.
pub(crate) fn digest(service: &ZookeeperService) -> String {
    let status = service.member.status(false);
    format!("{:x}: {}\n", status.zxid.0, status.digest)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn build_time_is_formatted_to_the_minute() {
        assert_eq!(minute_of(1_770_841_139), "2026-02-11 20:18 UTC");
        assert!(version().ends_with(" UTC"), "{}", version());
    }
}
