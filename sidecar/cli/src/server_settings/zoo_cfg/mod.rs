//! Reads a zoo.cfg, so that a Quorate member can start with the file of a ZooKeeper server.
//!
//! Each key has the meaning it has in ZooKeeper. A key that does not apply is ignored and reported with the reason. A
//! file that contradicts itself or requires an unsupported protection is rejected. Keys that start with `quorate.` are
//! those of the TOML file; ZooKeeper ignores them. The data directory is never shared with ZooKeeper: data goes into
//! its `quorate` subdirectory, and a directory that ZooKeeper has used is rejected.

use std::{
    collections::BTreeMap,
    fs,
    path::{Path, PathBuf},
};

use quorate_sidecar::{Address, Audited, FourLetterWord, FourLetterWords, SuperDigest, internal::server_line};
use quorate_tree::MemberId;
use serde::Deserialize;

use super::{Layer, file};

mod error;
mod keys;
mod limits;
mod servers;
mod tls;

use error::Problem;
pub(crate) use error::ZooCfgError;
use keys::Reason;
use quorate_recipes::internal::properties::{self, Property};
use servers::{client_addr, ensemble};
pub(super) use tls::Stores;

/// The subdirectory of `dataLogDir` or `dataDir` that holds the data.
const DATA: &str = "quorate";
/// The subdirectory that holds ZooKeeper's data.
const FOREIGN: &str = "version-2";
const OWN_PREFIX: &str = "quorate.";
/// An unknown key at least this similar to a supported one (Jaro-Winkler, 0 to 1) is treated as a misspelling.
const MISSPELLING_MIN: f64 = 0.94;

/// The settings from a zoo.cfg.
#[derive(Debug)]
pub(super) struct ZooCfg {
    pub(super) layer: Layer,
    pub(super) stores: Stores,
    /// The size limit of ZooKeeper requests (`jute.maxbuffer`).
    pub(super) request_bytes_max: Option<usize>,
    /// Lines to print at startup, such as the ignored keys and the reasons.
    pub(super) notes: Vec<String>,
}

/// Reads `path`. Settings in `above` take precedence and need not be in the file.
pub(super) fn read(path: &Path, above: &Layer) -> Result<ZooCfg, ZooCfgError> {
    let mut file = File::read(path)?;
    let own = file.own_keys()?;
    let above = above.clone().over(own.clone());
    let mut notes = Vec::new();

    let tls = file.tls(&above, &mut notes)?;
    file.refuse_missing_protection()?;
    let servers = file.servers(&mut notes)?;
    let data_dir = file.data_dirs(&above)?;
    let id = file.id(&above, &servers, data_dir.myid.as_deref())?;
    let everywhere = file.boolean("quorumListenOnAllIPs")?;
    let (ensemble, peer_addr) = match &above.ensemble {
        Some(_) => (None, None),
        None => ensemble(id, &servers, everywhere, &above, &mut notes),
    };
    let client_port = file.client_port(id, &servers)?;
    let voters = above.ensemble.as_ref().or(ensemble.as_ref());
    let is_insecure = above.insecure == Some(true);
    let may_be_plaintext = |address: &Address| is_insecure || address.is_loopback();
    let of_file =
        client_port.as_ref().map(|(host, port)| host.as_ref().map_or(Address::loopback(*port), |host| at(host, *port)));
    let client_addrs = [above.zookeeper_addr.as_ref().or(of_file.as_ref()), above.client_addr.as_ref()];
    let exposure = tls::Exposure {
        advertised: voters.and_then(|voters| voters.get(MemberId(id))),
        has_peers: servers.len() > 1 || above.ensemble.is_some(),
        allows_plaintext_peers: above.peer_addr.as_ref().or(peer_addr.as_ref()).is_none_or(may_be_plaintext),
        has_plaintext_port: client_addrs.iter().any(Option::is_some)
            && client_addrs.into_iter().flatten().all(may_be_plaintext),
    };
    let tls = tls.relax(&exposure, &above, &mut notes).map_err(|problem| file.refuse(None, problem))?;
    let zookeeper_addr = client_port
        .filter(|_| above.zookeeper_addr.is_none())
        .map(|port| client_addr(port, is_insecure || tls.enabled_by.is_some(), &mut notes));
    let tick_ms = file.tick_ms(&above)?;
    let (session_timeout_min_ms, session_timeout_max_ms) = file.session_timeouts(tick_ms, &above)?;
    let (sessions_per_second, sessions_burst) = file.session_rate()?.unzip();
    let layer = Layer {
        id: Some(id),
        data_dir: data_dir.data,
        ensemble,
        peer_addr,
        zookeeper_addr,
        tick_ms: Some(tick_ms),
        session_timeout_min_ms,
        session_timeout_max_ms,
        reap_period_ms: file.reap_period_ms(&above)?,
        connections_per_address: file.connections_per_address()?,
        sessions_per_second,
        sessions_burst,
        four_letter_words: file.four_letter_words(&mut notes),
        // As in ZooKeeper, any value other than `true` means false.
        reconfig: file.left.remove("reconfigEnabled").map(|key| key.value.eq_ignore_ascii_case("true")),
        super_digest: file.super_digest()?,
        tls_cert: tls.key_store.clone(),
        tls_key: tls.key_store,
        tls_ca: tls.trust_store,
        tls_peer_ca: tls.peer_trust_store,
        client_auth: tls.client_auth,
        tls_only: tls.only.then_some(true),
        operators: tls.operators,
        zookeeper_tls_addr: tls.secure_client_addr,
        // ZooKeeper audits sessions and writes.
        audit: file.boolean("audit.enable")?.then_some(Audited::Writes),
        ..Layer::default()
    };
    let request_bytes_max = file.request_bytes_max(&mut notes)?;
    notes.extend(file.ignored()?);
    Ok(ZooCfg { layer: own.over(layer), stores: tls.stores, request_bytes_max, notes })
}

