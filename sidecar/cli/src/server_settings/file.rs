//! The configuration file: TOML whose keys are the flags' long names with `_` for `-`.

use std::{
    io,
    path::{Path, PathBuf},
};

use quorate_common::text;
use toml::de::DeTable;

use super::layer::Layer;

/// An unknown key at least this similar to a known one (Jaro-Winkler, 0 to 1) is treated as a misspelling.
const MISSPELLING_MIN: f64 = 0.75;

/// An error in loading the configuration file.
#[derive(Debug, thiserror::Error)]
pub(crate) enum FileError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {}: {source}; pass a readable UTF-8 file as --config", path.display())]
    Read { path: PathBuf, source: io::Error },
    /// The file is not valid TOML, or a value has the wrong type.
    #[error("invalid configuration file {}, line {line}: {message}", path.display())]
    Syntax {
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        /// Describes the problem without quoting the line, which may contain a secret.
        message: String,
    },
    /// The file has an unknown key.
    #[error("invalid configuration file {}, line {line}: unknown key `{key}`{}", path.display(), meant(nearest.as_deref()))]
    UnknownKey {
        path: PathBuf,
        /// Counted from 1.
        line: usize,
        /// The key as written in the file.
        key: String,
        /// The key that was probably meant.
        nearest: Option<String>,
    },
}

fn meant(nearest: Option<&str>) -> String {
    match nearest {
        Some(key) => format!("; did you mean `{key}`?"),
        None => "; valid keys are the flags of `quorate serve --help` with `_` in place of `-`".into(),
    }
}

/// Reads a layer from a file.
pub(super) fn read(path: &Path) -> Result<Layer, FileError> {
    let text = text::read(path).map_err(|source| FileError::Read { path: path.into(), source })?;
    parse(path, &text)
}

fn parse(path: &Path, text: &str) -> Result<Layer, FileError> {
    let line = |at: usize| text.bytes().take(at).filter(|byte| *byte == b'\n').count() + 1;
    let known = Layer::keys();
    let syntax = |error: toml::de::Error| {
        let line = line(error.span().map_or(0, |span| span.start));
        // Only a known key is quoted, because other text may be a secret.
        let word = text.lines().nth(line - 1).and_then(|text| text.trim_start().split(['=', ' ', '\t']).next());
        let key = word.filter(|word| known.iter().any(|key| key.as_str() == *word));
        let key = key.map(|key| format!(" (in `{key}`)")).unwrap_or_default();
        FileError::Syntax { path: path.into(), line, message: reword(error.message()) + &key }
    };
    let table = DeTable::parse(text).map_err(syntax)?;

    // Check keys before values, so that a misspelled key is reported as such.
    let unknown = table.get_ref().keys().find(|key| !known.iter().any(|k| k == key.get_ref()));
    if let Some(key) = unknown {
        let line = line(key.span().start);
        let key = key.get_ref().to_string();
        return Err(FileError::UnknownKey { path: path.into(), line, nearest: nearest(&key, known), key });
    }
    toml::from_str(text).map_err(syntax)
}

/// Replaces the Rust and serde terms in a deserialization error with those of TOML.
pub(super) fn reword(message: &str) -> String {
    let (found, expected) = match message.rsplit_once(", expected ") {
        // Only the member ID has this type.
        Some((found, "u8")) => (found, "an integer from 1 to 254"),
        Some((found, "u32")) => (found, "an integer from 0 to 4294967295"),
        Some((found, "u64" | "usize")) => (found, "an unsigned integer"),
        Some((found, "a sequence")) => (found, "an array"),
        Some((found, "a map")) => (found, "a table"),
        Some((found, "path string")) => (found, "a string"),
        None if message == "wanted string or table" => ("invalid type", "a string"),
        _ => return message.replacen("unknown variant", "unknown value", 1),
    };
    format!("{found}, expected {expected}")
}

pub(super) fn nearest(key: &str, known: Vec<String>) -> Option<String> {
    let likeness = |known: &String| strsim::jaro_winkler(key, known);
    let nearest = known.into_iter().max_by(|a, b| likeness(a).total_cmp(&likeness(b)))?;
    (likeness(&nearest) >= MISSPELLING_MIN).then_some(nearest)
}

#[cfg(test)]
mod tests {
    use quorate_tree::MemberId;

