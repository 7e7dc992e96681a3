//! The parameters in the query of an HTTP request.

use std::{borrow::Cow, str::FromStr};

use capstan_model::time::Timestamp;
use capstan_types::spin_cycle::UtcTime;
use percent_encoding::percent_decode_str;

use crate::http::{
    error::InputError,
    quote::{excerpt, quoted},
    times::timestamp,
};

/// Decodes the parameters in the order sent, as forms encode them: `+` is a blank, invalid UTF-8 becomes
/// U+FFFD, and a `%` without two hexadecimal digits stands for itself. A word without `=` has an empty value.
pub(crate) fn parameters(query: &str) -> impl Iterator<Item = (Cow<'_, str>, Cow<'_, str>)> {
    query.split('&').filter(|pair| !pair.is_empty()).map(|pair| {
        let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
        (decode(name), decode(value))
    })
}

/// The value of the first parameter with this name.
pub(crate) fn first<'a>(query: &'a str, name: &str) -> Option<Cow<'a, str>> {
    parameters(query).find(|(given, _)| given == name).map(|(_, value)| value)
}

/// As [`first`], but an empty value counts as none.
pub(crate) fn non_empty<'a>(query: &'a str, name: &str) -> Option<Cow<'a, str>> {
    first(query, name).filter(|value| !value.is_empty())
}

/// Parses the first parameter with this name.
///
/// # Errors
/// [`refused`] with `fault` if the value cannot be parsed.
pub(crate) fn parsed<T: FromStr>(query: &str, name: &str, fault: &str) -> Result<Option<T>, InputError> {
    first(query, name).map(|text| text.parse().map_err(|_| refused(name, &text, fault))).transpose()
}

pub(crate) fn has(query: &str, name: &str) -> bool {
    parameters(query).any(|(given, _)| given == name)
}

/// The parameter `limit`, at most `page_max`, which is also the default.
///
/// # Errors
/// [`InputError::Query`] for anything but a whole number from 1 on.
pub(crate) fn limit(query: &str, page_max: usize) -> Result<usize, InputError> {
    let Some(text) = first(query, "limit") else { return Ok(page_max) };
    // `parse` also accepts a leading `+`.
    let has_only_digits = text.bytes().all(|b| b.is_ascii_digit());
    match text.parse::<u64>() {
        Ok(limit) if has_only_digits && limit > 0 => {
            Ok(usize::try_from(limit).map_or(page_max, |limit| limit.min(page_max)))
        }
        _ => Err(refused("limit", &text, &format!("is not a whole number from 1 to {page_max}"))),
    }
}

/// The parameter `index`, which names an instance.
///
/// # Errors
/// [`InputError::Query`] for anything but a whole number.
pub(crate) fn index(query: &str) -> Result<Option<u32>, InputError> {
    parsed(query, "index", "is not the index of an instance")
}

/// A parameter that is `true` or `false`; false without it.
///
/// # Errors
/// [`InputError::Query`] for any other value.
pub(crate) fn flag(query: &str, name: &str) -> Result<bool, InputError> {
    match first(query, name).as_deref() {
        None | Some("false") => Ok(false),
        Some("true") => Ok(true),
        Some(other) => Err(refused(name, other, "is neither true nor false")),
    }
}

/// As [`flag`], but the parameter needs no value: `?plan` is the same as `?plan=true`.
///
/// # Errors
/// As [`flag`].
pub(crate) fn bare_flag(query: &str, name: &str) -> Result<bool, InputError> {
    Ok(first(query, name).as_deref() == Some("") || flag(query, name)?)
}

/// The value of a parameter that is a time in RFC 3339.
///
/// # Errors
/// [`InputError::Query`] for any other text.
pub(crate) fn time(name: &str, text: &str) -> Result<Timestamp, InputError> {
    let time = UtcTime::parse(text).map(timestamp);
    time.ok_or_else(|| refused(name, text, "is not a time such as 2026-11-20T14:16:50Z"))
}

/// Refuses the value of a parameter. `fault` completes the sentence, as in `is not a number`.
pub(crate) fn refused(name: &str, value: &str, fault: &str) -> InputError {
    InputError::Query { reason: format!("parameter {name}: {} {fault}", quoted(&excerpt(value))) }
}

fn decode(text: &str) -> Cow<'_, str> {
    if !text.contains('+') {
        return percent_decode_str(text).decode_utf8_lossy();
    }
    let text = text.replace('+', " ");
    Cow::Owned(percent_decode_str(&text).decode_utf8_lossy().into_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parameters_come_decoded_and_in_order() {
        let cases: [(&str, &[(&str, &str)]); 6] = [
            ("", &[]),
            ("&&", &[]),
            ("pretty", &[("pretty", "")]),
            ("arg=a%3Db=c&arg=x+y%2B", &[("arg", "a=b=c"), ("arg", "x y+")]),
            ("%6eame=%FF", &[("name", "\u{fffd}")]),
            ("a=1%2&=v", &[("a", "1%2"), ("", "v")]),
        ];
        for (query, expected) in cases {
            let found: Vec<_> = parameters(query).collect();
            let found: Vec<_> = found.iter().map(|(name, value)| (&**name, &**value)).collect();
            assert_eq!(found, expected, "{query:?}");
        }
    }

    #[test]
    fn a_limit_is_a_positive_number() {
        for (query, expected) in [("", 1_000), ("limit=1", 1), ("limit=1000", 1_000), ("limit=5000", 1_000)] {
            assert_eq!(limit(query, 1_000).unwrap(), expected, "{query}");
        }
        for query in [
            "limit=0",
            "limit=",
            "limit=-1",
            "limit=+5",
            "limit=%2B5",
            "limit=x",
            "limit=99999999999999999999",
        ] {
            assert!(matches!(limit(query, 1_000), Err(InputError::Query { .. })), "{query}");
        }
    }

    #[test]
    fn a_flag_is_true_or_false() {
        let cases = [("", Some(false)), ("logs=true", Some(true)), ("logs=false", Some(false))];
        for (query, expected) in cases.into_iter().chain([("logs", None), ("logs=1", None)]) {
            assert_eq!(flag(query, "logs").ok(), expected, "{query}");
        }
    }

    #[test]
    fn the_first_of_a_name_counts() {
        assert_eq!(first("limit=1&limit=2", "limit").as_deref(), Some("1"));
        assert_eq!(first("limits=1", "limit"), None);
        assert!(has("a&pretty", "pretty"));
    }
}
