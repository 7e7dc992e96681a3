//! Manifests in JSON.

use serde::de::IgnoredAny;
use serde_json::{Number, value::Value as Json};

use crate::{
    spec::yaml::{Text, Tree, Value},
    text_file::Position,
};

/// Turns a part of a manifest into JSON. Members keep their order, and numbers their digits.
/// `text` is the manifest that `tree` was read from.
pub(super) fn of(tree: &Tree, text: &str) -> String {
    let quoted = |text: &str| Json::from(text).to_string();
    match &tree.value {
        Value::Null => "null".to_owned(),
        Value::Bool(value) => value.to_string(),
        Value::Text(value) => quoted(value),
        Value::Count(_) | Value::Number(_) => {
            let literal = tree.literal(text).unwrap_or_default();
            if serde_json::from_str::<Number>(literal).is_ok() {
                return literal.to_owned();
            }
            // Numbers that only YAML has: 0x1F, .5, and .inf, which is a text in JSON.
            match tree.value {
                Value::Count(number) => number.to_string(),
                Value::Number(number) if number.is_finite() => number.to_string(),
                _ => quoted(literal),
            }
        }
        Value::List(items) => {
            let items: Vec<_> = items.iter().map(|item| of(item, text)).collect();
            format!("[{}]", items.join(","))
        }
        Value::Mapping(members) => {
            let member =
                |(name, value): &(Text, Tree)| format!("{}:{}", quoted(&name.value), of(value, text));
            let members: Vec<_> = members.iter().map(member).collect();
            format!("{{{}}}", members.join(","))
        }
    }
}

/// The start of a comment as in JavaScript, if the text is JSON up to there.
pub(super) fn first_comment(text: &str) -> Option<Position> {
    let error = serde_json::from_str::<IgnoredAny>(text).err()?;
    let line = text.lines().nth(error.line().checked_sub(1)?)?;
    let (before, rest) = line.split_at_checked(error.column().checked_sub(1)?)?;
    let is_comment = rest.starts_with("//") || rest.starts_with("/*") && text.contains("*/");
    is_comment.then(|| Position { line: error.line() as u64, column: before.chars().count() as u64 + 1 })
}
