//! The leader's heartbeat stream to one follower. It has its own connection, so entries never delay it. The connection
//! is opened on first use and reopened after a failure.
//!
//! openraft sends the next heartbeat only after the previous one has ended, and never cancels one.

use std::{io, time::Duration};

use futures_util::{SinkExt, StreamExt};
use quorate_proto::peer::{AppendReply, AppendRequest, StreamKind};
use quorate_tls::Stream;
use tokio::time::Instant;

use crate::ensemble::{
    config::Timing,
    peers::{
        link::{LinkError, PeerLink},
        socket::PeerIo,
        stream::Frames,
    },
};

/// The heartbeat connection to one follower.
#[derive(Debug)]
pub(crate) struct HeartbeatStream {
    timing: Timing,
    idle: Option<Connection>,
}

#[derive(Debug)]
struct Connection {
    frames: Frames<PeerIo<Stream>, AppendRequest, AppendReply>,
    /// The id of the follower's disk.
    disk_id: u64,
}

impl HeartbeatStream {
    pub(crate) fn new(timing: Timing) -> Self {
        Self { timing, idle: None }
    }

    /// Sends a heartbeat and returns its response.
    ///
    /// # Cancel safety
    /// Cancel safe: the connection is closed, so no later heartbeat gets this one's response.
    pub(crate) async fn ask(&mut self, link: &PeerLink, request: AppendRequest) -> Result<AppendReply, LinkError> {
        let hung_at = Instant::now() + self.timing.stuck_after();
        // An existing connection may be broken or hung, so retry once on a new one, which gets more time.
        if let Some(connection) = self.idle.take().filter(|idle| link.may_replicate_to(idle.disk_id)) {
            match self.ask_on(connection, link, request.clone(), self.timing.stuck_after()).await {
                Ok(reply) => return Ok(reply),
                Err(_hung_or_broken) => link.close_early_connections(),
            }
        }
        let retried_at = Instant::now();
        let disk_id = link.replication_disk_id().await?;
        let frames = link.open_frames(StreamKind::Heartbeat, disk_id).await?;
        let reply = self.ask_on(Connection { frames, disk_id }, link, request, self.timing.give_up()).await?;
        if retried_at >= hung_at && retried_at.elapsed() < self.timing.contact_lost() {
            // Neither the path nor the follower is slow, so replication has probably hung at the same time.
            link.replace_replication();
        }
        Ok(reply)
    }

    async fn ask_on(
        &mut self,
        mut connection: Connection,
        link: &PeerLink,
        request: AppendRequest,
        within: Duration,
    ) -> Result<AppendReply, LinkError> {
        let exchange = async {
            connection.frames.send(request).await?;
            connection.frames.next().await.ok_or(io::ErrorKind::UnexpectedEof)?
        };
        let reply = tokio::time::timeout(within, exchange).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        let reply = reply.map_err(|error| link.failed("heartbeat", error.into()))?;
        self.idle = Some(connection);
        Ok(reply)
    }
}
