//! Checks that no published crate branches on the text of an error, because a reworded message would silently change
//! its behavior.
//!
//! The check knows names, not types, and relies on rustfmt's layout. It reports a search, or a comparison as text, of an
//! expression that names an error. It also follows `let text = error.to_string()`, and reports every search in a
//! function with a name such as `is_dns_error` or `error_kind`. It cannot see:
//!
//! - text under another name, such as a parameter `text` or a field `path`;
//! - a comparison with a constant or a variable, unless the left side is visibly text, as with `.to_string()`;
//! - a test for empty text, `replace`, a regular expression, or a string inside a pattern such as `Some("closed")`.

use std::{collections::BTreeSet, fs, path::Path};

use super::{lines_of, workspace_members};

struct Exception {
    file: &'static str,
    /// Each is a part of one reported line.
    code: &'static [&'static str],
    reason: &'static str,
}

const REWORDS_SERDE: &str = "Serde's errors have no kind, and only our message depends on them";
const EXCEPTIONS: &[Exception] = &[
    Exception {
        file: "common/src/lib.rs",
        code: &["text.contains(&source)"],
        reason: "omits a source that the message already quotes, whatever its wording",
    },
    Exception {
        file: "recipes/src/config/files/yaml.rs",
        code: &["error.info().ends_with(", "error.info().split("],
        reason: "the YAML parser's errors have no kind, and only our message depends on them",
    },
    Exception {
        file: "recipes/src/discovery/registration/task/mod.rs",
        code: &["reported.to_string() == message"],
        reason: "reports a repeated error once, whatever its wording",
    },
    Exception {
        file: "recipes/starter/src/calls/tls.rs",
        code: &["scheme is not http"],
        reason: "hyper's error has a private type and lacks the URL of a redirect, and only a hint depends on it",
    },
    Exception {
        file: "recipes/starter/src/middleware/rejection.rs",
        code: &["REJECTIONS.iter()"],
        reason: "axum's rejections reach a middleware only as text, and rewriting them is released behavior",
    },
    Exception {
        file: "recipes/starter/src/starter.rs",
        code: &["CryptoProvider {"],
        reason: "a panic has only a message, and only a hint depends on it",
    },
    Exception {
        file: "sidecar/cli/src/lib.rs",
        code: &[" is not in ", "match (cause.as_str(), range)"],
        reason: "clap's errors for ranges and booleans are strings, and only a hint depends on them",
    },
    Exception {
        file: "sidecar/cli/src/server_settings/file.rs",
        code: &[", expected ", "wanted string or table"],
        reason: REWORDS_SERDE,
    },
    Exception { file: "sidecar/gateway/src/error.rs", code: &[", expected "], reason: REWORDS_SERDE },
    Exception {
        file: "sidecar/gateway/src/extract.rs",
        code: &["reason.split_once(", "reason.starts_with(", "reason.strip_prefix("],
        reason: "Serde names the invalid field only in its message",
    },
    Exception {
        file: "sidecar/gateway/src/registrar/file.rs",
        code: &[" field `", ", expected "],
        reason: REWORDS_SERDE,
    },
    Exception {
        file: "sidecar/src/session/auth/jwt.rs",
        code: &["message.split_once('.')"],
        reason: "this message is the signed part of a JWT, not an error",
    },
];

/// A name refers to an error if one of these is a word of it.
const ERROR_WORDS: &[&str] =
    &["cause", "e", "err", "error", "failure", "message", "msg", "reason", "rejection", "trouble", "warning"];
const SEARCHES: &[&str] = &[
    "contains",
    "starts_with",
    "ends_with",
    "strip_prefix",
    "strip_suffix",
    "split_once",
    "rsplit_once",
    "eq_ignore_ascii_case",
];
/// Other types have these methods too, so they count only with a string literal.
const LITERAL_SEARCHES: &[&str] = &["find", "rfind", "split", "rsplit", "matches", "eq"];
const CONVERSIONS: &[&str] = &["to_string", "message", "as_str", "error_chain", "format"];

#[test]
fn product_code_does_not_branch_on_error_text() {
    let wrong = violations(product_branches(), EXCEPTIONS);

    assert!(wrong.is_empty(), "match a type or a code, or update EXCEPTIONS in {}:\n{}", file!(), wrong.join("\n"));
}

#[test]
fn exception_covers_exactly_one_line_of_its_file() {
    let exceptions = [Exception { file: "a.rs", code: &["contains"], reason: "a sample" }];
    let count = |files: &[&str]| {
        let found = files.iter().map(|file| ((*file).to_owned(), "error.contains(x)".to_owned()));
        violations(found.collect(), &exceptions).len()
    };

    assert_eq!(count(&["a.rs"]), 0);
    assert_eq!(count(&[]), 1);
    assert_eq!(count(&["a.rs", "a.rs"]), 1);
    assert_eq!(count(&["b.rs"]), 2);
}

