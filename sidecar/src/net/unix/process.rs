//! Obtains proof from the kernel that the process of a client has exited.
//!
//! The client passes a pidfd of itself. Unlike a process id, that cannot refer to a later process, and is valid in every
//! PID namespace. Unlike the socket's peer credentials, it never refers to a proxy.

use std::{
    future::pending,
    io,
    os::fd::{AsFd, OwnedFd},
    sync::{Arc, OnceLock},
    time::Duration,
};

use rustix::event::{PollFd, PollFlags, Timespec};
use tokio::{
    io::{Interest, unix::AsyncFd},
    net::UnixStream,
    sync::{OwnedSemaphorePermit, Semaphore},
};
use tokio_util::sync::CancellationToken;
use tracing::warn;

use crate::{injection::is_injected, telemetry::LogThrottle};

/// The process at the other end of a connection on the client socket.
#[derive(Debug, Default)]
pub(crate) struct ClientProcess {
    /// Becomes readable when all threads of the process have exited.
    pidfd: OnceLock<(AsyncFd<OwnedFd>, OwnedSemaphorePermit)>,
    /// Cancelled when the connection is closed, unless a forked child has inherited it.
    disconnected: CancellationToken,
}

impl ClientProcess {
    /// Whether the client has passed a pidfd.
    pub(crate) fn is_identified(&self) -> bool {
        self.pidfd.get().is_some()
    }

    /// Completes when the process has exited and no other process has its connection. Without proof, it never
    /// completes. Cancel safe.
    pub(crate) async fn exited(&self) {
        self.disconnected.cancelled().await;
        if is_injected("closed-connection-ends-the-session") {
            return;
        }
        while let Some((pidfd, _)) = self.pidfd.get()
            && let Ok(mut readiness) = pidfd.readable().await
        {
            // Tokio's readiness can be spurious.
            if is_ready(pidfd, PollFlags::IN) {
                return;
            }
            readiness.clear_ready();
        }
        pending().await
    }

    /// Reads the first bytes of the connection, and keeps a pidfd that was sent with them.
    pub(super) fn receive(&self, socket: &UnixStream, buf: &mut [u8], permits: &Arc<Semaphore>) -> io::Result<usize> {
        static WARNING: LogThrottle = LogThrottle::every(Duration::from_secs(60));
        let (bytes, pidfd) = receive_pidfd(socket, buf)?;
        let Some(pidfd) = pidfd else { return Ok(bytes) };
        // Not `expect`, because older versions of Tokio do not deprecate it.
        #[allow(deprecated, reason = "an `OwnedFd` is I/O safe, and the replacement is an unsafe function")]
        let registered = permits
            .clone()
            .try_acquire_owned()
            .map_err(io::Error::other)
            .and_then(|permit| Ok((AsyncFd::with_interest(pidfd, Interest::READABLE)?, permit)));
        match registered {
            Ok(pidfd) => _ = self.pidfd.set(pidfd),
            Err(error) if WARNING.is_due() => {
                warn!(%error, "cannot monitor another client process; after a crash, its session timeout applies");
            }
            Err(_) => {}
        }
        Ok(bytes)
    }

    /// Records that the server is closing the connection.
    pub(super) fn note_closed(&self, socket: &UnixStream) {
        // An exiting process closes its files before its pidfd becomes readable, so check in this order. If the socket
        // is still open, a forked child has it, along with copies of the parent's guards.
        let has_exited = self.pidfd.get().is_some_and(|(pidfd, _)| is_ready(pidfd, PollFlags::IN));
        if !has_exited || is_ready(socket, PollFlags::HUP) {
            self.disconnected.cancel();
        }
    }
}

fn is_ready(file: &impl AsFd, flag: PollFlags) -> bool {
    let mut files = [PollFd::new(file, flag)];
    rustix::event::poll(&mut files, Some(&Timespec::default())).is_ok() && files[0].revents().contains(flag)
}

