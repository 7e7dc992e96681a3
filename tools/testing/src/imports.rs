//! Finds out which modules of a crate use each other, by reading the `crate::` and `super::` paths in its sources.

use std::{collections::BTreeSet, fs, path::Path};

/// Each module with each item that it uses, both as paths from the root of the crate.
#[derive(Debug, Default)]
pub struct Imports(BTreeSet<(Vec<String>, Vec<String>)>);

impl Imports {
    /// Reads the crate whose `Cargo.toml` is in `directory`.
    pub fn of_crate(directory: &str) -> Self {
        let mut imports = Self::default();
        imports.read(&Path::new(directory).join("src"), &[]);
        imports
    }

    /// Lists the imports that break the layering: a top-level module may use only modules in lower layers. `layers`
    /// begins with the lowest. Unlisted modules form the highest layer, and may also use each other.
    pub fn upward(&self, layers: &[&[&str]]) -> Vec<String> {
        let layer =
            |name: &str| layers.iter().position(|names| names.contains(&name)).unwrap_or(layers.len());
        self.matching(|module, used| match (module, used) {
            ([from, ..], [to, ..]) => {
                let is_listed = layer(from) < layers.len();
                let uses_lower_layer = layer(to) < layer(from);
                from != to && is_listed && !uses_lower_layer
            }
            _ => false,
        })
    }

    /// The uses that are part of a cycle among the children of a top-level module. Tests do not count.
    pub fn cycles_in(&self, parent: &str) -> Vec<String> {
        let edge = |module: &[String], used: &[String]| match (module, used) {
            _ if module.iter().any(|name| name.ends_with("tests")) => None,
            ([from_top, from, ..], [to_top, to, ..])
                if from_top == parent && to_top == parent && from != to =>
            {
                Some((from.clone(), to.clone()))
            }
            _ => None,
        };
        let edges: BTreeSet<_> = self.0.iter().filter_map(|(module, used)| edge(module, used)).collect();
        let is_in_cycle = |(from, to): (String, String)| {
            // Follows the edges from `to` until they lead to no further module.
            let mut reached = BTreeSet::from([&to]);
            while let Some((_, next)) =
                edges.iter().find(|(user, used)| reached.contains(user) && !reached.contains(used))
            {
                reached.insert(next);
            }
            reached.contains(&from)
        };
        self.matching(|module, used| edge(module, used).is_some_and(is_in_cycle))
    }

    fn matching(&self, is_wrong: impl Fn(&[String], &[String]) -> bool) -> Vec<String> {
        let wrong = self.0.iter().filter(|(module, used)| is_wrong(module, used));
        wrong.map(|(module, used)| format!("{} uses {}", module.join("::"), used.join("::"))).collect()
    }

    /// Adds the imports of all Rust files below `directory`, which holds the module with the path `parent`.
    fn read(&mut self, directory: &Path, parent: &[&str]) {
        for entry in fs::read_dir(directory).expect("the sources exist") {
            let path = entry.expect("the sources are readable").path();
            let name = path.file_stem().and_then(|name| name.to_str()).filter(|name| *name != "mod");
            let module = [parent, name.as_slice()].concat();
            if path.is_dir() {
                self.read(&path, &module);
            } else if path.extension().is_some_and(|extension| extension == "rs") {
                self.add(&module, &fs::read_to_string(&path).expect("the sources are readable"));
            }
        }
    }

    /// Adds each `crate::` and `super::` path in `code` as an import of `module`, ignoring comment lines. Inline tests
    /// count as the child module `tests`.
    fn add(&mut self, module: &[&str], code: &str) {
        if let Some((code, tests)) = code.split_once("mod tests {") {
            self.add(module, code);
            return self.add(&[module, &["tests"]].concat(), tests);
        }
        let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
        let code = lines.collect::<Vec<_>>().join("\n");
        let module: Vec<_> = module.iter().map(ToString::to_string).collect();
        for (at, _) in code.match_indices("crate::").chain(code.match_indices("super::")) {
            let begins_path = !code[..at].ends_with("::");
            if begins_path {
                self.add_tree(&module, module.clone(), &code[at..]);
            }
        }
    }

    /// Adds the paths of a tree such as `a::{b, c::d}`, each after `path`. Returns the code after the tree.
    fn add_tree<'a>(&mut self, module: &[String], mut path: Vec<String>, code: &'a str) -> &'a str {
        let mut code = code.trim_start();
        if code.starts_with('{') {
            while !code.starts_with('}') {
                // `code` begins with `{` or a comma. After the branch, skips the rest of it, such as `as name`.
                let after_branch = self.add_tree(module, path.clone(), &code[1..]);
                code = after_branch.trim_start_matches(|c| c != ',' && c != '}');
            }
            return &code[1..];
        }
        let rest = code.trim_start_matches(|c: char| c.is_alphanumeric() || c == '_');
        let segment = &code[..code.len() - rest.len()];
        match segment {
            "" if rest.starts_with('}') => return rest,
            "" | "self" => {}
            "crate" => path.clear(),
            "super" => drop(path.pop()),
            name => path.push(name.to_owned()),
        }
        if let Some(rest) = rest.strip_prefix("::") {
            return self.add_tree(module, path, rest);
        }
        self.0.insert((module.to_vec(), path));
        rest
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_form_of_a_path_is_seen() {
        let mut imports = Imports::default();
        imports.add(&["b", "x"], "use crate::{a::{i, j}, c::{self, k as l},};\n// crate::x");
        imports.add(&["b", "y"], "super::super::d::g(crate::Api) mod tests { super::super::z }");
        imports.add(&["top"], "crate::other");
        let expected = ["b::x uses c", "b::x uses c::k", "b::y uses Api", "b::y uses d::g"];
        assert_eq!(imports.upward(&[&["a"], &["b", "c"], &["d"]]), expected);
    }

    #[test]
    fn a_cycle_is_reported_with_all_its_uses() {
        let mut imports = Imports::default();
        imports.add(&["p", "a"], "super::{b, d}");
        imports.add(&["p", "b"], "crate::p::c mod tests { crate::p::a }");
        assert!(imports.cycles_in("p").is_empty());
        imports.add(&["p", "c", "x"], "super::super::a");
        assert_eq!(imports.cycles_in("p"), ["p::a uses p::b", "p::b uses p::c", "p::c::x uses p::a"]);
    }
}
