//! One layer of settings: the flags and environment, or a file. Unset values fall through to the layer below.

use std::path::PathBuf;

use clap::{
    Arg, Args,
    builder::{BoolishValueParser, EnumValueParser},
    value_parser,
};
use quorate_sidecar::{Address, Audited, ClientAuth, FourLetterWords, SuperDigest, Voters, internal::MemoryLimit};
use serde::Deserialize;

use super::{
    environment::{bare, path, typed},
    file_mode::FileMode,
    printable::Printable,
    secret::secret,
};
use crate::telemetry::LogFormat;

/// The fields are the flags and, with `_` for `-`, the keys of the file: there is no second list of either.
#[derive(Args, Clone, Debug, Default, Deserialize)]
#[serde(default)]
pub(crate) struct Layer {
    /// ID of this member, 1 to 254. With --join and no ID, the server runs as an observer, which serves clients but
    /// does not vote
    #[arg(long, env = "QUORATE_ID", value_name = "N", value_parser = bare(value_parser!(u8).range(1..=254)))]
    pub(crate) id: Option<u8>,

    /// Directory for the Raft log, snapshots and the member's identity
    #[arg(long, env = "QUORATE_DATA_DIR", value_parser = path(), value_name = "DIR")]
    pub(crate) data_dir: Option<PathBuf>,

    /// IDs and peer addresses of the initial members, from which `quorate init` creates the ensemble; must be the same on each
    #[arg(long, env = "QUORATE_ENSEMBLE", value_parser = typed::<Voters>(), value_name = "1=HOST:PORT,2=...")]
    pub(crate) ensemble: Option<Voters>,

