//! Selectors as commands and rows store them.

use std::{collections::BTreeSet, fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{KIND, LabelError, NAME, SERVER, WORKER, check_word};

/// The most values in a selector, for all its labels together.
pub(super) const SELECTOR_VALUES_MAX: usize = 256;

/// Chooses machines by their labels: see [`crate::machine::state::State::matches`]. The default names no label.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Selector(Arc<[Term]>);

/// A key, and the values that match. Terms and values are sorted, so equal selectors have equal bytes.
type Term = (Arc<str>, Vec<Arc<str>>);

impl Selector {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Each key with its values.
    pub fn terms(&self) -> impl Iterator<Item = (&Arc<str>, &[Arc<str>])> {
        self.0.iter().map(|(key, values)| (key, &values[..]))
    }

    /// Narrows the selector to the machine with this name. It keeps the other labels, which a reserved worker
    /// needs.
    #[must_use]
    pub fn only(&self, name: Arc<str>) -> Self {
        let mut terms: Vec<Term> = self.0.iter().filter(|(key, _)| **key != *NAME).cloned().collect();
        terms.push((NAME.into(), vec![name]));
        terms.sort();
        Self(terms.into())
    }
}

impl TryFrom<&capstan_types::Selector> for Selector {
    type Error = LabelError;

    fn try_from(given: &capstan_types::Selector) -> Result<Self, LabelError> {
        if given.0.values().map(Vec::len).sum::<usize>() > SELECTOR_VALUES_MAX {
            return Err(LabelError::TooManyValues);
        }
        given.0.iter().map(|(key, values)| term(key, values)).collect::<Result<_, _>>().map(Self)
    }
}

fn term(key: &str, values: &[String]) -> Result<Term, LabelError> {
    check_word("the label", key)?;
    if values.is_empty() {
        return Err(LabelError::NoValue(key.into()));
    }
    for value in values {
        check_word(&format!("the {key} value"), value)?;
        if key == KIND && value != SERVER && value != WORKER {
            return Err(LabelError::UnknownKind(value.clone()));
        }
    }
    let sorted: BTreeSet<&str> = values.iter().map(String::as_str).collect();
    Ok((key.into(), sorted.into_iter().map(Arc::from).collect()))
}

impl From<&Selector> for capstan_types::Selector {
    fn from(selector: &Selector) -> Self {
        let strings = |values: &[Arc<str>]| values.iter().map(ToString::to_string).collect();
        Self(selector.terms().map(|(key, values)| (key.to_string(), strings(values))).collect())
    }
}

impl From<Selector> for capstan_types::Selector {
    fn from(selector: Selector) -> Self {
        Self::from(&selector)
    }
}

impl FromStr for Selector {
    type Err = LabelError;

    fn from_str(text: &str) -> Result<Self, LabelError> {
        Self::try_from(&text.parse::<capstan_types::Selector>().map_err(LabelError::Syntax)?)
    }
}

impl fmt::Display for Selector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&capstan_types::Selector::from(self), f)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<Selector, LabelError> {
        text.parse()
    }

    #[test]
    fn selectors_with_the_same_meaning_are_equal() {
        assert_eq!(parse("role=db,gpu=b|a|b"), parse("gpu=a|b,role=db"));
        assert_eq!(parse(""), Ok(Selector::default()));
        assert_eq!(
            Ok(parse("role=db,name=a|b,gpu=a").unwrap().only("c".into())),
            parse("gpu=a,name=c,role=db")
        );
    }

    #[test]
    fn a_bad_selector_is_refused_with_a_short_reason() {
        let many = |count: usize| format!("a={}", vec!["b"; count].join("|"));
        assert!(parse(&many(SELECTOR_VALUES_MAX)).is_ok());
        for (wrong, reason) in [
            ("=db", "the label \"\" must have"),
            ("role=", "the role value \"\" must have"),
            ("role!=db", "the label \"role!\" must have"),
            ("role=d\nb", "\"d\\nb\""),
            ("kind=workers", "server or worker, not workers"),
            (&format!("role={}", "ä".repeat(5_000)), "must have 1 to 63"),
            (&many(SELECTOR_VALUES_MAX + 1), "at most 256 values"),
        ] {
            let error = parse(wrong).expect_err(wrong).to_string();
            assert!(error.contains(reason) && error.len() < 250, "{error}");
        }
        let empty = capstan_types::Selector([("role".to_owned(), vec![])].into());
        assert_eq!(
            Selector::try_from(&empty).unwrap_err().to_string(),
            "the label role needs at least one value"
        );
    }
}
