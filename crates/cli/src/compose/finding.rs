//! Notes and errors about the keys of compose files. A command collects all of them before it reports any.

use std::{
    cell::{Cell, RefCell},
    collections::{BTreeMap, btree_map::OccupiedEntry},
    fmt,
    sync::Arc,
};

use crate::{
    console::{Console, Shade},
    failure::{Exit, Failure},
    text::escape,
};

/// A key in a file.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Origin {
    pub(super) file: Arc<str>,
    /// From 1; 0 stands for the whole file.
    pub(super) line: u64,
    /// Such as `services.web.ports[0]`; empty if no key is concerned.
    pub(super) key: Arc<str>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Finding {
    at: Origin,
    text: String,
    /// The remedy of an error. A note has none.
    next: Option<String>,
}

/// A value, or the reason why a key gives none. That reason may be a note.
pub(super) type Checked<T = ()> = Result<T, Finding>;

/// Notes come first, and both kinds are in the order of their lines. A key has at most one error, because
/// further ones would only follow from the first.
#[derive(Debug, Default)]
pub(super) struct Findings {
    all: RefCell<BTreeMap<(bool, Origin, String), Finding>>,
    /// Counts repeated errors too.
    pub(super) errors: Cell<usize>,
}

impl Origin {
    pub(super) fn of_file(file: &str, line: u64) -> Self {
        Self { file: file.into(), line, key: "".into() }
    }

    pub(super) fn note(&self, text: impl Into<String>) -> Finding {
        Finding { at: self.clone(), text: text.into(), next: None }
    }

    pub(super) fn error(&self, text: impl Into<String>, next: impl Into<String>) -> Finding {
        Finding { at: self.clone(), text: text.into(), next: Some(next.into()) }
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Origin { file, line, key } = &self.at;
        let line = if *line == 0 { String::new() } else { format!(":{line}") };
        let key = if key.is_empty() { String::new() } else { format!(" {key}:") };
        f.write_str(&escape::line(&format!("{file}{line}:{key} {}", self.text)))
    }
}

impl Findings {
    pub(super) fn add(&self, finding: Finding) {
        let is_error = finding.next.is_some();
        let text = if is_error { String::new() } else { finding.text.clone() };
        self.errors.set(self.errors.get() + usize::from(is_error));
        self.all.borrow_mut().entry((is_error, finding.at.clone(), text)).or_insert(finding);
    }

    /// Returns the value, or records why there is none.
    pub(super) fn keep<T>(&self, checked: Checked<T>) -> Option<T> {
        checked.map_err(|finding| self.add(finding)).ok()
    }

    pub(super) fn has_errors(&self) -> bool {
        self.errors.get() > 0
    }

    /// The lines of the report. `paint` colours their first words.
    pub(super) fn into_lines(self, paint: impl Fn(Shade, &str) -> String) -> Vec<String> {
        let lines = |finding: Finding| match &finding.next {
            None => vec![format!("{} {finding}", paint(Shade::Dim, "note:"))],
            Some(next) => vec![
                format!("{} {finding}", paint(Shade::Bad, "error:")),
                format!("{} {}", paint(Shade::Strong, "next:"), escape::line(next)),
            ],
        };
        self.all.into_inner().into_values().flat_map(lines).collect()
    }

    /// Prints all findings, but returns the last error.
    pub(super) fn report(self, console: &mut Console) -> Result<(), Failure> {
        let last_error =
            self.all.borrow_mut().last_entry().filter(|last| last.key().0).map(OccupiedEntry::remove);
        for line in self.into_lines(|shade, word| console.painted_for_error(shade, word)) {
            console.note(&line)?;
        }
        let Some(error) = last_error else { return Ok(()) };
        Err(Failure::new(Exit::Refused, error.to_string(), escape::line(&error.next.unwrap_or_default())))
    }
}
