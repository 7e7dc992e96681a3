//! Reads the parts of a spec that Spin Cycle does not have. Here an unknown or repeated key is an error.

use std::{collections::BTreeSet, fmt::Display, sync::Arc};

use capstan_model::requests::{
    json::JsonText,
    steps::{Data, Expression, Template},
};
use serde_json::Number;

use super::{Position, Rule, Wait, decode::SpecReader, did_you_mean, words::quote};
use crate::yaml::{Text, Tree, Value};

/// The deepest nesting of a value in a step or a trigger.
const DATA_DEPTH_MAX: usize = 32;
/// The longest name of a step, an arg, a variable, a lock or a trigger.
const NAME_BYTES_MAX: usize = 64;

/// The fields of a mapping with fixed keys.
#[derive(Default)]
pub(super) struct Fields<'t> {
    known: Vec<(&'t Text, &'t Tree)>,
    /// Whether a key was refused. Then a missing one is not worth another finding.
    pub(super) has_unknown: bool,
}

/// Checks the references of an expression. Returns what is wrong with them.
pub(super) type CheckReferences<'a> = dyn FnMut(&Expression) -> Vec<String> + 'a;

impl<'t> Fields<'t> {
    pub(super) fn get(&self, key: &str) -> Option<&'t Tree> {
        self.known.iter().find(|(known, _)| known.value == key).map(|(_, value)| *value)
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = &'t Text> {
        self.known.iter().map(|(key, _)| *key)
    }
}

/// A key in quotes. A phrase such as "the file" stays as it is.
fn quoted(field: &str) -> String {
    if field.starts_with("the ") { field.to_owned() } else { format!("'{field}'") }
}

impl SpecReader {
    pub(super) fn fail(&mut self, rule: Rule, at: Position, message: impl Display) {
        self.failures += 1;
        self.note_rule(self.strict_level, rule, at, message.to_string());
    }

    pub(super) fn unexpected(&mut self, tree: &Tree, field: &str, expected: &str) {
        let found = tree.describe();
        self.fail(Rule::P1, tree.at, format!("{} is {found}; expected {expected}", quoted(field)));
    }

    /// Records a problem if a scalar could not be `read`.
    fn or_unexpected<T>(&mut self, read: Option<T>, tree: &Tree, field: &str, expected: &str) -> Option<T> {
        if read.is_none() {
            self.unexpected(tree, field, expected);
        }
        read
    }

