//! Simulated disks, and their contents after a power loss.
//!
//! The files are real, but a sync does not reach the kernel. Instead, each unsynced write is recorded with the previous contents.
//! A power loss keeps a random subset of these writes, possibly tears the last one, and keeps a random prefix of the unsynced
//! directory changes.

use std::{
    collections::{BTreeMap, BTreeSet},
    ffi::{CStr, CString, OsStr, c_char, c_int, c_void},
    fs::File,
    os::{
        fd::{AsRawFd, FromRawFd},
        unix::{ffi::OsStrExt, fs::FileExt},
    },
    path::{Path, PathBuf},
    time::Duration,
};

use super::{
    End, Host, State, end,
    listings::is_hidden,
    raw::{self, fail, system_call},
    threads::{self, sleep},
    try_state,
};

/// The unit that a disk writes atomically.
const SECTOR_BYTES: usize = 512;
/// The free space of every disk that is not full.
const FREE_BYTES: u64 = 100 << 30;

/// How a disk fails.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Damage {
    /// Writes fail with `ENOSPC`.
    pub is_full: bool,
    /// The disk reports no free space, but writes succeed.
    pub is_low: bool,
    /// Each sync takes at most this much longer, and at least three quarters of it.
    pub delay: Duration,
    /// No sync completes.
    pub is_hung: bool,
    /// The host loses power in the middle of an operation after this many more writes, syncs and renames.
    pub power_for: Option<u32>,
}

pub(super) struct Disks {
    random: fastrand::Rng,
    /// Files opened with `O_DSYNC`.
    synced: BTreeSet<c_int>,
    hosts: BTreeMap<Host, Disk>,
    /// Numbers the removed files that a power loss may bring back.
    removed_count: u64,
    /// The longest duration of a sync on a disk that is not slowed down by a fault.
    pub(super) sync_max: Duration,
    /// The contents of all writes that have become durable, oldest first.
    durable: Vec<(Host, Vec<u8>)>,
}

#[derive(Default)]
struct Disk {
    damage: Damage,
    /// The unsynced writes, in order.
    writes: Vec<Write>,
    directory_changes: Vec<DirectoryChange>,
    /// The files with unsynced writes, by inode. With a map, heap addresses would depend on the inode numbers.
    files: Vec<(u64, File)>,
}

struct Write {
    inode: u64,
    offset: u64,
    before: Vec<u8>,
    length_before: u64,
    bytes: Vec<u8>,
}

/// A change of a directory.
enum DirectoryChange {
    Made(PathBuf),
    /// The second path is where the file is kept until the removal is synced.
    Removed(PathBuf, PathBuf),
    Renamed {
        from: PathBuf,
        to: PathBuf,
        replaced: Option<PathBuf>,
    },
}

impl DirectoryChange {
    fn is_in(&self, dir: &Path) -> bool {
        let path = match self {
            Self::Made(path) | Self::Removed(path, _) | Self::Renamed { to: path, .. } => path,
        };
        path.parent() == Some(dir)
    }

    fn undo(self) {
        // A file that was removed without going through the simulation cannot be restored.
        let rename = |from: &Path, to: &Path| _ = std::fs::rename(from, to);
        match self {
            Self::Made(path) => _ = std::fs::remove_file(path),
            Self::Removed(path, kept) => rename(&kept, &path),
            Self::Renamed { from, to, replaced } => {
                rename(&to, &from);
                if let Some(replaced) = replaced {
                    rename(&replaced, &to);
                }
            }
        }
    }

    fn make_durable(self) {
        if let Self::Removed(_, kept) | Self::Renamed { replaced: Some(kept), .. } = self {
            _ = std::fs::remove_file(kept);
        }
    }
}

impl Disks {
    pub(super) fn new(random: fastrand::Rng) -> Self {
        Self {
            random,
            synced: BTreeSet::new(),
            hosts: BTreeMap::new(),
            removed_count: 0,
            sync_max: Duration::from_micros(300),
            durable: Vec::new(),
        }
    }