/// A file and its keys that have not been consumed yet.
#[derive(Debug)]
struct File {
    path: PathBuf,
    left: BTreeMap<String, Property>,
    /// The file that `dynamicConfigFile` names, and its keys.
    dynamic: Option<(PathBuf, BTreeMap<String, Property>)>,
}

/// The paths derived from `dataDir` and `dataLogDir`.
#[derive(Debug)]
struct DataDirs {
    /// The data directory, unless a higher layer sets it.
    data: Option<PathBuf>,
    /// The file with this server's number.
    myid: Option<PathBuf>,
}

impl File {
    fn read(path: &Path) -> Result<Self, ZooCfgError> {
        let mut file = Self { path: path.into(), left: keys_of(path)?, dynamic: None };
        if let Some(named) = file.take("dynamicConfigFile")? {
            let dynamic = PathBuf::from(named.value);
            let beside = file.left.values().find(|property| is_of_members(&property.key));
            if let Some(Property { key, line, .. }) = beside.cloned() {
                return Err(file.refuse(line, Problem::BesideDynamic { key, dynamic }));
            }
            let mut keys = keys_of(&dynamic)?;
            // The zxid of the reconfiguration that wrote the file, which has no meaning here.
            keys.remove("version");
            if let Some(Property { key, line, .. }) = keys.values().find(|property| !is_of_members(&property.key)) {
                let problem = Problem::NotDynamic { key: key.clone(), file: path.into() };
                return Err(ZooCfgError::new(&dynamic, *line, problem));
            }
            file.dynamic = Some((dynamic, keys));
        }
        Ok(file)
    }

    fn refuse(&self, line: impl Into<Option<usize>>, problem: impl Into<Problem>) -> ZooCfgError {
        ZooCfgError::new(&self.path, line, problem)
    }

    /// Consumes a key. An empty value is an error rather than the default.
    fn take(&mut self, key: &str) -> Result<Option<Property>, ZooCfgError> {
        match self.left.remove(key) {
            Some(Property { key, value, line }) if value.is_empty() => Err(self.refuse(line, Problem::Empty { key })),
            property => Ok(property),
        }
    }

    fn number(&mut self, key: &str) -> Result<Option<u64>, ZooCfgError> {
        let Some(Property { key, value, line }) = self.take(key)? else { return Ok(None) };
        match value.parse() {
            Ok(number) => Ok(Some(number)),
            Err(_) => Err(self.refuse(line, Problem::Value { key, value, wanted: "a non-negative decimal integer" })),
        }
    }

    /// Consumes a number and checks its range, unless `above` overrides it.
    fn number_within(
        &mut self,
        key: &str,
        above: Option<u64>,
        (min, max): (u64, u64),
    ) -> Result<Option<u64>, ZooCfgError> {
        let line = self.left.get(key).map(|property| property.line);
        match self.number(key)? {
            _ if above.is_some() => Ok(None),
            Some(given) if !(min..=max).contains(&given) => {
                Err(self.refuse(line, Problem::OutOfRange { key: key.into(), given, min, max }))
            }
            given => Ok(given),
        }
    }

    /// A port number; 0 counts as unset.
    fn port(&mut self, key: &str) -> Result<Option<u16>, ZooCfgError> {
        let line = self.left.get(key).map(|property| property.line);
        let Some(port) = self.number(key)?.filter(|port| *port != 0) else { return Ok(None) };
        let problem = || Problem::Value { key: key.into(), value: port.to_string(), wanted: "a port from 1 to 65535" };
        u16::try_from(port).map(Some).map_err(|_| self.refuse(line, problem()))
    }

