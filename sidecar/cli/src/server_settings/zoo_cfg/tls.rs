//! The TLS keys of a zoo.cfg.
//!
//! ZooKeeper starts even if the stores for its secure client port are unusable, and it encrypts traffic between servers only
//! with `sslQuorum`. [`Tls::relax`] does the same, but only where the member would be allowed to run without TLS anyway.

use std::{
    fs,
    path::{Path, PathBuf},
};

use quorate_sidecar::{Address, ClientAuth};
use quorate_tls::{Certificates, ChainCheck, Options, Own, Password, Sources};

use super::{File, Layer, Problem, Property, ZooCfgError, at, text_of};

/// The key prefixes of the four stores.
const STORES: [&str; 4] = ["ssl.keyStore", "ssl.quorum.keyStore", "ssl.trustStore", "ssl.quorum.trustStore"];
const SUPER_USER: &str = "X509AuthenticationProvider.superUser";

/// The TLS settings of a member.
#[derive(Debug, Default)]
pub(super) struct Tls {
    /// The key that enables TLS, or `None` if the file does not use TLS.
    pub(super) enabled_by: Option<&'static str>,
    /// Whether only a secure client port asks for TLS, and no other layer configures certificates.
    is_for_clients_only: bool,
    pub(super) key_store: Option<PathBuf>,
    pub(super) trust_store: Option<PathBuf>,
    pub(super) peer_trust_store: Option<PathBuf>,
    pub(super) client_auth: Option<ClientAuth>,
    pub(super) only: bool,
    pub(super) operators: Option<Vec<String>>,
    pub(super) secure_client_addr: Option<Address>,
    pub(super) stores: Stores,
}

/// The TLS settings that have no flag.
#[derive(Debug, Default)]
pub(crate) struct Stores {
    pub(super) peer_key_store: Option<PathBuf>,
    pub(super) passwords: Vec<(PathBuf, Password)>,
    pub(super) plaintext_peers: bool,
}

impl Stores {
    pub(crate) fn apply(self, tls: &mut quorate_sidecar::Tls) {
        tls.peer_key_store = self.peer_key_store;
        tls.passwords = self.passwords;
        tls.plaintext_peers = self.plaintext_peers;
    }
}

/// Where the member listens, as far as [`Tls::relax`] needs to know.
pub(super) struct Exposure<'a> {
    /// The address at which peers reach this member.
    pub(super) advertised: Option<&'a Address>,
    pub(super) has_peers: bool,
    pub(super) allows_plaintext_peers: bool,
    /// Whether there is a client port that may run without TLS.
    pub(super) has_plaintext_port: bool,
}

impl Tls {
    /// Falls back to plaintext between members, or leaves the secure client port closed, if the stores require it.
    pub(super) fn relax(
        mut self,
        exposure: &Exposure<'_>,
        above: &Layer,
        notes: &mut Vec<String>,
    ) -> Result<Self, Problem> {
        let Some(key) = self.enabled_by else { return Ok(self) };
        let may_relax = self.is_for_clients_only && exposure.allows_plaintext_peers;
        if may_relax
            && exposure.has_plaintext_port
            && let Err(reason) = self.check_for_clients(above)
        {
            notes.push(format!("warning: {key} is ignored and TLS is disabled: {reason}"));
            return Ok(Self::default());
        }
        if self.key_store.is_none() && above.tls_authority.is_none() && above.tls_cert.is_none() {
            return Err(Problem::NoKeyStore { key });
        }
        if may_relax && let Err(reason) = self.check_for_peers(exposure.advertised) {
            self.stores.plaintext_peers = true;
            if exposure.has_peers {
                notes.push(format!(
                    "traffic between members is not encrypted, because sslQuorum is not set and they cannot use the stores: \
                     {reason}"
                ));
            }
        }
        if self.trust_store.is_none() && self.is_for_clients_only && !self.stores.plaintext_peers {
            return Err(Problem::NoTrustStore { key });
        }
        Ok(self)
    }