    /// Peer addresses of members of an existing ensemble, used to discover the membership. A new member waits until it
    /// is added with `quorate member add`. For an observer, the --feed-addr addresses of its upstreams
    #[arg(
        long,
        env = "QUORATE_JOIN",
        value_delimiter = ',',
        value_parser = typed::<Address>(),
        value_name = "HOST:PORT,..."
    )]
    pub(crate) join: Option<Vec<Address>>,

    /// Memory that the server may use, in bytes or with a unit, as in 256MiB or 2G. The tree gets 3/16 of the smallest
    /// limit among the members [default: the cgroup's limit, or the machine's memory]
    #[arg(long, env = "QUORATE_MEMORY_LIMIT", value_parser = typed::<MemoryLimit>(), value_name = "SIZE")]
    pub(crate) memory_limit: Option<MemoryLimit>,

    /// Listen address for gRPC clients, including health checks and reflection [default: 127.0.0.1:7101]
    #[arg(long, env = "QUORATE_CLIENT_ADDR", address(), help_heading = "Network")]
    pub(crate) client_addr: Option<Address>,

    /// Unix socket for gRPC clients on this host, which connect to unix://PATH. On Linux, the session of such a client
    /// expires shortly after its process exits [default: closed]
    #[arg(long, env = "QUORATE_CLIENT_SOCKET", value_parser = path(), value_name = "PATH", help_heading = "Network")]
    pub(crate) client_socket: Option<PathBuf>,

    /// Permissions of --client-socket, in octal; a client needs write permission. With TLS, the clients of a socket that
    /// is not world-writable need no token [default: 666]
    #[arg(
        long,
        env = "QUORATE_CLIENT_SOCKET_MODE",
        value_parser = bare(str::parse::<FileMode>),
        value_name = "MODE",
        help_heading = "Network"
    )]
    pub(crate) client_socket_mode: Option<FileMode>,

    /// Listen address for other members [default: 127.0.0.1:7201]
    #[arg(long, env = "QUORATE_PEER_ADDR", address(), help_heading = "Network")]
    pub(crate) peer_addr: Option<Address>,

    /// Listen address for replication to observers, by convention port 7501. Setting it on an observer makes that
    /// observer a relay [default: closed]
    #[arg(long, env = "QUORATE_FEED_ADDR", address(), help_heading = "Network")]
    pub(crate) feed_addr: Option<Address>,

    /// Maximum number of direct downstream observers, up to 100; additional observers are redirected to relays
    /// [default: 32]
    #[arg(long, env = "QUORATE_FEED_MAX", value_parser = typed::<usize>(), value_name = "N", help_heading = "Network")]
    pub(crate) feed_max: Option<usize>,

    /// Identities allowed to replicate over TLS, in addition to certificates from `quorate tls issue --observer`:
    /// `x509:SUBJECT` or `spiffe:WORKLOAD`. An observer receives every node regardless of ACLs, and the client
    /// identities it reports are trusted
    #[arg(
        long,
        env = "QUORATE_FEED_TO",
        value_delimiter = ';',
        value_parser = typed::<String>(),
        value_name = "IDENTITY;...",
        help_heading = "TLS"
    )]
    pub(crate) feed_to: Option<Vec<String>>,

    /// Listen address for the admin HTTP API: /livez, /readyz, /metrics, /api/v1/... [default: 127.0.0.1:7301]
    #[arg(long, env = "QUORATE_ADMIN_ADDR", address(), help_heading = "Network")]
    pub(crate) admin_addr: Option<Address>,

    /// Listen address for the HTTP API for services, locks and settings, by convention port 7601 [default: closed]
    #[arg(long, env = "QUORATE_HTTP_ADDR", address(), help_heading = "Network")]
    pub(crate) http_addr: Option<Address>,

    /// UDP and TCP listen address for DNS queries about services, by convention port 7701 [default: closed]
    #[arg(long, env = "QUORATE_DNS_ADDR", address(), help_heading = "Network")]
    pub(crate) dns_addr: Option<Address>,

    /// DNS zone to serve, as in orders.service.DOMAIN [default: quorate.internal]
    #[arg(long, env = "QUORATE_DNS_DOMAIN", value_parser = typed::<quorate_gateway::Domain>(), value_name = "DOMAIN", help_heading = "Gateway")]
    pub(crate) dns_domain: Option<quorate_gateway::Domain>,

    /// Networks that may send DNS queries, in addition to loopback addresses
    #[arg(long, env = "QUORATE_DNS_ALLOW", value_delimiter = ',', value_parser = typed::<super::network::Network>(), value_name = "CIDR,...", help_heading = "Gateway")]
    pub(crate) dns_allow: Option<Vec<super::network::Network>>,

    /// File with the token under which the sidecar answers DNS queries and registers services from files [default: it
    /// acts as a local program without a token]
    #[arg(long, env = "QUORATE_GATEWAY_TOKEN_FILE", value_parser = path(), value_name = "FILE", help_heading = "Gateway")]
    pub(crate) gateway_token_file: Option<PathBuf>,

    /// Directory of service definitions, in TOML or in Consul's JSON, for this sidecar to register and health-check
    #[arg(long, env = "QUORATE_SERVICES_DIR", value_parser = path(), value_name = "DIR", help_heading = "Gateway")]
    pub(crate) services_dir: Option<PathBuf>,

    /// Networks whose hosts an HTTP caller may have health-checked, in addition to its own address [default: none]
    #[arg(
        long,
        env = "QUORATE_CHECK_NETWORKS",
        value_delimiter = ',',
        value_parser = typed::<super::network::Network>(),
        value_name = "CIDR,...",
        help_heading = "Gateway"
    )]
    pub(crate) check_networks: Option<Vec<super::network::Network>>,

    /// Remove the instances that this sidecar has registered when it shuts down, instead of leaving them for a restart
    #[arg(long, env = "QUORATE_DEREGISTER_ON_STOP", switch(), help_heading = "Gateway")]
    pub(crate) deregister_on_stop: Option<bool>,

    /// Listen address for ZooKeeper clients, by convention port 2181 [default: closed]
    #[arg(long, env = "QUORATE_ZOOKEEPER_ADDR", address(), help_heading = "Network")]
    pub(crate) zookeeper_addr: Option<Address>,

    /// Four-letter words to enable, or `*` for all; isro is always enabled [default: ruok,srvr,stat,mntr,isro,conf]
    #[arg(
        long,
        env = "QUORATE_FOUR_LETTER_WORDS",
        value_parser = typed::<FourLetterWords>(),
        value_name = "LIST",
        help_heading = "Network"
    )]
    pub(crate) four_letter_words: Option<FourLetterWords>,

    /// Allow ZooKeeper clients with write permission on /zookeeper/config to change the membership
    #[arg(long, env = "QUORATE_RECONFIG", switch(), help_heading = "Network")]
    pub(crate) reconfig: Option<bool>,

    /// Allow plaintext connections to and from other hosts
    #[arg(long, env = "QUORATE_INSECURE", switch(), help_heading = "Network")]
    pub(crate) insecure: Option<bool>,

    /// Maximum number of connections from one IP address; 0 means unlimited [default: 0]
    #[arg(
        long,
        env = "QUORATE_CONNECTIONS_PER_ADDRESS",
        value_parser = typed::<usize>(),
        value_name = "N",
        help_heading = "Network"
    )]
    pub(crate) connections_per_address: Option<usize>,

    /// Maximum number of sessions opened or resumed per second; excess clients are rejected and retry. 0 means
    /// unlimited [default: 0]
    #[arg(
        long,
        env = "QUORATE_SESSIONS_PER_SECOND",
        value_parser = typed::<u32>(),
        value_name = "N",
        help_heading = "Network"
    )]
    pub(crate) sessions_per_second: Option<u32>,

    /// Burst size for --sessions-per-second [default: the value of --sessions-per-second]
    #[arg(
        long,
        env = "QUORATE_SESSIONS_BURST",
        value_parser = typed::<u32>(),
        value_name = "N",
        help_heading = "Network"
    )]
    pub(crate) sessions_burst: Option<u32>,

    /// CA certificate and key, created by `quorate tls init`, from which the server issues its own certificates;
    /// enables TLS
    #[arg(long, env = "QUORATE_TLS_AUTHORITY", value_parser = path(), value_name = "FILE", help_heading = "TLS")]
    pub(crate) tls_authority: Option<PathBuf>,

    /// Server certificate and its chain, in PEM format and in any order; enables TLS
    #[arg(long, env = "QUORATE_SERVE_TLS_CERT", value_parser = path(), value_name = "FILE", help_heading = "TLS")]
    pub(crate) tls_cert: Option<PathBuf>,

    /// Private key for --tls-cert
    #[arg(long, env = "QUORATE_SERVE_TLS_KEY", value_parser = path(), value_name = "FILE", help_heading = "TLS")]
    pub(crate) tls_key: Option<PathBuf>,

    /// CA certificates used to verify clients and members [default: the CA of --tls-authority]
    #[arg(long, env = "QUORATE_SERVE_TLS_CA", value_parser = path(), value_name = "FILE", help_heading = "TLS")]
    pub(crate) tls_ca: Option<PathBuf>,

    /// CA certificates used to verify members only [default: the value of --tls-ca]
    #[arg(long, env = "QUORATE_TLS_PEER_CA", value_parser = path(), value_name = "FILE", help_heading = "TLS")]
    pub(crate) tls_peer_ca: Option<PathBuf>,

    /// File of certificate revocation lists (CRLs); it may contain several per CA
    #[arg(long, env = "QUORATE_TLS_CRL", value_parser = path(), value_name = "FILE", help_heading = "TLS")]
    pub(crate) tls_crl: Option<PathBuf>,

    /// Additional DNS names and IP addresses of this server, such as the name of a Kubernetes service: for certificates
    /// issued from --tls-authority, and as hosts of plaintext HTTP requests, also without TLS
    #[arg(
        long,
        env = "QUORATE_TLS_NAMES",
        value_delimiter = ',',
        value_parser = typed::<String>(),
        value_name = "NAME,...",
        help_heading = "TLS"
    )]
    pub(crate) tls_names: Option<Vec<String>>,

    /// Additional listen address for ZooKeeper clients that accepts only TLS; --zookeeper-addr also accepts TLS
    /// [default: closed]
    #[arg(long, env = "QUORATE_ZOOKEEPER_TLS_ADDR", address(), help_heading = "TLS")]
    pub(crate) zookeeper_tls_addr: Option<Address>,

    /// Reject plaintext connections from the local host too
    #[arg(long, env = "QUORATE_TLS_ONLY", switch(), help_heading = "TLS")]
    pub(crate) tls_only: Option<bool>,

    /// Authentication of clients with TLS enabled: `certificate` (the handshake fails without a client certificate),
    /// `required` (a session needs a certificate or other credentials), or `optional` [default: required]
    #[arg(
        long,
        env = "QUORATE_CLIENT_AUTH",
        value_parser = typed::<ClientAuth>(),
        value_name = "MODE",
        help_heading = "TLS"
    )]
    pub(crate) client_auth: Option<ClientAuth>,

    /// Identities with all permissions: `x509:SUBJECT`, `spiffe:NAME`, `token:NAME` or `jwt:NAME` [default:
    /// x509:CN=operator with --tls-authority]
    #[arg(
        long,
        env = "QUORATE_OPERATORS",
        value_delimiter = ';',
        value_parser = typed::<String>(),
        value_name = "IDENTITY;...",
        help_heading = "TLS"
    )]
    pub(crate) operators: Option<Vec<String>>,

    /// Identities that may take backups without being operators, whatever the access policy grants
    #[arg(
        long,
        env = "QUORATE_BACKUP_CLIENTS",
        value_delimiter = ';',
        value_parser = typed::<String>(),
        value_name = "IDENTITY;...",
        help_heading = "TLS"
    )]
    pub(crate) backup_clients: Option<Vec<String>>,

    /// JSON Web Key Set used to verify JWTs. A client that presents a valid JWT has the identity `jwt:SUBJECT`
    #[arg(long, env = "QUORATE_JWT_KEYS", value_parser = path(), value_name = "FILE", help_heading = "TLS")]
    pub(crate) jwt_keys: Option<PathBuf>,

    /// Required `iss` claim of JWTs
    #[arg(
        long,
        env = "QUORATE_JWT_ISSUER",
        value_parser = typed::<String>(),
        value_name = "ISSUER",
        help_heading = "TLS"
    )]
    pub(crate) jwt_issuer: Option<String>,

    /// Required `aud` claim of JWTs
    #[arg(
        long,
        env = "QUORATE_JWT_AUDIENCE",
        value_parser = typed::<String>(),
        value_name = "AUDIENCE",
        help_heading = "TLS"
    )]
    pub(crate) jwt_audience: Option<String>,

    /// TOML file with the `audience` and the Kubernetes service `accounts` whose tokens are accepted. The server
    /// fetches the signing keys from the cluster that it runs in
    #[arg(long, env = "QUORATE_SERVICE_ACCOUNTS", value_parser = path(), value_name = "FILE", help_heading = "TLS")]
    pub(crate) service_accounts: Option<PathBuf>,

    /// Audit log level: `off`, `access` (sessions, denials, ACL changes and operator actions), `writes` or `all`
    /// [default: access with TLS, otherwise only changes and denials of the access policy]
    #[arg(
        long,
        env = "QUORATE_AUDIT",
        value_parser = typed::<Audited>(),
        value_name = "LEVEL",
        help_heading = "Telemetry"
    )]
    pub(crate) audit: Option<Audited>,

    /// File to append the audit log to [default: standard error]
    #[arg(long, env = "QUORATE_AUDIT_FILE", value_parser = path(), value_name = "FILE", help_heading = "Telemetry")]
    pub(crate) audit_file: Option<PathBuf>,

    /// Superuser that bypasses all ACLs, as the user name and the base64 of sha1(USER:PASSWORD)
    #[arg(
        long,
        env = "QUORATE_SUPER_DIGEST",
        value_name = "USER:BASE64",
        hide_env_values = true,
        value_parser = bare(secret::<SuperDigest>())
    )]
    pub(crate) super_digest: Option<SuperDigest>,

    /// Tick length in milliseconds, the unit of the default session timeout limits [default: 2000]
    #[arg(long, env = "QUORATE_TICK_MS", millis())]
    pub(crate) tick_ms: Option<u64>,

    /// Minimum session timeout granted to clients, in milliseconds [default: 2 ticks]
    #[arg(long, env = "QUORATE_SESSION_TIMEOUT_MIN_MS", millis())]
    pub(crate) session_timeout_min_ms: Option<u64>,

    /// Maximum session timeout granted to clients, in milliseconds [default: 20 ticks]
    #[arg(long, env = "QUORATE_SESSION_TIMEOUT_MAX_MS", millis())]
    pub(crate) session_timeout_max_ms: Option<u64>,

    /// Time within which an unresponsive leader is replaced, in milliseconds [default: 1200]
    #[arg(long, env = "QUORATE_ELECTION_TIMEOUT_MS", millis())]
    pub(crate) election_timeout_ms: Option<u64>,

    /// Interval at which the leader deletes empty container nodes and expired TTL nodes, in milliseconds [default:
    /// 60000]
    #[arg(long, env = "QUORATE_REAP_PERIOD_MS", millis())]
    pub(crate) reap_period_ms: Option<u64>,

    /// Feature level at which a new ensemble starts; lower it to add members or observers of the previous release later.
    /// A level below 9 means 9 [default: the highest]
    #[arg(long, env = "QUORATE_INITIAL_FEATURE_LEVEL", value_name = "N")]
    pub(crate) initial_feature_level: Option<u32>,

    /// How long a member that is shutting down keeps serving clients that have no other endpoint, so that they can
    /// delete their nodes and close their sessions, in milliseconds [default: 10000]
    #[arg(long, env = "QUORATE_LEAVE_WITHIN_MS", millis())]
    pub(crate) leave_within_ms: Option<u64>,

    /// Log level, or filters such as `info,quorate_sidecar=debug`; RUST_LOG is also read [default: info]
    #[arg(
        long,
        env = "QUORATE_LOG_LEVEL",
        value_parser = typed::<String>(),
        value_name = "FILTER",
        help_heading = "Telemetry"
    )]
    pub(crate) log_level: Option<String>,

    /// Log format [default: human on a terminal, otherwise json]
    #[arg(
        long,
        env = "QUORATE_LOG_FORMAT",
        value_parser = bare(EnumValueParser::<LogFormat>::new()),
        value_name = "FORMAT",
        help_heading = "Telemetry"
    )]
    pub(crate) log_format: Option<LogFormat>,

    /// OTLP/gRPC collector to export traces to; OTEL_EXPORTER_OTLP_ENDPOINT is also read
    #[arg(
        long,
        env = "QUORATE_OTLP_ENDPOINT",
        value_parser = typed::<String>(),
        value_name = "URL",
        help_heading = "Telemetry"
    )]
    pub(crate) otlp_endpoint: Option<String>,
}

