//! The rules of access as people write them, in TOML.
//!
//! ```toml
//! mode = "trial"                      # off, trial or on
//!
//! [web]
//! who = ["x509:CN=web", "token:web"]  # or anyone, known, local
//! read = ["/config/web"]              # the node and all below it
//! write = ["/services/web"]
//! ```

use base64::{Engine as _, engine::general_purpose::STANDARD};
use quorate_tree::{AccessMode, AccessRules, Grant, Path};
use serde::Deserialize;

/// They are agreed on and kept by every member as one piece.
const TEXT_BYTES_MAX: usize = 256 * 1024;
const SCHEMES: [&str; 5] = ["x509", "spiffe", "token", "jwt", "digest"];
const GROUPS: [&str; 3] = ["anyone", "known", "local"];

/// What operators may do with the ensemble, as rules name it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Right {
    Sessions,
    Expire,
    Snapshot,
    Backup,
    Leader,
    Upgrade,
    Access,
    Members,
}

impl Right {
    const ALL: [Self; 8] = [
        Self::Sessions,
        Self::Expire,
        Self::Snapshot,
        Self::Backup,
        Self::Leader,
        Self::Upgrade,
        Self::Access,
        Self::Members,
    ];

    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Sessions => "sessions",
            Self::Expire => "expire",
            Self::Snapshot => "snapshot",
            Self::Backup => "backup",
            Self::Leader => "leader",
            Self::Upgrade => "upgrade",
            Self::Access => "access",
            Self::Members => "members",
        }
    }

    /// Whether it needs a proof even where everybody in plain text may do everything else: it gives out what access lists hide.
    pub(crate) fn needs_proof(self) -> bool {
        self == Self::Backup
    }

    pub(crate) fn of(name: &str) -> Option<Self> {
        Self::ALL.into_iter().find(|right| right.name() == name)
    }
}

/// What is wrong with a text.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum TextError {
    #[error("the rules have {0} bytes, {TEXT_BYTES_MAX} are allowed")]
    TooLong(usize),
    #[error("{0}")]
    Toml(String),
    #[error("[{rule}]: {reason}")]
    Rule { rule: String, reason: String },
}

#[derive(Default, Deserialize)]
#[serde(deny_unknown_fields)]
struct Rule {
    #[serde(default)]
    who: Vec<String>,
    #[serde(default)]
    read: Vec<String>,
    #[serde(default)]
    write: Vec<String>,
    #[serde(default)]
    acl: Vec<String>,
    #[serde(default)]
    ensemble: Vec<String>,
}

#[derive(Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
enum Mode {
    Off,
    Trial,
    On,
}

/// The rules that a text describes, without tokens.
pub(crate) fn parse(text: &str) -> Result<AccessRules, TextError> {
    if text.len() > TEXT_BYTES_MAX {
        return Err(TextError::TooLong(text.len()));
    }
    let table: toml::Table = text.parse().map_err(|error: toml::de::Error| TextError::Toml(error.to_string()))?;
    let mut rules = AccessRules { text: text.into(), ..AccessRules::default() };
    let mut mode = None;
    for (name, value) in table {
        let wrong = |reason: String| TextError::Rule { rule: name.clone(), reason };
        if name == "mode" {
            let read = Mode::deserialize(value);
            mode = Some(read.map_err(|_| TextError::Toml("`mode` is one of \"off\", \"trial\", \"on\"".into()))?);
            continue;
        }
        let rule = Rule::deserialize(value).map_err(|error| wrong(error.message().into()))?;
        rules.grants.push(rule.checked(&name).map_err(wrong)?);
    }
    let mode = match mode {
        Some(Mode::Off) => AccessMode::Off,
        Some(Mode::Trial) => AccessMode::Trial,
        Some(Mode::On) => AccessMode::On,
        None => {
            return Err(TextError::Toml(
                "it does not say `mode`: \"trial\" refuses nothing yet, \"on\" does, and \"off\" is without rules"
                    .into(),
            ));
        }
    };
    rules.set_mode(mode);
    Ok(rules)
}

impl Rule {
    fn checked(self, name: &str) -> Result<Grant, String> {
        if self.who.is_empty() {
            return Err("it does not say `who`".into());
        }
        self.who.iter().try_for_each(|who| check_who(who))?;
        for path in [&self.read, &self.write, &self.acl].into_iter().flatten() {
            Path::parse(path).map_err(|error| format!("`{path}` is no path: {error}"))?;
            if path.contains('*') {
                return Err(format!("`{path}`: there are no wildcards, a path stands for all below it already"));
            }
        }
        if let Some(unknown) = self.ensemble.iter().find(|name| Right::of(name).is_none()) {
            let known = Right::ALL.map(Right::name).join(", ");
            return Err(format!("`{unknown}` is nothing to do with the ensemble; there are {known}"));
        }
        let Self { who, read, write, acl, ensemble } = self;
        Ok(Grant { name: name.into(), who, read, write, acl, ensemble })
    }
}

