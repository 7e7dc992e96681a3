//! Replaces or adds a field of a manifest before it is read: for `--set`, and for `set` of an `apply` step.

use std::str::FromStr;

use crate::yaml::{self, OUTSIDE, Text, Tree, Value};

/// `PATH=VALUE` from a command line.
#[derive(Debug, Clone)]
pub struct Assignment {
    pub path: String,
    pub value: Tree,
}

/// Why a `PATH=VALUE` override cannot be applied to a manifest.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum SetError {
    #[error("expected PATH=VALUE, such as image=shop/web:1.8 or env.LOG_LEVEL=debug")]
    NoAssignment,
    #[error("the path has more parts than a manifest has levels")]
    TooDeep,
    #[error("the list has no element {0}; they count from 0")]
    NoElement(String),
    #[error("the value before {0} has no fields")]
    InScalar(String),
}

impl FromStr for Assignment {
    type Err = SetError;

    /// Numbers, booleans, `[…]` and `{…}` are read as YAML, unless they are variables. All else is a string, byte
    /// for byte.
    fn from_str(text: &str) -> Result<Self, SetError> {
        let parts = text.split_once('=').filter(|(path, _)| !path.split('.').any(str::is_empty));
        let (path, given) = parts.ok_or(SetError::NoAssignment)?;
        if path.split('.').count() > yaml::DEPTH_MAX {
            return Err(SetError::TooDeep);
        }

        let typed = yaml::read(given).ok().map(|document| document.tree).filter(|tree| match tree.value {
            // An environment variable is always a string.
            _ if path.starts_with("env.") => false,
            Value::Bool(_) | Value::Count(_) | Value::Number(_) => tree.literal() == Some(given),
            Value::List(_) | Value::Mapping(_) => given.starts_with(['[', '{']),
            Value::Null | Value::Text(_) => false,
        });
        let mut value = typed.unwrap_or_else(|| Tree::new(Value::Text(given.to_owned()), OUTSIDE));
        value.mark_as_outside();
        Ok(Self { path: path.to_owned(), value })
    }
}

/// Sets the field at a path such as `env.LOG_LEVEL` or `volumes.0.name`. Adds missing fields, but no elements of
/// lists.
pub fn set(manifest: &mut Tree, path: &str, value: Tree) -> Result<(), SetError> {
    let field = path.split('.').try_fold(manifest, child)?;
    *field = value;
    Ok(())
}

/// Returns the field or list element `part` of `parent`. A missing field is added as null.
fn child<'a>(parent: &'a mut Tree, part: &str) -> Result<&'a mut Tree, SetError> {
    if matches!(parent.value, Value::Null) {
        parent.value = Value::Mapping(Vec::new());
    }
    match &mut parent.value {
        Value::Mapping(fields) => {
            let at = fields.iter().position(|(name, _)| name.value == part).unwrap_or_else(|| {
                fields.push((Text { value: part.to_owned(), at: OUTSIDE }, Tree::new(Value::Null, OUTSIDE)));
                fields.len() - 1
            });
            Ok(&mut fields[at].1)
        }
        Value::List(items) => {
            let item = part.parse().ok().and_then(|at: usize| items.get_mut(at));
            item.ok_or_else(|| SetError::NoElement(part.to_owned()))
        }
        _ => Err(SetError::InScalar(part.to_owned())),
    }
}
