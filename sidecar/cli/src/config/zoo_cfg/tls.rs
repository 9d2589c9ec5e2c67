//! What a zoo.cfg says of TLS. Its stores must be PEM: the member says how others are converted.

use std::path::PathBuf;

use quorate_sidecar::{Address, ClientAuth};

use super::{File, Layer, Problem, Property, ZooCfgError, at, text_of};

/// What says nothing unless TLS is used somewhere.
const STORES: [&str; 6] = [
    "ssl.keyStore.location",
    "ssl.trustStore.location",
    "ssl.quorum.keyStore.location",
    "ssl.quorum.trustStore.location",
    "ssl.clientAuth",
    "X509AuthenticationProvider.superUser",
];

/// Settings of a member.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Tls {
    pub(super) key_store: Option<PathBuf>,
    pub(super) trust_store: Option<PathBuf>,
    pub(super) peer_trust_store: Option<PathBuf>,
    pub(super) client_auth: Option<ClientAuth>,
    pub(super) only: bool,
    pub(super) operators: Option<Vec<String>>,
    pub(super) secure_client_addr: Option<Address>,
}

impl File {
    /// TLS is on if ZooKeeper would use it anywhere.
    pub(super) fn tls(&mut self, above: &Layer, notes: &mut Vec<String>) -> Result<Tls, ZooCfgError> {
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
        let Some((wanted_by, _)) = wants.into_iter().find(|(_, is_wanted)| *is_wanted) else {
            let unused: Vec<&str> = STORES.into_iter().filter(|key| self.left.remove(*key).is_some()).collect();
            if !unused.is_empty() {
                notes.push(format!("ignored {}: no port of this file speaks TLS", unused.join(", ")));
            }
            return Ok(Tls::default());
        };

        let path = |property: Property| PathBuf::from(property.value);
        let (own, of_quorum) = (self.take("ssl.keyStore.location")?, self.take("ssl.quorum.keyStore.location")?);
        if own.as_ref().zip(of_quorum.as_ref()).is_some_and(|(own, of_quorum)| own.value != of_quorum.value) {
            notes.push(
                "ignored ssl.quorum.keyStore.location: the other members are shown that of ssl.keyStore.location"
                    .into(),
            );
        }
        let key_store = own.or(of_quorum).map(path).filter(|_| above.tls_authority.is_none());
        if key_store.is_none() && above.tls_authority.is_none() && above.tls_cert.is_none() {
            return Err(self.refuse(None, Problem::NoKeyStore { key: wanted_by }));
        }
        let (trust, of_quorum) = (self.take("ssl.trustStore.location")?, self.take("ssl.quorum.trustStore.location")?);
        let (trust, of_quorum) = (trust.map(path), of_quorum.map(path));
        let client_auth = match self.take("ssl.clientAuth")? {
            None => None,
            Some(Property { key, value, line }) => Some(match value.to_ascii_lowercase().as_str() {
                "need" => ClientAuth::Certificate,
                "want" | "none" => ClientAuth::Optional,
                _ => return Err(self.refuse(line, Problem::Value { key, value, wanted: "need, want or none" })),
            }),
        };
        let operator = self.take("X509AuthenticationProvider.superUser")?;
        let is_weakened =
            above.tls_only == Some(false) || above.client_auth.is_some_and(|auth| auth != ClientAuth::Certificate);
        if only && is_weakened {
            return Err(self.refuse(None, Problem::NotEnforced));
        }
        if only {
            notes.push("enforce.auth: clients need a certificate, and no port takes plain text (--tls-only)".into());
        }
        Ok(Tls {
            only,
            key_store,
            trust_store: trust.clone().or_else(|| of_quorum.clone()),
            peer_trust_store: of_quorum.filter(|_| trust.is_some()),
            // ZooKeeper's own.
            client_auth: client_auth.filter(|_| !only).or(Some(ClientAuth::Certificate)),
            operators: operator.map(|operator| vec![format!("x509:{}", operator.value)]),
            secure_client_addr,
        })
    }

    /// Other schemes are left to be refused: there is no SASL, and anybody can make up a user for `digest`.
    fn enforces_certificates(&mut self) -> Result<bool, ZooCfgError> {
        if self.left.get("enforce.auth.schemes").is_none_or(|schemes| schemes.value.trim() != "x509") {
            return Ok(false);
        }
        self.left.remove("enforce.auth.schemes");
        self.boolean("enforce.auth.enabled")
    }

    fn secure_client_addr(&mut self) -> Result<Option<Address>, ZooCfgError> {
        let line = self.left.get("secureClientPort").map(|property| property.line);
        let host = self.take("secureClientPortAddress")?;
        let Some(port) = self.number("secureClientPort")?.filter(|port| *port != 0) else { return Ok(None) };
        let port = u16::try_from(port).map_err(|_| {
            let (key, value) = ("secureClientPort".into(), port.to_string());
            self.refuse(line, Problem::Value { key, value, wanted: "a port from 1 to 65535" })
        })?;
        let Some(Property { key, value, line }) = host else { return Ok(Some(at("0.0.0.0", port))) };
        let address = text_of(value.trim_matches(['[', ']']), port).parse();
        let wanted = "a host name or an IP address";
        address.map(Some).map_err(|_| self.refuse(line, Problem::Value { key, value, wanted }))
    }
}