#[cfg(target_os = "linux")]
fn receive_pidfd(socket: &UnixStream, buf: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    use rustix::{
        io::Errno,
        net::{RecvAncillaryBuffer, RecvAncillaryMessage, RecvFlags, recvmsg},
        process::{WaitId, WaitIdOptions, waitid},
    };

    let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
    let mut control = RecvAncillaryBuffer::new(&mut space);
    let received = recvmsg(socket, &mut [io::IoSliceMut::new(buf)], &mut control, RecvFlags::CMSG_CLOEXEC)?;
    let file = control.drain().find_map(|message| match message {
        RecvAncillaryMessage::ScmRights(mut files) => files.next(),
        _ => None,
    });
    // `waitid` rejects any other kind of file with `EBADF`. With these options, it neither blocks nor reaps a child.
    let is_pidfd = |file: &OwnedFd| {
        let options = WaitIdOptions::EXITED | WaitIdOptions::NOHANG | WaitIdOptions::NOWAIT;
        matches!(waitid(WaitId::PidFd(file.as_fd()), options), Ok(_) | Err(Errno::CHILD))
    };
    Ok((received.bytes, file.filter(is_pidfd)))
}

#[cfg(not(target_os = "linux"))]
fn receive_pidfd(socket: &UnixStream, buf: &mut [u8]) -> io::Result<(usize, Option<OwnedFd>)> {
    Ok((rustix::io::read(socket, buf)?, None))
}

#[cfg(all(test, target_os = "linux"))]
mod tests {
    use std::process::{Child, Command, Stdio};

    use futures_util::FutureExt as _;
    use rustix::{
        net::{SendAncillaryBuffer, SendAncillaryMessage, SendFlags, sendmsg},
        process::{Pid, PidfdFlags, pidfd_open},
    };
    use tokio::io::AsyncReadExt as _;

    use super::{super::ClientStream, *};

    /// Returns the client's and the server's end of a connection on which the client has passed `file`.
    async fn connect(file: impl AsFd, permits: &Arc<Semaphore>) -> (UnixStream, ClientStream) {
        let (client, server) = UnixStream::pair().unwrap();
        let mut space = [std::mem::MaybeUninit::uninit(); rustix::cmsg_space!(ScmRights(1))];
        let files = [file.as_fd()];
        let mut control = SendAncillaryBuffer::new(&mut space);
        control.push(SendAncillaryMessage::ScmRights(&files));
        sendmsg(&client, &[io::IoSlice::new(b"P")], &mut control, SendFlags::empty()).unwrap();
        let mut server = ClientStream::new(server, permits.clone());
        assert_eq!(server.read_u8().await.unwrap(), b'P');
        (client, server)
    }

    /// A process that exits when it is awaited, which closes its input.
    fn spawn() -> (Child, OwnedFd) {
        let child = Command::new("cat").stdin(Stdio::piped()).spawn().unwrap();
        let pidfd = pidfd_open(Pid::from_child(&child), PidfdFlags::empty()).unwrap();
        (child, pidfd)
    }

    #[quorate_testkit::test(real_time = "starts a child process")]
    async fn closed_connection_is_no_proof_until_the_process_exits() {
        let (mut child, pidfd) = spawn();
        let (client, server) = connect(pidfd, &Arc::new(Semaphore::new(1))).await;
        let process = server.process();

        drop((client, server));
        tokio::task::yield_now().await;
        assert_eq!(process.exited().now_or_never(), None);

        child.wait().unwrap();
        tokio::time::timeout(Duration::from_secs(30), process.exited()).await.unwrap();
    }

    #[quorate_testkit::test(real_time = "starts a child process")]
    async fn exit_is_no_proof_if_another_process_has_inherited_the_connection() {
        let (mut child, pidfd) = spawn();
        let (_inherited, server) = connect(pidfd, &Arc::new(Semaphore::new(1))).await;
        let process = server.process();

        child.wait().unwrap();
        drop(server);
        process.pidfd.get().unwrap().0.readable().await.unwrap().retain_ready();

        assert_eq!(process.exited().now_or_never(), None);
    }

    #[quorate_testkit::test(real_time = "starts a child process")]
    async fn only_pidfds_within_the_limit_identify_a_process() {
        let (mut child, pidfd) = spawn();
        let permits = Arc::new(Semaphore::new(1));
        let identify = async |file: &dyn AsFd| connect(file, &permits).await.1.process();

        assert!(!identify(&io::pipe().unwrap().0).await.is_identified());
        let first = identify(&pidfd).await;
        assert!(first.is_identified() && !identify(&pidfd).await.is_identified());
        drop(first);
        assert!(identify(&pidfd).await.is_identified());
        child.wait().unwrap();
    }
}