    fn boolean(&mut self, key: &str) -> Result<bool, ZooCfgError> {
        let Some(Property { key, value, line }) = self.take(key)? else { return Ok(false) };
        match value.to_ascii_lowercase().as_str() {
            "true" => Ok(true),
            "false" => Ok(false),
            _ => Err(self.refuse(line, Problem::Value { key, value, wanted: "true or false" })),
        }
    }

    /// Consumes the `quorate.` keys and parses them like the TOML file.
    fn own_keys(&mut self) -> Result<Layer, ZooCfgError> {
        let (own, others) =
            std::mem::take(&mut self.left).into_iter().partition(|(key, _)| key.starts_with(OWN_PREFIX));
        self.left = others;
        let own: BTreeMap<String, Property> = own;
        let known = Layer::keys();
        let mut table = toml::Table::new();
        for Property { key, value, line } in own.into_values() {
            let name = &key[OWN_PREFIX.len()..];
            if name == "ensemble" || !known.iter().any(|known| known == name) {
                let nearest = file::nearest(name, known.clone()).filter(|_| name != "ensemble");
                return Err(self.refuse(
                    line,
                    match nearest {
                        Some(meant) => Problem::Misspelt { key, meant: format!("{OWN_PREFIX}{meant}") },
                        None => Problem::Own(format!("unknown key `{key}`; remove it")),
                    },
                ));
            }
            let value = match (value.parse::<i64>(), value.parse::<bool>()) {
                (Ok(number), _) => toml::Value::Integer(number),
                (_, Ok(yes)) => toml::Value::Boolean(yes),
                _ => toml::Value::String(value),
            };
            // Parse each key separately, so that an error has its line number.
            let one = toml::Table::from_iter([(name.to_owned(), value.clone())]);
            Layer::deserialize(toml::Value::Table(one)).map_err(|error| {
                let message = file::reword(error.message());
                let empty_array = toml::Table::from_iter([(name.to_owned(), toml::Value::Array(Vec::new()))]);
                let message = if Layer::deserialize(toml::Value::Table(empty_array)).is_ok() {
                    format!("{message}; zoo.cfg has no arrays, so use the flag or the TOML file")
                } else {
                    message
                };
                self.refuse(line, Problem::Own(format!("{key}: {message}")))
            })?;
            table.insert(name.to_owned(), value);
        }
        Layer::deserialize(toml::Value::Table(table)).map_err(|error| {
            self.refuse(None, Problem::Own(format!("{}; correct the {OWN_PREFIX}* keys", error.message())))
        })
    }

    fn refuse_missing_protection(&mut self) -> Result<(), ZooCfgError> {
        for key in keys::PROTECTION {
            let line = self.left.get(key).map(|property| property.line);
            if self.left.contains_key(key) && self.boolean(key)? {
                let method = match (key, self.left.get("enforce.auth.schemes")) {
                    ("enforce.auth.enabled", Some(schemes)) => format!("enforce.auth.schemes={}", schemes.value),
                    ("enforce.auth.enabled", None) => "enforce.auth.schemes is not set".into(),
                    _ => "SASL".into(),
                };
                return Err(self.refuse(line, Problem::Protection { key, method }));
            }
        }
        if let Some(Property { value, line, .. }) = self.take("DigestAuthenticationProvider.digestAlg")?
            && !value.eq_ignore_ascii_case("SHA1")
            && !value.eq_ignore_ascii_case("SHA-1")
        {
            return Err(self.refuse(line, Problem::Digest { algorithm: value }));
        }
        Ok(())
    }

    fn data_dirs(&mut self, above: &Layer) -> Result<DataDirs, ZooCfgError> {
        let data_dir = self.take("dataDir")?.map(|property| PathBuf::from(property.value));
        let log_dir = self.take("dataLogDir")?.map(|property| PathBuf::from(property.value));
        let myid = data_dir.as_ref().map(|dir| dir.join("myid"));
        if above.data_dir.is_some() {
            return Ok(DataDirs { data: None, myid });
        }
        for dir in [&data_dir, &log_dir].into_iter().flatten() {
            if dir.join(FOREIGN).exists() {
                return Err(self.refuse(None, Problem::Foreign { dir: dir.clone() }));
            }
        }
        // The log needs the fast disk, and snapshots are stored next to it.
        let dir = log_dir.or(data_dir).ok_or_else(|| self.refuse(None, Problem::NoDataDir))?;
        Ok(DataDirs { data: Some(dir.join(DATA)), myid })
    }