#[test]
fn branches_on_error_text_are_found() {
    for code in [
        r#"(Err(error), Some(name)) if quorate_common::error_chain(&error).contains("dns error") => {"#,
        r#"if quorate_common::error_chain(&error).contains("scheme is not http") {"#,
        "&& errors.is_some_and(|(own, cause)| own.contains(cause))",
        "warnings.iter().filter(|warning| !troubles().any(|trouble| warning.starts_with(trouble)))",
        "fn is_rejection(body: &[u8]) -> bool {\nREJECTIONS.iter().any(|text| body.starts_with(text.as_bytes()))",
        r#"None if message == "wanted string or table" => {"#,
        r#"if format!("{error:?}").contains("Timeout") {"#,
        r#"matches!(status.message(), "closed" | "reset")"#,
        "if status.message() != CLOSED {",
        r#"if status.to_string().contains("EOF") {"#,
        "source.to_string().ends_with(CLOSED)",
        "message.contains(\n    \"closed\",\n)",
        "match e.to_string().as_str() {",
        "match reason {\n    \"closed\" => retry(),",
        "self.last_error\n    .to_string()\n    .ends_with(CLOSED)",
        "let text = error.to_string();\nif text.contains(CLOSED) {",
        r#"if quote == '"' && message.contains(CLOSED) {"#,
        "#[cfg(test)]\nmod tests {\n    fn t() {}\n}\nmessage.contains(CLOSED)",
        "#[cfg(test)]\nmod tests;\nmessage.contains(CLOSED)",
    ] {
        assert_eq!(branches(code.lines()).len(), 1, "{code}");
    }
}

#[test]
fn typed_checks_other_text_and_tests_are_accepted() {
    for code in [
        "if refused.reason == Refusal::NoAuth {",
        "if gone.contains(&error.kind()) {",
        "match error {\n    Error::Busy => \"busy\",",
        r#"if error.code() != "forbidden" {"#,
        r#"Err(error) if address.host() == "::" => {"#,
        "if warnings.contains(warning) {",
        "io::Error::other(status.message())",
        r#"name.strip_prefix("an \" error").ok_or(Error::Invalid)"#,
        "path.starts_with(ROOT) // not an error",
        "let text = error.to_string();\nfn other(text: &str) {\ntext.contains(ROOT)",
        "#[cfg(test)]\nmod tests {\n    fn t() {\n    }\n\n    message.contains(CLOSED)\n}",
    ] {
        assert!(branches(code.lines()).is_empty(), "{code}");
    }
}

/// Describes the stale exceptions, and the branches that no exception covers.
fn violations(mut found: Vec<(String, String)>, exceptions: &[Exception]) -> Vec<String> {
    let mut wrong = Vec::new();
    for Exception { file, code, reason } in exceptions {
        for part in *code {
            match found.iter().position(|(path, line)| Path::new(path) == Path::new(file) && line.contains(part)) {
                Some(index) => _ = found.remove(index),
                None => wrong.push(format!("{file}: stale exception for `{part}` ({reason})")),
            }
        }
    }
    wrong.extend(found.iter().map(|(file, line)| format!("{file}: branches on an error's text: {line}")));
    wrong
}

/// The file and the code of each branch in the published crates.
fn product_branches() -> Vec<(String, String)> {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut found = Vec::new();
    for member in workspace_members().map(|member| root.join(member)) {
        if fs::read_to_string(member.join("Cargo.toml")).expect("a manifest").contains("\npublish = false") {
            continue;
        }
        for lines in lines_of(&member.join("src")).chunk_by(|a, b| a.0 == b.0) {
            let file = lines[0].0.strip_prefix(&root).expect("it is below the root");
            if file.with_extension("").iter().all(|part| part != "tests") {
                let in_file = branches(lines.iter().map(|(_, _, line)| line.as_str()));
                found.extend(in_file.into_iter().map(|line| (file.display().to_string(), line)));
            }
        }
    }
    found
}

fn branches<'a>(lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let lines = logical_lines(lines);
    let mut found = Vec::new();
    let mut function = Function::default();
    for line in &lines {
        let tokens = tokens(line);
        let mut is_branch = false;
        for at in 0..tokens.len() {
            is_branch |= function.visit(&tokens, at);
        }
        if is_branch {
            found.push(line.clone());
        }
    }
    found
}

/// What is known about the function that is being read.
#[derive(Default)]
struct Function<'a> {
    classifies_error: bool,
    /// The variables that hold an error's text.
    texts: BTreeSet<&'a str>,
}

