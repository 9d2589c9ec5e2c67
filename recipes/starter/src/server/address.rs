//! Where the service's port and the management port listen.

use std::{
    io::{self, ErrorKind},
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
};

use socket2::SockRef;
use tokio::net::{TcpListener, TcpSocket};

use crate::{Result, error::context, settings::LocalSettings};

const BACKLOG: u32 = 1024;

/// Where a listener binds.
pub(crate) struct ListenAddress {
    /// The prefix of its settings.
    prefix: &'static str,
    /// `None` for all addresses of both families.
    host: Option<String>,
    port: u16,
}

impl ListenAddress {
    /// Returns `None` for a worker, which has no port.
    pub(crate) fn server(local: &LocalSettings) -> Result<Option<Self>> {
        if matches!(local.get::<i32>("server.port"), Ok(Some(-1))) {
            return Ok(None);
        }
        Ok(Some(Self { prefix: "server", host: server_host(local)?, port: local.get("server.port")?.unwrap_or(8080) }))
    }

    /// Returns `None` if the management port is disabled.
    pub(crate) fn management(local: &LocalSettings) -> Result<Option<Self>> {
        let server = Self::server(local)?;
        if local.get::<i32>("management.server.port")? == Some(-1) {
            return Ok(None);
        }
        let host = local.get("management.server.address")?.or(server_host(local)?);
        let port: u16 = local.get("management.server.port")?.unwrap_or(8081);
        if port != 0 && server.is_some_and(|server| port == server.port && host == server.host) {
            return Err(format!("server.port and management.server.port are both {port}; change one").into());
        }
        Ok(Some(Self { prefix: "management.server", host, port }))
    }

    pub(crate) async fn bind(self) -> Result<TcpListener> {
        let Self { prefix, host, port } = self;
        let host = host.as_deref().unwrap_or("::");
        let listener = match host {
            "::" => match bind_both_families(port) {
                // The machine has no IPv6.
                Err(error) if error.kind() != ErrorKind::AddrInUse => {
                    TcpListener::bind((Ipv4Addr::UNSPECIFIED, port)).await
                }
                listener => listener,
            },
            host => TcpListener::bind((host, port)).await,
        };
        let failed = format!("cannot listen on port {port} of {host} ({prefix}.address and {prefix}.port)");
        listener.map_err(|error| context(failed, error))
    }
}

fn server_host(local: &LocalSettings) -> Result<Option<String>> {
    Ok(local.get("server.address")?.or(local.is_dev()?.then(|| "127.0.0.1".to_owned())))
}

fn bind_both_families(port: u16) -> io::Result<TcpListener> {
    let socket = TcpSocket::new_v6()?;
    SockRef::from(&socket).set_only_v6(false)?;
    // On Windows, this would let another process bind the same port.
    socket.set_reuseaddr(cfg!(unix))?;
    socket.bind((Ipv6Addr::UNSPECIFIED, port).into())?;
    socket.listen(BACKLOG)
}

/// Whether a listener on `listening` accepts the connections to `address`.
pub(super) fn covers(listening: IpAddr, address: IpAddr) -> bool {
    listening == address || listening.is_unspecified() && (listening.is_ipv6() || address.is_ipv4())
}