/// The kinds of value that several flags share. `#[arg]` calls these like the methods of `Arg`.
trait ValueKinds: Into<Arg> {
    fn address(self) -> Arg {
        self.into().value_name("HOST:PORT").value_parser(typed::<Address>())
    }

    fn millis(self) -> Arg {
        self.into().value_name("N").value_parser(typed::<u64>()).help_heading("Timing")
    }

    /// `--flag` alone is true, and `--flag=false` overrides a lower layer.
    fn switch(self) -> Arg {
        let optional = self.into().num_args(0..=1).require_equals(true).default_missing_value("true");
        optional.value_name("BOOL").value_parser(bare(BoolishValueParser::new()))
    }
}

impl ValueKinds for Arg {}

/// Implements the functions that visit every field. A field that is missing from the list does not compile.
macro_rules! for_each_field {
    ($($key:ident,)*) => {
        impl Layer {
            /// Merges two layers; `below` provides the values that this one does not set.
            pub(crate) fn over(self, below: Self) -> Self {
                Self { $($key: self.$key.or(below.$key),)* }
            }

            /// The value of a key as text, if this layer sets it. Secrets are hidden.
            pub(super) fn printable(&self, key: &str) -> Option<String> {
                match key {
                    $(stringify!($key) => self.$key.as_ref().map(Printable::printable),)*
                    _ => None,
                }
            }
        }
    };
}