    pub(super) fn damage(&mut self, host: Host) -> &mut Damage {
        &mut self.hosts.entry(host).or_default().damage
    }

    pub(super) fn lose_power(&mut self, host: Host) {
        let Some(disk) = self.hosts.get_mut(&host) else { return };
        disk.damage.power_for = None;
        let writes = std::mem::take(&mut disk.writes);
        let files = std::mem::take(&mut disk.files);
        let file_of = |write: &Write| {
            &files.iter().find(|(inode, _)| *inode == write.inode).expect("the file of an unsynced write stays open").1
        };
        for write in writes.iter().rev() {
            let file = file_of(write);
            file.write_all_at(&write.before, write.offset).expect("the file was writable before");
            file.set_len(write.length_before).expect("the file had this length before");
        }
        let last = writes.len().saturating_sub(1);
        for (nth, write) in writes.iter().enumerate() {
            for (sector, bytes) in write.bytes.chunks(SECTOR_BYTES).enumerate() {
                // The last write may have been in progress.
                let is_whole = nth != last;
                if self.random.bool() || is_whole && sector > 0 {
                    let offset = write.offset + (sector * SECTOR_BYTES) as u64;
                    file_of(write).write_all_at(bytes, offset).expect("the file was writable before");
                } else if is_whole {
                    break;
                }
            }
        }
        let mut directory_changes = std::mem::take(&mut disk.directory_changes);
        let durable = self.random.usize(..=directory_changes.len());
        directory_changes.drain(durable..).rev().for_each(DirectoryChange::undo);
        directory_changes.into_iter().for_each(DirectoryChange::make_durable);
        // Some of these writes were lost. Counting them as durable can hide a violation, but cannot invent one.
        self.durable.extend(writes.into_iter().map(|write| (host, write.bytes)));
    }

    /// Makes the pending writes to a file durable.
    fn sync(&mut self, host: Host, inode: u64) {
        let disk = self.hosts.entry(host).or_default();
        let synced = disk.writes.extract_if(.., |write| write.inode == inode);
        self.durable.extend(synced.map(|write| (host, write.bytes)));
        disk.files.retain(|(kept, _)| *kept != inode);
    }

    /// See [`super::durable_copies`].
    pub(super) fn copies(&self, bytes: &[u8], is_enough: impl Fn(&BTreeSet<Host>) -> bool) -> BTreeSet<Host> {
        let mut hosts = BTreeSet::new();
        for (host, written) in self.durable.iter().rev() {
            if !hosts.contains(host) && contains(written, bytes) && hosts.insert(*host) && is_enough(&hosts) {
                break;
            }
        }
        hosts
    }

    /// Returns a new path at which a removed file is kept until its removal is durable.
    fn path_for_removed(&mut self, host: Host) -> PathBuf {
        self.removed_count += 1;
        PathBuf::from(format!("removed/{}-{}", host.0, self.removed_count))
    }
}

impl Disk {
    fn record_write(&mut self, fd: c_int, bytes: &[u8], offset: Option<u64>) {
        // SAFETY: the arguments are integers, and the new descriptor has no other owner.
        let file = unsafe {
            let own = system_call(libc::SYS_fcntl, [fd as usize, libc::F_DUPFD_CLOEXEC as usize, 0, 0, 0, 0]);
            File::from_raw_fd(own as c_int)
        };
        let (inode, length) = inode_and_length(&file);
        // SAFETY: the arguments are integers.
        let at = || unsafe { system_call(libc::SYS_lseek, [fd as usize, 0, libc::SEEK_CUR as usize, 0, 0, 0]) as u64 };
        let offset = offset.unwrap_or_else(at);
        let mut before = vec![0; bytes.len().min(length.saturating_sub(offset) as usize)];
        if !before.is_empty() && file.read_exact_at(&mut before, offset).is_err() {
            // The file is write-only.
            let path = format!("/proc/self/fd/{}", file.as_raw_fd());
            let readable =
                File::options().read(true).write(true).open(path).expect("the owner can read and write the file");
            readable.read_exact_at(&mut before, offset).expect("the range is within the file");
        }
        self.writes.push(Write { inode, offset, before, length_before: length, bytes: bytes.to_vec() });
        if self.files.iter().all(|(kept, _)| *kept != inode) {
            self.files.push((inode, file));
        }
    }
}

