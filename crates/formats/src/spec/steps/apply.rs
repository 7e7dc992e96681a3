//! Reads the manifest of an `apply` step. Its job gets it as JSON, and reads that with [`crate::manifest`].

use std::sync::Arc;

use capstan_model::requests::{
    json::JsonText,
    steps::{Action, Data, Template},
};

use super::{StepsReader, compose::COMPOSE_RECIPE, files, visible::NamesInScope};
use crate::{
    manifest::{self, json, value::Path},
    spec::{Level, Rule, decode::SpecReader, did_you_mean, words::quote},
    text_file::{ParseError, Position},
    yaml::{self, OUTSIDE, Tree, Value},
};

/// The most parts of a path in `set`. It bounds the depth of the stored step.
const PARTS_MAX: usize = 16;

impl StepsReader<'_> {
    /// Reads `apply` as a job of type `lrp/apply`. Its value is an inline manifest, a file name, or `{file, set}`.
    pub(super) fn apply(&mut self, tree: &Tree, visible: &NamesInScope) -> Action {
        let manifest = match (&tree.value, tree.get("file")) {
            (Value::Mapping(_), None) => {
                // Called only to report errors in the keys and expressions.
                self.data(tree, "apply", visible);
                if let Some(reason) = check_field_names(tree) {
                    self.reader.fail(Rule::P1, tree.at, format!("'apply': {reason}"));
                } else if let Some(ParseError { at: Some(at), reason }) = find_invalid_value(tree.clone()) {
                    self.reject_if_new(Rule::P1, at, format!("'apply': {reason}"));
                }
                Some(tree.clone())
            }
            (_, None) => self.changed_manifest(tree, None, visible),
            (_, Some(file)) => {
                let fields = self.reader.fields(tree, "apply", &["file", "set"], &[]);
                self.changed_manifest(file, fields.get("set"), visible)
            }
        };
        let arg = manifest.map(|manifest| ("lrp".into(), to_data(&manifest, &Path::Whole)));
        Action::Job { job_type: "lrp/apply".into(), args: Data::Mapping(arg.into_iter().collect()) }
    }

    /// Reads the manifest that `file` names, applies the overrides in `set`, and checks the result.
    fn changed_manifest(&mut self, file: &Tree, set: Option<&Tree>, visible: &NamesInScope) -> Option<Tree> {
        // `in_file` has only the positions in the manifest's file, and `tree` only those in the spec.
        let mut trees = self.manifest(file).map(|in_file| (without_positions(&in_file), in_file));
        let changes = set.map(|set| self.reader.entries(set, "set", "{instances: 3}"));
        for (path, value) in changes.into_iter().flatten() {
            // Called only to report errors in the keys and expressions of the value.
            self.data(value, &path.value, visible);
            let Some((tree, in_file)) = &mut trees else { continue };
            let reason = if path.value.split('.').count() > PARTS_MAX {
                format!("it has more than {PARTS_MAX} parts")
            } else if let Err(error) = manifest::set(tree, &path.value, value.clone())
                .and_then(|()| manifest::set(in_file, &path.value, without_positions(value)))
            {
                error.to_string()
            } else {
                continue;
            };
            self.reader.fail(Rule::P7, path.at, format!("cannot set '{}': {reason}", quote(&path.value)));
        }
        let (tree, in_file) = trees?;
        match (find_invalid_value(in_file), set) {
            (Some(error), Some(set)) if error.at == Some(OUTSIDE) => {
                self.reject_if_new(Rule::P7, set.at, format!("'set': {}", error.reason));
            }
            (Some(error), _) => {
                self.reject_if_new(Rule::P7, file.at, format!("'{}': {error}", quote(file.literal()?)));
            }
            (None, _) => {}
        }
        Some(tree)
    }

    /// Reports a mistake that 0.3.0 accepted. A stored spec gets only a warning, and keeps its request type.
    fn reject_if_new(&mut self, rule: Rule, at: Position, message: String) {
        self.reader.note_rule(self.reader.strict_level, rule, at, message);
    }

    /// Parses the manifest in the file that `file` names, and checks its keys. Reports a problem at `file`.
    fn manifest(&mut self, file: &Tree) -> Option<Tree> {
        let name = self.reader.literal(file, "file")?;
        let text = files::resolve_relative(self.path, &name).and_then(|path| self.texts.get(&*path).copied());
        let reason = match text.map(yaml::read_leniently) {
            None => "there is no such file beside the spec".to_owned(),
            Some(Err(malformed)) => malformed.to_string(),
            Some(Ok(yaml::Document { tree, tags, .. })) => {
                let mut reader = SpecReader::new(Level::Error);
                reader.data(&tree, "the manifest", None);
                let problem =
                    reader.problems.pop().map(|last| format!("line {}: {}", last.at.line, last.message));
                let Some(reason) = problem.or_else(|| check_field_names(&tree)) else {
                    if let Some(error) = tags.first().map(manifest::dropped_tag) {
                        self.reject_if_new(Rule::P7, file.at, format!("'{}': {error}", quote(&name)));
                    }
                    return Some(tree);
                };
                reason
            }
        };
        self.reader.fail(Rule::P7, file.at, format!("'{}': {reason}", quote(&name)));
        None
    }
}