    fn check_for_clients(&self, above: &Layer) -> Result<(), String> {
        let key_store = self.key_store.as_ref().ok_or("ssl.keyStore.location is not set")?;
        if self.trust_store.is_none() && above.client_auth.or(self.client_auth) != Some(ClientAuth::Optional) {
            return Err("ssl.trustStore.location is not set, and ssl.clientAuth is not none".into());
        }
        self.load(key_store, self.trust_store.as_ref(), None, ChainCheck::Off)
    }

    fn check_for_peers(&self, advertised: Option<&Address>) -> Result<(), String> {
        let key_store = self.stores.peer_key_store.as_ref().or(self.key_store.as_ref()).ok_or("no key store is set")?;
        let trust_store =
            self.peer_trust_store.as_ref().or(self.trust_store.as_ref()).ok_or("no trust store is set")?;
        // A server that calls itself 0.0.0.0 cannot check the name in its certificate. With a PEM file it uses TLS
        // nevertheless, because its peers do so during a rolling upgrade from 0.9.0.
        let is_pem = || fs::read(key_store).is_ok_and(|bytes| String::from_utf8_lossy(&bytes).contains("-----BEGIN"));
        let host = advertised.filter(|address| !(address.is_unspecified() && is_pem())).map(Address::host);
        self.load(key_store, Some(trust_store), host, ChainCheck::Required(trust_store.clone()))
    }

    fn load(
        &self,
        key_store: &Path,
        trust_store: Option<&PathBuf>,
        host: Option<&str>,
        check: ChainCheck,
    ) -> Result<(), String> {
        let own = Some(Own::Files { certificate: key_store.into(), key: key_store.into() });
        let sources = Sources { own, authorities: trust_store.cloned(), revoked: None, found_at: host.map(Into::into) };
        let mut options = Options::default();
        options.passwords.clone_from(&self.stores.passwords);
        options.chain_check = check;
        options.no_system_roots = true;
        Certificates::load_with(sources, options).map(drop).map_err(|error| error.to_string())
    }
}

