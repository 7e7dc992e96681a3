//! Public types that are newer than 0.3.0 are `#[non_exhaustive]`, so that they can grow without breaking the
//! programs of users. The scan relies on the layout of rustfmt, and does not expand macros.

use std::{fs, path::Path};

const RELEASED: &str = include_str!("../../../tools/compat/client/types.txt");

#[test]
fn new_public_types_are_non_exhaustive() {
    let client = Path::new(env!("CARGO_MANIFEST_DIR"));
    let mut names = [scan(&client.join("src")), scan(&client.join("../wire/src"))].concat();
    assert!(names.iter().any(|name| name == "ClientOptions"), "the scan misses a released type");
    // Each line exempts one type, so a new type cannot hide behind a released name.
    for released in RELEASED.lines() {
        if let Some(index) = names.iter().position(|name| name == released) {
            names.remove(index);
        }
    }
    assert!(names.is_empty(), "add #[non_exhaustive] to these new public types: {}", names.join(", "));
}

fn scan(path: &Path) -> Vec<String> {
    if path.is_dir() {
        fs::read_dir(path).unwrap().flat_map(|entry| scan(&entry.unwrap().path())).collect()
    } else if path.extension().is_some_and(|extension| extension == "rs") {
        exhaustive_types(&fs::read_to_string(path).unwrap())
    } else {
        Vec::new()
    }
}

/// Names the public enums, unit structs and structs with a public field that lack the attribute.
fn exhaustive_types(source: &str) -> Vec<String> {
    let lines: Vec<_> = source.lines().map(str::trim).filter(|line| !line.starts_with("//")).collect();
    let ends_item = |line: &str| line.ends_with(['}', ';']);
    let mut names = Vec::new();
    for (index, line) in lines.iter().enumerate() {
        let Some(rest) = line.strip_prefix("pub struct ").or(line.strip_prefix("pub enum ")) else {
            continue;
        };
        let (name, rest) = rest.split_at(rest.find([' ', '<', '(', ';']).unwrap_or(rest.len()));
        let mut attributes = lines[..index].iter().rev().take_while(|line| !ends_item(line));
        let mut fields = lines[index..].iter().take_while(|line| !ends_item(line)).skip(1);
        let is_open = line.starts_with("pub enum ")
            || matches!(rest, ";" | " {}")
            || rest.contains("pub ")
            || fields.any(|line| line.contains("pub "));
        if is_open && !attributes.any(|line| *line == "#[non_exhaustive]") {
            names.push(name.to_owned());
        }
    }
    names
}
