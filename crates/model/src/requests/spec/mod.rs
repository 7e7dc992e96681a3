//! Request specs: the checked definitions of requests and sequences. `capstan_formats::spec` reads them from YAML.

use std::{collections::BTreeMap, sync::Arc};

mod backoff;
mod duration;
mod finding;
mod nearest;
mod rule;
mod sequence;

pub use self::{
    backoff::{Backoff, Factor, InvalidFactor},
    duration::{InvalidWait, Wait, unit_hint},
    finding::{Finding, Level, Position},
    nearest::{did_you_mean, nearest},
    rule::Rule,
    sequence::{
        AclRule, Arg, ArgKind, BranchCondition, Node, NodeWork, Placement, Rename, RequestOptions, Sequence,
    },
};
use crate::requests::triggers::{TriggerSpec, request_type};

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
    /// The sequences must have passed the linter.
    pub fn new(sequences: BTreeMap<Arc<str>, Sequence>, warnings: Vec<Finding>) -> Self {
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

    /// Only the sequences of one project, or of none.
    #[must_use]
    pub fn of_project(&self, project: Option<&str>) -> Self {
        let matching = self.sequences().filter(|sequence| sequence.project.as_deref() == project);
        Self::new(matching.map(|sequence| (sequence.name.clone(), sequence.clone())).collect(), Vec::new())
    }

    /// By name.
    pub fn sequences(&self) -> impl Iterator<Item = &Sequence> {
        self.sequences.values()
    }

    /// The requests that callers may start, by name.
    pub fn request_list(&self) -> Vec<&Sequence> {
        self.sequences().filter(|sequence| sequence.is_request).collect()
    }
}
