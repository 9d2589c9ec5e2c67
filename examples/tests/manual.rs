//! Checks the README and the manual against the repository: links, dependency lists, metric names and quoted messages.
//! Their Rust code blocks are compiled as doctests of `src/lib.rs`.

use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
};

use pulldown_cmark::{CodeBlockKind, Event, Options, Parser, Tag, TagEnd};
use toml::{Table, Value};

#[test]
fn relative_links_in_markdown_resolve() {
    let mut broken = Vec::new();
    for (file, text) in files("").into_iter().filter(|(file, _)| has_extension(file, "md")) {
        for link in Page::parse(&text).links.iter().filter(|link| !link.contains("://")) {
            let (path, anchor) = split_anchor(link);
            let target = if path.is_empty() { file.clone() } else { file.with_file_name(path) };
            if !exists(&target, anchor) {
                broken.push(format!("{}: {link}", file.display()));
            }
        }
    }
    assert!(broken.is_empty(), "broken links:\n{}", broken.join("\n"));
}

#[test]
fn pages_mentioned_in_code_and_messages_exist() {
    let mut mentions = 0;
    let mut broken = Vec::new();
    // Files under `released` record the output of earlier versions.
    for (file, text) in files("").into_iter().filter(|(file, _)| !file.iter().any(|part| part == "released")) {
        let text = text.replace("/usr/share/doc/quorate/", "docs/");
        let lines = text.lines().filter(|line| line.contains("docs/"));
        for word in lines.flat_map(|line| line.split(|c: char| !c.is_ascii_alphanumeric() && !"/._-#".contains(c))) {
            let word = word.trim_matches(['.', '/']);
            let (path, anchor) = split_anchor(word);
            if path.starts_with("docs/") && has_extension(Path::new(path), "md") {
                mentions += 1;
                if !exists(Path::new(path), anchor) {
                    broken.push(format!("{}: {word}", file.display()));
                }
            }
        }
    }
    assert!(mentions > 0 && broken.is_empty(), "missing pages:\n{}", broken.join("\n"));
}

#[test]
fn every_guide_and_concept_page_with_rust_code_is_a_doctest() {
    let doctests = read("examples/src/lib.rs");
    for (file, text) in [files("docs/concepts"), files("docs/guides")].concat() {
        let included = doctests.contains(&format!("../../{}", file.display()));
        assert!(included || Page::parse(&text).block("rust").is_none(), "add {file:?} to examples/src/lib.rs");
    }
}

#[test]
fn dependency_lists_cover_the_examples_that_they_belong_to() {
    let mut pages = files("docs/guides");
    // Guides for other languages have no Rust dependencies.
    pages.retain(|(_, text)| Page::parse(text).block("rust").is_some());
    pages.extend(["README.md", "docs/tutorial.md"].map(|file| (file.into(), read(file))));
    for (file, text) in pages {
        let page = Page::parse(&text);
        assert!(page.block("toml").is_some(), "{file:?} has no Cargo.toml lines");
        for (index, (_, list)) in page.blocks.iter().enumerate().filter(|(_, (_, code))| code.contains("dependencies]"))
        {
            // A list belongs to the next example, or else to the first. The tutorial's programs are not in the page.
            let example = page.blocks[index..].iter().chain(&page.blocks).find(|(info, _)| info.starts_with("rust"));
            // `.ci/slow existing-service` builds this example from its list, whose crates are not in the workspace.
            if file.ends_with("without-the-starter.md") && example.is_some_and(|(info, _)| info == "rust,ignore") {
                continue;
            }
            let services = || read("examples/shop/shop.rs") + &read("examples/shop/stock.rs");
            check_list(&file, &dependencies(list), &example.map_or_else(services, |(_, code)| code.clone()));
        }
    }
}

#[test]
fn the_fencing_page_shows_the_statements_that_its_example_runs() {
    let page = Page::parse(&read("docs/concepts/fencing.md"));
    let example = read("examples/fence_postgres.rs");
    for statement in page.block("sql").unwrap().lines().filter(|line| !line.starts_with("--")) {
        assert!(example.contains(&format!("{:?}", statement.trim_end_matches(';'))), "not in the example: {statement}");
    }
}

#[test]
fn the_advisories_in_the_reference_are_the_ignored_ones() {
    let ids = |config: &str| -> Vec<Value> {
        let config: Table = config.parse().unwrap();
        config["advisories"]["ignore"].as_array().unwrap().iter().map(|entry| entry["id"].clone()).collect()
    };
    let page = Page::parse(&read("docs/reference/rust-api.md"));

    assert_eq!(ids(page.block("toml").unwrap()), ids(&read("deny.toml")));
}

