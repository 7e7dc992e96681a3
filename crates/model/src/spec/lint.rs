//! The linter: runs all phases, one after the other.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Finding, Sequence, Specs, checks,
    finding::Findings,
    graph_checks,
    job_checks::{self, JobTypes},
    parse,
};
use crate::text_file::Malformed;

/// The most bytes that the YAML aliases of all files of a push expand to; each value counts 32 more.
pub const ALIAS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The result of the linter.
#[derive(Debug)]
pub struct Linted {
    /// All problems, by file, place and rule.
    pub findings: Vec<Finding>,
    /// Every sequence whose name could be read, by name.
    pub sequences: Vec<LintedSequence>,
    /// The sequences that passed every check.
    built: BTreeMap<Arc<str>, Sequence>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LintedSequence {
    pub name: Arc<str>,
    /// The file that defines it.
    pub file: Arc<str>,
}

/// Checks spec files, given as path and text, or as path and the reason why there is no text. Reports all
/// problems at once.
pub fn lint<P, T>(files: impl IntoIterator<Item = (P, Result<T, Malformed>)>, jobs: &JobTypes) -> Linted
where
    P: AsRef<str>,
    T: AsRef<str>,
{
    run(files, jobs, Some(ALIAS_BYTES_MAX))
}

/// As [`lint`], for specs that are in use already. They may be older than [`ALIAS_BYTES_MAX`], and must stay
/// readable.
pub fn lint_accepted<P, T>(files: impl IntoIterator<Item = (P, Result<T, Malformed>)>) -> Linted
where
    P: AsRef<str>,
    T: AsRef<str>,
{
    run(files, &JobTypes::default(), None)
}

fn run<P: AsRef<str>, T: AsRef<str>>(
    files: impl IntoIterator<Item = (P, Result<T, Malformed>)>,
    jobs: &JobTypes,
    alias_bytes_max: Option<usize>,
) -> Linted {
    let mut findings = Findings::default();
    let parsed = parse::parse(files, alias_bytes_max, &mut findings);
    let passed = checks::check(&parsed, &mut findings);
    let checked = graph_checks::check(&parsed, &passed, &mut findings);
    job_checks::check(&parsed, jobs, &mut findings);
    let sequences = parsed.sequences.values();
    let named = |sequence: &parse::ParsedSequence| LintedSequence {
        name: sequence.name.clone(),
        file: sequence.file.clone(),
    };
    Linted {
        findings: findings.in_order(),
        sequences: sequences.map(named).collect(),
        built: checked.into_iter().filter_map(|(name, built)| Some((name, built?))).collect(),
    }
}

impl Linted {
    /// Whether the specs can be used.
    pub fn is_ok(&self) -> bool {
        !self.findings.iter().any(Finding::is_error)
    }

    /// The specs if they can be used, otherwise the findings.
    pub fn into_specs(self) -> Result<Specs, Vec<Finding>> {
        if self.is_ok() { Ok(Specs::new(self.built, self.findings)) } else { Err(self.findings) }
    }
}
