//! Performs the TLS handshake of a new connection, or admits it in plaintext.
//!
//! The first byte distinguishes TLS from all supported plaintext protocols, so both can share a port. A client that is
//! rejected for using plaintext receives an error if its protocol can carry one.

use std::{io, net::IpAddr, sync::Arc, time::Duration};

use quorate_tls::{Acceptor, Stream, http2_refusal, refused_caller, with_rejected_subject};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::TcpStream,
};
use tracing::{debug, warn};

use super::{client_certificates::ClientCertificates, handshakes::Handshakes};
use crate::telemetry::{
    LogThrottle,
    audit::Audit,
    metrics::{Handshake, ListenerMetrics},
};

/// The first byte of a TLS client hello.
const TLS_HANDSHAKE: u8 = 0x16;
/// The first byte of the HTTP/2 preface.
const HTTP2: u8 = b'P';
const TLS_WANTED: &str = "this port requires TLS: use https://";
/// How long a rejected client has to read the error.
const LINGER: Duration = Duration::from_secs(1);

/// From where a listener with TLS also accepts plaintext.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum PlaintextFrom {
    Nowhere,
    ThisMachine,
    Everywhere,
}

/// The TLS settings of one listener.
#[derive(Debug)]
pub(crate) struct ListenerTls {
    pub(crate) acceptor: Arc<Acceptor>,
    pub(crate) plain: PlaintextFrom,
    pub(crate) handshakes: Handshakes,
    /// Whether a TLS client without a certificate must present a token.
    pub(crate) requires_authentication: bool,
    pub(crate) warning: LogThrottle,
    pub(crate) audit: Audit,
    /// `None` for members, which report their own certificates.
    pub(crate) certificates: Option<ClientCertificates>,
}

impl PlaintextFrom {
    fn allows(self, address: IpAddr) -> bool {
        match self {
            Self::Nowhere => false,
            Self::ThisMachine => address.is_loopback(),
            Self::Everywhere => true,
        }
    }
}

impl ListenerTls {
    /// Returns the usable stream, or `None` if the connection was rejected or closed.
    pub(crate) async fn open(&self, socket: TcpStream, caller: IpAddr, metrics: &ListenerMetrics) -> Option<Stream> {
        let mut first = [0];
        if socket.peek(&mut first).await.ok()? == 0 {
            return None;
        }
        if first[0] != TLS_HANDSHAKE {
            if self.plain.allows(caller) {
                metrics.accepted_plaintext(caller);
                return Some(socket.into());
            }
            metrics.handshake_finished(Handshake::Plain);
            self.audit.kept_out(Some(caller), "handshake", "it speaks plain text");
            self.log_failure(caller, "the client connected in plaintext; enable TLS on the client");
            _ = tokio::time::timeout(LINGER, reject_plaintext(socket, first[0])).await;
            return None;
        }
        let acceptor = self.acceptor.clone();
        let accepting = async move { with_rejected_subject(acceptor.accept_or_give_back(socket)).await };
        let accepted = self.handshakes.run(caller, accepting).await;
        let (accepted, subject) = accepted.unwrap_or_else(|error| (Err((error, None)), None));
        match accepted {
            Ok(stream) => {
                metrics.handshake_finished(Handshake::Made);
                if let Some(group) = stream.key_exchange() {
                    metrics.keys_exchanged(group);
                    debug!(%caller, group, "TLS handshake finished");
                }
                Some(stream)
            }
            Err((error, socket)) => {
                metrics.handshake_finished(Handshake::Failed);
                let is_gone = matches!(
                    error.kind(),
                    io::ErrorKind::UnexpectedEof | io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe
                );
                if is_gone {
                    debug!(%caller, %error, "client disconnected during the TLS handshake");
                } else {
                    self.handshakes.note_refusal(caller);
                    let subject = subject.map(|subject| format!(" (subject {subject:?})")).unwrap_or_default();
                    let reason = refused_caller(&error) + &subject;
                    self.audit.kept_out(Some(caller), "handshake", &reason);
                    self.log_failure(caller, &reason);
                }
                _ = tokio::time::timeout(LINGER, hang_up(socket?)).await;
                None
            }
        }
    }

    /// Most clients only report "bad certificate", so the server must log the reason.
    fn log_failure(&self, caller: IpAddr, reason: &str) {
        if self.warning.is_due() {
            warn!(%caller, reason, "TLS handshake failed; further failures are logged at debug level for one minute");
        } else {
            debug!(%caller, reason, "TLS handshake failed");
        }
    }
}

/// Warns if a client starts a TLS handshake on a listener without TLS. The client only sees the connection close.
pub(super) fn notice_tls(first: &[u8], caller: IpAddr) {
    static WARNING: LogThrottle = LogThrottle::every(Duration::from_secs(60));
    if first.first() == Some(&TLS_HANDSHAKE) && WARNING.is_due() {
        warn!(
            %caller,
            "client attempted TLS, but TLS is not enabled on this member; connect without TLS, or set --tls-authority \
             or --tls-cert"
        );
    }
}

async fn reject_plaintext(mut socket: TcpStream, first: u8) -> io::Result<()> {
    let answer = if first == HTTP2 {
        http2_refusal(TLS_WANTED)
    } else if first.is_ascii_uppercase() {
        let length = TLS_WANTED.len() + 1;
        format!("HTTP/1.1 400 Bad Request\r\nconnection: close\r\ncontent-length: {length}\r\n\r\n{TLS_WANTED}\n")
            .into()
    } else {
        return Ok(());
    };
    socket.write_all(&answer).await?;
    hang_up(socket).await
}

async fn hang_up(mut socket: TcpStream) -> io::Result<()> {
    socket.shutdown().await?;
    // Unread input would make the kernel send a reset, which discards our response.
    let mut ignored = [0; 1024];
    while socket.read(&mut ignored).await? > 0 {}
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn plaintext_policy_depends_on_the_client_address() {
        let here = "127.0.0.1".parse().unwrap();
        let elsewhere = "10.0.0.1".parse().unwrap();

        assert!(!PlaintextFrom::Nowhere.allows(here));
        assert!(PlaintextFrom::ThisMachine.allows(here) && !PlaintextFrom::ThisMachine.allows(elsewhere));
        assert!(PlaintextFrom::Everywhere.allows(elsewhere));
    }
}