#[test]
fn the_client_metrics_in_the_reference_are_the_recorded_ones() {
    let code: String = sources(&["sdk/src", "recipes/src"]).split_whitespace().collect();
    let page = read("docs/reference/metrics.md");
    let (page, _) = page.split_once("## Client spans").unwrap();

    let calls = [".count(\"", ".gauge(\"", ".observe(\""].into_iter().flat_map(|call| code.split(call).skip(1));
    let names = calls.filter_map(|arguments| arguments.split('"').next());
    let recorded: BTreeSet<_> = names.filter(|name| name.starts_with("quorate.")).collect();
    let documented: BTreeSet<_> = page.split('`').filter(|span| span.starts_with("quorate.")).collect();

    assert!(!recorded.is_empty());
    assert_eq!(documented, recorded);
    for file in ["sdk/src/metrics.rs", "sdk/src/metrics/metadata.rs"] {
        let text = read(file);
        assert_eq!(recorded.iter().find(|name| !text.contains(**name)), None, "missing in {file}");
    }
}

#[test]
fn messages_quoted_for_troubleshooting_occur_in_the_code() {
    let code = sources(&[
        "sidecar/src",
        "sidecar/cli/src",
        "sidecar/gateway/src",
        "sidecar/reports/src",
        "sdk/src",
        "recipes/src",
        "recipes/starter/src",
        "tls/src",
    ]);
    let pages = read("docs/operations/troubleshooting.md") + &read("docs/reference/log-messages.md");

    // Messages are the code spans in the first column of a table. Metric names are checked elsewhere.
    let cells = pages.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    let spans = cells.flat_map(|cell| cell.split('`').skip(1).step_by(2));
    let messages: Vec<_> = spans.filter(|span| !span.starts_with("quorate_")).collect();
    let outdated: Vec<_> = messages.iter().filter(|message| !code.contains(*message)).collect();

    assert!(!messages.is_empty() && outdated.is_empty(), "not in the code: {outdated:#?}");
}

/// Checks that a list has the crates and features that its example uses.
fn check_list(file: &Path, listed: &Table, example: &str) {
    let available = dependencies(&read("examples/Cargo.toml"));
    for (name, dependency) in listed {
        assert!(available.contains_key(name), "{file:?} lists {name}, which examples/Cargo.toml does not have");
        check_dependency(file, name, dependency, &available[name]);
    }
    let paths = example.split(|c: char| !c.is_alphanumeric() && !"_:".contains(c));
    for name in paths.filter_map(|path| Some(path.split_once("::")?.0.replace('_', "-"))) {
        assert!(listed.contains_key(&name) || !available.contains_key(&name), "{file:?} does not list {name}");
    }
    let mut enabled = listed.get("quorate-recipes").map(features).unwrap_or_default();
    if let Some(starter) = listed.get("quorate-starter") {
        enabled.extend(features(starter).into_iter().chain(["http", "schedule"].map(String::from)));
    }
    for (usage, feature) in [(".grpc(", "grpc"), (".http()", "http"), ("Job::", "schedule")] {
        assert!(
            enabled.contains(feature) || !example.contains(usage),
            "{file:?} uses {usage} without the feature {feature}"
        );
    }
}

/// Checks a page's dependency against the crate in this checkout, or against the one that the doctests are built with.
fn check_dependency(file: &Path, name: &str, dependency: &Value, in_examples: &Value) {
    let workspace = &manifest("Cargo.toml")["workspace"]["dependencies"][name];
    let known: BTreeSet<String> = if let Some(path) = workspace.get("path").and_then(Value::as_str) {
        let expected = format!("../quorate/{path}");
        assert_eq!(dependency.get("path").and_then(Value::as_str), Some(&*expected), "{name} in {file:?}");
        let manifest = manifest(&format!("{path}/Cargo.toml"));
        manifest.get("features").and_then(Value::as_table).into_iter().flat_map(Table::keys).cloned().collect()
    } else {
        assert_eq!(release_series(dependency), release_series(workspace), "version of {name} in {file:?}");
        let umbrella = (name == "tokio").then(|| "full".to_owned());
        features(workspace).into_iter().chain(features(in_examples)).chain(umbrella).collect()
    };
    let unknown = &features(dependency) - &known;
    assert!(unknown.is_empty(), "{file:?} enables features of {name} that the doctests do not have: {unknown:?}");
}

fn manifest(file: &str) -> Table {
    read(file).parse().unwrap()
}

fn dependencies(manifest: &str) -> Table {
    let manifest: Table = manifest.parse().unwrap();
    let sections = ["dependencies", "dev-dependencies"].into_iter().filter_map(|name| manifest.get(name)?.as_table());
    sections.flat_map(Table::clone).collect()
}