fn contains(haystack: &[u8], needle: &[u8]) -> bool {
    // SAFETY: both pointers are valid for their lengths.
    !unsafe { libc::memmem(haystack.as_ptr().cast(), haystack.len(), needle.as_ptr().cast(), needle.len()) }.is_null()
}

/// A file's inode and length.
fn inode_and_length(file: &File) -> (u64, u64) {
    use std::os::unix::fs::MetadataExt;

    let found = file.metadata().expect("the descriptor is open");
    (found.ino(), found.len())
}

/// The host of the calling thread, if its disk is simulated. The disk of host 0 is not.
fn host(state: &State) -> Option<Host> {
    let process = &state.processes[state.threads[threads::me()].process.0];
    (process.is_alive && process.host.0 > 0).then_some(process.host)
}

/// Whether it is a regular file.
fn is_file(fd: c_int) -> bool {
    kind(fd) == Some(libc::S_IFREG)
}

fn kind(fd: c_int) -> Option<libc::mode_t> {
    let mut found = std::mem::MaybeUninit::<libc::stat>::uninit();
    // SAFETY: the buffer is valid, and a successful call initializes it.
    unsafe {
        let result = system_call(libc::SYS_fstat, [fd as usize, found.as_mut_ptr() as usize, 0, 0, 0, 0]);
        (result == 0).then(|| found.assume_init().st_mode & libc::S_IFMT)
    }
}

/// Starts a disk operation. Returns `ENOSPC` if the disk is full, and never returns if the host loses power.
fn begin(host: Host, needs_space: bool) -> Result<(), c_int> {
    let disk = super::state().disks.hosts.entry(host).or_default();
    if needs_space && disk.damage.is_full {
        return Err(libc::ENOSPC);
    }
    if let Some(left) = &mut disk.damage.power_for {
        if *left == 0 {
            let state = super::state();
            let process = state.threads[threads::me()].process;
            end(process, End::PowerLost);
            loop {
                sleep(Duration::MAX);
            }
        }
        *left -= 1;
    }
    Ok(())
}

/// Sleeps for the random duration of a sync.
fn sync_time(host: Host) {
    let disks = &mut super::state().disks;
    let delay = disks.damage(host).delay.as_nanos() as u64;
    let healthy = disks.random.u64(50_000..disks.sync_max.as_nanos() as u64);
    sleep(Duration::from_nanos(healthy + disks.random.u64(delay * 3 / 4..=delay)));
    while super::state().disks.damage(host).is_hung {
        sleep(Duration::from_millis(50));
    }
}

/// # Safety
/// `path` must be a valid C string.
unsafe fn path(path: *const c_char) -> PathBuf {
    // SAFETY: the caller guarantees a valid pointer.
    let path = Path::new(OsStr::from_bytes(unsafe { CStr::from_ptr(path) }.to_bytes()));
    absolute(path)
}

/// The allocations of this function depend only on the total length. Those of `std::path::absolute` depend on the length of each
/// component, and so on the location of the temporary directory.
fn absolute(path: &Path) -> PathBuf {
    std::env::current_dir().expect("the working directory exists").join(path)
}

fn to_c(path: &Path) -> CString {
    CString::new(path.as_os_str().as_bytes()).expect("a path has no null byte")
}

