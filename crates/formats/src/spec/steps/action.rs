//! Reads the action of a step.

use std::sync::Arc;

use capstan_model::requests::{
    job::runs_process,
    steps::{Action, COMPOSE_UP, Data, Scope, Template},
};

use super::{
    StepsReader,
    compose::COMPOSE_RECIPE,
    visible::{EndedSteps, NamesInScope},
};
use crate::{
    spec::{Level, Rule, Wait, decode::SpecReader, options::Call, strict::Fields, words::quote},
    yaml::{Text, Tree, Value},
};

/// A step has one of these keys.
pub const ACTIONS: [&str; 10] =
    ["run", "http", "approve", "sleep", "build", "apply", "compose", "uses", "request", "steps"];
/// The keys of `http`.
pub const HTTP_KEYS: [&str; 6] = ["url", "method", "headers", "body", "expected_status", "timeout"];
/// The longest script, in bytes. It is an argument of its shell, and Linux takes 128 KiB.
const SCRIPT_BYTES_MAX: usize = 100 * 1024;

impl StepsReader<'_> {
    /// Reads the action of a step. Also returns the steps inside it, if it is a group.
    pub(super) fn action(
        &mut self,
        name: &Text,
        step: &Tree,
        fields: &Fields<'_>,
        visible: &NamesInScope,
    ) -> (Action, EndedSteps) {
        let mut keys = fields.keys().filter(|key| ACTIONS.contains(&&*key.value));
        let (key, tree) = match (&step.value, keys.next()) {
            (_, Some(key)) => (&*key.value, fields.get(&key.value).expect("it is a key")),
            (Value::Mapping(_) | Value::Null, None) => {
                if !fields.has_unknown {
                    let actions = ACTIONS.join(", ");
                    let message = format!("the step does nothing; indent its keys, or add one of {actions}");
                    self.reader.fail(Rule::P1, name.at, message);
                }
                return (Action::Script(Arc::default()), EndedSteps::new());
            }
            // A step that is a string or a list is short for `run`.
            _ => ("run", step),
        };
        for second in keys {
            let message = format!("a step has one action; make '{}' a step of its own", second.value);
            self.reader.fail(Rule::P1, second.at, message);
        }

        let action = match key {
            "run" => self.run(tree, visible),
            "http" => self.http(tree, &NamesInScope { is_http: true, ..visible.clone() }),
            "approve" if matches!(tree.value, Value::Null) => Action::Approve(Template::default()),
            "approve" => Action::Approve(self.template(tree, key, visible)),
            "sleep" => self.sleep(tree, visible),
            "build" => self.image_build(&name.value, tree, visible),
            "apply" => self.apply(tree, visible),
            "compose" => self.compose(tree, visible),
            "uses" | "request" => self.call(key, tree, fields.get("with"), visible),
            // The only other action is `steps`.
            _ => {
                let has_workspace = self.reader.flag(fields.get("workspace"), "workspace");
                let mut inside = NamesInScope { depth: visible.depth + 1, ..visible.clone() };
                inside.has_workspace |= has_workspace;
                let (steps, ended) = self.group(tree, key, &inside);
                return (Action::Group { steps, has_workspace }, ended);
            }
        };
        (action, EndedSteps::new())
    }

    /// Reads `run`: a list is a program with its arguments, and a string is a shell script.
    fn run(&mut self, tree: &Tree, visible: &NamesInScope) -> Action {
        if let Value::List(words) = &tree.value {
            let first = words.first().and_then(|first| first.literal());
            let looks_like_script = |word: &str| word.contains(' ') && !word.contains(['/', '$']);
            if first.is_none_or(|first| first.is_empty() || looks_like_script(first)) {
                let message = "a list is a program and its arguments, such as [make, test]; write a script after '|', or in quotes";
                self.reader.fail(Rule::P1, tree.at, message);
            }
            return Action::Program(words.iter().map(|word| self.template(word, "run", visible)).collect());
        }
        let script = self.reader.text(tree, "run").unwrap_or_default();
        check_script(self.reader, &script, tree);
        let is_sh = match &visible.shell {
            Some(shell) => shell.rsplit('/').next() == Some("sh"),
            // A container runs scripts with `sh` by default.
            None => visible.has_image,
        };
        if is_sh && super::pipes::hides_failure(&script) {
            let message = "sh ignores a failure before '|'; add shell: bash, or begin with 'set -o pipefail' if the image has no bash";
            self.reader.note_rule(Level::Warning, Rule::P8, tree.at, message.to_owned());
        }
        self.reader.check_braces(&script, tree.at, |name| visible.args.contains(name));
        Action::Script(script)
    }

    /// Reads `http`, which is a URL or a mapping, as a job of type `http-request`.
    fn http(&mut self, tree: &Tree, visible: &NamesInScope) -> Action {
        let unknown_key_hints: [(&[&str], &str); 2] =
            [(&["expectedStatus", "status"], "write 'expected_status'"), (&["json", "data"], "write 'body'")];
        let (url, fields) = match tree.value {
            Value::Mapping(_) => {
                let fields = self.reader.fields(tree, "http", &HTTP_KEYS, &unknown_key_hints);
                (fields.get("url"), fields)
            }
            _ => (Some(tree), Fields::default()),
        };
        let mut args = Vec::new();
        match url {
            Some(url) => args.push(("url".into(), Data::Url(self.template(url, "url", visible)))),
            None if fields.has_unknown => {}
            None => self.reader.fail(Rule::P1, tree.at, "'http' needs a 'url'"),
        }
        for key in HTTP_KEYS.into_iter().filter(|key| *key != "url") {
            let arg = if key == "expected_status" { "expectedStatus" } else { key };
            let Some(tree) = fields.get(key) else { continue };
            let value = self.data(tree, key, visible);
            // Headers must be a mapping: in a single string, a value with a line break could inject a header.
            if key == "headers" && !matches!(value, Data::Mapping(_)) {
                self.reader.unexpected(tree, key, "a mapping such as {Accept: text/plain}");
            }
            args.push((arg.into(), value));
        }
        Action::Job { job_type: "http-request".into(), args: Data::Mapping(args) }
    }

    /// Reads `sleep`. A duration without expressions is validated at once.
    fn sleep(&mut self, tree: &Tree, visible: &NamesInScope) -> Action {
        let failures_before = self.reader.failures;
        let duration = self.template(tree, "sleep", visible);
        if self.reader.failures == failures_before
            && duration.expressions().next().is_none()
            && let Ok(Err(invalid)) =
                duration.render(&Scope::default()).map(|text| Wait::try_from(Arc::from(text)))
        {
            self.reader.fail(Rule::P1, tree.at, format!("'sleep': {invalid}"));
        }
        Action::Sleep(duration)
    }

    /// Reads `request` or `uses`, as `key` says, with the args in `with`. Records the call, so that the linter can
    /// check it against all files. Rejects the job types that a step cannot use.
    fn call(&mut self, key: &str, tree: &Tree, with: Option<&Tree>, visible: &NamesInScope) -> Action {
        let called = self.reader.literal(tree, key).unwrap_or_default();
        let entries = with.map(|with| self.reader.entries(with, "with", "{NAME: value}")).unwrap_or_default();
        let args: Vec<(Arc<str>, Data)> = entries
            .into_iter()
            .map(|(name, tree)| (name.value.as_str().into(), self.data(tree, &name.value, visible)))
            .collect();
        let names = args.iter().map(|(name, _)| name.clone()).collect();
        let call = Call { from: self.request_type.clone(), called: called.clone(), at: tree.at, args: names };
        if key == "request" {
            self.reader.mentions.requests.push(call);
            return Action::Request { request_type: called, args: Data::Mapping(args) };
        }

        if called.starts_with("actions/") && called.contains("-artifact@") {
            let message = "write artifacts: [PATH] beside 'run', and inputs: [STEP] where you need the files";
            self.reader.fail(Rule::P1, tree.at, message);
        } else if called.contains('@') {
            let message = "'uses' names a job type of Capstan, not an action of GitHub; use 'run'";
            self.reader.fail(Rule::P1, tree.at, message);
        } else if *called == *COMPOSE_UP {
            self.reader.fail(Rule::P1, tree.at, format!("a step cannot use '{called}'; {COMPOSE_RECIPE}"));
        } else if !runs_process(&called) || called.starts_with("step/") {
            let message = format!("a step cannot use '{called}'; write 'run', 'approve' or 'sleep'");
            self.reader.fail(Rule::P1, tree.at, message);
        } else {
            self.reader.mentions.job_types.push(call);
        }
        Action::Job { job_type: called, args: Data::Mapping(args) }
    }
}

