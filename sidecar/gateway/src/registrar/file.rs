//! Parses one service file, and locates its errors.

use quorate_common::text::{Undecodable, decode};
use toml::de::{DeTable, DeValue};

use super::definition::{Definition, Spec, Surroundings};
use crate::{checks::Trust, error::reword_type};

pub(super) const FILE_BYTES_MAX: usize = 64 * 1024;

/// Why a file is not a valid definition.
#[derive(Debug, thiserror::Error)]
#[error("line {line}: {message}")]
pub(super) struct FileError {
    line: usize,
    message: String,
}

impl FileError {
    /// An error at the end of `before`.
    fn after(before: &[u8], message: impl ToString) -> Self {
        let line = 1 + before.iter().filter(|byte| **byte == b'\n').count();
        // Messages quote keys from the file, and end up in terminals.
        Self { line, message: message.to_string().trim_end().replace(char::is_control, " ") }
    }
}

impl From<Undecodable> for FileError {
    fn from(Undecodable { line }: Undecodable) -> Self {
        Self { line, message: "the text is not valid Unicode; save the file as UTF-8".into() }
    }
}

pub(super) async fn load(bytes: &[u8], surroundings: &Surroundings) -> Result<Spec, FileError> {
    let text = text(bytes)?;
    let mut definition = deserialize(&text)?;
    definition.fill_address(Trust::File, surroundings).await;
    validate(&text, definition)
}

fn deserialize(text: &str) -> Result<Definition, FileError> {
    toml::from_str(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        // An error about a missing or unknown field already names it.
        let key = key_at(text, offset).filter(|_| !error.message().contains(" field `"));
        let key = key.map(|key| format!(" (in `{key}`)")).unwrap_or_default();
        FileError::after(before(text, offset), reword_type(&omit_value(error.message().trim_end())) + &key)
    })
}

fn validate(text: &str, definition: Definition) -> Result<Spec, FileError> {
    definition.validate(Trust::File).map_err(|error| FileError::after(before(text, locate(text, &error.field)), error))
}

fn before(text: &str, offset: usize) -> &[u8] {
    &text.as_bytes()[..offset.min(text.len())]
}

pub(super) fn text(bytes: &[u8]) -> Result<String, FileError> {
    if bytes.len() > FILE_BYTES_MAX {
        let message = format!("the file exceeds the limit of {FILE_BYTES_MAX} bytes; shorten it");
        return Err(FileError::after(&bytes[..FILE_BYTES_MAX], message));
    }
    Ok(decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n"))
}

/// Removes the value that serde quotes in a type error. It may be a credential, and the status publishes the error.
fn omit_value(message: &str) -> String {
    match message.rsplit_once(", expected ") {
        Some((found, expected)) if found.starts_with("invalid type: ") || found.starts_with("invalid value: ") => {
            let kind = found.split(['"', '`']).next().unwrap_or_default().trim_end();
            format!("{kind}, expected {expected}")
        }
        _ => message.to_owned(),
    }
}

/// The first key on the line at `offset`. Its value may contain a secret.
fn key_at(text: &str, offset: usize) -> Option<&str> {
    let start = text.get(..offset)?.rfind('\n').map_or(0, |newline| newline + 1);
    let key = text[start..].lines().next()?.split_once('=')?.0.trim_matches([' ', '\t', '{']);
    (!key.is_empty() && key.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))).then_some(key)
}

/// The offset of a field such as `checks[0].http`, or of its closest ancestor in the text.
fn locate(text: &str, field: &str) -> usize {
    let Ok(root) = DeTable::parse(text) else { return 0 };
    let root = DeValue::Table(root.into_inner());
    let mut value = &root;
    let mut offset = 0;
    for segment in field.split(['.', '[', ']']).filter(|segment| !segment.is_empty()) {
        let Some(child) = segment.parse::<usize>().map_or_else(|_| value.get(segment), |index| value.get(index)) else {
            break;
        };
        value = child.get_ref();
        offset = child.span().start;
    }
    offset
}

#[cfg(test)]
mod tests {
    use super::*;

    const FILE: &str =
        "# Café\nservice = \"web\"\naddress = \"127.0.0.1\"\nport = 8080\n\n[[checks]]\nhttp = \"/health\"\n";

    fn parse(bytes: &[u8]) -> Result<Spec, FileError> {
        let text = text(bytes)?;
        validate(&text, deserialize(&text)?)
    }

    fn error(text: impl AsRef<[u8]>) -> String {
        parse(text.as_ref()).unwrap_err().to_string()
    }

    #[test]
    fn encoding_line_endings_and_layout_do_not_affect_parsing() {
        let windows = format!("\u{feff}{}", FILE.replace('\n', "\r\n"));
        for variant in [
            windows.clone().into_bytes(),
            windows.encode_utf16().flat_map(u16::to_le_bytes).collect(),
            windows.encode_utf16().flat_map(u16::to_be_bytes).collect(),
            FILE.replace('\n', "\r").into_bytes(),
            FILE.replace(" = ", "\t=\t").trim_end().into(),
            FILE.replace("[[checks]]\nhttp = \"/health\"", "checks = [\n  { http = '/health' }, # comment\n]").into(),
        ] {
            assert_eq!(parse(&variant).unwrap(), parse(FILE.as_bytes()).unwrap(), "{variant:?}");
        }
    }

    #[test]
    fn type_errors_omit_the_value() {
        for check in [
            "{ http = '/', headers = 'Authorization: 271828' }",
            "{ http = '/', headers = 'a, expected 271828' }",
            "{ http = '/', headers = { Key = 271828 } }",
            "{ http = '/', port = 271828 }",
            "'http://ann:271828@localhost/health'",
        ] {
            let error = error(format!("service = 'web'\nport = 80\nchecks = [{check}]"));
            assert!(error.starts_with("line 3: invalid ") && !error.contains("271828"), "{error}");
        }
    }

    #[test]
    fn errors_name_the_line() {
        for (from, to, expected) in [
            ("8080", "\"8080\"", "line 4: invalid type: string, expected an integer from 0 to 65535"),
            ("8080", "0", "line 4: invalid `port`"),
            ("port", "prot", "line 4: unknown field `prot`"),
            ("\"web\"", "“web”", "line 2: "),
            ("127.0.0.1", "127.0.0.1:80", "line 3: invalid `address`"),
            ("/health", "http://localhost/health", "line 7: invalid `checks[0].http`"),
            ("http = \"/health\"", "ttl_ms = 5000", "line 7: invalid `checks[0].ttl_ms`"),
            ("http = \"/health\"", "tcp = false", "line 6: invalid `checks[0]`"),
            (FILE, "", "line 1: missing field `service`"),
        ] {
            let error = error(FILE.replace(from, to));
            assert!(error.starts_with(expected), "{error}");
        }
        assert!(error(b"service = \"web\"\n# Caf\xe9\n").starts_with("line 2: the text is not valid Unicode"));
        assert!(error(FILE.replace("8080", "80 80")).ends_with("(in `port`)"));
        assert!(error(FILE.repeat(1000)).contains("limit of 65536 bytes"));
    }
}
