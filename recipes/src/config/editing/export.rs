//! Writes stored settings as a properties file, which an [import](super::import) returns to the same contexts.

use crate::config::{
    contexts::check_profile,
    files::{DEPTH_MAX, ON_PROFILE, properties::trimmed},
    key::{Key, is_activation},
};

/// The first line. It marks a file whose documents name their profiles, whatever the file's name suggests.
pub(super) const HEADER: &str = "# quorate config export";

/// A properties file that is being written.
#[derive(Default)]
pub struct Export {
    documents: Vec<String>,
    /// What the file cannot express.
    pub omitted: Vec<String>,
}

impl Export {
    /// Adds the settings of the context at `path` as a document.
    pub fn add(&mut self, path: &str, profile: Option<&str>, settings: &[(String, String)]) {
        if profile.is_some_and(|profile| check_profile(profile).is_err()) {
            return self.omitted.push(format!("the context {path:?}, whose profile is invalid"));
        }
        let (settings, omitted): (Vec<_>, Vec<_>) = settings.iter().partition(|(key, _)| is_expressible(key));
        self.omitted.extend(omitted.iter().map(|(key, _)| format!("the key {key:?} of {path}")));
        if !settings.is_empty() {
            let activation = profile.map(|profile| (ON_PROFILE, profile));
            let entries = activation.into_iter().chain(settings.iter().map(|(key, value)| (&**key, &**value)));
            let lines = entries.map(|(key, value)| format!("\n{}={}", escaped(key, true), escaped(value, false)));
            self.documents.push(lines.collect());
        }
    }

    /// The file, without a final line break.
    pub fn text(&self) -> String {
        format!("{HEADER}{}", self.documents.join("\n#---"))
    }
}

/// Whether a key in a properties file is read back as the same setting.
pub(super) fn is_expressible(key: &str) -> bool {
    let is_deep = key.matches(['.', '[']).count() > DEPTH_MAX;
    trimmed(key) == key && !key.ends_with("[]") && !is_deep && !is_activation(&Key::parse(key))
}

/// Escapes a key or a value. The result is printable ASCII, because Spring reads properties files as Latin-1.
fn escaped(text: &str, is_key: bool) -> String {
    let mut escaped = String::new();
    for (at, c) in text.char_indices() {
        match c {
            '\n' => escaped.push_str("\\n"),
            '\\' => escaped.push_str("\\\\"),
            ' ' | '=' | ':' | '#' | '!' if is_key || at == 0 => escaped.extend(['\\', c]),
            ' '..='~' => escaped.push(c),
            _ => escaped.extend(c.encode_utf16(&mut [0; 2]).iter().map(|unit| format!("\\u{unit:04x}"))),
        }
    }
    escaped
}
