//! Converts between JSON and the values of minijinja. Numbers keep their digits.

use std::{collections::BTreeMap, fmt, sync::Arc};

use minijinja::{
    Value,
    value::{DynObject, Object, ObjectRepr, ValueKind},
};

use super::{
    Fault, VALUE_BYTES_MAX, WITHHELD,
    budget::{Budget, ELEMENT_BYTES},
};
use crate::requests::json::{self, JsonText, ShallowJson};

/// A number that a float would print differently, such as `1.10`.
#[derive(Debug)]
struct Digits(String);

impl Object for Digits {
    fn repr(self: &Arc<Self>) -> ObjectRepr {
        ObjectRepr::Plain
    }

    fn render(self: &Arc<Self>, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

/// Turns [`Digits`] into a plain number, for arithmetic and comparisons. Other values stay as they are.
pub(super) fn normalize_number(value: &Value) -> Value {
    value.downcast_object_ref().and_then(|Digits(text)| parse_number(text)).unwrap_or_else(|| value.clone())
}

pub(super) fn parse_number(text: &str) -> Option<Value> {
    let text = text.trim();
    let float = || text.parse::<f64>().ok().filter(|float| float.is_finite()).map(Value::from);
    text.parse::<i128>().ok().map(Value::from).or_else(float)
}

pub(super) fn is_list(value: &Value) -> bool {
    matches!(value.kind(), ValueKind::Seq | ValueKind::Iterable)
}

pub(super) fn is_absent(value: &Value) -> bool {
    value.is_undefined() || value.is_none()
}

/// The keys and values of a mapping; none for other values.
pub(super) fn fields(value: &Value) -> impl Iterator<Item = (Value, Value)> {
    let mapping = if value.kind() == ValueKind::Map { value.as_object() } else { None };
    mapping.and_then(DynObject::try_iter_pairs).into_iter().flatten()
}

/// Fails if the value is a string from which a secret was redacted. Does not look into lists and mappings, so that
/// their other elements stay usable.
pub(super) fn check_no_secret(value: &Value) -> Result<(), Fault> {
    if value.as_str().is_some_and(|text| text.contains(WITHHELD)) {
        let reason = "the output contains a secret of its step, so it was not stored; give this step the secret itself, or move a value that is not secret to 'env'";
        return Err(Fault::Invalid(reason.to_owned()));
    }
    Ok(())
}

/// Counts a value against the budget.
pub(super) fn charge_size(value: &Value, budget: &Budget) -> Result<(), Fault> {
    let text = value.as_str().or_else(|| value.downcast_object_ref().map(|Digits(text)| &**text));
    if text.is_some_and(|text| text.len() > 2 * VALUE_BYTES_MAX) {
        return Err(Fault::too_large());
    }
    budget.spend(ELEMENT_BYTES + text.map_or(0, str::len))?;
    if is_list(value) {
        return value.try_iter()?.try_for_each(|element| charge_size(&element, budget));
    }
    fields(value)
        .try_for_each(|(key, field)| charge_size(&key, budget).and_then(|()| charge_size(&field, budget)))
}

/// Converts JSON into a value. The JSON must be a [`JsonText`], or a part of one.
pub(super) fn from_json(json: &str, budget: &Budget) -> Result<Value, Fault> {
    if json.len() > 2 * VALUE_BYTES_MAX {
        return Err(Fault::too_large());
    }
    budget.spend(json.len())?;
    Ok(match ShallowJson::of(json) {
        ShallowJson::List(list) => {
            list.into_iter().map(|element| from_json(element, budget)).collect::<Result<_, _>>()?
        }
        ShallowJson::Mapping(fields) => {
            // A map allocates room for a dozen fields.
            budget.spend(4 * ELEMENT_BYTES)?;
            let fields =
                fields.into_iter().map(|(key, field)| Ok((Value::from(key), from_json(field, budget)?)));
            Value::from(fields.collect::<Result<BTreeMap<_, _>, Fault>>()?)
        }
        ShallowJson::String(text) => text.into(),
        ShallowJson::Literal("null") => ().into(),
        ShallowJson::Literal(word @ ("true" | "false")) => (word == "true").into(),
        // Keep the digits of a number that would print differently, such as `1.10`.
        ShallowJson::Literal(digits) => parse_number(digits)
            .filter(|number| serde_json::to_string(number).is_ok_and(|printed| printed == digits))
            .unwrap_or_else(|| Value::from_object(Digits(digits.to_owned()))),
    })
}

/// Prints a value as minijinja does. Fails for the same values as [`to_json`].
pub(super) fn to_text(value: &Value) -> Result<String, Fault> {
    to_json(value)?;
    Ok(value.to_string())
}

pub(super) fn to_json(value: &Value) -> Result<JsonText, Fault> {
    let mut json = String::new();
    write(value, &mut json)?;
    if json::depth(&json) > json::DEPTH_MAX {
        return Err(Fault::Invalid("the value is nested too deeply".to_owned()));
    }
    JsonText::try_from(Arc::from(json)).map_err(|invalid| Fault::Invalid(invalid.to_string()))
}

/// Appends a value to `json`. Fails if any part of it is undefined, a secret or not a finite number, or if `json`
/// grows too large.
fn write(value: &Value, json: &mut String) -> Result<(), Fault> {
    check_no_secret(value)?;
    match value.kind() {
        ValueKind::Undefined => return Err(Fault::Missing),
        ValueKind::Seq | ValueKind::Iterable => {
            json.push('[');
            for (number, element) in value.try_iter()?.enumerate() {
                if number > 0 {
                    json.push(',');
                }
                write(&element, json)?;
            }
            json.push(']');
        }
        ValueKind::Map => {
            json.push('{');
            for (number, (key, field)) in fields(value).enumerate() {
                if number > 0 {
                    json.push(',');
                }
                write(&to_json(&key)?.to_plain().into(), json)?;
                json.push(':');
                write(&field, json)?;
            }
            json.push('}');
        }
        _ if value.downcast_object_ref::<Digits>().is_some() => json.push_str(&value.to_string()),
        // serde_json writes NaN and infinity as `null`.
        _ => match serde_json::to_string(value) {
            Ok(scalar) if scalar != "null" || value.is_none() => json.push_str(&scalar),
            _ => return Err(Fault::Invalid(format!("the result {value} is not a finite number"))),
        },
    }
    if json.len() > VALUE_BYTES_MAX { Err(Fault::too_large()) } else { Ok(()) }
}
