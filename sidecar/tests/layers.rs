//! Checks the direction of imports in the workspace's crates by reading their sources. Test code is exempt, except
//! from the order of the server's top-level layers.

mod error_text;

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
};

/// Top to bottom. A layer may import only from itself and from lower layers.
const LAYERS: [&str; 5] = ["front", "session", "ensemble", "replica", "storage"];
/// The folders and files of `src/ensemble`, top to bottom, as in ARCHITECTURE.md. Each may import only from later rows.
const ENSEMBLE_LAYERS: [&[&str]; 14] = [
    &["start"],
    &["dispatch", "observer"],
    &["feed"],
    &["handle"],
    &["membership"],
    &["forward", "health"],
    &["leader"],
    &["raft"],
    &["backup", "peers", "topology"],
    &["identity", "leadership"],
    &["pending", "store", "watchdog"],
    &["config"],
    &["error"],
    &["codec", "distance"],
];
/// Each of these paths may be used only in the given folder.
const ONLY_IN: [(&str, &str); 2] = [("openraft", "ensemble"), ("tonic::transport::Channel", "ensemble")];
/// The one larger import cycle. Each of the first three files defines the type of a field of `Tree`, together with the
/// methods of `Tree` that use its private parts.
const TREE_CYCLE: [&str; 4] = ["reaping", "state::quotas", "state::snapshot::walk", "tree"];

#[test]
fn layers_import_only_downwards() {
    let mut wrong = Vec::new();
    for (height, layer) in LAYERS.iter().enumerate() {
        for (file, line, text) in lines_below(layer) {
            for above in &LAYERS[..height] {
                if text.contains(&format!("crate::{above}")) || text.trim_start().starts_with(&format!("{above}::")) {
                    wrong.push(format!("{}:{line}: {layer} names {above}: {text}", file.display()));
                }
            }
            for root in ["crate::sidecar", "crate::testing"] {
                if text.contains(root) {
                    wrong.push(format!("{}:{line}: {layer} names {root}: {text}", file.display()));
                }
            }
        }
    }
    assert!(wrong.is_empty(), "imports that go upwards:\n{}", wrong.join("\n"));
}

#[test]
fn only_the_ensemble_names_the_raft_crate() {
    let mut wrong = Vec::new();
    for (name, home) in ONLY_IN {
        for (file, line, text) in lines_below("") {
            let at_home = file.components().any(|part| part.as_os_str() == home);
            if text.contains(name) && !at_home {
                wrong.push(format!("{}:{line}: {text}", file.display()));
            }
        }
    }
    assert!(wrong.is_empty(), "names that belong elsewhere:\n{}", wrong.join("\n"));
}

#[test]
fn ensemble_imports_only_from_lower_layers() {
    let depth = |module: &str| ENSEMBLE_LAYERS.iter().position(|row| row.contains(&module));
    let mut wrong = Vec::new();
    for (module, imported) in Sources::read("src").children_of("ensemble") {
        // It contains only benchmarks.
        if module == "micro" {
            continue;
        }
        assert!(depth(&module).is_some(), "add ensemble::{module} to ENSEMBLE_LAYERS and to ARCHITECTURE.md");
        let upward = imported.into_iter().filter(|(other, _)| depth(other) <= depth(&module));
        wrong.extend(upward.map(|(_, example)| example));
    }
    assert!(wrong.is_empty(), "imports that do not point to a lower layer:\n{}", wrong.join("\n"));
}

#[test]
fn top_level_modules_of_the_sdk_and_the_recipes_have_no_import_cycle() {
    let found =
        ["../sdk/src", "../recipes/src"].map(|sources| describe_cycles(&Sources::read(sources).children_of(""), 1));
    assert!(found.concat().is_empty(), "in the SDK:\n{}\nin the recipes:\n{}", found[0], found[1]);
}

#[test]
fn modules_that_read_settings_do_not_import_those_that_edit_them() {
    let imports = Sources::read("../recipes/src").children_of("config");
    assert!(imports["editing"].contains_key("snapshot"));

    let upward: Vec<_> = imports.values().filter_map(|imported| imported.get("editing")).collect();

    assert!(upward.is_empty(), "{upward:?}");
}

/// Files that import each other, directly or not, can only be understood together.
#[test]
fn no_import_cycle_has_more_than_two_files() {
    // The tour is a single file, without `src`.
    for member in workspace_members().filter(|member| *member != "examples/tour") {
        let found = describe_cycles(&Sources::read(&format!("../{member}/src")).files(), 2);
        let files: BTreeSet<&str> = found.lines().filter_map(|line| line.split(' ').next()).collect();
        let expected: &[&str] = if member == "sidecar/tree" { &TREE_CYCLE } else { &[] };
        assert_eq!(Vec::from_iter(files), expected, "in {member}:\n{found}");
    }
}