/// Whether somebody can be named so.
pub(crate) fn check_who(who: &str) -> Result<(), String> {
    match who.split_once(':') {
        None if GROUPS.contains(&who) => Ok(()),
        Some(("digest", id)) if !is_digest(id) => {
            Err(format!("`{who}`: a user is named with the hash of its password, as in access lists: digest:ann:HASH"))
        }
        Some((scheme, id)) if SCHEMES.contains(&scheme) && !id.is_empty() => Ok(()),
        Some(("ip", _)) => Err(format!("`{who}`: an address proves nothing here; `local` is this machine")),
        _ => Err(format!(
            "`{who}` is nobody: name {}, or an identity such as x509:CN=web, with {}",
            GROUPS.join(", "),
            SCHEMES.join(", ")
        )),
    }
}

/// Whether it is a user and the SHA-1 of the user with its password.
fn is_digest(id: &str) -> bool {
    let hash = id.split_once(':').and_then(|(_, hash)| STANDARD.decode(hash).ok());
    hash.is_some_and(|hash| hash.len() == 20)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rules_are_read_with_their_text() {
        let text = "# of the shop\nmode = \"on\"\n[web]\nwho = [\"x509:CN=web,O=Acme\", \"known\"]\nread = [\"/\"]\n\
                    write = [\"/a/b\"]\nacl = [\"/a\"]\nensemble = [\"sessions\"]\n";

        let rules = parse(text).unwrap();

        let strings = |texts: &[&str]| texts.iter().map(|text| (*text).to_owned()).collect::<Vec<_>>();
        let grant = Grant {
            name: "web".into(),
            who: strings(&["x509:CN=web,O=Acme", "known"]),
            read: strings(&["/"]),
            write: strings(&["/a/b"]),
            acl: strings(&["/a"]),
            ensemble: strings(&["sessions"]),
        };
        assert_eq!((rules.mode(), rules.text.as_str()), (AccessMode::On, text));
        assert_eq!(rules.grants, [grant]);
        assert_eq!(parse("mode = \"off\"").unwrap().mode(), AccessMode::Off);
    }

    #[test]
    fn what_is_wrong_is_said_with_its_place() {
        for (text, said) in [
            ("mode = \"maybe\"", "`mode` is one of"),
            ("[web]\nwho = [\"anyone\"]", "it does not say `mode`"),
            // Such as what a failed command has written: it must not open an ensemble.
            ("", "it does not say `mode`"),
            ("# nothing", "it does not say `mode`"),
            ("mode = \"on\"\n[web]\nwho = [\"anyone\"]\nread = [\"/a/*\"]", "all below it already"),
            ("mode = \"on\"\n[web]\nwho = [\"digest:u:password\"]", "with the hash"),
            ("mode = \"on\"\n[web]\nread = [\"/a\"]", "[web]: it does not say `who`"),
            ("mode = \"on\"\n[web]\nwho = [\"anyone\"]\nreads = [\"/a\"]", "[web]: unknown field `reads`"),
            ("mode = \"on\"\n[web]\nwho = [\"anyone\"]\nread = [\"a\"]", "[web]: `a` is no path"),
            ("mode = \"on\"\n[web]\nwho = [\"anyone\"]\nread = [\"/a/\"]", "[web]: `/a/` is no path"),
            ("mode = \"on\"\n[web]\nwho = [\"ip:10.0.0.1\"]", "an address proves nothing"),
            ("mode = \"on\"\n[web]\nwho = [\"super:\"]", "is nobody"),
            ("mode = \"on\"\n[web]\nwho = [\"everyone\"]", "is nobody"),
            ("mode = \"on\"\n[web]\nwho = [\"known\"]\nensemble = [\"halt\"]", "`halt` is nothing to do"),
            ("mode = \"on\"\nweb = 3", "[web]: "),
            ("mode = \"on\"\n[web\n", "TOML parse error at line 2"),
        ] {
            let error = parse(text).unwrap_err().to_string();
            assert!(error.contains(said), "{text:?}: {error}");
        }
        assert!(matches!(parse(&"#".repeat(TEXT_BYTES_MAX + 1)), Err(TextError::TooLong(_))));
    }
}
