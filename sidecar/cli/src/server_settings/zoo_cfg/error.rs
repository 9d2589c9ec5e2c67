//! The errors of a zoo.cfg.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_sidecar::{Address, NotADigest};

use quorate_sidecar::internal::server_line::NotAServerLine;

use quorate_recipes::internal::properties::BadEscape;

/// An invalid zoo.cfg, with the location of the problem.
#[derive(Debug, thiserror::Error)]
#[error("cannot load {}{}: {problem}", path.display(), line.map(|line| format!(", line {line}")).unwrap_or_default())]
pub(crate) struct ZooCfgError {
    /// The file, or the one that its `dynamicConfigFile` names.
    path: PathBuf,
    /// Counted from 1.
    line: Option<usize>,
    problem: Problem,
}

impl ZooCfgError {
    pub(super) fn new(path: &Path, line: impl Into<Option<usize>>, problem: impl Into<Problem>) -> Self {
        Self { path: path.into(), line: line.into(), problem: problem.into() }
    }
}

#[derive(Debug, thiserror::Error)]
pub(super) enum Problem {
    #[error("{0}; check its path and permissions")]
    Read(#[from] io::Error),
    #[error("the file is not valid text; save it as UTF-8")]
    Undecodable,
    #[error(
        "{key} is not ASCII and a comment is not valid UTF-8, so version 0.9.0 has stored any data at a garbled path; \
         move the data to {path}, and save the file as UTF-8"
    )]
    GarbledDirectory { key: String, path: String },
    #[error("{0}; write a literal backslash as `\\\\`")]
    Escape(#[from] BadEscape),
    #[error("invalid value `{value}` for {key}: expected {wanted}{}", if value.contains('#') { " (a comment must be on its own line)" } else { "" })]
    Value { key: String, value: String, wanted: &'static str },
    #[error("{key} has an empty value; set a value or remove the line")]
    Empty { key: String },
    #[error("{key} is already set to a different value on line {first}; remove one of them (ZooKeeper uses the last)")]
    Twice { key: String, first: usize },
    #[error("unknown key `{key}`; did you mean `{meant}`?")]
    Misspelt { key: String, meant: String },
    #[error(
        "{key}=true requires an authentication method that Quorate cannot enforce ({method}); {}, or remove the line \
         if the network is trusted",
        if key.starts_with("quorum.") { "use sslQuorum=true instead" }
        else if key.starts_with("enforce.") { "set enforce.auth.schemes=x509" }
        else { "use enforce.auth.enabled=true and enforce.auth.schemes=x509 instead" }
    )]
    Protection { key: &'static str, method: String },
    #[error(
        "enforce.auth.schemes=x509 requires client certificates, but {flag} admits clients without one; \
         remove that flag, or the variable or key that sets it"
    )]
    NotEnforced { flag: &'static str },
    #[error("{key}: {source}")]
    Server { key: String, source: NotAServerLine },
    #[error("invalid key `{key}`: expected a unique member id from 1 to 254, the same as in that server's myid")]
    ServerId { key: String },
    #[error("server.{one} and server.{other} have the same address {address}; give each server its own")]
    SharedAddress { one: u8, other: u8, address: Address },
    #[error("{key} cannot be combined with dynamicConfigFile; move it into {}", dynamic.display())]
    BesideDynamic { key: String, dynamic: PathBuf },
    #[error("{key} is not allowed in the dynamic configuration file; move it into {}", file.display())]
    NotDynamic { key: String, file: PathBuf },
    #[error("there are no server lines, but {key} requires them; add server.N=HOST:PEERPORT:ELECTIONPORT")]
    NoServers { key: &'static str },
    #[error("all servers are observers; remove `:observer` from at least one server line")]
    OnlyObservers,
    #[error(
        "this server (server.{id}) is an observer, and observers do not use zoo.cfg; start it with --join set to \
         the members' --feed-addr addresses"
    )]
    Observer { id: u8 },
    #[error("dataDir is missing; set it to the directory that contains myid, or pass --data-dir and --id")]
    NoDataDir,
    #[error("cannot read the member id from {}: {source}; write this server's id{}{servers} to that file, or pass --id",
        myid.display(), if servers.is_empty() { "" } else { " from " })]
    NoMyId { myid: PathBuf, servers: String, source: io::Error },
    #[error("invalid member id `{text}` in {}: expected a number from 1 to 254; correct the file or pass --id", myid.display())]
    BadMyId { myid: PathBuf, text: String },
    #[error("member id {id} is not among the servers {servers}; correct myid or --id, or add server.{id}")]
    NotInList { id: u8, servers: String },
    #[error("clientPort is {port}, but server.{id} specifies {line}; remove clientPort and any clientPortAddress")]
    ClientPort { port: String, id: u8, line: String },
    #[error("{key} requires a certificate; set ssl.keyStore.location or pass --tls-authority")]
    NoKeyStore { key: &'static str },
    #[error("{key} requires trusted CA certificates; set ssl.trustStore.location or pass --tls-ca")]
    NoTrustStore { key: &'static str },
    #[error("clientPortAddress requires clientPort; set a nonzero clientPort or remove clientPortAddress")]
    ClientPortMissing,
    #[error("invalid value {given} for {key}: expected {min} to {max} milliseconds{}", match key.as_str() {
        "minSessionTimeout" => ", and at most maxSessionTimeout (20 * tickTime by default)",
        "maxSessionTimeout" => ", and at least minSessionTimeout (2 * tickTime by default)",
        _ => "",
    })]
    OutOfRange { key: String, given: u64, min: u64, max: u64 },
    #[error("DigestAuthenticationProvider.superDigest: {0}")]
    SuperDigest(#[from] NotADigest),
    #[error(
        "DigestAuthenticationProvider.digestAlg={algorithm} is not supported; recreate the digest ACLs with SHA1 and \
         remove the key"
    )]
    Digest { algorithm: String },
    #[error("{} contains ZooKeeper data (version-2), which Quorate cannot read; use another directory or pass \
         --data-dir, then copy the nodes from the running ZooKeeper with `quorate import zookeeper://HOST:PORT/`",
        dir.display())]
    Foreign { dir: PathBuf },
    #[error("{0}")]
    Own(String),
}