#[test]
fn cycles_are_found_through_groups_super_paths_and_re_exports() {
    let cycles = |a: &str| {
        let root = "pub use self::b::inner::{Other, Thing as Renamed}; use b::Private;";
        let files = [("", root), ("a", ""), ("a::deep", a), ("b", ""), ("b::inner", "use crate::a::A;")];
        describe_cycles(
            &Sources::parse(files.map(|(module, code)| (module.into(), code.into())).into()).children_of(""),
            1,
        )
    };

    for import in [
        "use crate::{c::C, b::{self, X}};",
        "use super::super::b::X;",
        "use crate::Renamed;",
        "use super::super::{Other as O};",
        "use crate::Private;",
        "fn f() { crate::b::g() }",
        "#[cfg(test)] mod tests { fn t() {} } use crate::b::X;",
    ] {
        assert!(cycles(import).contains("a::deep imports b"), "{import}");
    }
    for harmless in ["use super::b::X;", "#[cfg(test)] mod tests { fn t() {} use crate::b::X; }"] {
        assert_eq!(cycles(harmless), "", "{harmless}");
    }
}

#[test]
fn cycles_between_files_are_found_through_re_exports() {
    let files = [
        ("", "pub use self::{a::A, b::B, c::C};"),
        ("a", "use crate::B;"),
        ("b", "use super::C;"),
        ("c", "use crate::A;"),
    ];
    let sources = Sources::parse(files.map(|(module, code)| (module.into(), code.into())).into());

    assert_eq!(describe_cycles(&sources.files(), 2).lines().count(), 3);
}

/// For each module, the modules that it imports, each with one import as an example.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// The paths that each module names, relative to the crate's root, by the name under which they are imported.
struct Sources(BTreeMap<String, BTreeSet<(String, String)>>);

impl Sources {
    /// Reads a directory that is relative to this package.
    fn read(directory: &str) -> Self {
        let root = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
        let mut texts: BTreeMap<String, String> = BTreeMap::new();
        for (file, _, line) in lines_of(&root) {
            let module = file.strip_prefix(&root).expect("it is below the root").with_extension("");
            let mut parts: Vec<_> = module.iter().map(|part| part.to_str().expect("file names are UTF-8")).collect();
            if parts.last() == Some(&"mod") || parts == ["lib"] {
                parts.pop();
            }
            if !parts.contains(&"tests") {
                texts.entry(parts.join("::")).or_default().extend([line.trim(), " "]);
            }
        }
        Self::parse(texts)
    }

    fn parse(texts: BTreeMap<String, String>) -> Self {
        let parse = |(module, text): (String, String)| {
            let code = without_tests(&text);
            let trees = code
                .split(';')
                .filter_map(|statement| format!(" {statement}").rsplit_once(" use ").map(|(_, tree)| tree.to_owned()));
            let imports = trees.flat_map(|tree| leaves(&tree.replace(" as ", "@").replace(' ', "")));
            let words = code.split(|sign: char| !sign.is_alphanumeric() && sign != '_' && sign != ':');
            let inline = words
                .filter(|word| (word.starts_with("crate::") || word.starts_with("super::")) && !word.ends_with(':'));
            let paths = imports.chain(inline.map(|path| format!("{path}@"))).map(|import| {
                let import = import.replace("::self", "");
                let last = import.rsplit("::").next().expect("there is a last segment");
                let (path, name) = import.split_once('@').unwrap_or((&import, last));
                (name.to_owned(), absolute(&module, path))
            });
            let paths = paths.collect();
            (module, paths)
        };
        Self(texts.into_iter().map(parse).collect())
    }

    /// The imports between files. A file and the folder that contains it do not count as importing each other.
    fn files(&self) -> Graph {
        let imports = |(module, paths): (&String, &BTreeSet<(String, String)>)| {
            let edges =
                paths.iter().filter_map(|(_, path)| Some((self.file_of(path)?, format!("{module} imports {path}"))));
            let edges =
                edges.filter(|(other, _)| other != module && child(module, other).or(child(other, module)).is_none());
            (module.clone(), edges.collect())
        };
        self.0.iter().map(imports).collect()
    }

    /// The file that defines a path, after following re-exports.
    fn file_of(&self, path: &str) -> Option<String> {
        let mut file = path;
        while !self.0.contains_key(file) {
            file = file.rsplit_once("::").map_or("", |(parent, _)| parent);
        }
        let name = child(file, path);
        let re_export = self.0[file].iter().find(|(imported, origin)| Some(&**imported) == name && origin != path);
        match re_export {
            Some((_, origin)) => self.file_of(origin),
            None => Some(file.to_owned()),
        }
    }