impl File {
    /// TLS is enabled if ZooKeeper would use it on any port.
    pub(super) fn tls(&mut self, above: &Layer, notes: &mut Vec<String>) -> Result<Tls, ZooCfgError> {
        // ZooKeeper treats these keys as unset if they are empty.
        let is_optional =
            |key: &str| key.starts_with("ssl.") || key.starts_with("secureClientPort") || key == SUPER_USER;
        self.left.retain(|key, property| !(is_optional(key) && property.value.is_empty()));
        let secure_client_addr = self.secure_client_addr()?;
        let between_members = self.boolean("sslQuorum")?;
        let on_client_port = self.boolean("client.portUnification")?;
        let only = self.enforces_certificates()?;
        let wants = [
            ("secureClientPort", secure_client_addr.is_some()),
            ("sslQuorum", between_members),
            ("client.portUnification", on_client_port),
            ("enforce.auth.schemes=x509", only),
        ];
        let Some((enabled_by, _)) = wants.into_iter().find(|(_, is_wanted)| *is_wanted) else {
            let of_stores = STORES.iter().flat_map(|store| {
                ["location", "type", "password", "passwordPath"].map(|field| format!("{store}.{field}"))
            });
            let keys = of_stores.chain(["ssl.clientAuth".into(), SUPER_USER.into()]);
            let unused: Vec<String> = keys.filter(|key| self.left.remove(key).is_some()).collect();
            if !unused.is_empty() {
                notes.push(format!("ignored {}: no port in this file uses TLS", unused.join(", ")));
            }
            return Ok(Tls::default());
        };

        let mut passwords = Vec::new();
        let [own, quorum_own, trust, quorum_trust] = STORES.map(|store| self.store(store, &mut passwords));
        let key_store = own.or_else(|| quorum_own.clone()).filter(|_| above.tls_authority.is_none());
        let has_own_certificate = above.tls_authority.is_some() || above.tls_cert.is_some();
        let peer_key_store = quorum_own.filter(|store| !has_own_certificate && Some(store) != key_store.as_ref());
        let client_auth = match self.take("ssl.clientAuth")? {
            None => None,
            Some(Property { key, value, line }) => Some(match value.to_ascii_lowercase().as_str() {
                "need" => ClientAuth::Certificate,
                "want" | "none" => ClientAuth::Optional,
                _ => return Err(self.refuse(line, Problem::Value { key, value, wanted: "need, want or none" })),
            }),
        };
        let operator = self.take(SUPER_USER)?;
        let is_weakened =
            above.tls_only == Some(false) || above.client_auth.is_some_and(|auth| auth != ClientAuth::Certificate);
        if only && is_weakened {
            let flag = match (above.tls_only, above.client_auth) {
                (Some(false), _) => "--tls-only=false",
                (_, Some(ClientAuth::Optional)) => "--client-auth optional",
                _ => "--client-auth required (a certificate or a token)",
            };
            return Err(self.refuse(None, Problem::NotEnforced { flag }));
        }
        if only {
            notes.push("enforce.auth: clients need a certificate, and no port accepts plaintext (--tls-only)".into());
        }
        let is_overridden = has_own_certificate
            || [&above.tls_key, &above.tls_ca, &above.tls_peer_ca].iter().any(|file| file.is_some())
            || above.tls_only == Some(true)
            || above.zookeeper_tls_addr.is_some();
        Ok(Tls {
            enabled_by: Some(enabled_by),
            is_for_clients_only: !(between_members || only || is_overridden),
            only,
            key_store,
            trust_store: trust.clone().or_else(|| quorum_trust.clone()),
            peer_trust_store: quorum_trust.filter(|_| trust.is_some()),
            // ZooKeeper's default is `need`.
            client_auth: client_auth.filter(|_| !only).or(Some(ClientAuth::Certificate)),
            operators: operator.map(|operator| vec![format!("x509:{}", operator.value)]),
            secure_client_addr,
            stores: Stores { peer_key_store, passwords, plaintext_peers: false },
        })
    }

    /// Returns the location of a store and records its password. As in ZooKeeper, `passwordPath` overrides `password`.
    fn store(&mut self, store: &str, passwords: &mut Vec<(PathBuf, Password)>) -> Option<PathBuf> {
        let mut take = |field: &str| self.left.remove(&format!("{store}.{field}")).map(|property| property.value);
        // The format is detected from the content, which covers every type and extension that ZooKeeper accepts for it.
        take("type");
        let password =
            take("passwordPath").map(|path| Password::File(path.into())).or(take("password").map(Password::Text));
        let location = PathBuf::from(take("location")?);
        passwords.extend(password.map(|password| (location.clone(), password)));
        Some(location)
    }

    /// Other schemes are rejected later: SASL is not supported, and anyone can make up a `digest` user.
    fn enforces_certificates(&mut self) -> Result<bool, ZooCfgError> {
        if self.left.get("enforce.auth.schemes").is_none_or(|schemes| schemes.value.trim() != "x509") {
            return Ok(false);
        }
        self.left.remove("enforce.auth.schemes");
        self.boolean("enforce.auth.enabled")
    }

    fn secure_client_addr(&mut self) -> Result<Option<Address>, ZooCfgError> {
        let host = self.take("secureClientPortAddress")?;
        let Some(port) = self.port("secureClientPort")? else { return Ok(None) };
        let Some(Property { key, value, line }) = host else { return Ok(Some(at("0.0.0.0", port))) };
        let address = text_of(value.trim_matches(['[', ']']), port).parse();
        let wanted = "a host name or an IP address";
        address.map(Some).map_err(|_| self.refuse(line, Problem::Value { key, value, wanted }))
    }
}