#[unsafe(no_mangle)]
unsafe extern "C" fn open64(name: *const c_char, flags: c_int, mode: libc::mode_t) -> c_int {
    let at = libc::AT_FDCWD as usize;
    // SAFETY: the caller guarantees a valid pointer.
    if try_state().is_some() && is_hidden(unsafe { CStr::from_ptr(name) }) {
        return fail(libc::ENOENT);
    }
    let Some((state, host)) = try_state().and_then(|state| host(state).map(|host| (state, host))) else {
        // SAFETY: the arguments are the caller's.
        return unsafe {
            raw::call(libc::SYS_openat, [at, name as usize, flags as usize, mode as usize, 0, 0]) as c_int
        };
    };
    // SAFETY: the caller guarantees a valid pointer.
    let path = unsafe { path(name) };
    let is_new = flags & libc::O_CREAT != 0 && !path.exists();
    if is_new && let Err(error) = begin(host, true) {
        return fail(error);
    }
    // Syncs are simulated, so the real file is opened without the flags for synchronous and direct I/O.
    let plain = flags & !(libc::O_DIRECT | libc::O_SYNC | libc::O_DSYNC);
    // SAFETY: the arguments are the caller's.
    let fd = unsafe { raw::call(libc::SYS_openat, [at, name as usize, plain as usize, mode as usize, 0, 0]) as c_int };
    if fd >= 0 {
        if flags & libc::O_DSYNC != 0 {
            state.disks.synced.insert(fd)
        } else {
            state.disks.synced.remove(&fd)
        };
        if is_new {
            state.disks.hosts.entry(host).or_default().directory_changes.push(DirectoryChange::Made(path));
        }
    }
    fd
}

/// # Safety
/// The arguments must be valid for `write`.
unsafe fn write_to(fd: c_int, bytes: *const c_void, length: usize, offset: Option<u64>) -> isize {
    let host = try_state().and_then(|state| host(state)).filter(|_| fd > 2 && is_file(fd));
    let is_synced = host.is_some_and(|_| super::state().disks.synced.contains(&fd));
    if let Some(host) = host {
        // SAFETY: the caller guarantees a valid pointer.
        let bytes = unsafe { std::slice::from_raw_parts(bytes.cast::<u8>(), length) };
        let disk = super::state().disks.hosts.entry(host).or_default();
        if !disk.damage.is_full {
            disk.record_write(fd, bytes, offset);
        }
        // A power loss here may tear this write.
        if let Err(error) = begin(host, true) {
            return fail(error) as isize;
        }
    }
    let number = if offset.is_some() { libc::SYS_pwrite64 } else { libc::SYS_write };
    let offset = offset.unwrap_or_default() as usize;
    // SAFETY: the arguments are the caller's.
    let written = unsafe { raw::call(number, [fd as usize, bytes as usize, length, offset, 0, 0]) };
    if let Some(host) = host.filter(|_| is_synced) {
        sync_time(host);
        let inode = inode(fd);
        super::state().disks.sync(host, inode);
    }
    written
}

