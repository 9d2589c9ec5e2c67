//! An authoritative DNS server for the healthy instances of services.
//!
//! This module has the settings and the UDP and TCP listeners. [`message`] decodes queries and encodes responses, [`zone`]
//! turns the gateway's views into records, and [`resolver`] looks up instances that registered a host name.

mod message;
mod resolver;
mod zone;

use std::{io, net::SocketAddr, str::FromStr, sync::Arc, task::Poll, time::Duration};

use hickory_proto::rr::Name;
use ipnet::IpNet;
use message::{Server, Transport};
use quorate_sidecar::{Address, internal::caller_address};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{TcpListener, TcpStream, UdpSocket},
    sync::Semaphore,
    time::{sleep, timeout},
};
use zone::Zone;

use crate::Gateway;

const TCP_CONNECTIONS_MAX: usize = 256;
/// A TCP connection is closed if it completes no query for this long.
const TCP_IDLE_TIMEOUT: Duration = Duration::from_secs(10);
/// The maximum number of UDP queries that wait for a view to open or for a host name. Further ones that would wait
/// are dropped.
const WAITING_QUERIES_MAX: usize = 256;
/// Longer queries are cut off, and then fail to decode.
const QUERY_BYTES_MAX: usize = 4096;
/// Leaves space for the longest names in the zone, which have two labels of 63 bytes.
const DOMAIN_BYTES_MAX: usize = 100;

/// The settings of the DNS server.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct DnsSettings {
    /// The UDP and TCP address. The server is off by default.
    pub addr: Option<Address>,
    /// The zone that the server is authoritative for.
    pub domain: Domain,
    /// The networks that may send queries, in addition to loopback addresses.
    pub allow: Vec<IpNet>,
}

/// The name of a DNS zone. The default is `quorate.internal`.
///
/// ```
/// assert!("consul".parse::<quorate_gateway::Domain>().is_ok());
/// assert!("two words".parse::<quorate_gateway::Domain>().is_err());
/// ```
#[derive(Clone, Debug, serde::Deserialize, PartialEq, Eq)]
#[serde(try_from = "String")]
pub struct Domain(Name);

/// The text is not a valid [`Domain`].
#[derive(Debug, thiserror::Error)]
#[error(
    "{0:?} is not a valid DNS domain; use a name such as quorate.internal, with at most {DOMAIN_BYTES_MAX} bytes and \
     labels of 1 to 63 letters, digits, `-` or `_`"
)]
pub struct InvalidDomain(String);

impl FromStr for Domain {
    type Err = InvalidDomain;

    fn from_str(text: &str) -> Result<Self, InvalidDomain> {
        zone::host_name(text)
            .filter(|_| text.len() <= DOMAIN_BYTES_MAX)
            .map(Self)
            .ok_or_else(|| InvalidDomain(text.into()))
    }
}

impl TryFrom<String> for Domain {
    type Error = InvalidDomain;

    fn try_from(text: String) -> Result<Self, InvalidDomain> {
        text.parse()
    }
}

impl std::fmt::Display for Domain {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(self.0.to_ascii().trim_end_matches('.'))
    }
}

impl Default for Domain {
    fn default() -> Self {
        "quorate.internal".parse().expect("it is a valid domain")
    }
}

#[derive(Debug, thiserror::Error)]
#[error("cannot listen for DNS queries on {address}: {source}; {}", bind_advice(.source))]
pub(crate) struct BindError {
    address: Address,
    source: io::Error,
}

fn bind_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::AddrInUse => "free the port, or change --dns-addr",
        io::ErrorKind::PermissionDenied => {
            "use a port above 1023 in --dns-addr, or grant CAP_NET_BIND_SERVICE and disable systemd's PrivateUsers=; \
             see docs/guides/unmodified-software.md#port-53"
        }
        _ => "check that --dns-addr is an address of this host",
    }
}

