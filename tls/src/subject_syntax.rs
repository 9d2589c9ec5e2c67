//! Converts a subject as OpenSSL or keytool prints it to the form in which Quorate compares subjects.
//!
//! The order of components is part of a name. RFC 2253, Java and Quorate print the last component first; OpenSSL prints the
//! first one first. The punctuation usually shows which order a text uses.

use crate::subject::{KEYWORDS, escaped};

/// Attributes without an RFC 2253 keyword that have a fixed string type: aliases, OID and tag. Java prints them in hex.
const ENCODED: [(&[&str], &str, u8); 2] =
    [(&["EMAILADDRESS", "EMAIL", "E"], "1.2.840.113549.1.9.1", 0x16), (&["SERIALNUMBER"], "2.5.4.5", 0x13)];

/// Why a text cannot be converted to a subject.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum SubjectError {
    /// The text is not a list of `ATTRIBUTE=value` components.
    #[error("expected a subject such as CN=web,O=Acme; copy it from `quorate tls show CERTIFICATE`")]
    Malformed,
    /// The attribute has no keyword in RFC 2253, so it must be written as an OID with a hex value.
    #[error(
        "the attribute {0} must be written as an OID with a hex value; copy the subject from \
         `quorate tls show CERTIFICATE`"
    )]
    Attribute(String),
    /// The text has spaces after its commas only. keytool and OpenSSL 3.2 both print that form, in opposite orders.
    #[error(
        "the order of its components is ambiguous; write x509:{as_written} if keytool printed it, or x509:{reversed} \
         if OpenSSL did (`quorate tls show CERTIFICATE` prints the exact subject)"
    )]
    Ambiguous {
        /// The subject if the text is in RFC 2253 order.
        as_written: String,
        /// The subject if the text is in OpenSSL's order.
        reversed: String,
    },
}

/// Converts a subject to the form of [`Certificate::subject`](crate::Certificate::subject). That form is returned unchanged.
///
/// ```
/// for text in ["CN=ann,O=Acme", "O = Acme, CN = ann", "/O=Acme/CN=ann", "subject=O=Acme, CN=ann"] {
///     assert_eq!(quorate_tls::normalize_subject(text).unwrap(), "CN=ann,O=Acme");
/// }
/// ```
///
/// # Errors
/// The text is not a subject, or could denote two different subjects.
pub fn normalize_subject(text: &str) -> Result<String, SubjectError> {
    let text = text.trim_start();
    let after = |prefixes: &[&str]| prefixes.iter().find_map(|prefix| text.strip_prefix(*prefix));
    let of_openssl = after(&["subject=", "Subject:"]);
    let of_keytool = after(&["Owner:"]);
    let text = of_openssl.or(of_keytool).unwrap_or(text).trim_start();
    let (separator, mut rest) = text.strip_prefix('/').map_or((',', text), |rest| ('/', rest));

    let mut components = vec![String::new()];
    let mut has_spaced_equals = false;
    let mut has_spaced_comma = false;
    loop {
        let (key, after_key) = split_key(rest).ok_or(SubjectError::Malformed)?;
        has_spaced_equals |= key.ends_with(' ');
        let (value, after_value) = split_value(after_key.trim_start_matches(' '), separator)?;
        let component = components.last_mut().expect("the list starts with one component");
        *component += &attribute(key.trim(), value)?;
        match after_value.chars().next() {
            None => break,
            Some('+') => component.push('+'),
            Some(_) => {
                has_spaced_comma |= after_value.starts_with(", ");
                components.push(String::new());
            }
        }
        rest = &after_value[1..];
    }

    let as_written = components.join(",");
    components.reverse();
    let reversed = components.join(",");
    if separator == '/' || has_spaced_equals || (has_spaced_comma && of_openssl.is_some()) {
        Ok(reversed)
    } else if has_spaced_comma && of_keytool.is_none() && as_written != reversed {
        Err(SubjectError::Ambiguous { as_written, reversed })
    } else {
        Ok(as_written)
    }
}

enum Value<'a> {
    Text(String),
    Hex(&'a str),
}

fn split_key(text: &str) -> Option<(&str, &str)> {
    let is_key = |key: &str| !key.is_empty() && key.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'.');
    text.split_once('=').filter(|(key, _)| is_key(key.trim()))
}

/// Reads a value. The rest is empty or starts with the separator or `+`.
fn split_value(text: &str, separator: char) -> Result<(Value<'_>, &str), SubjectError> {
    if let Some(hex) = text.strip_prefix('#') {
        let (hex, rest) = hex.split_at(hex.find([separator, '+']).unwrap_or(hex.len()));
        if hex.len() >= 4 && hex.trim_end().bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Ok((Value::Hex(hex.trim_end()), rest));
        }
    }
    let mut bytes = Vec::new();
    // `length` excludes trailing spaces that are neither escaped nor quoted.
    let mut length = 0;
    let mut is_quoted = false;
    let mut rest = text;
    while let Some(letter) = rest.chars().next() {
        let mut after = &rest[letter.len_utf8()..];
        match letter {
            '"' if separator == ',' => is_quoted = !is_quoted,
            '\\' => {
                let digits = after.strip_prefix('x').unwrap_or(after);
                let pair = digits.get(..2).filter(|pair| pair.bytes().all(|byte| byte.is_ascii_hexdigit()));
                if let Some(byte) = pair.and_then(|pair| u8::from_str_radix(pair, 16).ok()) {
                    bytes.push(byte);
                    after = &digits[2..];
                } else {
                    let width = after.chars().next().ok_or(SubjectError::Malformed)?.len_utf8();
                    bytes.extend_from_slice(&after.as_bytes()[..width]);
                    after = &after[width..];
                }
            }
            ',' if !is_quoted && separator == ',' => break,
            _ if !is_quoted && (letter == separator || letter == '+') && split_key(after).is_some() => break,
            _ => bytes.extend_from_slice(&rest.as_bytes()[..letter.len_utf8()]),
        }
        if letter != ' ' {
            length = bytes.len();
        }
        rest = after;
    }
    bytes.truncate(length);
    let value = String::from_utf8(bytes).ok().filter(|_| !is_quoted).ok_or(SubjectError::Malformed)?;
    Ok((Value::Text(value), rest))
}

fn attribute(key: &str, value: Value<'_>) -> Result<String, SubjectError> {
    let upper = key.to_ascii_uppercase();
    let name = upper.strip_prefix("OID.").unwrap_or(&upper);
    let keyword = KEYWORDS.iter().find(|(oid, keyword)| name == *oid || name == *keyword).map(|(_, keyword)| *keyword);
    let encoded = ENCODED.iter().find(|(aliases, oid, _)| name == *oid || aliases.contains(&name));
    match (value, keyword, encoded) {
        (Value::Text(text), Some(keyword), _) => Ok(format!("{keyword}={}", escaped(&text))),
        (Value::Text(text), _, Some((_, oid, tag))) if text.len() < 0x80 => {
            let hex: String = text.bytes().map(|byte| format!("{byte:02x}")).collect();
            Ok(format!("{oid}=#{tag:02x}{:02x}{hex}", text.len()))
        }
        (Value::Hex(hex), ..) if keyword.is_some() || name.starts_with(|first: char| first.is_ascii_digit()) => {
            Ok(format!("{}=#{}", keyword.unwrap_or(name), hex.to_ascii_lowercase()))
        }
        _ => Err(SubjectError::Attribute(key.into())),
    }
}
