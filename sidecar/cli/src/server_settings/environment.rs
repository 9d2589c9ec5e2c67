//! Normalizes environment variables that come from environment files.
//!
//! `docker run --env-file`, systemd and others pass each line verbatim, including quotes that a shell would remove,
//! trailing whitespace and Windows line endings. Flag values are never normalized.

use std::{
    env,
    ffi::{OsStr, OsString},
    path::{Path, PathBuf},
    str::FromStr,
};

use clap::{
    Arg, Command,
    builder::{PathBufValueParser, PossibleValue, TypedValueParser},
    parser::ValueSource,
};
use quorate_common::unquote;

/// Parses a value with `FromStr`, after normalizing it if it comes from the environment.
pub(crate) fn typed<T>() -> impl TypedValueParser<Value = T>
where
    T: FromStr<Err: std::error::Error + Send + Sync> + Clone + Send + Sync + 'static,
{
    bare(|text: &str| text.parse::<T>())
}

/// Wraps `parser` so that values from the environment are normalized first.
pub(crate) fn bare<P: TypedValueParser>(parser: P) -> impl TypedValueParser<Value = P::Value> {
    Bare { parser, kept: |_| false }
}

/// Parses a path. A value from the environment is normalized, unless it names an existing file as written.
pub(crate) fn path() -> impl TypedValueParser<Value = PathBuf> {
    Bare { parser: PathBufValueParser::new(), kept: |value| Path::new(value).exists() }
}

#[derive(Clone)]
struct Bare<P> {
    parser: P,
    /// Whether a value must be used verbatim.
    kept: fn(&OsStr) -> bool,
}

impl<P: TypedValueParser> TypedValueParser for Bare<P> {
    type Value = P::Value;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<P::Value, clap::Error> {
        self.parser.parse_ref(command, arg, value)
    }

    fn parse_ref_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: &OsStr,
        source: ValueSource,
    ) -> Result<P::Value, clap::Error> {
        match value.to_str() {
            Some(text) if source == ValueSource::EnvVariable && !(self.kept)(value) => {
                let list = arg.and_then(|arg| Some((env::var(arg.get_env()?).ok()?, arg.get_value_delimiter()?)));
                let text = list.as_ref().map_or(text, |(list, delimiter)| item_of(list, *delimiter, text));
                self.parser.parse_ref(command, arg, unquote(text).as_ref())
            }
            _ => self.parser.parse_ref(command, arg, value),
        }
    }

    fn parse_(
        &self,
        command: &Command,
        arg: Option<&Arg>,
        value: OsString,
        source: ValueSource,
    ) -> Result<P::Value, clap::Error> {
        self.parse_ref_(command, arg, &value, source)
    }

    fn possible_values(&self) -> Option<Box<dyn Iterator<Item = PossibleValue> + '_>> {
        self.parser.possible_values()
    }
}

/// Strips from `item` a quote that encloses the whole list, which clap has already split.
fn item_of<'a>(list: &'a str, delimiter: char, item: &'a str) -> &'a str {
    let has_its_own = unquote(item).len() < item.trim_start_matches('\u{feff}').trim().len();
    let mut items = list.split(delimiter).zip(unquote(list).split(delimiter));
    items.find(|(typed, _)| *typed == item && !has_its_own).map_or(item, |(_, meant)| meant)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_may_surround_a_whole_list_or_each_item() {
        for (list, expected) in [
            ("\"a;b;c\"\r", &["a", "b", "c"][..]),
            ("'a; a'", &["a", "a"]),
            ("\"a\";b;\"c\"", &["a", "b", "c"]),
            ("\"a\"", &["a"]),
            ("x509:CN=Jones';x509:CN=\"a, b\"", &["x509:CN=Jones'", "x509:CN=\"a, b\""]),
        ] {
            let items: Vec<_> = list.split(';').map(|item| unquote(item_of(list, ';', item))).collect();
            assert_eq!(items, expected, "{list:?}");
        }
    }

    #[test]
    fn quotes_whitespace_and_byte_order_mark_are_stripped_from_values() {
        for (text, expected) in [
            ("1", "1"),
            (" 1 \r\n", "1"),
            ("\u{feff}1", "1"),
            ("\"/var/lib/quorate\"\r", "/var/lib/quorate"),
            ("'a b'", "a b"),
            ("\"", "\""),
            ("\"a'", "\"a'"),
            ("", ""),
        ] {
            assert_eq!(unquote(text), expected, "{text:?}");
        }
    }

    #[test]
    fn paths_are_unquoted_only_from_the_environment_and_if_they_do_not_exist() {
        let read = |value: &str, source| {
            path().parse_ref_(&Command::new("serve"), None, value.as_ref(), source).unwrap().into_os_string()
        };
        let dir = tempfile::tempdir().unwrap();
        let quoted = format!("'{}'", dir.path().display());

        assert_eq!(read(&quoted, ValueSource::EnvVariable), dir.path());
        assert_eq!(read(&quoted, ValueSource::CommandLine), *quoted);
        let spaced = dir.path().join("a ");
        std::fs::create_dir(&spaced).unwrap();
        assert_eq!(read(spaced.to_str().unwrap(), ValueSource::EnvVariable), spaced);
    }
}
