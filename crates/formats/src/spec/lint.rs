//! The linter: runs all phases, one after the other.

use std::{collections::BTreeMap, sync::Arc};

use super::{
    Finding, Sequence, Specs, checks,
    finding::Findings,
    graph_checks,
    job_checks::{self, JobTypes},
    mention_checks, parse,
    parse::SpecSource,
};
use crate::text_file::ParseError;

/// The most bytes that the YAML aliases of all files of a push expand to; each value counts 32 more.
pub const ALIAS_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The result of the linter.
#[derive(Debug)]
pub struct LintReport {
    /// All problems, by file, place and rule.
    pub findings: Vec<Finding>,
    /// Every sequence whose name could be read, by name.
    pub sequences: Vec<LintedSequence>,
    /// The sequences that passed every check.
    pub(super) built: BTreeMap<Arc<str>, Sequence>,
}

/// The name and the file of a sequence (a workflow in a spec), in the linter's report.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LintedSequence {
    pub name: Arc<str>,
    /// The file that defines it.
    pub file: Arc<str>,
}

/// Checks spec files, given as path and text, or as path and the reason why there is no text. Reports all
/// problems at once.
pub fn lint<P: AsRef<str>, T: AsRef<str>>(
    files: impl IntoIterator<Item = (P, Result<T, ParseError>)>,
    jobs: &JobTypes,
) -> LintReport {
    run(files, jobs, SpecSource::Push)
}

/// As [`lint`], for one file of a directory, with its data. An unknown request type is only a warning.
pub fn lint_alone<P: AsRef<str>, T: AsRef<str>>(
    files: impl IntoIterator<Item = (P, Result<T, ParseError>)>,
    jobs: &JobTypes,
) -> LintReport {
    run(files, jobs, SpecSource::Alone)
}

/// As [`lint`], for specs that are in use already. They may be older than [`ALIAS_BYTES_MAX`], and must stay
/// readable.
pub fn lint_accepted<P: AsRef<str>, T: AsRef<str>>(
    files: impl IntoIterator<Item = (P, Result<T, ParseError>)>,
) -> LintReport {
    run(files, &JobTypes::default(), SpecSource::Accepted)
}

/// As [`lint`], for the single file `spec` in the steps format. The other `files` are its data files. The request types
/// that its steps start are not checked.
pub fn lint_ad_hoc<P: AsRef<str>, T: AsRef<str>>(
    spec: &str,
    files: impl IntoIterator<Item = (P, Result<T, ParseError>)>,
    jobs: &JobTypes,
) -> LintReport {
    run(files, jobs, SpecSource::AdHoc(spec))
}

/// Runs all phases of the linter: parsing, then the checks of single sequences, of their graphs, of job types, and of
/// the names that files mention.
fn run<P: AsRef<str>, T: AsRef<str>>(
    files: impl IntoIterator<Item = (P, Result<T, ParseError>)>,
    jobs: &JobTypes,
    source: SpecSource<'_>,
) -> LintReport {
    let mut findings = Findings::default();
    let parsed = parse::parse(files, source, &mut findings);
    let passed = checks::check(&parsed, &mut findings);
    let checked = graph_checks::check(&parsed, &passed, &mut findings);
    job_checks::check(&parsed, jobs, &mut findings);
    let steps_requests = parsed.steps.iter().map(|(name, (_, built))| (name.clone(), built.clone()));
    let built =
        checked.into_iter().chain(steps_requests).filter_map(|(name, built)| Some((name, built?))).collect();
    mention_checks::check(&parsed, &built, (jobs, source), &mut findings);

    let files = parsed.sequences.iter().map(|(name, sequence)| (name, &sequence.file));
    let files: BTreeMap<_, _> =
        files.chain(parsed.steps.iter().map(|(name, (file, _))| (name, file))).collect();
    let sequences =
        files.into_iter().map(|(name, file)| LintedSequence { name: name.clone(), file: file.clone() });
    LintReport { findings: findings.in_order(), sequences: sequences.collect(), built }
}

impl LintReport {
    /// The sequences that passed every check, by name.
    pub fn built(&self) -> impl Iterator<Item = &Sequence> {
        self.built.values()
    }

    /// Whether the specs can be used.
    pub fn is_ok(&self) -> bool {
        !self.findings.iter().any(Finding::is_error)
    }

    /// The specs if they can be used, otherwise the findings.
    pub fn into_specs(self) -> Result<Specs, Vec<Finding>> {
        if self.is_ok() { Ok(Specs::new(self.built, self.findings)) } else { Err(self.findings) }
    }
}
