//! Manifests in JSON.

use serde::de::IgnoredAny;
use serde_json::{Number, value::Value as Json};

use super::{forms, value::Path};
use crate::{
    text_file::Position,
    yaml::{OUTSIDE, Text, Tree, Value},
};

/// Turns a part of a manifest into JSON. Fields keep their order, and numbers their digits.
pub(super) fn of(tree: &Tree) -> String {
    let quoted = |text: &str| Json::from(text).to_string();
    match &tree.value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Text(value) => quoted(value),
        Value::Count(_) | Value::Number(_) => {
            let literal = tree.literal().unwrap_or_default();
            if serde_json::from_str::<Number>(literal).is_ok() {
                return literal.to_owned();
            }
            // Numbers that only YAML has: 0x1F, .5, and .inf, which is a string in JSON.
            match (whole_number(tree), &tree.value) {
                (Some(number), _) => number.to_string(),
                (_, Value::Number(number)) if number.is_finite() => number.to_string(),
                _ => quoted(literal),
            }
        }
        Value::List(items) => {
            let items: Vec<_> = items.iter().map(of).collect();
            format!("[{}]", items.join(","))
        }
        Value::Mapping(members) => {
            let member = |(name, value): &(Text, Tree)| format!("{}:{}", quoted(&name.value), of(value));
            let members: Vec<_> = members.iter().map(member).collect();
            format!("{{{}}}", members.join(","))
        }
    }
}

/// Reads a scalar as a whole number. Unlike in specs, `010` is ten.
pub(super) fn whole_number(tree: &Tree) -> Option<i128> {
    let decimal = tree.literal()?.parse().ok();
    match tree.value {
        Value::Count(count) => decimal.or(Some(count.into())),
        Value::Number(_) => decimal,
        _ => None,
    }
}

/// Converts a scalar to JSON, according to the type of the LRP field at `path`. For example, `True` becomes the string
/// `"True"` in `env`, but the boolean `true` in `privileged`.
pub(crate) fn of_scalar(tree: &Tree, path: &Path<'_>) -> String {
    let is_canonical = |text: &str| text.parse::<Json>().is_ok_and(|json| json.to_string().eq(text));
    match tree.literal() {
        Some(text) if !is_canonical(text) && wants_string(text, path) => Json::from(text).to_string(),
        _ => of(tree),
    }
}

/// Whether the field at `path` accepts `text` as a string. Only the wire types know the type of a field, so this reads
/// a manifest that has nothing but this string, and checks for an error at its position.
fn wants_string(text: &str, mut path: &Path<'_>) -> bool {
    /// Longer than the name of any field. It bounds the work for each scalar.
    const KEY_CHARS: usize = 64;
    let at = Position { line: 1, column: 1 };
    let mut tree = Tree::new(Value::Text(text.to_owned()), at);
    loop {
        let (parent, value) = match *path {
            Path::Whole => return !forms::versioned_lrp(&tree).is_err_and(|error| error.at == Some(at)),
            // A route is any JSON.
            Path::Member(Path::Whole, "routes") => return false,
            Path::Member(parent, key) => {
                let key = Text { value: key.chars().take(KEY_CHARS).collect(), at: OUTSIDE };
                (parent, Value::Mapping(vec![(key, tree)]))
            }
            Path::Item(parent, _) => (parent, Value::List(vec![tree])),
        };
        path = parent;
        tree = Tree::new(value, OUTSIDE);
    }
}

/// Returns the position of the first `//` or `/*` comment, if the text is valid JSON up to that point.
pub(super) fn first_comment(text: &str) -> Option<Position> {
    let error = serde_json::from_str::<IgnoredAny>(text).err()?;
    let line = text.lines().nth(error.line().checked_sub(1)?)?;
    let (before, rest) = line.split_at_checked(error.column().checked_sub(1)?)?;
    let is_block_comment = rest.starts_with("/*") && text.contains("*/");
    let is_comment = rest.starts_with("//") || is_block_comment;
    is_comment.then(|| Position { line: error.line() as u64, column: before.chars().count() as u64 + 1 })
}