pub(crate) async fn start(gateway: &Gateway, settings: &DnsSettings) -> Result<(), BindError> {
    let Some(address) = &settings.addr else { return Ok(()) };
    let (tcp, udp, local) = bind(address).await?;
    let server = Arc::new(Server::new(
        Zone::new(gateway, settings.domain.0.clone(), local.ip()),
        settings.allow.clone(),
        gateway.host().meter(),
    ));
    gateway.host().announce("dns", local);
    gateway.spawn_in_background(serve_udp(gateway.clone(), server.clone(), Arc::new(udp)));
    gateway.spawn_in_background(serve_tcp(gateway.clone(), server, tcp));
    Ok(())
}

pub(crate) async fn bind(address: &Address) -> Result<(TcpListener, UdpSocket, SocketAddr), BindError> {
    let failed = |source| BindError { address: address.clone(), source };
    let tcp = match TcpListener::bind(address.to_string()).await {
        // The kernel has no IPv6.
        Err(error) if address.host() == "::" && error.kind() != std::io::ErrorKind::AddrInUse => {
            TcpListener::bind(("0.0.0.0", address.port())).await
        }
        bound => bound,
    };
    let tcp = tcp.map_err(failed)?;
    let local = tcp.local_addr().map_err(failed)?;
    Ok((tcp, UdpSocket::bind(local).await.map_err(failed)?, local))
}

async fn serve_udp(gateway: Gateway, server: Arc<Server>, socket: Arc<UdpSocket>) {
    let waiting = Arc::new(Semaphore::new(WAITING_QUERIES_MAX));
    let mut buffer = vec![0; QUERY_BYTES_MAX];
    loop {
        // An error concerns one datagram, such as an ICMP report about an earlier response.
        let Ok((length, source)) = socket.recv_from(&mut buffer).await else { continue };
        let server = server.clone();
        let socket = socket.clone();
        let query = buffer[..length].to_vec();
        let mut respond = Box::pin(async move {
            if let Some(response) = server.respond(&query, source.ip(), Transport::Udp).await {
                _ = socket.send_to(&response, source).await;
            }
        });
        // A task for each query would cost more than the query. Beyond the limit, the query is dropped and retried.
        if let Poll::Pending = futures_util::poll!(tokio::task::unconstrained(&mut respond))
            && let Ok(permit) = waiting.clone().try_acquire_owned()
        {
            gateway.spawn(async move {
                respond.await;
                drop(permit);
            });
        }
    }
}

async fn serve_tcp(gateway: Gateway, server: Arc<Server>, listener: TcpListener) {
    let slots = Arc::new(Semaphore::new(TCP_CONNECTIONS_MAX));
    loop {
        let Ok((stream, source)) = listener.accept().await else {
            // The process may be out of file descriptors.
            sleep(Duration::from_millis(100)).await;
            continue;
        };
        let source = caller_address(&stream, source);
        // Other sources must not be able to use up the connections.
        if server.allows(source.ip())
            && let Ok(slot) = slots.clone().try_acquire_owned()
        {
            let server = server.clone();
            gateway.spawn(async move {
                let mut stream = stream;
                _ = stream.set_nodelay(true);
                while let Ok(Ok(())) = timeout(TCP_IDLE_TIMEOUT, exchange(&server, &mut stream, source)).await {}
                drop(slot);
            });
        }
    }
}

/// Reads one query and writes its response. Each is preceded by its length.
async fn exchange(server: &Server, stream: &mut TcpStream, source: SocketAddr) -> io::Result<()> {
    let mut query = vec![0; stream.read_u16().await?.into()];
    stream.read_exact(&mut query).await?;
    let response = server.respond(&query, source.ip(), Transport::Tcp).await.ok_or(io::ErrorKind::InvalidData)?;
    let length = u16::try_from(response.len()).expect("the encoder enforces the limit");
    stream.write_all(&[&length.to_be_bytes()[..], &response].concat()).await
}