fn without_positions(tree: &Tree) -> Tree {
    let mut copy = tree.clone();
    copy.mark_as_outside();
    copy
}

/// Reads a manifest as its job will, but without the fields that expressions set. The error for a missing field has
/// no position, and does not count.
fn find_invalid_value(mut tree: Tree) -> Option<ParseError> {
    keep_constants(&mut tree);
    manifest::forms::versioned_lrp(&tree).err().filter(|error| error.at.is_some())
}

/// Removes the fields whose values have expressions. Returns `false` if the value itself has one, so that its field
/// must go.
fn keep_constants(tree: &mut Tree) -> bool {
    match &mut tree.value {
        Value::Text(text) => !text.contains("${{"),
        Value::List(items) => items.iter_mut().all(keep_constants),
        Value::Mapping(fields) => {
            fields.retain_mut(|(_, value)| keep_constants(value));
            true
        }
        _ => true,
    }
}

/// Checks the names of the top-level fields.
fn check_field_names(tree: &Tree) -> Option<String> {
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

/// Converts a manifest into the data of a job's arg. Only the strings of the spec become templates, while those of
/// another file stay literal.
fn to_data(tree: &Tree, path: &Path<'_>) -> Data {
    let string = |text: &str| Data::Literal(JsonText::string(text));
    let fields = tree.fields().map(|(key, value)| (key, to_data(value, &Path::Member(path, key))));
    match &tree.value {
        // The args of a job have sorted keys, so an unsorted `env` becomes a list, which keeps its order.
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

#[cfg(test)]
mod tests {
    use crate::spec::{self, JobTypes};

    fn files(apply: &str, manifest: &str) -> [(&'static str, String); 2] {
        let steps = format!("files: m.yaml\nargs: {{v: {{}}}}\nsteps: {{a: {{apply: {apply}}}}}");
        [("r.yaml", steps.replace('@', "'${{ args.v }}'")), ("m.yaml", manifest.to_owned())]
    }

    #[test]
    fn a_wrong_manifest_fails_a_push_but_not_a_stored_spec() {
        let typo = "name: web\ninstances: many\nupdate: {helthy_for: 1s}";
        let cases = [
            ("m.yaml", typo, "'m.yaml': line 2, column 12: instances must be a whole number"),
            ("{file: m.yaml, set: {instances: @}}", typo, "'m.yaml': line 3, column 10: update has no field"),
            ("{file: m.yaml, set: {stop.aftr: 1s}}", "name: web", "'set': stop has no field aftr"),
            (
                "{run: [@], env: [{name: A, value: @}], stop: {aftr: 1s}}",
                "",
                "'apply': stop has no field aftr",
            ),
            ("m.yaml", "env: {B: !foo x}", "'m.yaml': line 1, column 10: YAML drops this '!'"),
        ];
        for (apply, manifest, expected) in cases {
            let pushed =
                spec::lint(files(apply, manifest).map(|(path, text)| (path, Ok(text))), &JobTypes::default());
            let found = pushed.findings;
            assert!(found.iter().any(|it| it.is_error() && it.message.contains(expected)), "{found:?}");
            assert!(spec::load(files(apply, manifest)).unwrap().sequence("r").is_some(), "{apply}");
        }
    }
}