/// The part of the version that compatible releases share, such as `1` or `0.13`.
fn release_series(dependency: &Value) -> Vec<&str> {
    let version = dependency.get("version").unwrap_or(dependency).as_str().unwrap();
    version.split('.').take(if version.starts_with("0.") { 2 } else { 1 }).collect()
}

fn features(dependency: &Value) -> BTreeSet<String> {
    let features = dependency.get("features").and_then(Value::as_array).into_iter().flatten();
    features.filter_map(Value::as_str).map(str::to_owned).collect()
}

#[derive(Default)]
struct Page {
    links: Vec<String>,
    anchors: BTreeSet<String>,
    /// Fenced code blocks, each with its info string.
    blocks: Vec<(String, String)>,
}

impl Page {
    fn parse(markdown: &str) -> Self {
        let mut page = Self::default();
        let mut text = String::new();
        let mut info = String::new();
        for event in Parser::new_ext(markdown, Options::ENABLE_TABLES) {
            match event {
                Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => {
                    page.links.push(dest_url.into_string());
                }
                Event::Start(Tag::Heading { .. }) => text.clear(),
                Event::Start(Tag::CodeBlock(CodeBlockKind::Fenced(fence))) => {
                    text = String::new();
                    info = fence.into_string();
                }
                Event::Text(part) | Event::Code(part) => text.push_str(&part),
                Event::End(TagEnd::Heading(_)) => page.add_anchor(&text),
                Event::End(TagEnd::CodeBlock) => page.blocks.push((std::mem::take(&mut info), text.clone())),
                _ => {}
            }
        }
        page
    }

    /// Derives the anchor of a heading as GitHub does.
    fn add_anchor(&mut self, heading: &str) {
        let slug = heading.to_lowercase().replace(' ', "-");
        let slug = slug.replace(|c: char| !c.is_alphanumeric() && !"-_".contains(c), "");
        let mut anchor = slug.clone();
        let mut repeats = 0;
        while !self.anchors.insert(anchor) {
            repeats += 1;
            anchor = format!("{slug}-{repeats}");
        }
    }

    /// The first code block in this language.
    fn block(&self, language: &str) -> Option<&str> {
        self.blocks.iter().find(|(info, _)| info.starts_with(language)).map(|(_, code)| code.as_str())
    }
}

fn split_anchor(link: &str) -> (&str, Option<&str>) {
    link.split_once('#').map_or((link, None), |(path, anchor)| (path, Some(anchor)))
}

fn exists(file: &Path, anchor: Option<&str>) -> bool {
    let file = root().join(file);
    match anchor {
        Some(anchor) => fs::read_to_string(&file).is_ok_and(|text| {
            let markdown = if has_extension(&file, "rs") { doc_comments(&text) } else { text };
            Page::parse(&markdown).anchors.contains(anchor)
        }),
        None => file.exists(),
    }
}

/// The Markdown in the doc comments of a source file.
fn doc_comments(code: &str) -> String {
    let lines = code.lines().map(str::trim_start);
    let comments = lines.map(|line| line.strip_prefix("///").or(line.strip_prefix("//!")).unwrap_or_default());
    comments.collect::<Vec<_>>().join("\n")
}

/// The Rust code in these directories, with continued string literals joined.
fn sources(directories: &[&str]) -> String {
    let files = directories.iter().flat_map(files).filter(|(file, _)| has_extension(file, "rs"));
    files.map(|(_, text)| text.split("\\\n").map(str::trim_start).collect::<String>()).collect()
}

/// The text files in a directory and below it, by their path from the root. Skips build output and hidden directories
/// other than `.ci`.
fn files(directory: impl AsRef<Path>) -> Vec<(PathBuf, String)> {
    let mut found = Vec::new();
    for entry in fs::read_dir(root().join(&directory)).unwrap().map(Result::unwrap) {
        let path = directory.as_ref().join(entry.file_name());
        let name = entry.file_name().into_string().unwrap();
        if !entry.file_type().unwrap().is_dir() {
            found.extend(fs::read_to_string(entry.path()).map(|text| (path, text)));
        } else if name == ".ci" || !(name.starts_with('.') || name == "target" || is_cache(&entry.path())) {
            found.extend(files(path));
        }
    }
    found
}

/// Cargo marks its target directories with this file, whatever their name.
fn is_cache(directory: &Path) -> bool {
    directory.join("CACHEDIR.TAG").exists()
}

fn has_extension(file: &Path, extension: &str) -> bool {
    file.extension().is_some_and(|found| found == extension)
}

fn read(file: &str) -> String {
    fs::read_to_string(root().join(file)).unwrap()
}

fn root() -> &'static Path {
    Path::new(concat!(env!("CARGO_MANIFEST_DIR"), "/.."))
}
