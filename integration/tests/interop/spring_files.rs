//! Settings files, compared with how Spring Boot loads them. Part of the test in `spring_reference.rs`.

use std::fs;

use anyhow::Result;
use quorate::Client;
use quorate_recipes::Config;
use serde_json::json;

use crate::spring_reference::{Java, bind_as};

/// The type that `v` is bound to, and the text of `application.yml`.
const YAML: &[(&str, &str)] = &[
    ("texts", "\u{feff}# note\r\nv:\r\n  a: 1 # note\r\n  b.c: 'x: #y'\r\n  d: \"\\u00e9\\t\"\r\n  e: ü\r\n"),
    ("texts", "v:\n  a:\n  b: ~\n  c: null\n  d: ''\n  e: 2024-01-02\n  f: !!str 007\n  g: 1_000\n  404: x"),
    ("texts", "v:\n  a: |\n    one\n    two\n  b: >-\n    one\n    two\n  c: one\n    two\n  '[x.Y]': z"),
    ("texts", "a: &a {x: 1, y: 1}\nb: &b {y: 2, z: 2}\nv:\n  x: 3\n  <<: [*a, *b]"),
    ("texts", "host: db1\nv:\n  url: ${host}:${port:5432}\n  none: {}\n  empty: []"),
    ("texts", "---\nv.a: 1\nv.b: 1\n---\n---\nv:\n  b: 2\n...\n"),
    ("map", "v:\n  a: 0x1F\n  b: -1_0\n  c: +7\n  d: 07"),
    ("bool", "v: yes"),
    ("bool", "v: Off"),
    ("double", "v: 1e3"),
    ("duration", "v: 10s"),
    ("strings", "v: [a, 'b,c', 3]"),
    ("strings", "v: [a, b]\n---\nv:\n- c"),
    ("strings", "v: [a, b]\n---\nv: []"),
    ("servers", "s: &s {host: a, port: 1}\nv:\n  - *s\n  - host: b"),
    ("string", "v: 1\nv: 2"),
    ("string", "v:\n\ta: 1"),
    ("string", "v: *missing"),
    ("string", "v: 'open"),
    ("string", "v: a\n---\nspring.profiles: prod\nv: b"),
    ("string", "v: a\n---\nspring:\n  config:\n    activate:\n      on-profile: [test, eu]\nv: b"),
];

/// The text of `application.properties`, whose key `v` is bound to a map.
const PROPERTIES: &[&str] = &[
    "# note\r\n! note\r\nv.a=1\r\n\tv.b\t:\t2\r\nv.c 3\r\nv.d\r\nv.e = trailing  \r\nv.f=a # b\r\nv.a=again",
    "v.a=one,\\\n    two\nv.b=C\\:\\\\dir\\n\\u00e9\\ud83d\\ude00\nv.c=\\ x\nv.d==",
    "v.a=\\u12",
    "v.a=1\n#---\nspring.config.activate.on-profile=test\nv.b=2\n!---  \nv.c=3",
    "v.a=1\n# note\n#---\nspring.config.activate.on-profile=test\nv.b=2",
    "v.a=1\n# note\n\n#---\nspring.config.activate.on-profile=test\nv.b=2",
    "v.a=1\n! note\n#---\nspring.config.activate.on-profile=test\nv.b=2",
    "v.a=1\n#---\n# note\nspring.config.activate.on-profile=test\nv.b=2",
    "v.a=1\n#---\n\n# note\nspring.config.activate.on-profile=test\nv.b=2",
    "v.a=1\n#----\nspring.config.activate.on-profile=test\nv.b=2",
    "v.a=1\n #---\nspring.config.activate.on-profile=test\nv.b=2",
];

const EXPRESSIONS: &str =
    "prod;test;default;!prod;test, eu;prod & eu;prod&!eu;test | eu;!(test | eu);prod & (test | eu);a & b | c";

pub(crate) async fn compare_files(client: &Client, java: &mut Java) -> Result<Vec<String>> {
    let file = |name, text: &str| vec![(name, text.to_owned())];
    let mut cases: Vec<_> = YAML.iter().map(|(kind, text)| (*kind, "prod,eu", file("application.yml", text))).collect();
    cases.extend(PROPERTIES.iter().map(|text| ("texts", "prod", file("application.properties", text))));
    cases.push(("strings", "", file("application.properties", "v[]=a, b,c")));
    for (expression, profiles) in
        EXPRESSIONS.split(';').flat_map(|one| ["", "prod", "prod,eu"].map(|active| (one, active)))
    {
        let text = format!("v: a\n---\nspring.config.activate.on-profile: '{expression}'\nv: b");
        cases.push(("string", profiles, file("application.yml", &text)));
    }
    for profiles in ["", "prod", "prod,eu", "eu,prod"] {
        let base = "v: {a: base, b: base}\n---\nspring.config.activate.on-profile: eu\nv: {a: document, c: document}";
        let siblings = [("application-prod.yml", "v: {a: prod, d: prod}"), ("application-eu.yml", "v.d: eu")];
        let files =
            [("application.yml", base), ("application-default.yml", "v.b: default")].into_iter().chain(siblings);
        cases.push(("texts", profiles, files.map(|(name, text)| (name, text.to_owned())).collect()));
    }

    let mut differences = Vec::new();
    for (kind, profiles, files) in cases {
        let directory = tempfile::tempdir()?;
        for (name, text) in &files {
            fs::write(directory.path().join(name), text)?;
        }
        let path = directory.path().join(files[0].0);
        let config = Config::spring(client).root("/none").profiles(profiles.split_terminator(',')).defaults_file(&path);
        let ours = config.report(false).await.map_or(json!("error"), |config| bind_as(kind, &config));
        let spring = java.ask(&["file", &path.to_string_lossy(), profiles, kind]).await?;
        if ours != spring {
            differences.push(format!("{kind} from {files:?} with {profiles:?}: {spring} in Spring, {ours} here"));
        }
    }
    Ok(differences)
}
