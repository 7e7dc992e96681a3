//! The patterns of `artifacts`, as in GitHub Actions: `*`, `?`, `[a-z]`, `**` and `!`. A pattern that matches a
//! directory also matches all below it. The last matching pattern decides.

use derive_more::Display;
use glob::Pattern;
use serde::{Deserialize, Serialize};

/// The most patterns of a step.
pub const PATTERNS_MAX: usize = 100;
pub const PATTERN_BYTES_MAX: usize = 1_024;

/// A glob pattern that includes or excludes files of a step's artifacts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, Display)]
#[serde(try_from = "(String, bool)", into = "(String, bool)")]
#[display("{text}")]
pub struct PathPattern {
    text: String,
    excludes: bool,
    /// One for each name of a path.
    parts: Vec<Pattern>,
}

/// Why a glob pattern for artifacts is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum PatternError {
    #[error("is empty; write . for all files")]
    Empty,
    #[error("has more than {PATTERN_BYTES_MAX} bytes")]
    TooLong,
    #[error("leaves the directory of the step; copy the files into it, and write a relative path")]
    Leaves,
    #[error("is not a pattern; write ** only between slashes, and [[] for a bracket")]
    Syntax,
    #[error("has braces; list each alternative, or write [{{] for a brace")]
    Braces,
    #[error("has a shell variable; write an expression such as ${{{{ item }}}}, or [$] for a dollar sign")]
    Variable,
}

/// From its text, and whether it excludes.
impl TryFrom<(String, bool)> for PathPattern {
    type Error = PatternError;

    fn try_from((text, excludes): (String, bool)) -> Result<Self, PatternError> {
        if text.is_empty() {
            return Err(PatternError::Empty);
        } else if text.len() > PATTERN_BYTES_MAX {
            return Err(PatternError::TooLong);
        } else if text.starts_with('/') || text.starts_with("~/") || text.split('/').any(|part| part == "..")
        {
            return Err(PatternError::Leaves);
        }
        let parts = text.split('/').filter(|part| !matches!(*part, "" | ".")).map(Pattern::new);
        let parts = parts.collect::<Result<_, _>>().map_err(|_| PatternError::Syntax)?;
        Ok(Self { text, excludes, parts })
    }
}

impl From<PathPattern> for (String, bool) {
    fn from(pattern: PathPattern) -> Self {
        (pattern.text, pattern.excludes)
    }
}

impl PathPattern {
    /// Matches the pattern against a path. Returns `Some(true)` if it matches the path or a directory above it,
    /// `Some(false)` if it can only match something below the path, and `None` otherwise.
    fn covers(&self, path: &str) -> Option<bool> {
        let names: Vec<&str> = path.split('/').collect();
        // The numbers of names that the parts so far can match, in ascending order.
        let mut matched_counts = vec![0];
        let mut may_match_below = false;
        for part in &self.parts {
            let Some(&fewest) = matched_counts.first() else { break };
            may_match_below |= matched_counts.last() == Some(&names.len());
            if part.as_str() == "**" {
                matched_counts = (fewest..=names.len()).collect();
            } else {
                matched_counts.retain(|count| names.get(*count).is_some_and(|name| part.matches(name)));
                for count in &mut matched_counts {
                    *count += 1;
                }
            }
        }
        let is_match = !matched_counts.is_empty();
        if is_match || may_match_below { Some(is_match) } else { None }
    }
}

/// Applies patterns to the paths of a directory, and remembers those that have selected nothing.
pub struct Selection<'a> {
    patterns: &'a [PathPattern],
    pub unmatched: Vec<&'a PathPattern>,
}

impl<'a> Selection<'a> {
    pub fn new(patterns: &'a [PathPattern]) -> Self {
        Self { patterns, unmatched: patterns.iter().filter(|pattern| !pattern.excludes).collect() }
    }

    /// Returns `Some(true)` if a relative path is selected, `Some(false)` if only something below it may be, and
    /// `None` otherwise. The patterns that match a selected path are removed from `unmatched`.
    pub fn select(&mut self, path: &str) -> Option<bool> {
        let mut selected = None;
        for pattern in self.patterns {
            match (pattern.excludes, pattern.covers(path)) {
                // `None` < `Some(false)` < `Some(true)`, so an including pattern only adds to the selection.
                (false, covers) => selected = selected.max(covers),
                (true, Some(true)) => selected = None,
                (true, _) => {}
            }
        }
        if selected == Some(true) {
            self.unmatched.retain(|pattern| pattern.covers(path) != Some(true));
        }
        selected
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(text: &str) -> Result<PathPattern, PatternError> {
        (text.trim_start_matches('!').to_owned(), text.starts_with('!')).try_into()
    }

    #[test]
    fn the_last_matching_pattern_decides() {
        let taken = Some(true);
        let searched = Some(false);
        let skipped = None;
        for (patterns, path, expected) in [
            (".", ".hidden/a", taken),
            ("./dist/", "dist/a/b", taken),
            ("dist", "distant", skipped),
            ("*.xml", "a/b.xml", skipped),
            ("**/*.xml", "b.xml", taken),
            ("**/*.xml", "a/b/c.xml", taken),
            ("**/*.xml", "a/b", searched),
            ("a/?/[x-z]", "a/b", searched),
            ("a/?/[x-z]", "a/b/y", taken),
            ("a/**/b/c", "a/b/b/c", taken),
            ("dist !**/*.map", "dist/a.map", skipped),
            ("dist !**/*.map", "dist/a.js", taken),
            ("**/*.js !node_modules", "node_modules", skipped),
            (". !target target/app", "target", searched),
            (". !target target/app", "target/app", taken),
        ] {
            let parsed: Vec<_> = patterns.split(' ').map(|text| parse(text).unwrap()).collect();
            assert_eq!(Selection::new(&parsed).select(path), expected, "{patterns}: {path}");
        }
    }

    #[test]
    fn a_pattern_stays_in_its_directory() {
        for text in ["/a", "../a", "a/../../b", "~/a"] {
            assert_eq!(parse(text), Err(PatternError::Leaves), "{text}");
        }
    }
}
