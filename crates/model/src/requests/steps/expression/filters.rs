//! Filters and tests. Those that compare values or may grow are our own, and minijinja has the others.

use std::{
    collections::BTreeSet,
    sync::{Arc, LazyLock},
};

use minijinja::{
    Environment, UndefinedBehavior, Value, filters, tests,
    value::{Kwargs, from_args},
};

use super::{
    Fault, VALUE_BYTES_MAX,
    budget::Budget,
    compare::{boolean, equal, number, order, truth, version},
    value::{
        charge_size, check_no_secret, from_json, is_absent, is_list, normalize_number, to_json, to_text,
    },
};
use crate::requests::json::JsonText;

pub(super) const FILTERS: &str = "default first float fromjson int items join last length lines list lower max min \
    pluck reject rejectattr replace reverse select selectattr sort split string sum tojson trim unique upper";
pub(super) const TESTS: &str = "defined endingwith eq in ne none startingwith undefined";

pub(super) static ENGINE: LazyLock<Environment<'static>> = LazyLock::new(|| {
    let mut engine = Environment::empty();
    macro_rules! add_filters {
        ($($name:ident)*) => { $(engine.add_filter(stringify!($name), filters::$name);)* };
    }
    add_filters!(default first float int items last length lines list lower reverse sort split string sum trim);
    add_filters!(unique upper);
    engine.add_test("startingwith", tests::is_startingwith);
    engine.add_test("endingwith", tests::is_endingwith);
    engine.set_undefined_behavior(UndefinedBehavior::Strict);
    engine
});

/// Applies the filter `name` to a value, and charges its work to the budget. `built_in` hands a value to the filter
/// of that name in minijinja.
pub(super) fn apply(name: &str, value: &Value, args: &[Value], budget: &Budget) -> Result<Value, Fault> {
    let built_in = |value: Value| Ok(ENGINE.empty_state().apply_filter(name, &[&[value], args].concat())?);
    match (name, args) {
        ("default", _) if value.is_none() => built_in(Value::UNDEFINED),
        ("default", _) => built_in(value.clone()),
        ("tojson", []) if !value.is_undefined() => Ok(to_json(value)?.as_str().into()),
        // A missing value passes through all other filters, so that a later `default` may still replace it.
        _ if is_absent(value) => Ok(Value::UNDEFINED),
        _ if args.iter().any(Value::is_undefined) => Err(Fault::Missing),
        ("fromjson", []) => {
            let text = Arc::<str>::try_from(value.clone())?;
            let json =
                JsonText::try_from(text).map_err(|invalid| Fault::Invalid(format!("fromjson: {invalid}")))?;
            from_json(json.as_str(), budget)
        }
        ("pluck", [field]) => {
            let or_null = |value: Value| if value.is_undefined() { Value::from(()) } else { value };
            let of_each = elements(value)?.map(|element| element.get_item(field).map(or_null));
            Ok(of_each.collect::<Result<_, _>>()?)
        }
        ("join", _) => {
            let (separator,) = from_args::<(Option<&str>,)>(args)?;
            join(value, separator.unwrap_or_default())
        }
        ("replace", _) => replace(&to_json(value)?.to_plain(), from_args(args)?),
        ("select" | "reject", _) => select(value, "", args, name == "select", budget),
        ("selectattr" | "rejectattr", [path, test @ ..]) => {
            select(value, &path.to_string(), test, name == "selectattr", budget)
        }
        ("min" | "max", []) => elements(value)?.try_fold(Value::UNDEFINED, |best, next| {
            charge_size(&best, budget)?;
            if is_absent(&best) {
                return Ok(next);
            }
            if next.is_none() {
                return Ok(best);
            }
            let is_greater = order(&next, &best)?.is_gt();
            let wins = if name == "max" { is_greater } else { !is_greater };
            Ok(if wins { next } else { best })
        }),
        // minijinja sorts the lists that hold neither numbers nor versions.
        ("sort", _) => sort(value, args, budget)?.map_or_else(|| built_in(value.clone()), Ok),
        // Reading the keys charges the budget and rejects secrets.
        ("unique", _) => keys(value, args, budget).and_then(|_| built_in(value.clone())),
        // `trim` compares each character of the value with each of `characters`, so it costs their product.
        ("trim", [characters]) => {
            budget.spend(value.len().unwrap_or(0) * characters.len().unwrap_or(0) / 16)?;
            built_in(value.clone())
        }
        ("sum", _) => built_in(elements(value)?.map(|element| number(&element).unwrap_or(element)).collect()),
        ("int" | "float", _) => built_in(number(value).unwrap_or_else(|| value.clone())),
        ("tojson" | "fromjson" | "pluck" | "selectattr" | "rejectattr" | "min" | "max", _) => {
            Err(Fault::Invalid(format!("the filter {name} has the wrong number of arguments")))
        }
        ("string" | "lower" | "upper" | "trim" | "split", _) if value.as_str().is_none() => {
            built_in(to_text(value)?.into())
        }
        _ => built_in(value.clone()),
    }
}