    /// The imports between the children of a module. An import of a name that `parent` re-exports counts for its origin.
    fn children_of(&self, parent: &str) -> Graph {
        let children: BTreeSet<&str> = self.0.keys().filter_map(|module| child(parent, module)).collect();
        let origin = |path: &str| {
            let name = child(parent, path)?;
            let re_exported = self.0[parent].iter().filter(|(imported, _)| imported == name);
            let mut candidates = [name].into_iter().chain(re_exported.filter_map(|(_, path)| child(parent, path)));
            candidates.find(|candidate| children.contains(candidate)).map(str::to_owned)
        };
        let mut graph = Graph::new();
        for (module, paths) in &self.0 {
            let Some(from) = child(parent, module) else { continue };
            let edges = paths.iter().filter_map(|(_, path)| Some((origin(path)?, format!("{module} imports {path}"))));
            let edges = edges.filter(|(to, _)| to != from).map(|(to, example)| {
                let example = example.replacen(" imports ", &format!(" imports {to}: "), 1);
                (to, example)
            });
            graph.entry(from.to_owned()).or_default().extend(edges);
        }
        graph
    }
}

/// The segment of `path` that follows `parent`, if the path is below it.
fn child<'a>(parent: &str, path: &'a str) -> Option<&'a str> {
    let rest = if parent.is_empty() { path } else { path.strip_prefix(parent)?.strip_prefix("::")? };
    rest.split("::").next().filter(|segment| !segment.is_empty())
}

/// Removes the inline modules named `tests`.
fn without_tests(code: &str) -> String {
    let Some((before, inside)) = code.split_once("mod tests {") else { return code.to_owned() };
    let mut depth = 1;
    let end = inside.find(|sign| {
        depth += i32::from(sign == '{') - i32::from(sign == '}');
        depth == 0
    });
    format!("{before};{}", end.map(|end| without_tests(&inside[end..])).unwrap_or_default())
}

/// Lists the imports that form cycles of more than `allowed` modules, one per line.
fn describe_cycles(graph: &Graph, allowed: usize) -> String {
    let reached: BTreeMap<&str, BTreeSet<&str>> =
        graph.keys().map(|module| (&**module, reach(module, graph))).collect();
    let mut found = String::new();
    for (module, others) in &reached {
        let cycle: Vec<&str> = others.iter().copied().filter(|other| reached[other].contains(module)).collect();
        if cycle.len() > allowed {
            found.extend(
                cycle.iter().filter_map(|other| graph[*module].get(*other)).map(|example| format!("{example}\n")),
            );
        }
    }
    found
}

fn reach<'a>(from: &str, graph: &'a Graph) -> BTreeSet<&'a str> {
    let mut reached = BTreeSet::new();
    let mut open: Vec<&str> = graph[from].keys().map(String::as_str).collect();
    while let Some(module) = open.pop() {
        if reached.insert(module) {
            open.extend(graph[module].keys().map(String::as_str));
        }
    }
    reached
}

/// Expands a nested `use` tree into its paths.
fn leaves(tree: &str) -> Vec<String> {
    let Some((before, inside)) = tree.split_once('{') else { return vec![tree.to_owned()] };
    let mut depth = 0;
    let mut leaf = String::new();
    let mut found = Vec::new();
    for sign in inside.chars() {
        match sign {
            '{' => depth += 1,
            '}' => depth -= 1,
            _ => {}
        }
        if depth < 0 || (depth == 0 && sign == ',') {
            found.push(std::mem::take(&mut leaf));
        } else {
            leaf.push(sign);
        }
        if depth < 0 {
            break;
        }
    }
    let paths = found.iter().filter(|leaf| !leaf.is_empty()).flat_map(|leaf| leaves(leaf));
    paths.map(|path| format!("{before}{path}")).collect()
}

/// A path as seen from the root of the crate.
fn absolute(module: &str, path: &str) -> String {
    let mut here: Vec<&str> = module.split("::").filter(|part| !part.is_empty()).collect();
    let mut path = path;
    if let Some(rest) = path.strip_prefix("crate::") {
        return rest.to_owned();
    }
    while let Some(rest) = path.strip_prefix("super::") {
        here.pop();
        path = rest;
    }
    here.push(path.strip_prefix("self::").unwrap_or(path));
    here.join("::")
}

fn workspace_members() -> impl Iterator<Item = &'static str> {
    let manifest = include_str!("../../Cargo.toml");
    let members = manifest.lines().find(|line| line.starts_with("members = ")).expect("the workspace has members");
    members.split('"').skip(1).step_by(2)
}

/// Code lines of a folder of `src`; comments are left out.
fn lines_below(folder: &str) -> Vec<(PathBuf, usize, String)> {
    lines_of(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src").join(folder))
}

fn lines_of(folder: &Path) -> Vec<(PathBuf, usize, String)> {
    let mut found = Vec::new();
    let mut folders = vec![folder.to_owned()];
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(&folder).expect("a folder of the sources") {
            let path = entry.expect("an entry").path();
            if path.is_dir() {
                folders.push(path);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                let text = fs::read_to_string(&path).expect("a source file");
                let code = text.lines().enumerate().filter(|(_, line)| !line.trim_start().starts_with("//"));
                found.extend(code.map(|(nth, line)| (path.clone(), nth + 1, line.to_owned())));
            }
        }
    }
    found
}