/// Rejects a script that is too long or has expressions. Warns about `$GITHUB_OUTPUT`, and about text that YAML has
/// folded or cut off at a comment.
fn check_script(reader: &mut SpecReader, script: &str, tree: &Tree) {
    if script.len() > SCRIPT_BYTES_MAX {
        let message = format!("a script has at most {SCRIPT_BYTES_MAX} bytes; put it into 'files'");
        reader.fail(Rule::P1, tree.at, message);
    }

    let reported_expressions_max = 10;
    for (start, opening) in script.match_indices("${{").take(reported_expressions_max) {
        let rest = &script[start + opening.len()..];
        let expression = rest.split("}}").next().unwrap_or_default().trim();
        let name = expression.rsplit('.').next().unwrap_or_default();
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        let name = if is_name { name } else { "value" };
        let remedy = match expression.strip_suffix(name) {
            Some("args." | "inputs." | "") => format!("write \"${name}\""),
            Some("secrets.") => format!("add secrets: {{{name}: SECRET}}, and write \"${name}\""),
            _ => format!(
                "add env: {{{name}: \"${{{{ {} }}}}\"}}, and write \"${name}\"",
                quote(expression).replace("\\'", "'")
            ),
        };
        let message =
            format!("a script cannot have expressions, because a value would become code; {remedy}");
        reader.fail(Rule::P3, tree.at, message);
    }

    if script.contains("GITHUB_OUTPUT") && !script.contains("CAPSTAN_OUTPUT") {
        let message = "Capstan does not set $GITHUB_OUTPUT; write $CAPSTAN_OUTPUT".to_owned();
        reader.note_rule(Level::Warning, Rule::P8, tree.at, message);
    }
    if tree.style.is_folded {
        let message = "YAML joins these lines into one command; write them after '|'".to_owned();
        reader.note_rule(Level::Warning, Rule::P8, tree.at, message);
    }
    if let Some(first_comment_char) = tree.style.comment_start {
        let has_open_quote = ['"', '\''].iter().any(|quote| script.matches(*quote).count() % 2 == 1);
        // Both suggest that the `#` was meant as a part of the script.
        if has_open_quote || !first_comment_char.is_whitespace() {
            let message = "YAML ends this script at ' #'; write it after '|' on a line of its own".to_owned();
            reader.note_rule(Level::Warning, Rule::P8, tree.at, message);
        }
    }
}
