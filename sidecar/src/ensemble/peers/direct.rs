//! Handshakes on connections of their own, with whichever member is at an address.

use std::time::Duration;

use futures_util::future::join_all;
use quorate_proto::peer::{Greeting, peer_client::PeerClient};
use tokio::time::timeout;
use tonic::{Status, transport::Endpoint};

use super::socket::{PeerConnector, PeerSockets};
use crate::ensemble::identity::{
    MemberIdentity,
    handshake::{HANDSHAKE_BYTES_MAX, truncate},
};

/// The maximum number of addresses per name. One name may resolve to all members, and to servers waiting to be added.
const ADDRESSES_PER_NAME_MAX: usize = 16;

/// The timeout for resolving a name.
const RESOLVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends a handshake to every address that these names resolve to. Returns each response or error. A response of
/// another ensemble counts only at an address that DNS confirms.
pub(crate) async fn ask_at(
    addresses: impl IntoIterator<Item = &String>,
    identity: &MemberIdentity,
    sockets: &PeerSockets,
    within: Duration,
) -> Vec<Result<Greeting, String>> {
    let mut asked = Vec::new();
    for address in addresses {
        asked.push(async move {
            let Ok(Ok(resolved)) = timeout(RESOLVE_TIMEOUT, sockets.names.get(address).resolve()).await else {
                return vec![Err(format!("{address}: failed to resolve the host name"))];
            };
            let handshake = |at| async move {
                let connector = sockets.connector_to_any(address, at);
                let answer = handshake_with_any(connector, identity.handshake(None, 0), within).await;
                let answer = answer.map_err(|status| format!("{address}: {}", truncate(status.message())))?;
                let theirs = answer.ensemble_id;
                if !sockets.names.accepts(address, at, identity.ensemble_id(), theirs).await {
                    return Err(format!(
                        "{address}: ignoring ensemble {theirs:016x} at the last known address {at}, which DNS does not \
                         confirm; check the DNS record"
                    ));
                }
                Ok(answer)
            };
            join_all(resolved.into_iter().take(ADDRESSES_PER_NAME_MAX).map(handshake)).await
        });
    }
    join_all(asked).await.into_iter().flatten().collect()
}

/// Exchanges handshakes with whichever member the connector reaches.
pub(super) async fn handshake_with_any(
    connector: PeerConnector,
    handshake: Greeting,
    within: Duration,
) -> Result<Greeting, Status> {
    let channel = Endpoint::from_static("http://member").connect_with_connector_lazy(connector);
    let mut client = PeerClient::new(channel).max_decoding_message_size(HANDSHAKE_BYTES_MAX);
    let asked = timeout(within, client.greet(handshake)).await;
    Ok(asked.unwrap_or_else(|_elapsed| Err(timed_out("peer handshake", within)))?.into_inner())
}

pub(super) fn timed_out(operation: &str, after: Duration) -> Status {
    Status::deadline_exceeded(format!(
        "{operation} timed out after {after:?}; the member may be down or unreachable, and if its address is a host \
         name, a stale DNS record is a likely cause"
    ))
}
