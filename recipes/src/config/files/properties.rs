//! Java's properties format: `key=value` lines with comments, continuation and escapes.
//!
//! The rules are those of `java.util.Properties.load`, except that keys and values are never read as Latin-1.
//! The `quorate` command reads `zoo.cfg` with [`parse`]. Settings files also have Spring Boot's extensions: `#---`
//! between documents, and `key[]=a,b` for a list.

use std::{char::REPLACEMENT_CHARACTER, iter::Peekable, str::Chars};

use quorate_common::text::{Lossy, Undecodable, decode_lossy};

use super::{Collector, Problem, problem};

/// One `key=value`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Property {
    /// The key.
    pub key: String,
    /// The value.
    pub value: String,
    /// The line where it begins, counted from 1.
    pub line: usize,
}

/// A `\u` that is not followed by four hexadecimal digits.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid escape in {key:?}: `\\u` must be followed by four hexadecimal digits of a character")]
pub struct BadEscape {
    /// The key of the property, or its beginning if the escape is in the key. The value may be a secret.
    pub key: String,
    /// The line, counted from 1.
    pub line: usize,
}

/// Decodes a properties file. Comments may contain invalid bytes, because Java's tools write them in Latin-1.
pub fn decode(bytes: &[u8]) -> Result<String, Undecodable> {
    let Lossy { text, has_replacements } = decode_lossy(bytes)?;
    if has_replacements {
        for (line, text) in logical_lines(&text) {
            if !is_comment(&text) && text.contains(REPLACEMENT_CHARACTER) {
                return Err(Undecodable { line });
            }
        }
    }
    Ok(text)
}

/// Reads all properties in order, including repeated ones. Keys and values are trimmed, as in ZooKeeper.
pub fn parse(text: &str) -> Result<Vec<Property>, BadEscape> {
    let lines = logical_lines(text).into_iter().filter(|(_, text)| !is_comment(text));
    let properties = lines.map(|(line, text)| property(line, &text));
    properties.map(|one| one.map(|one| Property { value: trimmed(&one.value).to_owned(), ..one })).collect()
}

/// Reads the documents of a Spring Boot properties file, where values keep their trailing spaces.
pub(super) fn collect(text: &str, collector: &mut Collector) -> Result<(), Problem> {
    // As in Spring, `#---` is an ordinary comment if a comment of its kind precedes it, or if a comment follows it.
    let mut starts_document = true;
    let mut last_comment = None;
    for (line, text) in logical_lines(text) {
        if is_comment(&text) {
            let prefix = text.trim_start().chars().next();
            let is_adjacent = last_comment == Some((line - 1, prefix));
            let is_separator = matches!(text.trim_end(), "#---" | "!---") && !is_adjacent;
            starts_document = is_separator || collector.documents.is_empty();
            last_comment = (!is_separator).then_some((line, prefix));
            continue;
        }
        let Property { key, value, .. } = match property(line, &text) {
            Ok(property) => property,
            Err(error) => return problem(line, format!("{error}; write a backslash as `\\\\`")),
        };
        if std::mem::take(&mut starts_document) {
            collector.start_document();
        }
        match key.strip_suffix("[]") {
            Some(list) => {
                for (index, item) in value.split(',').enumerate() {
                    collector.add(format!("{list}[{index}]"), item.trim_start().to_owned(), line)?;
                }
            }
            None if key.is_empty() => {}
            None => collector.add(key, value, line)?,
        }
    }
    Ok(())
}

/// The lines that are not empty, joined where a `\` continues them. Only comments keep their indentation.
fn logical_lines(text: &str) -> Vec<(usize, String)> {
    let mut lines = Vec::new();
    let mut open: Option<(usize, String)> = None;
    let unix = text.replace("\r\n", "\n").replace('\r', "\n");
    for (number, indented) in (1..).zip(unix.split('\n')) {
        let natural = indented.trim_start_matches(is_blank);
        if open.is_none() && (natural.is_empty() || is_comment(natural)) {
            lines.extend((!natural.is_empty()).then(|| (number, indented.to_owned())));
            continue;
        }
        let (start, mut line) = open.take().unwrap_or((number, String::new()));
        // An even number of backslashes stands for half as many.
        let is_continued = natural.chars().rev().take_while(|c| *c == '\\').count() % 2 == 1;
        if is_continued {
            line.push_str(&natural[..natural.len() - 1]);
            open = Some((start, line));
        } else {
            line.push_str(natural);
            lines.push((start, line));
        }
    }
    lines.extend(open);
    lines
}

fn is_comment(line: &str) -> bool {
    line.trim_start_matches(is_blank).starts_with(['#', '!'])
}

fn is_blank(c: char) -> bool {
    matches!(c, ' ' | '\t' | '\x0c')
}

/// The key ends at the first `=`, `:` or blank that is not escaped.
fn property(line: usize, text: &str) -> Result<Property, BadEscape> {
    let invalid = |key: &str| BadEscape { key: key.to_owned(), line };
    let mut rest = text.chars().peekable();
    let mut key = String::new();
    while let Some(c) = rest.next_if(|c| !is_blank(*c) && !matches!(c, '=' | ':')) {
        key.push(unescaped(c, &mut rest).ok_or_else(|| invalid(&key))?);
    }
    while rest.next_if(|c| is_blank(*c)).is_some() {}
    if rest.next_if(|c| matches!(c, '=' | ':')).is_some() {
        while rest.next_if(|c| is_blank(*c)).is_some() {}
    }
    let mut value = String::new();
    while let Some(c) = rest.next() {
        value.push(unescaped(c, &mut rest).ok_or_else(|| invalid(&key))?);
    }
    Ok(Property { key: trimmed(&key).to_owned(), value, line })
}

