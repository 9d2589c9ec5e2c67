//! Checks that the generated parts of `docs/reference` match the command-line definitions.
//!
//! After changing a command or a flag, run `QUORATE_GENERATE=1 cargo test --workspace --lib reference::`.

use std::{env, fmt::Write as _, fs, path::Path};

use clap::{Arg, Command, CommandFactory as _};

use crate::{Cli, exit, server_settings::Layer};

/// The help heading of the options that all client commands share.
const SHARED: &str = "Ensemble";

#[test]
fn the_command_line_page_is_current() {
    let cli = cli();
    let shared = options(cli.find_subcommand("get").unwrap()).filter(|arg| arg.get_help_heading() == Some(SHARED));
    let (_, codes) = exit::HELP.split_once("Exit codes:\n").unwrap();
    let mut commands = String::new();
    subcommands(&cli).for_each(|command| describe(command, &mut commands));

    check("command-line.md", "connection options", &table(shared));
    check("command-line.md", "exit codes", &format!("```text\n{codes}\n```\n"));
    check("command-line.md", "commands", &commands);
}

#[test]
fn the_configuration_page_is_current() {
    let cli = cli();
    let keys = Layer::keys();
    let serve = cli.find_subcommand("serve").unwrap();
    let mut headings = Vec::new();
    for heading in options(serve).map(Arg::get_help_heading) {
        if !headings.contains(&heading) {
            headings.push(heading);
        }
    }
    let mut text = String::new();
    for heading in headings {
        writeln!(text, "### {} settings\n", heading.unwrap_or("General")).unwrap();
        text.push_str("| Flag | Environment variable | File key | Description |\n|---|---|---|---|\n");
        for arg in options(serve).filter(|arg| arg.get_help_heading() == heading) {
            let key = keys.iter().find(|key| arg.get_id() == key.as_str()).map(|key| format!("`{key}`"));
            let variable = variable(arg).unwrap_or_default();
            let key = key.unwrap_or_default();
            writeln!(text, "| {} | {variable} | {key} | {} |", name(arg), description(arg)).unwrap();
        }
        text.push('\n');
    }

    check("configuration.md", "settings", &text);
}

/// Compares the marked `part` of a page with `expected`, or rewrites it if `QUORATE_GENERATE` is set.
fn check(page: &str, part: &str, expected: &str) {
    let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("../../docs/reference").join(page);
    let begin = format!("<!-- generated: {part} -->\n");
    let end = "<!-- end of generated text -->";
    let text = fs::read_to_string(&path).unwrap();
    let (before, rest) = text.split_once(&begin).expect("the page marks where the part begins");
    let (_, after) = rest.split_once(end).expect("the page marks where the part ends");
    let current = format!("{before}{begin}\n{}\n\n{end}{after}", expected.trim_end());
    if env::var_os("QUORATE_GENERATE").is_some() {
        return fs::write(path, current).unwrap();
    }
    assert!(text == current, "{page} is stale: run QUORATE_GENERATE=1 cargo test --workspace --lib reference::");
}

fn cli() -> Command {
    let mut cli = Cli::command().disable_help_subcommand(true);
    cli.build();
    cli
}

fn subcommands(command: &Command) -> impl Iterator<Item = &Command> {
    command.get_subcommands().filter(|command| !command.is_hide_set())
}

fn options(command: &Command) -> impl Iterator<Item = &Arg> {
    command.get_arguments().filter(|arg| !arg.is_hide_set() && arg.get_id() != "help")
}

/// Appends a section for `command` and one for each of its subcommands.
fn describe(command: &Command, text: &mut String) {
    if !command.is_subcommand_required_set() {
        let about = command.get_long_about().or(command.get_about()).unwrap().to_string();
        let about: Vec<_> = about.split("\n\n").map(sentence).collect();
        let usage = command.clone().render_usage().to_string();
        let usage = usage.lines().next().unwrap().trim_start_matches("Usage: ");
        let title = command.get_bin_name().unwrap();
        writeln!(text, "### {title}\n\n```text\n{usage}\n```\n\n{}\n", about.join("\n\n")).unwrap();
        let (shared, own): (Vec<_>, Vec<_>) = options(command).partition(|arg| arg.get_help_heading() == Some(SHARED));
        if command.get_name() == "serve" {
            text.push_str("The options are listed in [Configuration](configuration.md#settings).\n\n");
        } else if !own.is_empty() {
            writeln!(text, "{}", table(own.into_iter())).unwrap();
        }
        if !shared.is_empty() {
            let has_namespace = shared.iter().any(|arg| arg.get_id() == "namespace");
            let exception = if has_namespace { "" } else { " except `--namespace`" };
            writeln!(text, "Accepts the [connection options](#connection-options){exception}.\n").unwrap();
        }
    }
    subcommands(command).for_each(|command| describe(command, text));
}

fn table<'a>(args: impl Iterator<Item = &'a Arg>) -> String {
    let mut text = "| Argument | Description |\n|---|---|\n".to_owned();
    for arg in args {
        let variable = variable(arg).map(|variable| format!(" Environment: {variable}.")).unwrap_or_default();
        writeln!(text, "| {} | {}{variable} |", name(arg), description(arg)).unwrap();
    }
    text
}

fn name(arg: &Arg) -> String {
    let short = arg.get_short().map(|short| format!("`-{short}`, ")).unwrap_or_default();
    format!("{short}`{arg}`")
}

fn variable(arg: &Arg) -> Option<String> {
    arg.get_env().map(|name| format!("`{}`", name.display()))
}

fn description(arg: &Arg) -> String {
    let help = arg.get_long_help().or(arg.get_help()).unwrap_or_else(|| panic!("{arg} has no help text")).to_string();
    // Settings state their defaults in the help text, because a clap default would override the configuration file.
    let mut text = match help.strip_suffix(']').and_then(|help| help.rsplit_once(" [default: ")) {
        Some((help, default)) => format!("{} Default: {}", sentence(help), sentence(default)),
        None => sentence(&help),
    };
    if arg.get_action().takes_values() {
        let values = arg.get_possible_values().into_iter().filter(|value| !value.is_hide_set());
        let values = values.map(|value| match value.get_help() {
            Some(help) => format!("`{}` ({help})", value.get_name()),
            None => format!("`{}`", value.get_name()),
        });
        let values = values.collect::<Vec<_>>().join(", ");
        if !values.is_empty() && !arg.is_require_equals_set() {
            write!(text, " Values: {values}.").unwrap();
        }
        if let ([default], false) = (arg.get_default_values(), arg.is_hide_default_value_set()) {
            write!(text, " Default: `{}`.", default.display()).unwrap();
        }
    }
    text.replace('|', "\\|")
}

/// Help text as one line of Markdown that ends with a period.
fn sentence(help: &str) -> String {
    let help = help.split_whitespace().collect::<Vec<_>>().join(" ");
    let escape = |(nth, part): (usize, &str)| match nth % 2 {
        0 => part.replace('<', "\\<").replace('*', "\\*"),
        _ => part.to_owned(),
    };
    let text = help.split('`').enumerate().map(escape).collect::<Vec<_>>().join("`");
    if text.ends_with('.') { text } else { text + "." }
}