impl<'a> Function<'a> {
    /// Returns whether a branch on an error's text is at this token.
    fn visit(&mut self, tokens: &[&'a str], at: usize) -> bool {
        let left = || last_operand(&tokens[..at]);
        match &tokens[at..] {
            ["fn", name, ..] => {
                *self = Self {
                    classifies_error: names_error(name) && (name.starts_with("is_") || name.starts_with("error_")),
                    ..Self::default()
                };
                false
            }
            ["let", name, "=", value @ .., ";"] | ["let", "mut", name, "=", value @ .., ";"] => {
                if is_text(value) && self.has_error(value) {
                    self.texts.insert(name);
                }
                false
            }
            [".", method, "(", argument, ..] if SEARCHES.contains(method) => {
                let is_collection = left().last().is_some_and(|name| name.ends_with('s'));
                !is_collection && (self.classifies_error || self.has_error(left()) || self.has_error(&[argument]))
            }
            [".", method, "(", argument, ..] => {
                is_literal(argument) && LITERAL_SEARCHES.contains(method) && self.has_error(left())
            }
            ["=" | "!", "=", "Some", "(", right, ..] | ["=" | "!", "=", right, ..] => {
                (is_text(left()) || is_literal(right)) && (self.has_error(left()) || self.has_error(&[right]))
            }
            ["match", rest @ ..] | ["matches", "!", "(", rest @ ..] => {
                let end = rest.iter().position(|token| ["{", ",", "|"].contains(token)).unwrap_or(rest.len());
                let has_literal_pattern = rest.get(end + 1).is_some_and(|token| is_literal(token));
                (has_literal_pattern || is_text(&rest[..end])) && self.has_error(&rest[..end])
            }
            _ => false,
        }
    }

    /// An error's `code()` is a stable identifier, even if it is a string. The names `source` and `status` have other
    /// meanings too, so they count only with `to_string`.
    fn has_error(&self, expression: &[&str]) -> bool {
        let is_error = |name: &str| names_error(name) || self.texts.contains(name);
        let placeholders = expression
            .iter()
            .flat_map(|token| token.split('{').skip(1))
            .filter_map(|rest| rest.split([':', '}']).next());
        let names = expression.iter().copied().filter(|token| !is_literal(token));
        let is_displayed = expression.windows(3).any(|call| matches!(call, ["source" | "status", ".", "to_string"]));
        is_displayed || (!expression.ends_with(&["code", "(", ")"]) && names.chain(placeholders).any(is_error))
    }
}

/// The lines outside test modules. A method chain is one line, as is a `match` or a call that starts with a string.
fn logical_lines<'a>(mut lines: impl Iterator<Item = &'a str>) -> Vec<String> {
    let mut joined: Vec<String> = Vec::new();
    while let Some(line) = lines.next() {
        if line.ends_with("mod tests {") {
            lines.find(|line| *line == "}");
            continue;
        }
        let line = line.trim();
        match joined.last_mut() {
            Some(last) if line.starts_with('.') || (line.starts_with('"') && last.ends_with(['{', '('])) => {
                last.push_str(line)
            }
            _ => joined.push(line.to_owned()),
        }
    }
    joined
}

/// Splits a line into names, string literals and single signs, up to a comment.
fn tokens(line: &str) -> Vec<&str> {
    let bytes = line.as_bytes();
    let mut tokens = Vec::new();
    let mut end = 0;
    while end < bytes.len() {
        let start = end;
        end += 1;
        match bytes[start..] {
            [b' ', ..] => continue,
            [b'/', b'/', ..] => break,
            [b'\'', _, b'\'', ..] => end += 2,
            [b'"', ..] => {
                while end < bytes.len() && bytes[end] != b'"' {
                    end += if bytes[end] == b'\\' { 2 } else { 1 };
                }
                end = bytes.len().min(end + 1);
            }
            _ => {
                while end < bytes.len() && is_in_name(bytes[start]) && is_in_name(bytes[end]) {
                    end += 1;
                }
            }
        }
        tokens.push(&line[start..end]);
    }
    tokens
}

/// The chain of fields and calls with which the tokens end.
fn last_operand<'a>(tokens: &'a [&'a str]) -> &'a [&'a str] {
    let mut depth = 0;
    let before = tokens.iter().rposition(|token| {
        depth += i32::from(*token == ")") - i32::from(*token == "(");
        let continues = is_in_name(token.as_bytes()[0]) || is_literal(token) || ["(", ".", "?", "!"].contains(token);
        depth < 0 || (depth == 0 && (*token == "if" || !continues))
    });
    &tokens[before.map_or(0, |at| at + 1)..]
}

fn is_in_name(byte: u8) -> bool {
    matches!(byte, b'a'..=b'z' | b'A'..=b'Z' | b'0'..=b'9' | b'_' | 0x80..)
}

fn is_literal(token: &str) -> bool {
    token.starts_with('"')
}

fn is_text(expression: &[&str]) -> bool {
    expression.windows(2).any(|pair| matches!(pair[1], "(" | "!") && CONVERSIONS.contains(&pair[0]))
}

fn names_error(name: &str) -> bool {
    name != "map_err" && name.split('_').any(|word| ERROR_WORDS.contains(&word))
}
