//! What a member is told of TLS.

use std::{
    path::{Path, PathBuf},
    str::FromStr,
};

use super::Address;

/// The certificate that `quorate tls issue operator` makes.
const OPERATOR: &str = "x509:CN=operator";

/// The certificates of a member, and what it asks of those who connect. TLS is on once one of `authority` and `certificate`
/// is set.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Tls {
    /// The file of an authority: the member issues its own certificates, and trusts those of all authorities in the file.
    pub authority: Option<PathBuf>,
    /// The file of the member's certificate and its chain.
    pub certificate: Option<PathBuf>,
    /// The file of its key.
    pub key: Option<PathBuf>,
    /// The file of the authorities that clients and members must have their certificates from.
    pub ca: Option<PathBuf>,
    /// The same for members alone, where others have certificates of that authority too.
    pub peer_ca: Option<PathBuf>,
    /// The file with lists of revoked certificates.
    pub crl: Option<PathBuf>,
    /// Further names and addresses for certificates that the member issues to itself.
    pub names: Vec<String>,
    /// A further address for ZooKeeper's clients, where all speak TLS.
    pub zookeeper_addr: Option<Address>,
    /// Whether plain text is refused also from this machine.
    pub only: bool,
    /// What clients must show.
    pub client_auth: ClientAuth,
    /// Who may do everything, also list and end sessions, move leadership and have snapshots written: `x509:` and the subject
    /// of a certificate, `spiffe:` and the name of a workload, `token:` or `jwt:` and a name. Default: `x509:CN=operator` as the
    /// member's authority issues it, if it has one.
    pub operators: Vec<String>,
    /// The file with the public keys of a service that signs tokens (JWT), as a JSON Web Key Set. Needs the two that follow.
    pub jwt_keys: Option<PathBuf>,
    /// Who must have issued such a token: its claim `iss`.
    pub jwt_issuer: Option<String>,
    /// Whom it must be for: one of its claim `aud`.
    pub jwt_audience: Option<String>,
}

/// What a client must show of itself.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Deserialize)]
#[serde(rename_all = "lowercase")]
#[non_exhaustive]
pub enum ClientAuth {
    /// A certificate, or the handshake fails.
    Certificate,
    /// A proof of who it is, before it gets a session.
    #[default]
    Required,
    /// Nothing.
    Optional,
}

/// Not one of the three.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("`{0}` is none of certificate, required, optional")]
pub struct NotAClientAuth(String);

impl FromStr for ClientAuth {
    type Err = NotAClientAuth;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        match text.to_ascii_lowercase().as_str() {
            "certificate" => Ok(Self::Certificate),
            "required" => Ok(Self::Required),
            "optional" => Ok(Self::Optional),
            _ => Err(NotAClientAuth(text.into())),
        }
    }
}

impl Tls {
    /// Those that are set, or the default.
    pub(crate) fn operators(&self) -> Vec<String> {
        let by_default = self.operators.is_empty() && self.authority.is_some();
        if by_default { vec![OPERATOR.into()] } else { self.operators.clone() }
    }

    /// Whether the default operator holds, and further authorities are trusted that know nothing of it.
    pub(crate) fn others_could_issue_the_operator(&self) -> bool {
        self.operators.is_empty() && self.ca.is_some()
    }

    /// What is probably not meant, a sentence each. Looks at the files of keys.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let nobody = self.operators.iter().filter(|who| !is_a_name(who)).map(|who| {
            format!("--operators {who:?} is nobody: write x509:CN=ann, spiffe:DOMAIN/PATH, token:NAME or jwt:SUBJECT, with ; between them")
        });
        let unused = [
            ("--tls-crl", self.crl.is_some()),
            ("--tls-names", !self.names.is_empty()),
            ("--client-auth certificate", self.client_auth == ClientAuth::Certificate),
        ];
        let unused = unused.into_iter().filter(|(_, is_given)| *is_given && !self.is_on());
        let unused = unused.map(|(flag, _)| format!("{flag} does nothing without --tls-authority or --tls-cert"));
        let open = [&self.authority, &self.key].into_iter().flatten().filter(|key| is_open_to_all(key));
        let open = open.map(|key| format!("every user of this machine can read the private key in {}", key.display()));
        nobody.chain(unused).chain(open).collect()
    }

    /// Whether the member has certificates.
    #[must_use]
    pub fn is_on(&self) -> bool {
        self.authority.is_some() || self.certificate.is_some()
    }
}

/// Whether a certificate or a token could prove it.
fn is_a_name(who: &str) -> bool {
    let Some((kind, name)) = who.split_once(':') else { return false };
    let is_several =
        ["x509", "spiffe", "token", "jwt"].iter().any(|kind| name.replace(", ", ",").contains(&format!(",{kind}:")));
    let fits = match kind {
        "x509" => name.split_once('=').is_some_and(|(attribute, _)| !attribute.contains(char::is_lowercase)),
        "spiffe" => !name.starts_with("//"),
        "token" | "jwt" => true,
        _ => false,
    };
    fits && !is_several && !name.is_empty() && !name.starts_with(' ')
}

fn is_open_to_all(file: &Path) -> bool {
    #[cfg(unix)]
    return file.metadata().is_ok_and(|file| std::os::unix::fs::MetadataExt::mode(&file) & 0o004 != 0);
    #[cfg(not(unix))]
    return false;
}

#[cfg(all(test, unix))]
mod tests {
    use std::{fs::Permissions, os::unix::fs::PermissionsExt as _};

    use super::*;

    #[test]
    fn settings_that_protect_nothing_are_told() {
        let operators = ["CN=ann", "spiffe://acme/web", "x509:CN=ann", "token:ann"].map(str::to_owned).to_vec();
        let key = tempfile::NamedTempFile::new().unwrap();
        let secured = Tls { authority: Some(key.path().into()), crl: Some("crl".into()), ..Tls::default() };

        for mistyped in ["x509:ann", "x509:cn=ann", "token:", "token: ops", "x509:CN=operator,token:ops"] {
            assert!(!is_a_name(mistyped), "{mistyped}");
        }
        assert_eq!(Tls { operators, ..Tls::default() }.warnings().len(), 2);
        assert_eq!(Tls { client_auth: ClientAuth::Certificate, ..Tls::default() }.warnings().len(), 1);
        assert_eq!(secured.warnings(), [""; 0]);
        key.as_file().set_permissions(Permissions::from_mode(0o644)).unwrap();
        assert!(secured.warnings()[0].contains("can read the private key"));
    }
}