/// Java also trims control characters, such as the end-of-file mark that some editors append.
pub(in crate::config) fn trimmed(text: &str) -> &str {
    text.trim_matches(|c: char| c <= ' ' || c.is_whitespace())
}

/// The character that `first`, and what follows it if it is a backslash, stand for.
fn unescaped(first: char, rest: &mut Peekable<Chars<'_>>) -> Option<char> {
    if first != '\\' {
        return Some(first);
    }
    Some(match rest.next() {
        Some('t') => '\t',
        Some('n') => '\n',
        Some('r') => '\r',
        Some('f') => '\x0c',
        Some('u') => {
            let mut units = vec![code_unit(rest)?];
            // A character outside of the basic plane is written as a surrogate pair.
            if (0xd800..0xdc00).contains(&units[0]) && rest.next()? == '\\' && rest.next()? == 'u' {
                units.push(code_unit(rest)?);
            }
            char::decode_utf16(units).next()?.ok()?
        }
        Some(other) => other,
        // At the end of the file.
        None => '\\',
    })
}

fn code_unit(digits: &mut Peekable<Chars<'_>>) -> Option<u16> {
    (0..4).try_fold(0, |unit, _| Some(unit * 16 + digits.next()?.to_digit(16)? as u16))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[track_caller]
    fn check(text: &str, expected: &[(&str, &str, usize)]) {
        let properties = parse(&decode(text.as_bytes()).unwrap()).unwrap();

        let got: Vec<_> = properties.iter().map(|p| (p.key.as_str(), p.value.as_str(), p.line)).collect();
        assert_eq!(got, expected, "{text:?}");
    }

    #[test]
    fn key_and_value_are_separated_by_equals_colon_or_whitespace() {
        check("tickTime=2000", &[("tickTime", "2000", 1)]);
        check("a = b\na:b\na b\n a\t=\tb \n", &[("a", "b", 1), ("a", "b", 2), ("a", "b", 3), ("a", "b", 4)]);
        check("server.1=h:2888:3888;2181", &[("server.1", "h:2888:3888;2181", 1)]);
        check("empty=\nalone", &[("empty", "", 1), ("alone", "", 2)]);
        check("a==b", &[("a", "=b", 1)]);
    }

    #[test]
    fn comments_and_blank_lines_are_skipped() {
        check("# a=1\n  ! b=2\n\n \t\nc=3 # not a comment\n", &[("c", "3 # not a comment", 5)]);
        check("", &[]);
    }

    #[test]
    fn a_backslash_at_the_end_continues_a_line_unless_it_is_escaped() {
        check("a=1,\\\n   2,\\\n3\nb=4", &[("a", "1,2,3", 1), ("b", "4", 4)]);
        check("a=x\\\\\nb=4", &[("a", "x\\", 1), ("b", "4", 2)]);
        check("a=1\\\n# goes on\nb=2", &[("a", "1# goes on", 1), ("b", "2", 3)]);
        check("a=1\\", &[("a", "1", 1)]);
    }

    #[test]
    fn lines_end_with_lf_cr_or_crlf() {
        check("a=1\r\nb=2\rc=3\n", &[("a", "1", 1), ("b", "2", 2), ("c", "3", 3)]);
    }

    #[test]
    fn escape_sequences_are_decoded_or_rejected() {
        check(r"dir=C\:\\data\tx\u00e9", &[("dir", "C:\\data\tx\u{e9}", 1)]);
        check(r"a=\ud83d\ude00", &[("a", "\u{1f600}", 1)]);
        check(r"a\ b\=c=d", &[("a b=c", "d", 1)]);
        for text in ["a=\\u12", "a=\\u12g4", "a=\\ud800"] {
            assert_eq!(parse(&format!("\n{text}")), Err(BadEscape { key: "a".into(), line: 2 }), "{text}");
        }
    }

    #[test]
    fn byte_order_mark_and_ctrl_z_are_stripped() {
        check("\u{feff}tickTime=2000", &[("tickTime", "2000", 1)]);
        check("tickTime=2000\u{1a}", &[("tickTime", "2000", 1)]);
    }

    #[test]
    fn invalid_bytes_in_a_key_or_value_are_an_error_with_the_line() {
        for bytes in [&b"# \xe9\ndataDir=/donn\xe9es"[..], b"a=1\rcl\xe9=1", b"a=1\nb=2\\\n# \xe9"] {
            assert_eq!(decode(bytes), Err(Undecodable { line: 2 }), "{bytes:?}");
        }
    }

    #[test]
    fn invalid_bytes_in_a_comment_do_not_affect_the_values() {
        let bytes = [b"# ge\xe4ndert\n  ! caf\xe9\n", "a=欢迎\nb=\\ufffd".as_bytes()].concat();

        let properties = parse(&decode(&bytes).unwrap()).unwrap();

        let values: Vec<_> = properties.iter().map(|property| property.value.as_str()).collect();
        assert_eq!(values, ["欢迎", "\u{fffd}"]);
    }

    #[test]
    fn a_replacement_character_in_a_valid_file_is_a_value() {
        check("a=\u{fffd}", &[("a", "\u{fffd}", 1)]);
    }
}
