//! Reads the key `cache`.

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use super::StepsReader;
use crate::{spec::Rule, yaml::Tree};

/// The most caches of a step.
const CACHES_MAX: usize = 16;

impl StepsReader<'_> {
    pub(super) fn caches(&mut self, tree: &Tree, has_image: bool) -> BTreeMap<Arc<str>, Arc<str>> {
        let mut caches = BTreeMap::<_, Arc<str>>::new();
        for (name, value) in self.reader.entries(tree, "cache", "{npm: node_modules}") {
            let name = self.reader.label(&name.value, name.at, "a cache");
            let Some(text) = self.reader.literal(value, &name) else { continue };
            let path: PathBuf =
                Path::new(&*text).components().filter(|part| *part != Component::CurDir).collect();
            let overlaps =
                |other: &Arc<str>| path.starts_with(&**other) || Path::new(&**other).starts_with(&path);
            let problem = if caches.len() == CACHES_MAX {
                &format!("a step has at most {CACHES_MAX} caches; name a directory that contains several")
            } else if caches.values().any(overlaps) {
                "it overlaps another cache; remove one"
            } else if let Some(problem) = path_problem(&path, has_image) {
                problem
            } else {
                caches.insert(name, path.to_string_lossy().into());
                continue;
            };
            self.reader.fail(Rule::P1, value.at, format!("cache '{name}': {problem}"));
        }
        caches
    }
}

fn path_problem(path: &Path, has_image: bool) -> Option<&'static str> {
    let text = path.to_string_lossy();
    if text.starts_with('~') || text.contains(['$', '*', '\0']) {
        Some("its path cannot have ~, variables or patterns; name one directory")
    } else if path.is_absolute() && !has_image {
        Some("an absolute path needs 'image'; use a relative one such as .cache, and pass it to your tool")
    } else if path.file_name().is_none() || path.components().any(|part| part == Component::ParentDir) {
        Some("name a directory below the step's top directory or the root of the image, without '..'")
    } else if path.starts_with("/capstan") {
        Some("write the path relative to the step's top directory")
    } else {
        None
    }
}
