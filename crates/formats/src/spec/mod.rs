//! Request specs: the definitions of requests and sequences, read from YAML and checked before a request is
//! built from them.
//!
//! [`lint()`] runs the same phases as Spin Cycle when it starts: parse every file, check every sequence by
//! itself, check the graphs. Unlike there, errors do not stop the next phase. Later phases leave out a
//! sequence with an error, and check its callers as far as possible without it.
//!
//! A file in the [`steps`] format defines one request. Both formats share `options` and `triggers`.
//!
//! The result of [`load`] is valid: nodes are in an order that their dependencies allow, every name
//! resolves, and every arg that a node needs is set by a real ancestor.

mod build;
mod call_checks;
mod call_order;
mod checks;
mod decode;
mod each_checks;
mod files;
mod finding;
mod grammar;
mod graph_checks;
mod job_checks;
mod lint;
mod mention_checks;
mod node_checks;
mod node_order;
mod options;
mod parse;
mod projects;
mod retry_checks;
mod sequence_options;
mod setters;
pub mod steps;
mod strict;
mod timing_checks;
mod triggers;
pub(crate) mod words;

use capstan_model::requests::spec::{
    AclRule, Arg, ArgKind, Backoff, BranchCondition, Factor, Finding, Level, NOOP, Node, NodeWork, Placement,
    Position, Rename, RequestOptions, Rule, Sequence, Specs, Wait, did_you_mean, nearest, unit_hint,
};

pub use self::{
    files::{SpecFile, SpecFiles},
    job_checks::{JobSignature, JobTypes, OtherTypes},
    lint::{ALIAS_BYTES_MAX, LintReport, LintedSequence, lint, lint_accepted, lint_ad_hoc, lint_alone},
    projects::load,
};
