//! The static checks of calls: the sequences that sequence and conditional nodes call, and the args they
//! pass.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    NOOP, Position, Rule,
    checks::declared_args,
    decode::{List, items},
    did_you_mean,
    finding::SequenceFindings,
    grammar::{Arg, Category, Node},
    nearest,
    node_checks::passed_args,
    parse::{Callee, ParsedSequence, ParsedSpecs},
    words::{invalid, null, quoted},
};
use crate::yaml::Text;

/// Checks that the sequences that a node calls exist (N3), and that it passes the right args (N14, N28).
pub(super) fn check(node: &Node, parsed: &ParsedSpecs, findings: &mut SequenceFindings<'_>) {
    let mut callees = Vec::new();
    match node.category() {
        Some(Category::Sequence) => {
            let Some(kind) = node.kind.as_ref().filter(|kind| !kind.value.is_empty()) else { return };
            match parsed.callee(&kind.value) {
                // Only a branch may name a sequence that no file defines.
                Callee::Noop | Callee::Unknown => report_unknown_sequence("type", kind, parsed, findings),
                callee => callees.push((kind, callee)),
            }
        }
        Some(Category::Conditional) => {
            for (value, target) in node.branches.iter().flat_map(|branches| &branches.value.0) {
                match target.as_ref().filter(|target| !target.value.is_empty()) {
                    None => findings.error(Rule::N3, value.at, null("eq", "the name of a sequence")),
                    Some(target) => match parsed.callee(&target.value) {
                        Callee::Unknown => report_unknown_sequence("eq", target, parsed, findings),
                        callee => callees.push((target, callee)),
                    },
                }
            }
        }
        Some(Category::Job) | None => return,
    }
    check_required(node, &callees, findings);
    check_extra(node, &callees, findings);
}

/// Reports that `field` names a sequence that does not exist, and suggests a similar name.
fn report_unknown_sequence(
    field: &str,
    name: &Text,
    parsed: &ParsedSpecs,
    findings: &mut SequenceFindings<'_>,
) {
    let built_in = if field == "eq" { Some(NOOP) } else { None };
    let known = parsed.sequences.keys().map(|name| &**name).chain(built_in);
    let near = did_you_mean(&name.value, known);
    let message = invalid(field, &name.value, "the name of a sequence");
    findings.error(Rule::N3, name.at, message + &near);
}

/// N14: each callee gets the args it requires.
fn check_required(node: &Node, callees: &[(&Text, Callee<'_>)], findings: &mut SequenceFindings<'_>) {
    let passed: BTreeSet<&str> = passed_args(node).map(|(name, _)| name).collect();
    let mut checked = BTreeSet::new();
    for (name, callee) in callees.iter().filter_map(|(name, callee)| Some((name, callee.defined()?))) {
        if !checked.insert(&callee.name) {
            continue;
        }
        let required = callee.body.args.as_ref().and_then(|args| args.required.as_ref());
        for arg in names(required).filter(|arg| !passed.contains(arg)) {
            let message = format!("required arg '{arg}' of sequence '{}' is not among 'args'", name.value);
            // Suggests an arg with a similar name, unless the callee takes that one too.
            let unexpected_args = passed.iter().copied().filter(|passed| !declares_arg(callee, passed));
            let near =
                nearest(arg, unexpected_args).map_or_else(String::new, |near| format!("; '{near}' is"));
            findings.error(Rule::N14, name.at, message + &near);
        }
    }
}

/// N28, a warning: the callee takes every arg it gets. Skipped if not all of the callee's args are known.
fn check_extra(node: &Node, callees: &[(&Text, Callee<'_>)], findings: &mut SequenceFindings<'_>) {
    let mut accepted_args = BTreeSet::new();
    for (_, callee) in callees {
        match callee {
            Callee::Defined(sequence) if has_known_args(sequence) => {
                let args = sequence.body.args.as_ref();
                accepted_args.extend(names(args.and_then(|args| args.required.as_ref())));
                accepted_args.extend(names(args.and_then(|args| args.optional.as_ref())));
            }
            Callee::Noop => {}
            _ => return,
        }
    }
    if callees.is_empty() {
        return;
    }
    let callee_names: BTreeSet<&str> = callees.iter().map(|(name, _)| name.value.as_str()).collect();
    let passed: BTreeMap<&str, Position> = passed_args(node).collect();
    for (arg, at) in passed.into_iter().filter(|(arg, _)| !accepted_args.contains(arg)) {
        let near = did_you_mean(arg, accepted_args.iter().copied());
        let message = format!(
            "arg '{arg}' is passed, but no required or optional arg of {}{near}",
            quoted(callee_names.iter().copied())
        );
        findings.warning(Rule::N28, at, message);
    }
}

fn declares_arg(callee: &ParsedSequence, arg: &str) -> bool {
    declared_args(&callee.body).any(|declared| declared == arg)
}

/// Whether every arg of a sequence was read and has a name.
fn has_known_args(sequence: &ParsedSequence) -> bool {
    if !sequence.fits_grammar {
        return false;
    }
    let Some(args) = &sequence.body.args else { return true };
    let has_name = |arg: &Arg| arg.name.as_ref().is_some_and(|name| !name.value.is_empty());
    let required = args.required.iter().flatten();
    let optional = args.optional.iter().flatten();
    required.chain(optional).all(|entry| entry.value.as_ref().is_some_and(has_name))
}

fn names(args: Option<&List<Arg>>) -> impl Iterator<Item = &str> {
    items(args).filter_map(|arg| arg.name.as_ref()).map(|name| name.value.as_str())
}

impl<'a> Callee<'a> {
    /// The sequence, if all of it was read.
    fn defined(self) -> Option<&'a ParsedSequence> {
        match self {
            Self::Defined(sequence) if sequence.fits_grammar => Some(sequence),
            Self::Defined(_) | Self::Noop | Self::Lost | Self::Unknown => None,
        }
    }
}