fn inode(fd: c_int) -> u64 {
    // SAFETY: the descriptor is open, and `ManuallyDrop` keeps it open.
    let file = std::mem::ManuallyDrop::new(unsafe { File::from_raw_fd(fd) });
    inode_and_length(&file).0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pwrite64(fd: c_int, bytes: *const c_void, length: usize, offset: libc::off64_t) -> isize {
    // SAFETY: the arguments are the caller's.
    unsafe { write_to(fd, bytes, length, Some(offset.cast_unsigned())) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn write(fd: c_int, bytes: *const c_void, length: usize) -> isize {
    // SAFETY: the arguments are the caller's.
    unsafe { write_to(fd, bytes, length, None) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fsync(fd: c_int) -> c_int {
    let Some(host) = try_state().and_then(|state| host(state)) else {
        // SAFETY: the argument is an integer.
        return unsafe { raw::call(libc::SYS_fsync, [fd as usize, 0, 0, 0, 0, 0]) as c_int };
    };
    if let Err(error) = begin(host, false) {
        return fail(error);
    }
    sync_time(host);
    let disk = super::state().disks.hosts.entry(host).or_default();
    if kind(fd) == Some(libc::S_IFDIR) {
        let dir = std::fs::read_link(format!("/proc/self/fd/{fd}")).expect("the descriptor is open");
        let (durable, open) =
            std::mem::take(&mut disk.directory_changes).into_iter().partition(|name| name.is_in(&dir));
        disk.directory_changes = open;
        let _: Vec<()> = Vec::into_iter(durable).map(DirectoryChange::make_durable).collect();
    } else {
        super::state().disks.sync(host, inode(fd));
    }
    0
}

#[unsafe(no_mangle)]
unsafe extern "C" fn fdatasync(fd: c_int) -> c_int {
    // SAFETY: the argument is an integer.
    unsafe { fsync(fd) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rename(from: *const c_char, to: *const c_char) -> c_int {
    let at = libc::AT_FDCWD as usize;
    let host = try_state().and_then(|state| host(state));
    // SAFETY: the caller guarantees a valid pointer.
    let (old, new) = unsafe { (path(from), path(to)) };
    let mut replaced = None;
    if let Some(host) = host {
        if let Err(error) = begin(host, false) {
            return fail(error);
        }
        if new.exists() {
            let backup = absolute(&super::state().disks.path_for_removed(host));
            let kept = to_c(&backup);
            // SAFETY: the paths outlive the call.
            unsafe { system_call(libc::SYS_renameat, [at, to as usize, at, kept.as_ptr() as usize, 0, 0]) };
            replaced = Some(backup);
        }
    }
    // SAFETY: the arguments are the caller's.
    let renamed = unsafe { raw::call(libc::SYS_renameat, [at, from as usize, at, to as usize, 0, 0]) as c_int };
    if let Some(host) = host.filter(|_| renamed == 0) {
        let disk = super::state().disks.hosts.entry(host).or_default();
        disk.directory_changes.push(DirectoryChange::Renamed { from: old, to: new, replaced });
    }
    renamed
}

#[unsafe(no_mangle)]
unsafe extern "C" fn unlink(name: *const c_char) -> c_int {
    let at = libc::AT_FDCWD as usize;
    let Some(host) = try_state().and_then(|state| host(state)) else {
        // SAFETY: the arguments are the caller's.
        return unsafe { raw::call(libc::SYS_unlinkat, [at, name as usize, 0, 0, 0, 0]) as c_int };
    };
    if let Err(error) = begin(host, false) {
        return fail(error);
    }
    // SAFETY: the caller guarantees a valid pointer.
    let path = unsafe { path(name) };
    let kept = absolute(&super::state().disks.path_for_removed(host));
    let to = to_c(&kept);
    // SAFETY: the arguments are the caller's, and the other path outlives the call.
    let moved = unsafe { raw::call(libc::SYS_renameat, [at, name as usize, at, to.as_ptr() as usize, 0, 0]) as c_int };
    if moved == 0 {
        super::state()
            .disks
            .hosts
            .entry(host)
            .or_default()
            .directory_changes
            .push(DirectoryChange::Removed(path, kept));
    }
    moved
}

/// Always succeeds on a simulated disk: a killed process never closes its files here, so its locks would block its successor.
#[unsafe(no_mangle)]
unsafe extern "C" fn flock(fd: c_int, operation: c_int) -> c_int {
    if try_state().is_some_and(|state| host(state).is_some()) {
        return 0;
    }
    // SAFETY: the arguments are integers.
    unsafe { raw::call(libc::SYS_flock, [fd as usize, operation as usize, 0, 0, 0, 0]) as c_int }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn statvfs64(_path: *const c_char, found: *mut libc::statvfs64) -> c_int {
    let disk = try_state().and_then(|state| host(state).and_then(|host| state.disks.hosts.get(&host)));
    let free = if disk.is_some_and(|disk| disk.damage.is_full || disk.damage.is_low) { 0 } else { FREE_BYTES };
    // SAFETY: the caller provides the buffer, and zeros are valid.
    unsafe {
        found.write_bytes(0, 1);
        (*found).f_frsize = 4096;
        (*found).f_bsize = 4096;
        (*found).f_bavail = free / 4096;
        (*found).f_bfree = free / 4096;
        (*found).f_blocks = 2 * FREE_BYTES / 4096;
    }
    0
}