    use super::*;

    fn parsed(text: &str) -> Result<Layer, String> {
        parse(Path::new("q.toml"), text).map_err(|error| error.to_string())
    }

    #[test]
    fn file_keys_set_the_same_settings_as_flags() {
        let layer = parsed(
            r#"
            id = 2
            data_dir = "/var/lib/quorate"
            client_addr = "[::1]:7101"
            insecure = true
            tick_ms = 500
            log_format = "json"

            [ensemble]
            1 = "a:7201"
            2 = "b:7201"
            "#,
        )
        .unwrap();

        assert_eq!(layer.id, Some(2));
        assert_eq!(layer.data_dir.unwrap(), Path::new("/var/lib/quorate"));
        assert_eq!(layer.client_addr.unwrap().to_string(), "[::1]:7101");
        assert_eq!((layer.insecure, layer.tick_ms), (Some(true), Some(500)));
        assert_eq!(layer.ensemble.unwrap().get(MemberId(2)).unwrap().host(), "b");
        assert_eq!(layer.peer_addr, None);
    }

    #[test]
    fn unknown_key_error_gives_the_line_and_a_suggestion() {
        let error = parsed("id = 1\n\nelection_timeout = 600\n").unwrap_err();
        assert_eq!(
            error,
            "invalid configuration file q.toml, line 3: unknown key `election_timeout`; did you mean `election_timeout_ms`?"
        );

        for (key, meant) in [("tick-ms", "tick_ms"), ("datadir", "data_dir"), ("Ensemble", "ensemble")] {
            let error = parsed(&format!("{key} = 1")).unwrap_err();
            assert!(error.ends_with(&format!("did you mean `{meant}`?")), "{error}");
        }
        let error = parsed("frobnicate = 1").unwrap_err();
        assert!(error.ends_with(
            "unknown key `frobnicate`; valid keys are the flags of `quorate serve --help` with `_` in place of `-`"
        ));
    }

    #[test]
    fn invalid_value_error_gives_the_line() {
        for (text, told) in [
            ("id = 1\ntick_ms = \"fast\"\n", "line 2: invalid type: string \"fast\", expected an unsigned integer"),
            ("join = 'a:1'", "expected an array"),
            ("join = 'a; b'", r#""a; b", expected an array (in `join`)"#),
            ("audit = 'x'", "unknown value `x`, expected one of"),
            ("[ensemble]\n1 = \"a\"\n", "line 2: invalid address `a`"),
            ("[ensemble]\nx = \"a:1\"\n", "invalid member id `x`"),
            ("\nclient_addr = 7101\n", "line 2: invalid type: integer `7101`, expected a string"),
            ("id = 1\nid = 2\n", "line 2: duplicate key (in `id`)"),
            ("memory_limit = 256", "line 1: a memory limit of 256B is below the minimum of 32MiB"),
            ("memory_limit = 'lots'", "line 1: expected a number of bytes, or a size such as"),
            ("id 1\n", "line 1: "),
        ] {
            let error = parsed(text).unwrap_err();

            assert!(error.starts_with("invalid configuration file q.toml, line "), "{error}");
            assert!(error.contains(told), "{text}: {error}");
        }
    }

    #[test]
    fn parse_error_does_not_echo_a_mistyped_secret() {
        for (text, told) in [
            ("super_digest = 'super:12345678'", "line 2: invalid super digest"),
            ("super_digest = 12345678", "line 2: invalid super digest"),
            ("super_digest = ['12345678']", "line 2: invalid super digest"),
            ("super_digest = 'super:12345678", "line 2: invalid literal string"),
            ("super_digest = super:12345678", "line 2: "),
            ("super_digest 'super:12345678'", "line 2: "),
            ("super_digst = 'super:12345678'", "did you mean `super_digest`?"),
        ] {
            let error = parsed(&format!("id = 1\n{text}\n")).unwrap_err();

            assert!(error.contains(told) && !error.contains("12345678"), "{text}: {error}");
        }
    }

    #[test]
    fn missing_file_error_names_the_path() {
        let error = read(Path::new("/nowhere/q.toml")).unwrap_err().to_string();

        assert!(error.starts_with("cannot read the configuration file /nowhere/q.toml: "), "{error}");
    }
}
