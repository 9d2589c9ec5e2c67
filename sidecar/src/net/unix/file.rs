//! Creates and removes the file of a Unix socket.

use std::{
    fs::{self, File, Permissions},
    io,
    os::unix::fs::{FileTypeExt as _, PermissionsExt as _},
    path::{Path, PathBuf},
};

use rustix::{
    fs::{FlockOperation, Mode, OFlags},
    io::Errno,
};
use tokio::net::{UnixListener, UnixSocket, UnixStream};

use crate::config::limits;

/// The reason why the client socket could not be opened.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum SocketError {
    /// The socket could not be created.
    #[error("failed to listen on {} (--client-socket): {source}{}", path.display(), hint(source))]
    Listen {
        /// The path of the socket.
        path: PathBuf,
        /// The underlying error.
        source: io::Error,
    },
    /// The server must not accept plaintext connections.
    #[error("--tls-only rejects all plaintext clients, but --client-socket has no TLS; remove one of them")]
    TlsOnly,
    /// A new data directory must be empty, and the server may quarantine its contents.
    #[error("--client-socket is inside --data-dir; choose a path outside it, such as /run/quorate/client.sock")]
    InDataDirectory,
    /// The path is written as a client's endpoint.
    #[error("--client-socket starts with unix:, but expects a path such as /run/quorate/client.sock")]
    Endpoint,
}

fn hint(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::NotFound => "; create its directory",
        io::ErrorKind::PermissionDenied | io::ErrorKind::ReadOnlyFilesystem => {
            "; choose a directory that this user may write"
        }
        io::ErrorKind::InvalidInput => "; choose a shorter path",
        _ => "; choose another path",
    }
}

/// Owns the path of a socket, and removes the socket when dropped.
#[derive(Debug)]
pub(super) struct SocketFile {
    path: PathBuf,
    /// Without the lock, two servers could both find a socket stale, and one would remove the other's new socket. The
    /// lock file is never removed, because that would allow the same race.
    lock: File,
}

impl SocketFile {
    /// Listens at `path`, replacing the socket of a process that has exited.
    pub(super) async fn bind(path: &Path, mode: u32) -> Result<(Self, UnixListener), SocketError> {
        let bind = async {
            // Checked before anything is created.
            std::os::unix::net::SocketAddr::from_pathname(path)?;
            if fs::symlink_metadata(path).is_ok_and(|found| !found.file_type().is_socket()) {
                return Err(io::Error::new(io::ErrorKind::AlreadyExists, "the path exists and is not a socket"));
            }
            let lock = lock(path)?;
            remove_if_stale(path).await?;
            let socket = UnixSocket::new_stream()?;
            socket.bind(path)?;
            let file = Self { path: path.into(), lock };
            // No client can connect before `listen`, so the umask's permissions never apply.
            fs::set_permissions(path, Permissions::from_mode(mode))?;
            Ok((file, socket.listen(limits::ACCEPT_BACKLOG)?))
        };
        bind.await.map_err(|source| SocketError::Listen { path: path.into(), source })
    }
}

impl Drop for SocketFile {
    fn drop(&mut self) {
        // If this fails, the next start replaces the socket.
        _ = fs::remove_file(&self.path);
        // A child process that is being spawned may still share the descriptor.
        _ = rustix::fs::flock(&self.lock, FlockOperation::Unlock);
    }
}

fn lock(socket: &Path) -> io::Result<File> {
    let mut path = socket.as_os_str().to_owned();
    path.push(".lock");
    let flags = OFlags::CREATE | OFlags::RDWR | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    let file = File::from(rustix::fs::open(path, flags, Mode::RUSR | Mode::WUSR)?);
    match rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive) {
        Err(Errno::WOULDBLOCK) => Err(in_use()),
        locked => Ok(locked.map(|()| file)?),
    }
}

/// Other programs do not take the lock, so only a refused connection shows that a socket is stale.
async fn remove_if_stale(path: &Path) -> io::Result<()> {
    match UnixStream::connect(path).await.map(drop) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::ConnectionRefused => fs::remove_file(path),
        Err(error) if error.kind() != io::ErrorKind::WouldBlock => Err(error),
        _ => Err(in_use()),
    }
}

fn in_use() -> io::Error {
    io::Error::new(io::ErrorKind::AddrInUse, "another process is listening on it")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[quorate_testkit::test]
    async fn stale_socket_is_replaced_with_the_given_mode_and_removed_on_drop() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("client.sock");
        UnixSocket::new_stream().unwrap().bind(&path).unwrap();

        let bound = SocketFile::bind(&path, 0o660).await.unwrap();

        assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o660);
        UnixStream::connect(&path).await.unwrap();
        drop(bound);
        assert!(!path.exists());
        SocketFile::bind(&path, 0o660).await.unwrap();
    }

    #[quorate_testkit::test]
    async fn unusable_paths_are_rejected_and_nothing_is_removed() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        let _server = SocketFile::bind(&at("server"), 0o600).await.unwrap();
        let _other = UnixListener::bind(at("other")).unwrap();
        fs::write(at("file"), "data").unwrap();
        std::os::unix::fs::symlink(at("nothing"), at("link")).unwrap();

        for (name, message) in [
            ("server", "another process is listening"),
            ("other", "another process is listening"),
            ("file", "is not a socket"),
            ("link", "is not a socket"),
            ("missing/socket", "create its directory"),
            (&"x".repeat(120), "a shorter path"),
        ] {
            let error = SocketFile::bind(&at(name), 0o600).await.unwrap_err().to_string();

            assert!(error.contains(message) && error.contains(name), "{error}");
        }
        UnixStream::connect(at("server")).await.unwrap();
        UnixStream::connect(at("other")).await.unwrap();
        assert_eq!(fs::read_to_string(at("file")).unwrap(), "data");
    }
}
