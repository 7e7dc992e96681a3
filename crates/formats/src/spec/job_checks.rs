//! The checks of job nodes against the descriptions of their types, `J1` to `J3`. Spin Cycle makes them only
//! when a request is created.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    Level, Rule,
    decode::items,
    did_you_mean,
    finding::{Findings, SequenceFindings},
    grammar::{Category, Node},
    nearest,
    node_checks::passed_args,
    node_order::nodes,
    parse::ParsedSpecs,
    words::invalid,
};

/// The job types against which specs are checked.
#[derive(Debug, Clone, Default)]
pub struct JobTypes {
    /// By name.
    pub known: BTreeMap<Arc<str>, JobSignature>,
    pub others: OtherTypes,
}

/// The job types that may exist beside the known ones.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum OtherTypes {
    #[default]
    Any,
    /// Any, except names that begin with `lrp/`: all types with such a name are built in.
    Plugins,
    None,
}

/// The description of a job type.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum JobSignature {
    Described {
        /// The args that a job of this type needs.
        args: Vec<Arc<str>>,
        /// The args it always sets.
        sets: Vec<Arc<str>>,
        /// Whether it may set others too.
        sets_more: bool,
    },
    /// The type exists, but does not describe itself, for this reason.
    Undescribed(String),
    /// There is a file for the type, but it cannot be run, for this reason.
    Unusable(String),
}

impl JobSignature {
    /// A type that needs these args and sets none.
    pub fn needing(args: &[&str]) -> Self {
        let args = args.iter().map(|arg| Arc::from(*arg)).collect();
        Self::Described { args, sets: Vec::new(), sets_more: false }
    }
}

/// Checks the job nodes of every sequence that fits the grammar.
pub(super) fn check(parsed: &ParsedSpecs, jobs: &JobTypes, findings: &mut Findings) {
    for sequence in parsed.sequences.values().filter(|sequence| sequence.fits_grammar) {
        let mut findings = findings.of(sequence);
        for (name, node) in nodes(&sequence.body).filter(|(_, node)| node.category() == Some(Category::Job)) {
            findings.at_node(&name.value);
            check_node(node, jobs, &mut findings);
        }
    }
}

/// Checks that the type of a job node exists and is usable (J1), and checks the node's `args` and `sets` if the type
/// describes itself.
fn check_node(node: &Node, jobs: &JobTypes, findings: &mut SequenceFindings<'_>) {
    let Some(kind) = node.kind.as_ref().filter(|kind| !kind.value.is_empty()) else { return };
    match jobs.known.get(kind.value.as_str()) {
        Some(JobSignature::Described { args, sets, sets_more }) => {
            check_args(node, args, findings);
            check_sets(node, sets, *sets_more, findings);
        }
        Some(JobSignature::Undescribed(reason)) => {
            let message = format!("job type '{}' does not describe itself: {reason}", kind.value);
            findings.warning(Rule::J1, kind.at, message);
        }
        Some(JobSignature::Unusable(reason)) => {
            findings.error(Rule::J1, kind.at, invalid("type", &kind.value, "a job type") + ": " + reason);
        }
        None if jobs.others.may_include(&kind.value) => {}
        None => {
            let usable =
                jobs.known.iter().filter(|(_, signature)| !matches!(signature, JobSignature::Unusable(_)));
            let near = did_you_mean(&kind.value, usable.map(|(name, _)| &**name));
            findings.error(Rule::J1, kind.at, invalid("type", &kind.value, "a job type") + &near);
        }
    }
}

impl OtherTypes {
    /// Whether a job type called `name` may exist although it is not known. All `lrp/` types are built in, so no plugin
    /// has such a name.
    pub(super) fn may_include(self, name: &str) -> bool {
        match self {
            Self::Any => true,
            Self::Plugins => !name.starts_with("lrp/"),
            Self::None => false,
        }
    }
}

/// J2: the job gets the args that its type needs.
fn check_args(node: &Node, needed: &[Arc<str>], findings: &mut SequenceFindings<'_>) {
    let Some(kind) = &node.kind else { return };
    let given: BTreeSet<&str> = passed_args(node).map(|(name, _)| name).collect();
    for arg in needed.iter().filter(|arg| !given.contains(&***arg)) {
        let unexpected_args =
            given.iter().copied().filter(|given| needed.iter().all(|needed| **needed != **given));
        let near = nearest(arg, unexpected_args).map_or_else(String::new, |near| format!("; '{near}' is"));
        let message =
            format!("arg '{arg}', which job type '{}' needs, is not among 'args'{near}", kind.value);
        findings.error(Rule::J2, kind.at, message);
    }
}

/// Checks that each arg in the node's `sets` is passed to the job, or is in `set`, the args that its type sets (J3).
/// Any other arg is an error, or only a warning if the type may set further args (`sets_more`).
fn check_sets(node: &Node, set: &[Arc<str>], sets_more: bool, findings: &mut SequenceFindings<'_>) {
    let Some(kind) = &node.kind else { return };
    let given: BTreeSet<&str> = passed_args(node).map(|(name, _)| name).collect();
    for arg in items(node.sets.as_ref()).filter_map(|set| set.arg.as_ref()) {
        if given.contains(arg.value.as_str()) || set.iter().any(|set| **set == *arg.value) {
            continue;
        }
        let near = did_you_mean(&arg.value, set.iter().map(|set| &**set).chain(given.iter().copied()));
        let level = if sets_more { Level::Warning } else { Level::Error };
        let message = format!("arg '{}' is not set by job type '{}'{near}", arg.value, kind.value);
        findings.add(level, Rule::J3, arg.at, message);
    }
}
