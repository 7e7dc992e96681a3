//! Reads the manifest of an `apply` step. Its job gets it as JSON, and reads that with [`crate::manifest`].

use std::sync::Arc;

use capstan_model::requests::{
    json::JsonText,
    steps::{Action, Data, Template},
};

use super::{StepsReader, action::COMPOSE_RECIPE, files, visible::Visible};
use crate::{
    manifest::{self, json, value::Path},
    spec::{Level, Rule, decode::Reader, did_you_mean, words::quote},
    yaml::{self, OUTSIDE, Tree, Value},
};

/// The most parts of a path in `set`. It bounds the depth of the stored step.
const PARTS_MAX: usize = 16;

impl StepsReader<'_> {
    pub(super) fn apply(&mut self, tree: &Tree, visible: &Visible) -> Action {
        let manifest = match (&tree.value, tree.get("file")) {
            (Value::Mapping(_), None) => {
                self.data(tree, "apply", visible);
                if let Some(reason) = wrong_field(tree) {
                    self.reader.fail(Rule::P1, tree.at, format!("'apply': {reason}"));
                }
                Some(tree.clone())
            }
            (_, None) => self.manifest(tree),
            (_, Some(file)) => self.changed_manifest(tree, file, visible),
        };
        let arg = manifest.map(|manifest| ("lrp".into(), to_data(&manifest, &Path::Whole)));
        Action::Job { job_type: "lrp/apply".into(), args: Data::Mapping(arg.into_iter().collect()) }
    }

    fn changed_manifest(&mut self, apply: &Tree, file: &Tree, visible: &Visible) -> Option<Tree> {
        let fields = self.reader.fields(apply, "apply", &["file", "set"], &[]);
        let mut tree = self.manifest(file);
        let changes = fields.get("set").map(|set| self.reader.entries(set, "set", "{instances: 3}"));
        for (path, value) in changes.into_iter().flatten() {
            // This checks its keys and expressions.
            self.data(value, &path.value, visible);
            let Some(tree) = &mut tree else { continue };
            let reason = if path.value.split('.').count() > PARTS_MAX {
                format!("it has more than {PARTS_MAX} parts")
            } else if let Err(error) = manifest::set(tree, &path.value, value.clone()) {
                error.to_string()
            } else {
                continue;
            };
            self.reader.fail(Rule::P7, path.at, format!("cannot set '{}': {reason}", quote(&path.value)));
        }
        tree
    }

    fn manifest(&mut self, file: &Tree) -> Option<Tree> {
        let name = self.reader.literal(file, "file")?;
        let text = files::beside(self.path, &name).and_then(|path| self.texts.get(&*path).copied());
        let reason = match text.map(yaml::read_leniently) {
            None => "there is no such file beside the spec".to_owned(),
            Some(Err(malformed)) => malformed.to_string(),
            Some(Ok(yaml::Document { mut tree, .. })) => {
                let mut reader = Reader::new(Level::Error);
                reader.data(&tree, "the manifest", None);
                let problem =
                    reader.problems.pop().map(|last| format!("line {}: {}", last.at.line, last.message));
                let Some(reason) = problem.or_else(|| wrong_field(&tree)) else {
                    tree.mark_as_outside();
                    return Some(tree);
                };
                reason
            }
        };
        self.reader.fail(Rule::P7, file.at, format!("'{}': {reason}", quote(&name)));
        None
    }
}

/// Checks only the names of the top-level fields. The job checks the values, which expressions may still change.
fn wrong_field(tree: &Tree) -> Option<String> {
    let known = manifest::forms::lrp_fields();
    let names: Vec<&str> = tree.fields().map(|(name, _)| name).collect();
    if names.contains(&"services") {
        return Some(format!("this is a compose file, not a manifest; {COMPOSE_RECIPE}"));
    }
    if names.is_empty() {
        return Some("expected a manifest such as {name: web, image: nginx}".to_owned());
    }
    let name = names.into_iter().find(|name| !known.contains(name))?;
    Some(format!("a manifest has no field '{}'{}", quote(name), did_you_mean(name, known)))
}

/// Only the strings of the spec are templates. Those of another file are data.
fn to_data(tree: &Tree, path: &Path<'_>) -> Data {
    let string = |text: &str| Data::Literal(JsonText::string(text));
    let fields = tree.fields().map(|(key, value)| (key, to_data(value, &Path::Member(path, key))));
    match &tree.value {
        // The args of a job have sorted keys, and variables in another order would be another version.
        Value::Mapping(_) if path.is_env() && !tree.fields().map(|(name, _)| name).is_sorted() => {
            let variable = |(name, value)| vec![("name".into(), string(name)), ("value".into(), value)];
            Data::List(fields.map(variable).map(Data::Mapping).collect())
        }
        Value::Mapping(_) => Data::Mapping(fields.map(|(key, value)| (key.into(), value)).collect()),
        Value::List(items) => {
            Data::List(items.iter().zip(0..).map(|(item, at)| to_data(item, &Path::Item(path, at))).collect())
        }
        Value::Text(text) if tree.at == OUTSIDE => string(text),
        Value::Text(text) => Data::Text(Template::parse(text).unwrap_or_default()),
        _ => Data::Literal(JsonText::try_from(Arc::from(json::of_scalar(tree, path))).expect("it is JSON")),
    }
}
