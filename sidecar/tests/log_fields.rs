//! Checks that no log line has duplicate field names. Event fields share a JSON object with the built-in ones, as in
//! `{"timestamp":..,"level":..,"message":..,"target":..,"span":..}`, and most JSON parsers keep only one duplicate.
//! The check reads the sources, so it also covers lines that no test logs.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The built-in fields of a log line.
const OF_A_LINE: [&str; 5] = ["timestamp", "level", "target", "span", "spans"];
/// The built-in fields of a span.
const OF_A_SPAN: [&str; 1] = ["name"];
const MACROS: [&str; 6] = ["trace", "debug", "info", "warn", "error", "event"];

#[test]
fn log_statements_have_no_duplicate_fields() {
    let workspace = Path::new(env!("CARGO_MANIFEST_DIR")).parent().unwrap();
    let mut seen = 0;
    let mut wrong = Vec::new();
    for folder in ["sidecar/src", "sidecar/cli/src", "sdk/src", "recipes/src", "recipes/starter/src"] {
        for file in sources(workspace.join(folder)) {
            let text = fs::read_to_string(&file).unwrap();
            for statement in statements(&text) {
                seen += 1;
                wrong.extend(twice(&statement).map(|field| format!("{}: {field} in {statement:?}", file.display())));
            }
        }
    }
    assert!(seen > 100, "only {seen} statements were found");
    assert!(wrong.is_empty(), "duplicate log fields:\n{}", wrong.join("\n"));
}

#[test]
fn check_detects_duplicate_fields() {
    for (text, expected) in [
        (r#"info!(%target, "hand over");"#, Some("target")),
        (r#"tracing::info!(target: "quorate", %peer, "a, target");"#, None),
        (r#"warn!(%session, message, "broken");"#, Some("message")),
        (r#"error!(message = refused.message, "no");"#, Some("message")),
        (r#"error!(message = "no", code = f(a, level));"#, None),
        (r#"warn!(a = b == c, ?a);"#, Some("a")),
        (r#"info_span!("apply", name = 1)"#, Some("name")),
        (r#"info_span!("apply", index)"#, None),
        (r#"info!("{}", level);"#, None),
        (r#"// info!(%target, "a comment");"#, None),
    ] {
        let found: Vec<_> = statements(text).iter().filter_map(twice).collect();
        assert_eq!(found.first().map(String::as_str), expected, "{text}");
    }
}

/// The arguments of a macro call that logs an event or creates a span.
#[derive(Debug)]
struct Statement {
    is_span: bool,
    arguments: Vec<String>,
}

/// Returns the first duplicate field of the log line or span.
fn twice(statement: &Statement) -> Option<String> {
    let is_setting =
        |argument: &&String| ["target:", "parent:", "name:"].iter().any(|setting| argument.starts_with(setting));
    let mut arguments = statement.arguments.iter().skip_while(is_setting).peekable();
    let mut taken: Vec<String> = Vec::new();
    if statement.is_span {
        taken.extend(OF_A_SPAN.map(Into::into));
        arguments.next();
    } else {
        taken.extend(OF_A_LINE.map(Into::into));
        if statement.arguments.iter().any(|argument| argument.starts_with('"')) {
            taken.push("message".into());
        }
    }
    // The arguments after the message are format arguments, not fields.
    for argument in arguments.take_while(|argument| !argument.starts_with('"')) {
        let field = argument.split_once('=').map_or(argument.as_str(), |(name, _)| name);
        let field = field.trim().trim_start_matches(['%', '?']).to_owned();
        if taken.contains(&field) {
            return Some(field);
        }
        taken.push(field);
    }
    None
}

fn statements(text: &str) -> Vec<Statement> {
    let text: String =
        text.lines().filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| [line, "\n"]).collect();
    let calls = text.match_indices("!(").filter_map(|(at, _)| {
        let name = text[..at].rsplit(|c: char| !c.is_alphanumeric() && c != '_').next()?;
        let is_span = name == "span" || name.ends_with("_span");
        let is_ours = MACROS.contains(&name) || is_span;
        is_ours.then(|| Statement { is_span, arguments: arguments(&text[at + 2..]) })
    });
    calls.collect()
}

/// Splits macro arguments at commas, up to the closing bracket. Ignores commas in strings and nested brackets.
fn arguments(text: &str) -> Vec<String> {
    let mut arguments = vec![String::new()];
    let mut depth = 0;
    let mut in_text = false;
    let mut escaped = false;
    for c in text.chars() {
        match c {
            _ if escaped => escaped = false,
            '\\' if in_text => escaped = true,
            '"' => in_text = !in_text,
            _ if in_text => {}
            '(' | '[' | '{' => depth += 1,
            ')' | ']' | '}' if depth == 0 => break,
            ')' | ']' | '}' => depth -= 1,
            ',' if depth == 0 => {
                arguments.push(String::new());
                continue;
            }
            _ => {}
        }
        arguments.last_mut().expect("the list is never empty").push(c);
    }
    arguments.into_iter().map(|argument| argument.trim().to_owned()).filter(|argument| !argument.is_empty()).collect()
}

fn sources(folder: PathBuf) -> Vec<PathBuf> {
    let entries = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    entries
        .flat_map(|path| match path.is_dir() {
            true => sources(path),
            false => vec![path],
        })
        .filter(|path| path.extension().is_some_and(|extension| extension == "rs"))
        .collect()
}
