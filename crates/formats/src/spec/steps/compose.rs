//! Reads a `compose` step. Its compose file may not exist before the request runs, so only its jobs check that.

use capstan_model::requests::{
    json::JsonText,
    steps::{Action, COMPOSE_FILES, Data, JobImage, is_project_name},
};

use super::{StepsReader, visible::NamesInScope};
use crate::{
    spec::Rule,
    yaml::{Tree, Value},
};

pub(super) const COMPOSE_RECIPE: &str = "write compose: {project: NAME, file: FILE}";

/// The keys of `compose`.
pub const COMPOSE_KEYS: [&str; 16] = [
    "project",
    "file",
    "env_file",
    "profiles",
    "services",
    "images",
    "pull",
    "remove_orphans",
    "atomic",
    "message",
    "hide_data",
    "replace_data",
    "run",
    "rollback",
    "down",
    "volumes",
];
/// The keys that replace the deployment, each with the further keys that it takes beside `project`.
const COMMANDS: [(&str, &[&str]); 3] = [
    ("run", &[]),
    ("rollback", &["hide_data", "replace_data"]),
    ("down", &["volumes", "services", "profiles"]),
];
const UNKNOWN_KEY_HINTS: [(&[&str], &str); 3] = [
    (&["name", "project_name"], "write 'project'"),
    (&["env", "secrets", "dir", "timeout"], "put it beside 'compose'"),
    (&["build", "image"], "add a 'build' step, and write images: {SERVICE: \"${{ steps.STEP.image }}\"}"),
];

impl StepsReader<'_> {
    /// Reads `compose` as a job whose args are its keys. `run`, `rollback` or `down` replaces the deployment, and
    /// limits which other keys are allowed.
    pub(super) fn compose(&mut self, tree: &Tree, visible: &NamesInScope) -> Action {
        let fields = self.reader.fields(tree, "compose", &COMPOSE_KEYS, &UNKNOWN_KEY_HINTS);
        match fields.get("project") {
            // No default: the name of a workspace's directory would start a second project, with empty volumes.
            None if !fields.has_unknown => {
                let message = "'compose' needs a 'project': the name that capstan compose config prints";
                self.reader.fail(Rule::P1, tree.at, message);
            }
            Some(name) if constant_text(name).is_some_and(|name| !is_project_name(name)) => {
                self.reader.unexpected(name, "project", "a name of a-z, 0-9, - and _, such as shop");
            }
            _ => {}
        }

        let command = COMMANDS.into_iter().find(|(key, _)| fields.get(key).is_some());
        for key in fields.keys().filter(|key| key.value != "project") {
            let name = key.value.as_str();
            let message = match command {
                Some((command, _)) if name != command && COMMANDS.iter().any(|(other, _)| *other == name) => {
                    format!("'{name}' and '{command}' exclude each other; give each a step of its own")
                }
                Some(("down", allowed_keys))
                    if allowed_keys.contains(&name) && fields.get(name).is_some_and(is_empty_list) =>
                {
                    format!(
                        "'{name}' is empty; name what 'down' removes, or leave the key out to remove everything"
                    )
                }
                Some((command, allowed_keys)) if name != command && !allowed_keys.contains(&name) => {
                    format!("'{name}' has no effect beside '{command}', which deploys nothing; remove it")
                }
                None if name == "volumes" => "'volumes' deletes volumes, and needs 'down: true'".to_owned(),
                _ => continue,
            };
            self.reader.fail(Rule::P1, key.at, message);
        }
        if let Some((key, tree)) = command.and_then(|(key, _)| Some((key, fields.get(key)?))) {
            self.check_command(key, tree);
        }

        let mut args = Vec::new();
        for key in COMPOSE_KEYS {
            let Some(tree) = fields.get(key) else { continue };
            let value = match (key, &tree.value) {
                (
                    "pull" | "remove_orphans" | "atomic" | "hide_data" | "replace_data" | "down" | "volumes",
                    _,
                ) => Data::Literal(JsonText::from(&serde_json::json!(self.reader.flag(Some(tree), key)))),
                ("images", _) => self.service_images(tree, visible),
                (_, Value::List(list)) if !matches!(key, "project" | "message") => Data::List(
                    list.iter().map(|tree| Data::Text(self.template(tree, key, visible))).collect(),
                ),
                _ => Data::Text(self.template(tree, key, visible)),
            };
            args.push((key.into(), value));
        }
        Action::Job { job_type: COMPOSE_FILES.into(), args: Data::Mapping(args) }
    }

    /// Checks the value of `run`, `rollback` or `down`. It rejects `false`, because the step would deploy instead.
    fn check_command(&mut self, key: &str, tree: &Tree) {
        let is_number = |text: &str| text.parse::<u32>().is_ok_and(|number| number > 0);
        let expected = match (key, constant_text(tree)) {
            ("run", _) if !matches!(&tree.value, Value::List(words) if !words.is_empty()) => {
                "a list: [SERVICE, PROGRAM, ARG, …]"
            }
            ("rollback", Some(text)) if text != "true" && !is_number(text) => {
                "true, or the number of a release"
            }
            ("down", Some("false")) => "true; an 'if' beside 'compose' skips the step",
            _ => return,
        };
        self.reader.unexpected(tree, key, expected);
    }

    fn service_images(&mut self, tree: &Tree, visible: &NamesInScope) -> Data {
        let mut images = Vec::new();
        for (service, image) in self.reader.entries(tree, "images", "{web: \"${{ steps.STEP.image }}\"}") {
            if let Some(Err(problem)) = constant_text(image).map(|image| JobImage::new(image, None)) {
                self.reader.fail(Rule::P1, image.at, problem);
            }
            let image = Data::Text(self.template(image, &service.value, visible));
            images.push((service.value.as_str().into(), image));
        }
        Data::Mapping(images)
    }
}

fn is_empty_list(tree: &Tree) -> bool {
    matches!(&tree.value, Value::List(items) if items.is_empty())
}

/// The text of a scalar; `None` if it has an expression.
fn constant_text(tree: &Tree) -> Option<&str> {
    tree.literal().filter(|text| !text.contains("${{"))
}
