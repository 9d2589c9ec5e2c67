//! Tests of docs/guides/postgresql.md. Those in `database` need PostgreSQL; run them with `.ci/slow postgres`.

#[cfg(feature = "postgres")]
mod database;

const PAGE: &str = include_str!("../../docs/guides/postgresql.md");

#[test]
fn the_page_shows_the_code_that_is_tested() {
    assert_eq!(blocks("rust"), without_header(include_str!("patterns.rs")));
}

#[test]
fn the_page_shows_the_schema_that_is_tested() {
    assert_eq!(blocks("sql"), without_header(include_str!("schema.sql")));
}

/// The page's code blocks in this language, separated by blank lines.
fn blocks(language: &str) -> String {
    let fenced = PAGE.split("```").skip(1).step_by(2).map(|block| block.split_once('\n').unwrap());
    let code: Vec<_> = fenced.filter(|(info, _)| info.starts_with(language)).map(|(_, code)| code).collect();
    code.join("\n")
}

fn without_header(file: &str) -> &str {
    file.split_once("\n\n").unwrap().1
}