for_each_field! {
    id,
    data_dir,
    ensemble,
    join,
    memory_limit,
    client_addr,
    client_socket,
    client_socket_mode,
    peer_addr,
    feed_addr,
    feed_max,
    feed_to,
    admin_addr,
    http_addr,
    dns_addr,
    dns_domain,
    dns_allow,
    gateway_token_file,
    services_dir,
    check_networks,
    deregister_on_stop,
    insecure,
    connections_per_address,
    sessions_per_second,
    sessions_burst,
    tick_ms,
    election_timeout_ms,
    reap_period_ms,
    initial_feature_level,
    session_timeout_min_ms,
    session_timeout_max_ms,
    leave_within_ms,
    log_level,
    log_format,
    otlp_endpoint,
    zookeeper_addr,
    four_letter_words,
    reconfig,
    super_digest,
    audit,
    audit_file,
    tls_authority,
    tls_cert,
    tls_key,
    tls_ca,
    tls_peer_ca,
    tls_crl,
    tls_names,
    tls_only,
    zookeeper_tls_addr,
    client_auth,
    operators,
    backup_clients,
    jwt_keys,
    jwt_issuer,
    jwt_audience,
    service_accounts,
}

impl Layer {
    /// The keys a file may have.
    pub(crate) fn keys() -> Vec<String> {
        let command = Self::augment_args(clap::Command::new("keys"));
        command.get_arguments().map(|arg| arg.get_id().to_string()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_upper_layer_overrides_only_the_values_it_sets() {
        let file = Layer { id: Some(1), tick_ms: Some(500), insecure: Some(true), ..Layer::default() };
        let flags = Layer { tick_ms: Some(100), insecure: Some(false), ..Layer::default() };

        let both = flags.over(file);

        assert_eq!((both.id, both.tick_ms, both.insecure), (Some(1), Some(100), Some(false)));
        assert_eq!(both.election_timeout_ms, None);
    }
}
