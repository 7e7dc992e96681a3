//! Keeps the layers of this crate apart, by reading the paths in its sources.

use std::{
    fs,
    path::{Path, PathBuf},
};

/// The top-level modules, lowest layer first. A module may use only itself and lower layers. Names that are
/// not listed, such as `server` and `routes`, form the highest layer, where all may use each other.
const LAYERS: [&[&str]; 4] =
    [&["http"], &["context"], &["ops"], &["cluster", "receptor", "spin_cycle", "ui"]];

fn may_use(module: &str, used: &str) -> bool {
    let layer = |name| LAYERS.iter().position(|layer| layer.contains(&name)).unwrap_or(LAYERS.len());
    module == used || layer(used) < layer(module) || layer(module) == LAYERS.len()
}

/// The top-level names that the paths in `code` begin with. `depth` is that of its module below the root.
fn used_names(code: &str, depth: usize) -> Vec<String> {
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let code = lines.collect::<Vec<_>>().join("\n");
    // In a module of tests, `super` is the file itself.
    let outside_tests = code.split("mod tests {").next().unwrap();
    let to_root = "super::".repeat(depth);
    let paths = code.split("crate::").skip(1).chain(outside_tests.split(&to_root).skip(1));
    paths.flat_map(first_segments).collect()
}

/// `a::b` begins with `a`, and `{a::{b, c}, d}` with `a` and `d`.
fn first_segments(path: &str) -> Vec<String> {
    let name = |rest: &str| -> String {
        rest.trim_start().chars().take_while(|c| c.is_alphanumeric() || *c == '_').collect()
    };
    let (mut names, mut open) = (vec![name(path)], 0);
    for (at, c) in path.char_indices() {
        open += i32::from(c == '{') - i32::from(c == '}');
        match (open, c) {
            (0, _) => break,
            (1, '{' | ',') => names.push(name(&path[at + 1..])),
            _ => {}
        }
    }
    names.retain(|name| !name.is_empty());
    names
}

fn sources(folder: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(folder).unwrap().map(|entry| entry.unwrap().path());
    paths.flat_map(|path| if path.is_dir() { sources(&path) } else { vec![path] }).collect()
}

#[test]
fn modules_use_only_lower_layers() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("src");
    let mut upward = Vec::new();
    for module in LAYERS.concat() {
        for file in sources(&root.join(module)) {
            let below = file.strip_prefix(&root).unwrap();
            let depth = below.iter().count() - usize::from(file.ends_with("mod.rs"));
            let used = used_names(&fs::read_to_string(&file).unwrap(), depth);
            let wrong = used.into_iter().filter(|used| !may_use(module, used));
            upward.extend(wrong.map(|used| format!("{} uses {used}", below.display())));
        }
    }
    assert!(upward.is_empty(), "move the shared code to ops or below: {upward:#?}");
}

#[test]
fn the_check_sees_each_form_of_a_path() {
    let code =
        "use crate::{http::{a, b}, ui};\n// crate::x\nfn f() { super::super::receptor::g(crate::Api) }";
    assert_eq!(used_names(code, 2), ["http", "ui", "Api", "receptor"]);
    assert!(may_use("ui", "ops") && may_use("routes", "server"));
    assert!(!may_use("ui", "receptor") && !may_use("ops", "ui") && !may_use("http", "Api"));
}
