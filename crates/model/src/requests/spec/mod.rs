//! Request specs: the definitions of requests and sequences, read from YAML and checked before a request is
//! built from them.
//!
//! [`lint()`] runs the same phases as Spin Cycle when it starts: parse every file, check every sequence by
//! itself, check the graphs. Unlike there, errors do not stop the next phase. Later phases leave out a
//! sequence with an error, and check its callers as far as possible without it.
//!
//! A file in the [`steps`] format defines one request. Both formats share `options` and `triggers`.
//!
//! The result of [`Specs::load`] is valid: nodes are in an order that their dependencies allow, every name
//! resolves, and every arg that a node needs is set by a real ancestor.

use std::{collections::BTreeMap, sync::Arc};

mod backoff;
mod build;
mod call_checks;
mod call_order;
mod checks;
mod decode;
mod duration;
mod each_checks;
mod finding;
mod grammar;
mod graph_checks;
mod job_checks;
mod lint;
mod mention_checks;
mod nearest;
mod node_checks;
mod node_order;
mod options;
mod parse;
mod request_list;
mod retry_checks;
mod rule;
mod sequence;
mod sequence_options;
mod setters;
pub mod steps;
mod strict;
mod timing_checks;
mod triggers;
mod words;
pub mod yaml;

pub use self::{
    backoff::{Backoff, Factor, InvalidFactor},
    duration::{InvalidWait, Wait, unit_hint},
    finding::{Finding, Level},
    job_checks::{JobSignature, JobTypes, OtherTypes},
    lint::{ALIAS_BYTES_MAX, Linted, LintedSequence, lint, lint_accepted, lint_ad_hoc, lint_alone},
    nearest::{did_you_mean, nearest},
    options::RequestOptions,
    request_list::{ListedArg, ListedRequest},
    rule::Rule,
    sequence::{AclRule, Arg, ArgKind, Condition, Node, Placement, Rename, Sequence, Work},
};
use crate::{
    requests::triggers::{TriggerSpec, request_type},
    text_file::Position,
};

/// The valid specs of one load, by sequence name.
#[derive(Debug, Clone)]
pub struct Specs {
    sequences: BTreeMap<Arc<str>, Sequence>,
    /// The sequence for a branch named [`NOOP`] if no file defines it.
    noop: Sequence,
    warnings: Vec<Finding>,
}

/// The sequence that does nothing. A branch of a conditional may name it without a definition.
pub const NOOP: &str = "noop";

impl Default for Specs {
    fn default() -> Self {
        Self::new(BTreeMap::new(), Vec::new())
    }
}

impl Specs {
    /// Reads spec files that were accepted before, given as path and text. The error lists all findings by
    /// file and place, including warnings.
    pub fn load<P, T>(files: impl IntoIterator<Item = (P, T)>) -> Result<Self, Vec<Finding>>
    where
        P: AsRef<str>,
        T: AsRef<str>,
    {
        let files = files.into_iter().map(|(path, text)| (path, Ok(text)));
        lint_accepted(files).into_specs()
    }

    fn new(sequences: BTreeMap<Arc<str>, Sequence>, warnings: Vec<Finding>) -> Self {
        Self { sequences, noop: Sequence::empty(NOOP.into()), warnings }
    }

    /// Findings with which the specs can still be used.
    pub fn warnings(&self) -> &[Finding] {
        &self.warnings
    }

    /// Finds requests and other sequences.
    pub fn sequence(&self, name: &str) -> Option<&Sequence> {
        self.sequences.get(name)
    }

    /// A trigger by its name, `REQUEST/NAME`.
    pub fn trigger(&self, name: &str) -> Option<&TriggerSpec> {
        self.sequence(request_type(name))?.options.triggers.iter().find(|trigger| *trigger.name == *name)
    }

    /// The sequence that a node calls by this name: a defined one, or the built-in [`NOOP`].
    pub fn callee(&self, name: &str) -> Option<&Sequence> {
        self.sequence(name).or_else(|| (name == NOOP).then_some(&self.noop))
    }

    /// By name.
    pub fn sequences(&self) -> impl Iterator<Item = &Sequence> {
        self.sequences.values()
    }
}