    /// The entries of a mapping with free keys.
    pub(super) fn entries<'t>(
        &mut self,
        tree: &'t Tree,
        field: &str,
        example: &str,
    ) -> Vec<(&'t Text, &'t Tree)> {
        let Value::Mapping(entries) = &tree.value else {
            self.unexpected(tree, field, &format!("a mapping such as {example}"));
            return Vec::new();
        };
        let mut seen = BTreeSet::new();
        let (first, repeated): (Vec<_>, Vec<_>) =
            entries.iter().partition(|(key, _)| seen.insert(&key.value));
        for (key, _) in repeated {
            self.fail(Rule::P1, key.at, format!("key '{}' is given twice; remove one", quote(&key.value)));
        }
        first.into_iter().map(|(key, value)| (key, value)).collect()
    }

    /// Reads a mapping with fixed `keys`, and reports all others. `hints` has keys of other systems, each with
    /// the advice to print for it.
    pub(super) fn fields<'t>(
        &mut self,
        tree: &'t Tree,
        field: &str,
        keys: &[&str],
        hints: &[(&[&str], &str)],
    ) -> Fields<'t> {
        let entries = self.entries(tree, field, &format!("{{{}: …}}", keys[0]));
        let (known, unknown): (Vec<_>, Vec<_>) =
            entries.into_iter().partition(|(key, _)| keys.contains(&&*key.value));
        // Every finding names the current step, so the message need not repeat it.
        let place = if self.node.as_deref() == Some(field) {
            String::new()
        } else {
            format!(" in {}", quoted(field))
        };
        for (key, _) in &unknown {
            let hint = hints.iter().find(|(foreign_keys, _)| foreign_keys.contains(&&*key.value));
            let help = hint.map_or_else(
                || did_you_mean(&key.value, keys.iter().copied()),
                |(_, remedy)| format!("; {remedy}"),
            );
            let help = if help.is_empty() { format!("; the keys are {}", keys.join(", ")) } else { help };
            self.fail(Rule::P1, key.at, format!("unknown key '{}'{place}{help}", quote(&key.value)));
        }
        Fields { known, has_unknown: !unknown.is_empty() || !matches!(tree.value, Value::Mapping(_)) }
    }

    /// A scalar as it is written.
    pub(super) fn text(&mut self, tree: &Tree, field: &str) -> Option<Arc<str>> {
        let text = tree.literal().filter(|text| !text.contains('\0')).map(Arc::from);
        if text.is_none() {
            self.unexpected(tree, field, "a string");
        } else if tree.style.is_in_curly_quotes {
            self.fail(Rule::P1, tree.at, format!("'{field}' is in curly quotes; write \" or '"));
        }
        text
    }

    /// A string without expressions.
    pub(super) fn literal(&mut self, tree: &Tree, field: &str) -> Option<Arc<str>> {
        let text = self.text(tree, field)?;
        if text.contains("${{") {
            let message = format!("'{field}' cannot have expressions; write the value itself");
            self.fail(Rule::P3, tree.at, message);
            return None;
        }
        Some(text)
    }

    /// Reads a list of strings without expressions. A single string counts as a list with one element.
    pub(super) fn texts(&mut self, tree: &Tree, field: &str) -> Vec<Text> {
        let list = match &tree.value {
            Value::List(list) => list.iter().collect(),
            _ => vec![tree],
        };
        let text = |tree: &Tree| Some(Text { value: self.literal(tree, field)?.to_string(), at: tree.at });
        list.into_iter().filter_map(text).collect()
    }

    pub(super) fn flag(&mut self, tree: Option<&Tree>, field: &str) -> bool {
        tree.and_then(|tree| self.or_unexpected(tree.flag(), tree, field, "true or false")).unwrap_or(false)
    }

    pub(super) fn count(&mut self, tree: &Tree, field: &str, min: u32, max: u32) -> Option<u32> {
        let count = tree.count().filter(|count| (min..=max).contains(count));
        self.or_unexpected(count, tree, field, &format!("a whole number from {min} to {max}"))
    }

    /// A duration above zero.
    pub(super) fn duration(&mut self, tree: &Tree, field: &str) -> Option<Wait> {
        match Wait::try_from(self.literal(tree, field)?) {
            Ok(wait) if !wait.duration().is_zero() => return Some(wait),
            Ok(_) => self.unexpected(tree, field, "a duration above zero"),
            Err(invalid) => {
                let unit = if let Value::Count(count) = tree.value {
                    format!("; write {count}s")
                } else {
                    String::new()
                };
                self.fail(Rule::P1, tree.at, format!("'{field}': {invalid}{unit}"));
            }
        }
        None
    }

    /// Reads one of the words in `choices`, and returns the value that is paired with it.
    pub(super) fn choice<T: Copy>(&mut self, tree: &Tree, field: &str, choices: &[(&str, T)]) -> Option<T> {
        let chosen = choices.iter().find(|(word, _)| tree.literal() == Some(word)).map(|(_, value)| *value);
        let words: Vec<&str> = choices.iter().map(|(word, _)| *word).collect();
        self.or_unexpected(chosen, tree, field, &format!("one of {}", words.join(", ")))
    }

    /// Checks a name that expressions and shells can use.
    pub(super) fn identifier(&mut self, name: &Text, what: &str) -> Arc<str> {
        let is_legal = |c: char| c.is_ascii_alphanumeric() || c == '_';
        let text = &name.value;
        let has_valid_start = text.starts_with(|c: char| !c.is_ascii_digit());
        if !has_valid_start || !text.chars().all(is_legal) || text.len() > NAME_BYTES_MAX {
            let legal: String =
                text.chars().take(NAME_BYTES_MAX - 1).map(|c| if is_legal(c) { c } else { '_' }).collect();
            let message = format!(
                "'{}' cannot name {what}: use up to {NAME_BYTES_MAX} letters, digits and _, as in {}{legal}",
                quote(text),
                if has_valid_start { "" } else { "_" },
            );
            self.fail(Rule::P2, name.at, message);
        }
        text.as_str().into()
    }

    /// Checks a name that paths and commands can use.
    pub(super) fn label(&mut self, name: &str, at: Position, what: &str) -> Arc<str> {
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '_' | '-' | '.');
        if name.starts_with(['.', '-'])
            || !name.chars().all(is_legal)
            || !(1..=NAME_BYTES_MAX).contains(&name.len())
        {
            let rule = format!(
                "use up to {NAME_BYTES_MAX} letters, digits, _, - and ., and begin with neither - nor ."
            );
            self.fail(Rule::P2, at, format!("'{}' cannot name {what}: {rule}", quote(name)));
        }
        name.into()
    }

    /// Reads a string with `${{ … }}` expressions, and reports the problems that `check` finds in each.
    pub(super) fn template(
        &mut self,
        tree: &Tree,
        field: &str,
        check: &mut CheckReferences<'_>,
    ) -> Option<Template> {
        let text = self.text(tree, field)?;
        self.check_braces(&text, tree.at, |name| {
            Expression::parse(&format!("args.{name}")).is_ok_and(|arg| check(&arg).is_empty())
        });
        let template =
            Template::parse(&text).inspect_err(|reason| self.fail(Rule::P3, tree.at, reason)).ok()?;
        for problem in template.expressions().flat_map(check) {
            self.fail(Rule::P4, tree.at, problem);
        }
        Some(template)
    }

    /// Reports an expression that lacks its `$`: `{{ args.x }}`, or `{{ x }}` if `x` is an arg. Other double braces are
    /// plain text, because Docker and Helm use them too.
    pub(super) fn check_braces(&mut self, text: &str, at: Position, mut is_arg: impl FnMut(&str) -> bool) {
        let roots =
            ["args.", "steps.", "inputs.", "tasks.", "workflow.", "params.", "item}", "item ", "item."];
        let mut looks_like_expression = |start: usize| {
            if text[..start].ends_with('$') {
                return false;
            }
            let inner = text[start + 2..].trim_start();
            if roots.iter().any(|root| inner.starts_with(root)) {
                return true;
            }
            let name_end = inner.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(0);
            let (name, rest) = inner.split_at(name_end);
            rest.trim_start().starts_with("}}") && is_arg(name)
        };
        if text.match_indices("{{").any(|(start, _)| looks_like_expression(start)) {
            let message = "'{{ … }}' is not an expression; write ${{ args.NAME }}, or \"$NAME\" in a script";
            self.fail(Rule::P3, at, message);
        }
    }

    /// A value for JSON. Without `check`, its strings are not templates.
    pub(super) fn data(&mut self, tree: &Tree, field: &str, check: Option<&mut CheckReferences<'_>>) -> Data {
        self.data_within(DATA_DEPTH_MAX, tree, field, &mut { check })
    }

    /// Converts a YAML value into JSON data, with at most `levels_left` levels of nesting. With `check`, strings are
    /// templates.
    fn data_within(
        &mut self,
        levels_left: usize,
        tree: &Tree,
        field: &str,
        check: &mut Option<&mut CheckReferences<'_>>,
    ) -> Data {
        let json = |text: &str| Data::Literal(JsonText::try_from(Arc::from(text)).expect("it is JSON"));
        let literal = tree.literal().unwrap_or_default();
        match (&tree.value, &mut *check) {
            (Value::List(_) | Value::Mapping(_), _) if levels_left == 0 => {
                let message = format!("'{field}' is nested more than {DATA_DEPTH_MAX} levels deep");
                self.fail(Rule::P1, tree.at, message);
                json("null")
            }
            (Value::List(list), _) => Data::List(
                list.iter().map(|tree| self.data_within(levels_left - 1, tree, field, check)).collect(),
            ),
            (Value::Mapping(_), _) => {
                let entries = self.entries(tree, field, "").into_iter();
                Data::Mapping(
                    entries
                        .map(|(key, tree)| {
                            (key.value.as_str().into(), self.data_within(levels_left - 1, tree, field, check))
                        })
                        .collect(),
                )
            }
            (Value::Null, _) => json("null"),
            (Value::Bool(flag), _) if literal.eq_ignore_ascii_case(&flag.to_string()) => {
                json(&flag.to_string())
            }
            // `1.10`, `007` and `no` stay as they are written, and so become strings.
            (Value::Count(_) | Value::Number(_), _)
                if literal.parse::<Number>().is_ok_and(|number| number.to_string() == literal) =>
            {
                json(literal)
            }
            (Value::Text(_), Some(check)) => {
                Data::Text(self.template(tree, field, check).unwrap_or_default())
            }
            _ => Data::Literal(JsonText::string(literal)),
        }
    }
}
