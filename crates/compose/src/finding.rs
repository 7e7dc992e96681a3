//! Notes and errors about the keys of compose files. A command collects all of them before it reports any.

use std::{
    cell::{Cell, RefCell},
    collections::BTreeMap,
    fmt,
    sync::Arc,
};

use capstan_client::words::escape;

use crate::{Error, Event, Observer};

/// A key in a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct KeyLocation {
    pub(crate) file: Arc<str>,
    /// From 1; 0 stands for the whole file.
    pub(crate) line: u64,
    /// Such as `services.web.ports[0]`; empty if no key is concerned.
    pub(crate) key: Arc<str>,
}

/// An error or a note about a key of a compose file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Finding {
    at: KeyLocation,
    text: String,
    /// The remedy of an error. A note has none.
    next: Option<String>,
}

/// A value, or the reason why a key gives none. That reason may be a note.
pub(crate) type KeyResult<T = ()> = Result<T, Finding>;

/// The collected notes and errors about the files of a compose stack. Notes come first, and both kinds are in the order
/// of their lines. A key has at most one error, because further ones would only follow from the first.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// Keyed by `(is_error, location, text of a note)`.
    all: RefCell<BTreeMap<(bool, KeyLocation, String), Finding>>,
    /// Counts repeated errors too.
    pub(crate) errors: Cell<usize>,
}

impl KeyLocation {
    pub(crate) fn of_file(file: &str, line: u64) -> Self {
        Self { file: file.into(), line, key: "".into() }
    }

    pub(crate) fn note(&self, text: impl Into<String>) -> Finding {
        Finding { at: self.clone(), text: text.into(), next: None }
    }

    pub(crate) fn error(&self, text: impl Into<String>, next: impl Into<String>) -> Finding {
        Finding { at: self.clone(), text: text.into(), next: Some(next.into()) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let KeyLocation { file, line, key } = &self.at;
        let line = if *line == 0 { String::new() } else { format!(":{line}") };
        let key = if key.is_empty() { String::new() } else { format!(" {key}:") };
        f.write_str(&escape::line(&format!("{file}{line}:{key} {}", self.text)))
    }
}

impl Findings {
    /// Records a finding, unless it is a duplicate. Each location keeps only its first error, but all its distinct
    /// notes.
    pub(crate) fn add(&self, finding: Finding) {
        let is_error = finding.next.is_some();
        let text = if is_error { String::new() } else { finding.text.clone() };
        self.errors.set(self.errors.get() + usize::from(is_error));
        self.all.borrow_mut().entry((is_error, finding.at.clone(), text)).or_insert(finding);
    }

    /// Returns the value, or records why there is none.
    pub(crate) fn ok_or_record<T>(&self, checked: KeyResult<T>) -> Option<T> {
        checked.map_err(|finding| self.add(finding)).ok()
    }

    pub(crate) fn has_errors(&self) -> bool {
        self.errors.get() > 0
    }

    pub(crate) fn into_lines(self) -> Vec<String> {
        self.all.into_inner().values().flat_map(Finding::lines).collect()
    }

    /// Sends the findings to `observer`, except for the last error, which it returns as the failure. Errors sort after
    /// notes, so it fails if there is any error.
    pub(crate) fn report(self, observer: &mut dyn Observer) -> Result<(), Error> {
        let mut all = self.all.into_inner();
        let ends_with_error = all.last_key_value().is_some_and(|((is_error, ..), _)| *is_error);
        let last_error = if ends_with_error { all.pop_last() } else { None };
        for finding in all.into_values() {
            observer.event(Event::Finding(finding));
        }
        last_error.map_or(Ok(()), |(_, error)| Err(Error::Files(error)))
    }
}

impl Finding {
    /// The remedy of an error. A note has none.
    pub fn next_step(&self) -> Option<&str> {
        self.next.as_deref()
    }

    /// Returns its lines for a log. Each begins with `note:`, `error:` or `next:`.
    pub fn lines(&self) -> Vec<String> {
        match &self.next {
            None => vec![format!("note: {self}")],
            Some(next) => vec![format!("error: {self}"), format!("next: {}", escape::line(next))],
        }
    }
}
