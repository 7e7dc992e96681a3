//! The options that both formats have: `limit`, `priority` and `triggers` of a request, and `lock`,
//! `where`, `everywhere` and the secrets of a job.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::{
    cluster::labels::WORKER,
    requests::{
        json::JsonText,
        placement::{
            locks::{LockRule, PRIORITY_MAX},
            supersede::Supersede,
        },
        steps::{Data, Scope},
    },
    secrets::{SECRETS_USED_MAX, SecretName, SecretRefs, is_reserved_variable},
};

use super::{
    Arg, Position, RequestOptions, Rule,
    decode::SpecReader,
    did_you_mean,
    strict::{CheckReferences, Fields},
    triggers,
};
use crate::yaml::{MarkedValue, Text, Tree, Value};

const LIMIT_HABITS: [(&[&str], &str); 2] =
    [(&["cancel-in-progress", "interruptible"], "write supersede: running"), (&["group"], "write by: [ARG]")];

impl SpecReader {
    /// Reads `limit`, `priority` and the triggers of a request. `get` finds a key of the request.
    pub(super) fn request_options<'t>(
        &mut self,
        request_type: &Arc<str>,
        args: &[Arg],
        get: impl Fn(&str) -> Option<&'t Tree>,
    ) -> RequestOptions {
        let names: Vec<&str> = args.iter().map(|arg| &*arg.name).collect();
        let mut supersede = None;
        let limit = get("limit").and_then(|tree| match tree.value {
            Value::Mapping(_) => {
                let fields = self.fields(tree, "limit", &["max", "by", "supersede"], &LIMIT_HABITS);
                let modes = [("waiting", Supersede::Waiting), ("running", Supersede::Running)];
                supersede = fields.get("supersede").and_then(|tree| self.choice(tree, "supersede", &modes));
                let rule = self.lock_rule(request_type.clone(), &fields, &names);
                if supersede == Some(Supersede::Running) && rule.as_ref().is_some_and(|rule| rule.max > 1) {
                    let message = "with supersede: running only the newest request works, whatever 'max' is; remove it, or write supersede: waiting";
                    self.note_rule(super::Level::Warning, Rule::P5, tree.at, message.to_owned());
                }
                rule
            }
            _ => Some(LockRule {
                name: request_type.clone(),
                by: Vec::new(),
                max: self.count(tree, "limit", 1, u32::MAX)?,
            }),
        });

        let priority = get("priority").and_then(|tree| self.count(tree, "priority", 0, PRIORITY_MAX.into()));
        let triggers = triggers::read(self, request_type, args, get("schedule"), get("triggers"));
        RequestOptions {
            limit,
            supersede,
            priority: priority.and_then(|priority| u8::try_from(priority).ok()),
            triggers,
        }
    }

    /// Reads the `lock` of a job. `names` has the values that `by` may name.
    pub(super) fn lock(&mut self, tree: &Tree, names: &[&str]) -> Option<LockRule> {
        let (name, fields) = match tree.value {
            Value::Mapping(_) => {
                let fields = self.fields(tree, "lock", &["name", "by", "max"], &[]);
                (fields.get("name"), fields)
            }
            _ => (Some(tree), Fields::default()),
        };
        let Some(name) = name else {
            self.fail(Rule::P1, tree.at, "'lock' has no name; write lock: {name: database, …}");
            return None;
        };
        if name.literal().is_some_and(|name| name.contains("${{")) {
            let message = "the name of a lock is literal; write lock: {name: NAME, by: [ARG]}";
            self.fail(Rule::P3, name.at, message);
            return None;
        }
        let text = self.text(name, "lock")?;
        let name = self.label(&text, name.at, "a lock");
        let rule = self.lock_rule(name, &fields, names)?;
        self.mentions.locks.push(MarkedValue { value: rule.clone(), at: tree.at });
        Some(rule)
    }

    /// Reads `max` and `by` of a lock or a limit. `by` may list only `names`. Returns `None` after a mistake.
    fn lock_rule(&mut self, name: Arc<str>, fields: &Fields<'_>, names: &[&str]) -> Option<LockRule> {
        let failures_before = self.failures;
        let max = fields.get("max").map_or(Some(1), |max| self.count(max, "max", 1, u32::MAX));
        let by = fields.get("by").map(|by| self.texts(by, "by")).unwrap_or_default();
        for unknown in by.iter().filter(|arg| !names.contains(&&*arg.value)) {
            let near = did_you_mean(&unknown.value, names.iter().copied());
            let message = format!("'by' names '{}', which is not an arg{near}", unknown.value);
            self.fail(Rule::P4, unknown.at, message);
        }
        let by = by.into_iter().map(|arg| arg.value.into()).collect();
        if self.failures != failures_before {
            return None;
        }
        Some(LockRule { name, by, max: max? })
    }

    /// Reads the value of `where` or `everywhere`, and checks its labels. A value with expressions is known only at run
    /// time, so a valid placeholder stands in for it.
    pub(super) fn selector(&mut self, tree: &Tree, field: &str, check: &mut CheckReferences<'_>) -> Data {
        if !matches!(tree.value, Value::Mapping(_)) {
            self.unexpected(tree, field, "labels such as {role: db}, or {} for any machine");
            return Data::Mapping(Vec::new());
        }
        let failures_before = self.failures;
        let selector = self.data(tree, field, Some(check));
        let constant_labels = selector.fields().iter().map(|(key, value)| {
            let placeholder = Data::Literal(JsonText::string(WORKER));
            (key.clone(), if value.expressions().is_empty() { value.clone() } else { placeholder })
        });
        if self.failures == failures_before
            && let Err(invalid) = Data::Mapping(constant_labels.collect()).render_selector(&Scope::default())
        {
            self.fail(Rule::P1, tree.at, format!("'{field}': {invalid}"));
        }
        selector
    }

    pub(super) fn secret_refs(&mut self, env: Option<&Tree>, files: Option<&Tree>) -> SecretRefs {
        SecretRefs {
            env: self.secrets_by(env, "secrets", "{DATABASE_URL: shop/db}", Self::variable),
            files: self.secrets_by(files, "secret_files", "{tls.key: shop/tls}", |reader, name| {
                reader.label(&name.value, name.at, "a file")
            }),
        }
    }

    /// Reads a mapping from names to secrets. `read_key` checks each name, and `example` appears in the error for a
    /// wrong type.
    fn secrets_by(
        &mut self,
        tree: Option<&Tree>,
        field: &str,
        example: &str,
        read_key: impl Fn(&mut Self, &Text) -> Arc<str>,
    ) -> BTreeMap<Arc<str>, SecretName> {
        let entries = tree.map(|tree| self.entries(tree, field, example)).unwrap_or_default();
        if let Some((first_excess, _)) = entries.get(SECRETS_USED_MAX) {
            self.fail(
                Rule::P1,
                first_excess.at,
                format!("'{field}' has more than {SECRETS_USED_MAX} entries"),
            );
        }
        entries
            .into_iter()
            .filter_map(|(name, tree)| Some((read_key(self, name), self.secret_name(tree, field)?)))
            .collect()
    }

    pub(super) fn secret_name(&mut self, tree: &Tree, field: &str) -> Option<SecretName> {
        self.literal(tree, field)?.parse().inspect_err(|invalid| self.fail(Rule::P2, tree.at, invalid)).ok()
    }

    /// Checks the name of an environment variable.
    pub(super) fn variable(&mut self, name: &Text) -> Arc<str> {
        if is_reserved_variable(&name.value) {
            let message = format!("'{}': Capstan sets the variables CAPSTAN_*; use another name", name.value);
            self.fail(Rule::P2, name.at, message);
        }
        self.identifier(name, "an environment variable")
    }
}

/// The references in one spec file that the linter can check only against all files.
#[derive(Debug, Default)]
pub(super) struct Mentions {
    pub(super) locks: Vec<MarkedValue<LockRule>>,
    /// The request types that steps start.
    pub(super) requests: Vec<Call>,
    pub(super) job_types: Vec<Call>,
    /// The request types that `after` names.
    pub(super) awaited: Vec<Text>,
}

/// A step's call of a request type or a job type, with the names of its args in `with`.
#[derive(Debug)]
pub(super) struct Call {
    pub(super) from: Arc<str>,
    pub(super) called: Arc<str>,
    pub(super) at: Position,
    pub(super) args: Vec<Arc<str>>,
}