/// Evaluates `value is NAME(args)`. Only `defined` and `undefined` accept a missing value.
pub(super) fn test(name: &str, value: &Value, args: &[Value], budget: &Budget) -> Result<bool, Fault> {
    match (name, args) {
        ("defined" | "undefined", []) => Ok(value.is_undefined() == (name == "undefined")),
        _ if args.iter().chain([value]).any(Value::is_undefined) => Err(Fault::Missing),
        ("none", []) => Ok(value.is_none()),
        ("eq" | "ne", [other]) => Ok(equal(value, other)? == (name == "eq")),
        ("in", [whole]) => contains(whole, value, budget),
        ("startingwith" | "endingwith", [_]) if is_list(value) => Err(Fault::Invalid(format!(
            "{name} got a list instead of a string; to filter a webhook by changed files, use 'paths'"
        ))),
        ("startingwith" | "endingwith", [part]) => {
            Ok(!value.is_none() && ENGINE.empty_state().perform_test(name, &[value.clone(), part.clone()])?)
        }
        _ => Err(Fault::Invalid(format!("there is no test '{name:.40}' with these arguments"))),
    }
}

/// Evaluates `part in whole`: a substring search if `whole` is a string, and otherwise a search for an equal element.
pub(super) fn contains(whole: &Value, part: &Value, budget: &Budget) -> Result<bool, Fault> {
    match whole.as_str() {
        _ if is_absent(whole) || part.is_undefined() => Err(Fault::Missing),
        Some(text) => Ok(!part.is_none() && text.contains(&to_json(part)?.to_plain())),
        None => {
            for element in whole.try_iter()? {
                charge_size(part, budget)?;
                if equal(&element, part)? {
                    return Ok(true);
                }
            }
            Ok(false)
        }
    }
}

/// Iterates over a list. Refuses a string that is not empty, which minijinja would take for a list of characters.
fn elements(list: &Value) -> Result<impl Iterator<Item = Value>, Fault> {
    if list.as_str().is_some_and(|text| !text.is_empty()) {
        return Err(Fault::Invalid(
            "a string is not a list; use .lines, | split(',') or | fromjson".to_owned(),
        ));
    }
    Ok(list.try_iter()?)
}

/// The field at a path such as `a.0.b`.
fn field(value: &Value, path: &str, budget: &Budget) -> Result<Value, Fault> {
    budget.spend(path.len())?;
    let keys =
        path.split_terminator('.').map(|part| part.parse::<u64>().map_or(Value::from(part), Value::from));
    let found = keys.fold(value.clone(), |value, key| value.get_item(&key).unwrap_or_default());
    check_no_secret(&found).map(|()| found)
}