    fn four_letter_words(&mut self, notes: &mut Vec<String>) -> Option<FourLetterWords> {
        // An empty list is valid.
        let Property { key, value, .. } = self.left.remove("4lw.commands.whitelist")?;
        let words = value.split(',').map(str::trim).filter(|word| !word.is_empty());
        let (known, unknown): (Vec<_>, Vec<_>) =
            words.partition(|word| *word == "*" || FourLetterWord::of(word).is_some());
        if !unknown.is_empty() {
            notes.push(format!("{key}: ignored {}, which Quorate does not support", unknown.join(", ")));
        }
        // ZooKeeper always allows `srvr`, because `zkServer.sh status` uses it.
        let words = [&known[..], &["srvr"]].concat().join(",");
        Some(words.parse().expect("only known words were kept"))
    }

    fn super_digest(&mut self) -> Result<Option<SuperDigest>, ZooCfgError> {
        match self.left.remove("DigestAuthenticationProvider.superDigest") {
            None => Ok(None),
            Some(Property { value, .. }) if value.is_empty() => Ok(None),
            Some(Property { value, line, .. }) => {
                value.parse().map(Some).map_err(|error| self.refuse(line, Problem::from(error)))
            }
        }
    }

    /// Reports the unused keys, one line per reason.
    fn ignored(self) -> Result<Vec<String>, ZooCfgError> {
        let mut by_reason = BTreeMap::<Reason, Vec<String>>::new();
        let dynamic = self.dynamic.iter().flat_map(|(path, keys)| keys.values().map(move |property| (path, property)));
        for (path, property) in self.left.values().map(|property| (&self.path, property)).chain(dynamic) {
            let Property { key, line, .. } = property;
            let reason = Reason::of(key);
            let likeness = |used: &&&str| strsim::jaro_winkler(&key.to_ascii_lowercase(), &used.to_ascii_lowercase());
            let meant = keys::USED.iter().max_by(|a, b| likeness(a).total_cmp(&likeness(b)));
            // ZooKeeper has many more `ssl.` keys, and a missing store is reported on its own.
            let may_be_misspelt = reason == Reason::Unknown && !key.starts_with("ssl.");
            if let Some(meant) = meant.filter(|meant| may_be_misspelt && likeness(meant) >= MISSPELLING_MIN) {
                let problem = Problem::Misspelt { key: key.clone(), meant: (*meant).into() };
                return Err(ZooCfgError::new(path, *line, problem));
            }
            by_reason.entry(reason).or_default().push(key.clone());
        }
        Ok(by_reason
            .iter()
            .map(|(reason, keys)| format!("ignored {}: {}", keys.join(", "), reason.sentence()))
            .collect())
    }
}

/// Reads the keys of a file. Rejects misspelled server lines, and duplicate keys with different values, of which Java
/// silently keeps the last.
fn keys_of(path: &Path) -> Result<BTreeMap<String, Property>, ZooCfgError> {
    let bytes = fs::read(path).map_err(|error| ZooCfgError::new(path, None, error))?;
    let text = properties::decode(&bytes).map_err(|error| ZooCfgError::new(path, error.line, Problem::Undecodable))?;
    let properties = properties::parse(&text).map_err(|error| ZooCfgError::new(path, error.line, error))?;
    let mut keys = BTreeMap::<String, Property>::new();
    for property in properties {
        let line = property.line;
        // The member would otherwise start without its data.
        let is_directory = matches!(property.key.as_str(), "dataDir" | "dataLogDir");
        let has_unescaped_unicode = property.value.chars().any(|c| !c.is_ascii() && text.contains(c));
        if is_directory && has_unescaped_unicode && quorate_common::text::decode(&bytes).is_err() {
            return Err(ZooCfgError::new(
                path,
                line,
                Problem::GarbledDirectory { key: property.key, path: property.value },
            ));
        }
        if !is_server(&property.key)
            && Reason::of(&property.key) == Reason::Unknown
            && let Some(meant) = server_line::meant(&property.key, &property.value)
        {
            return Err(ZooCfgError::new(path, line, Problem::Misspelt { key: property.key, meant }));
        }
        match keys.get(&property.key) {
            Some(first) if first.value != property.value => {
                let problem = Problem::Twice { key: property.key, first: first.line };
                return Err(ZooCfgError::new(path, line, problem));
            }
            _ => keys.insert(property.key.clone(), property),
        };
    }
    Ok(keys)
}

/// No other ZooKeeper key has this prefix.
fn is_server(key: &str) -> bool {
    key.starts_with("server.")
}

/// Whether a key belongs into the dynamic file if there is one.
fn is_of_members(key: &str) -> bool {
    is_server(key) || key.starts_with("group") || key.starts_with("weight")
}

/// `host` comes from an [`Address`], or is a literal.
fn at(host: &str, port: u16) -> Address {
    text_of(host, port).parse().expect("the host was taken from an address")
}

fn text_of(host: &str, port: u16) -> String {
    if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
}

#[cfg(test)]
mod tests;
