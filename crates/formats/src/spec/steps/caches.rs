//! Reads the key `cache`.

use std::{
    collections::BTreeMap,
    path::{Component, Path, PathBuf},
    sync::Arc,
};

use capstan_model::requests::steps::{Action, Template};

use super::{StepsReader, visible::NamesInScope};
use crate::{
    spec::{Level, Rule},
    yaml::{Text, Tree},
};

type ByText<T> = BTreeMap<Arc<str>, T>;

/// The most caches of a step.
const CACHES_MAX: usize = 16;

impl StepsReader<'_> {
    /// Reads `cache`, and reports and skips invalid entries. Returns the path of each cache by its name, and the
    /// template of each name that has expressions by its path.
    pub(super) fn caches(
        &mut self,
        tree: &Tree,
        action: &Action,
        visible: &NamesInScope,
    ) -> (ByText<Arc<str>>, ByText<Template>) {
        let mut caches = ByText::<Arc<str>>::new();
        let mut templates = ByText::new();
        let has_image = visible.has_image;
        for (name, value) in self.reader.entries(tree, "cache", "{npm: node_modules}") {
            let template = name.value.contains("${{").then(|| self.cache_name(name, visible));
            let name = match template {
                Some(_) => name.value.as_str().into(),
                None => self.reader.label(&name.value, name.at, "a cache"),
            };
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
                if !has_image && is_python_environment(&path, action) {
                    let message = format!(
                        "cache '{name}': a Python environment breaks when its path changes, which it does for each request on the host; add an 'image', or cache PIP_CACHE_DIR instead"
                    );
                    self.reader.note_rule(Level::Warning, Rule::P8, value.at, message);
                }
                let path: Arc<str> = path.to_string_lossy().into();
                templates.extend(template.map(|template| (path.clone(), template)));
                caches.insert(name, path);
                continue;
            };
            self.reader.fail(Rule::P1, value.at, format!("cache '{name}': {problem}"));
        }
        (caches, templates)
    }

    /// Parses the name of a cache as a template, and checks what its expressions read.
    fn cache_name(&mut self, name: &Text, visible: &NamesInScope) -> Template {
        let parsed =
            Template::parse(&name.value).inspect_err(|error| self.reader.fail(Rule::P3, name.at, error));
        let template = parsed.unwrap_or_default();
        for problem in template
            .expressions()
            .flat_map(|expression| visible.check(expression, &self.names, &mut self.read))
        {
            self.reader.fail(Rule::P4, name.at, problem);
        }
        template
    }
}

/// Guesses whether a cache directory is a Python virtual environment, from its name or because the script activates it.
fn is_python_environment(path: &Path, action: &Action) -> bool {
    let name = path.file_name().unwrap_or_default().to_string_lossy();
    let is_activated = |script: &str| script.contains(&format!("{name}/bin/activate"));
    name.ends_with("venv")
        || [".tox", ".nox"].contains(&&*name)
        || matches!(action, Action::Script(script) if is_activated(script))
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
