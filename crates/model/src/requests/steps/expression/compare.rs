//! Truth, equality and order. Most outputs and args are strings, whatever they stand for. So a string counts as the
//! number or the boolean that it spells, and a comparison fails if its author could mean either result.

use std::cmp::Ordering;

use minijinja::{Value, value::ValueKind};

use super::{
    Fault,
    value::{check_no_secret, fields, is_absent, is_list, normalize_number, parse_number, to_json},
};

/// Words that stand for a boolean in some programs, and for themselves in others.
const MAY_BE_FALSE: [&str; 8] = ["0", "no", "n", "off", "null", "none", "[]", "{}"];
const MAY_BE_TRUE: [&str; 4] = ["1", "yes", "y", "on"];

/// A boolean, or a string that spells one in any case.
pub(super) fn boolean(value: &Value) -> Option<bool> {
    match value.kind() {
        ValueKind::Bool => Some(value.is_true()),
        _ if is_one_of(value, &["true"]) => Some(true),
        _ if is_one_of(value, &["false"]) => Some(false),
        _ => None,
    }
}

/// A number, or a string that spells one.
pub(super) fn number(value: &Value) -> Option<Value> {
    let plain = normalize_number(value);
    if plain.is_number() { Some(plain) } else { parse_number(value.as_str()?) }
}

/// The numbers of a string such as `v1.10.2`.
pub(super) fn version(value: &Value) -> Option<Vec<u64>> {
    value.as_str()?.trim_start_matches('v').split('.').map(|part| part.parse().ok()).collect()
}

/// The meaning of a value for `and`, `or`, `not` and `if`.
pub(super) fn truth(value: &Value) -> Result<bool, Fault> {
    if value.is_undefined() {
        return Err(Fault::Missing);
    }
    if is_one_of(value, &MAY_BE_FALSE) {
        let value = quote(value);
        return Err(Fault::Invalid(format!(
            "the string {value} is not true or false; compare it with == or !="
        )));
    }
    Ok(boolean(value).unwrap_or_else(|| normalize_number(value).is_true()))
}

/// Evaluates `a == b`. A string equals the boolean or the number that it spells, and lists and mappings are compared
/// element by element. Fails for a missing value, a secret, or an ambiguous comparison.
pub(super) fn equal(a: &Value, b: &Value) -> Result<bool, Fault> {
    if a.is_undefined() || b.is_undefined() {
        return Err(Fault::Missing);
    }
    check_no_secret(a).and(check_no_secret(b))?;
    if let (Some(a), Some(b)) = (boolean(a), boolean(b)) {
        return Ok(a == b);
    }

    let pairs: Vec<(Value, Value)> = match (a.kind(), b.kind()) {
        (ValueKind::String, ValueKind::String) => return Ok(a == b),
        (ValueKind::String, _) => return string_equals(a, b),
        (_, ValueKind::String) => return string_equals(b, a),
        (ValueKind::Map, ValueKind::Map) if a.try_iter()?.eq(b.try_iter()?) => {
            fields(a).zip(fields(b)).map(|((_, a), (_, b))| (a, b)).collect()
        }
        _ if is_list(a) && is_list(b) && a.try_iter()?.count() == b.try_iter()?.count() => {
            a.try_iter()?.zip(b.try_iter()?).collect()
        }
        _ => return Ok(normalize_number(a) == normalize_number(b)),
    };
    for (a, b) in &pairs {
        if !equal(a, b)? {
            return Ok(false);
        }
    }
    Ok(true)
}