/// Implements `select`, `reject` and their `attr` forms: keeps the elements for whose field at `path` a test has the
/// `wanted` result. `args` has the name of the test and its arguments; without any, the field is tested for truth.
fn select(list: &Value, path: &str, args: &[Value], wanted: bool, budget: &Budget) -> Result<Value, Fault> {
    let (name, args) = match args.split_first() {
        Some((test_name, test_args)) => (Some(test_name.to_string()), test_args),
        None => (None, args),
    };

    // With an index, the difference of two lists does not take quadratic time.
    let index: BTreeSet<Value> = match (name.as_deref(), args) {
        (Some("in"), [whole]) if is_list(whole) => {
            whole.try_iter()?.map(|value| normalize_number(&value)).collect()
        }
        _ => BTreeSet::new(),
    };
    index.iter().try_for_each(check_no_secret)?;
    let is_indexed = |value: &Value| {
        // The index is sorted by kind first, so its ends tell whether all its values have this kind.
        let kind = Some(value.kind());
        let has_same_kind = index.first().map(Value::kind) == kind && index.last().map(Value::kind) == kind;
        has_same_kind && boolean(value).is_none()
    };

    let mut kept = Vec::new();
    // Whether any element has the field; `None` for an empty list.
    let mut has_field = None;
    for element in elements(list)? {
        let value = field(&element, path, budget)?;
        has_field = has_field.max(Some(!value.is_undefined()));
        let passes = match name.as_deref() {
            // Without a path, it removes empty strings and nulls.
            None if path.is_empty() || value.is_undefined() => normalize_number(&value).is_true(),
            None => truth(&value)?,
            Some(name) if value.is_undefined() => matches!(name, "undefined" | "ne"),
            Some(_) if is_indexed(&value) => index.contains(&value),
            Some(name) => {
                args.iter().try_for_each(|arg| charge_size(arg, budget))?;
                test(name, &value, args, budget)?
            }
        };
        if passes == wanted {
            kept.push(element);
        }
    }
    // A compared field that no element has is probably misspelt.
    Ok(if has_field == Some(false) && !args.is_empty() { Value::UNDEFINED } else { kept.into() })
}

/// Returns the keys by which `sort` and `unique` compare the elements of a list: the field that the argument
/// `attribute` names, or else the element itself.
fn keys(list: &Value, args: &[Value], budget: &Budget) -> Result<Vec<Value>, Fault> {
    let (options,): (Kwargs,) = from_args(args)?;
    let path = options.peek::<Option<&str>>("attribute")?.unwrap_or_default();
    elements(list)?.map(|element| field(&element, path, budget)).collect()
}

/// Sorts a list whose keys are all numbers or all versions, which strings may spell. Returns `None` for other lists.
fn sort(list: &Value, args: &[Value], budget: &Budget) -> Result<Option<Value>, Fault> {
    let keys = keys(list, args, budget)?;
    for key in &keys {
        // Each key takes part in about this many comparisons.
        budget.spend(key.len().unwrap_or(8) * keys.len().ilog2() as usize)?;
    }

    let ranks: Option<Vec<Value>> = keys.iter().map(number).collect();
    let ranks = ranks.or_else(|| keys.iter().map(|key| version(key).map(Value::from)).collect());
    let Some(ranks) = ranks else { return Ok(None) };

    let (options,): (Kwargs,) = from_args(args)?;
    let is_reversed = options.get::<Option<bool>>("reverse")? == Some(true);
    // Reading an option marks it as used.
    options.get::<Option<Value>>("attribute").and(options.get::<Option<Value>>("case_sensitive"))?;
    options.assert_all_used()?;

    let mut sorted: Vec<_> = ranks.into_iter().zip(keys).zip(list.try_iter()?).collect();
    sorted.sort_by(|((a, _), _), ((b, _), _)| if is_reversed { b.cmp(a) } else { a.cmp(b) });
    for [((rank, key), _), ((_, next_key), _)] in sorted.array_windows() {
        if rank.is_number() {
            // This fails if the keys have another order as versions than as numbers.
            order(key, next_key)?;
        }
    }
    Ok(Some(sorted.into_iter().map(|(_, element)| element).collect()))
}

/// Joins the elements of a list into a string. Fails for a null element, and as soon as the result is too large.
fn join(list: &Value, separator: &str) -> Result<Value, Fault> {
    let mut joined = String::new();
    for (number, element) in elements(list)?.enumerate() {
        if element.is_none() {
            return Err(Fault::Invalid("the list has a null; remove those with | reject('none')".to_owned()));
        }
        joined.push_str(if number > 0 { separator } else { "" });
        joined.push_str(&to_json(&element)?.to_plain());
        if joined.len() > VALUE_BYTES_MAX {
            return Err(Fault::too_large());
        }
    }
    Ok(joined.into())
}

fn replace(text: &str, (from, to): (&str, &str)) -> Result<Value, Fault> {
    let inserted_bytes = text.matches(from).count().saturating_mul(to.len());
    if inserted_bytes.saturating_add(text.len()) > 2 * VALUE_BYTES_MAX {
        return Err(Fault::too_large());
    }
    Ok(text.replace(from, to).into())
}
