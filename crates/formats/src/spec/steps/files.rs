//! The files beside a spec that its steps get. They are data, and never read as specs.

use std::{collections::BTreeMap, sync::Arc};

use super::{Texts, is_steps};
use crate::{
    spec::{Rule, decode::SpecReader, words::quote},
    yaml::{self, Tree, Value},
};

/// Returns the files and directories that the spec at `path` needs, relative to the same directory as `path` itself.
/// Returns nothing if `text` is not a spec with steps.
pub fn data_paths(path: &str, text: &str) -> Vec<String> {
    if !text.contains("steps") {
        return Vec::new();
    }
    let Ok(document) = yaml::read_leniently(text) else { return Vec::new() };
    listed_in(&document.tree, path)
}

/// Returns the paths that a parsed steps file names in `files` and in its `apply` steps. `path` is its own path.
fn listed_in(file: &Tree, path: &str) -> Vec<String> {
    if !is_steps(file) {
        return Vec::new();
    }
    let mut listed: Vec<&Tree> = match file.get("files") {
        Some(Tree { value: Value::List(list), .. }) => list.iter().collect(),
        one => one.into_iter().collect(),
    };
    let mut groups: Vec<&Tree> = ["steps", "finally"].iter().filter_map(|key| file.get(key)).collect();
    while let Some(group) = groups.pop() {
        for (_, step) in group.fields() {
            groups.extend(step.get("steps"));
            listed.extend(step.get("apply").map(|apply| apply.get("file").unwrap_or(apply)));
        }
    }
    listed.into_iter().filter_map(|tree| resolve_relative(path, tree.literal()?)).collect()
}

/// The path of a file that a spec names; `None` unless it is below the spec's directory.
pub(super) fn resolve_relative(spec: &str, named: &str) -> Option<String> {
    let parts: Vec<&str> = named.split('/').filter(|part| !matches!(*part, "" | ".")).collect();
    let is_below = !named.starts_with('/') && !parts.is_empty() && !parts.contains(&"..");
    is_below.then(|| format!("{}{}", directory_of(spec), parts.join("/")))
}

/// The directory part of a path, with its trailing slash.
fn directory_of(path: &str) -> &str {
    &path[..path.rfind('/').map_or(0, |slash| slash + 1)]
}

/// Reads the key `files`. Returns the content of each listed file, and of each file in a listed directory, by its path
/// relative to the spec.
pub(super) fn read(
    reader: &mut SpecReader,
    tree: &Tree,
    spec: &str,
    texts: &Texts<'_>,
) -> BTreeMap<Arc<str>, Arc<str>> {
    let mut files = BTreeMap::new();
    for named in reader.texts(tree, "files") {
        let name = quote(&named.value);
        let Some(path) = resolve_relative(spec, &named.value) else {
            let message = format!("'{name}' is not below the directory of the spec; move it there");
            reader.fail(Rule::P7, named.at, message);
            continue;
        };
        let directory = format!("{path}/");
        let single_file = texts.get_key_value(&*path);
        let in_directory = texts.range(&*directory..).take_while(|(file, _)| file.starts_with(&directory));
        let matching: Vec<_> = single_file.into_iter().chain(in_directory).collect();
        if matching.is_empty() {
            let message = format!(
                "there is no file '{name}' beside the spec, and no directory with files; name each without *"
            );
            reader.fail(Rule::P7, named.at, message);
        }
        for (path, text) in matching {
            if text.starts_with("#!") && text.split('\n').next().is_some_and(|line| line.ends_with('\r')) {
                let message = format!("the script {path} has Windows line endings; save it with LF");
                reader.fail(Rule::P7, named.at, message);
            }
            files.entry(path[directory_of(spec).len()..].into()).or_insert_with(|| Arc::from(*text));
        }
    }
    files
}