/// Whether a string equals a value of another type. Fails with a remedy if the author could mean either result, as
/// with `'1.10' == 1.1`.
fn string_equals(string: &Value, other: &Value) -> Result<bool, Fault> {
    let text = string.as_str().unwrap_or_default().trim();
    let normalized = normalize_number(other);
    let is_json_of_other = || {
        let parsed = serde_json::from_str::<serde_json::Value>(text);
        parsed.is_ok_and(|parsed| to_json(other).is_ok_and(|json| json.to_value() == parsed))
    };
    let remedy = match normalized.kind() {
        ValueKind::Number if parse_number(text).is_none_or(|number| number != normalized) => {
            return Ok(false);
        }
        ValueKind::Number if normalized.is_integer() || other.to_string() == text => return Ok(true),
        ValueKind::Number => "write | float for a number, or compare a version with one in quotes",
        ValueKind::Bool if is_one_of(string, &MAY_BE_FALSE) || is_one_of(string, &MAY_BE_TRUE) => {
            "compare it with a string in quotes"
        }
        _ if is_among(string, other) => "write x in LIST, or LIST | first",
        _ if is_json_of_other() => "read the string with | fromjson",
        _ => return Ok(false),
    };
    Err(ambiguous(string, other, remedy))
}

/// Whether a list, or a list nested in it, contains this string.
fn is_among(string: &Value, list: &Value) -> bool {
    let mut elements = list.try_iter().into_iter().flatten();
    is_list(list) && elements.any(|element| element == *string || is_among(string, &element))
}

/// Orders two values as numbers or versions if both spell one, and otherwise as strings, as lists or by their common
/// kind. Fails for a missing value or a secret, and if two of these readings disagree.
pub(super) fn order(a: &Value, b: &Value) -> Result<Ordering, Fault> {
    if is_absent(a) || is_absent(b) {
        return Err(Fault::Missing);
    }
    check_no_secret(a).and(check_no_secret(b))?;
    let as_numbers = number(a).zip(number(b)).map(|(a, b)| a.cmp(&b));
    let as_versions = version(a).zip(version(b)).map(|(a, b)| a.cmp(&b));
    let as_strings = a.as_str().zip(b.as_str());
    match (as_numbers, as_versions, as_strings) {
        (Some(numbers), Some(versions), _) if numbers != versions => {
            Err(ambiguous(a, b, "write | float for numbers, or | split('.') for versions"))
        }
        (Some(order), ..) | (_, Some(order), _) => Ok(order),
        (.., Some((left, right))) if is_misleading(left, right) => {
            Err(ambiguous(a, b, "take the numbers out, as in | replace('%', '') | int"))
        }
        (.., Some((left, right))) => Ok(left.cmp(right)),
        _ if is_list(a) && is_list(b) => {
            let mut orders = a.try_iter()?.zip(b.try_iter()?).map(|(a, b)| order(&a, &b));
            let by_length = a.try_iter()?.count().cmp(&b.try_iter()?.count());
            orders.find(|order| !matches!(order, Ok(Ordering::Equal))).unwrap_or(Ok(by_length))
        }
        _ if a.kind() == b.kind() => Ok(a.cmp(b)),
        _ => Err(ambiguous(a, b, "make both numbers, as with | length or | replace('%', '') | int")),
    }
}

/// Whether two strings begin with numbers whose order differs from that of the strings, as `9%` and `10%` do.
fn is_misleading(a: &str, b: &str) -> bool {
    let leading_version = |text: &str| {
        let prefix = text.split(|c| !matches!(c, 'v' | '.' | '0'..='9')).next()?;
        version(&prefix.into())
    };
    let (Some(left), Some(right)) = (leading_version(a), leading_version(b)) else { return false };
    left != right && left.cmp(&right) != a.cmp(b)
}

fn is_one_of(value: &Value, words: &[&str]) -> bool {
    value.as_str().is_some_and(|text| words.iter().any(|word| word.eq_ignore_ascii_case(text.trim())))
}

fn ambiguous(a: &Value, b: &Value, remedy: &str) -> Fault {
    Fault::Invalid(format!("cannot compare {} with {}; {remedy}", quote(a), quote(b)))
}

/// The beginning of a value, for a message.
pub(super) fn quote(value: &Value) -> String {
    to_json(value).map_or_else(|_| format!("a {}", value.kind()), |json| format!("{:.100}", json.as_str()))
}
