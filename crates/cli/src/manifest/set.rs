//! `--set PATH=VALUE`: replaces or adds a field of a manifest before it is read.

use std::str::FromStr;

use capstan_formats::{
    manifest::COMMAND_LINE,
    spec::yaml::{Text, Tree, Value},
    text_file::{Position, yaml},
};

use super::Manifest;
use crate::failure::{Exit, Failure};

/// A value for the field at a path such as `env.LOG_LEVEL` or `volumes.0.name`.
#[derive(Debug, Clone)]
pub(crate) struct Assignment {
    pub(crate) path: String,
    value: String,
}

impl FromStr for Assignment {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        let parts = text.split_once('=').filter(|(path, _)| !path.split('.').any(str::is_empty));
        let (path, value) =
            parts.ok_or("expected PATH=VALUE, such as image=shop/web:1.8 or env.LOG_LEVEL=debug")?;
        if path.split('.').count() > yaml::DEPTH_MAX {
            return Err("the path has more parts than a manifest has levels");
        }
        Ok(Self { path: path.to_owned(), value: value.to_owned() })
    }
}

impl Manifest {
    /// Adds missing fields, but no elements of lists.
    ///
    /// # Errors
    /// The path leads into a scalar, or beyond the end of a list.
    pub(crate) fn set(&mut self, assignment: &Assignment) -> Result<(), Failure> {
        let value = self.append(assignment);
        let place = assignment.path.split('.').try_fold(&mut self.tree, child).map_err(|reason| {
            let message = format!("{}: cannot set {}: {reason}", self.name, assignment.path);
            Failure::new(Exit::Usage, message, "correct the path of --set")
        })?;
        *place = value;
        Ok(())
    }

    /// Numbers, booleans, `[…]` and `{…}` are read as YAML, unless they are variables. All else is a string, byte
    /// for byte. A tree refers to its literals by their offsets, so the value is appended to the text.
    fn append(&mut self, Assignment { path, value }: &Assignment) -> Tree {
        let parsed = yaml::read::<Tree>(&(" ".repeat(self.text.len()) + value));
        self.text.push_str(value);
        let is_typed = |tree: &Tree| match tree.value {
            _ if path.starts_with("env.") => false,
            Value::Bool(_) | Value::Count(_) | Value::Number(_) => {
                tree.literal(&self.text) == Some(value.as_str())
            }
            Value::List(_) | Value::Mapping(_) => value.starts_with(['[', '{']),
            Value::Null | Value::Text(_) => false,
        };
        let mut tree = parsed.ok().filter(is_typed).unwrap_or_else(|| tree_of(Value::Text(value.clone())));
        mark_as_given(&mut tree);
        tree
    }
}

fn child<'a>(parent: &'a mut Tree, part: &str) -> Result<&'a mut Tree, String> {
    if matches!(parent.value, Value::Null) {
        parent.value = Value::Mapping(Vec::new());
    }
    match &mut parent.value {
        Value::Mapping(fields) => {
            let at = fields.iter().position(|(name, _)| name.value == part).unwrap_or_else(|| {
                fields.push((Text { value: part.to_owned(), at: COMMAND_LINE }, tree_of(Value::Null)));
                fields.len() - 1
            });
            Ok(&mut fields[at].1)
        }
        Value::List(items) => {
            let item = part.parse().ok().and_then(|at: usize| items.get_mut(at));
            item.ok_or_else(|| format!("the list has no element {part}; they count from 0"))
        }
        _ => Err(format!("the value before {part} has no fields")),
    }
}

fn tree_of(value: Value) -> Tree {
    let mut tree: Tree = yaml::read("{}").expect("it is YAML");
    (tree.value, tree.at) = (value, COMMAND_LINE);
    tree
}

fn mark_as_given(tree: &mut Tree) {
    tree.at = COMMAND_LINE;
    match &mut tree.value {
        Value::List(items) => items.iter_mut().for_each(mark_as_given),
        Value::Mapping(fields) => {
            for (name, value) in fields {
                name.at = COMMAND_LINE;
                mark_as_given(value);
            }
        }
        _ => {}
    }
}
