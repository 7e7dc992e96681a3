//! The checks of the graph of nodes, `G1` to `G7`. They return the checked sequences.
//!
//! An arg counts as set only if a real ancestor sets it. In Spin Cycle any earlier node will do, so a spec
//! with a forgotten `deps` may pass there by chance.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::{
    NOOP, Position, Rule, Sequence, build,
    call_order::{callees, callees_first},
    checks,
    decode::items,
    did_you_mean, each_checks,
    finding::{Findings, SequenceFindings},
    grammar,
    node_order::order_nodes,
    parse::{ParsedSequence, ParsedSpecs},
    retry_checks, setters,
    words::quoted,
};

/// The results of the graph checks. A sequence that is missing here was not checked.
pub(super) type GraphResults = BTreeMap<Arc<str>, Option<Sequence>>;

/// Checks the graphs of the sequences that passed the static checks, callees first. Those that fail are
/// `None`.
pub(super) fn check(parsed: &ParsedSpecs, passed: &BTreeSet<&str>, findings: &mut Findings) -> GraphResults {
    let mut checked = GraphResults::new();
    for sequence in callees_first(parsed, findings) {
        if !passed.contains(&*sequence.name) {
            continue;
        }
        let mut findings = findings.of(sequence);
        let built = check_sequence(sequence, &checked, &mut findings);
        let valid = if findings.is_clean() { built } else { None };
        checked.insert(sequence.name.clone(), valid);
    }
    checked
}

/// Orders and builds the nodes of a sequence, and checks their args and retries against the `checked` callees. Returns
/// `None` if the nodes cannot be ordered.
fn check_sequence<'a>(
    sequence: &'a ParsedSequence,
    checked: &GraphResults,
    findings: &mut SequenceFindings<'a>,
) -> Option<Sequence> {
    let order = order_nodes(&sequence.body, findings)?;
    let mut built = build::build(sequence, &order);
    let declared = checks::declared_args(&sequence.body).collect();
    let inputs = Inputs { declared, setters: setters::by_arg(&built.nodes), built: &built };
    for (index, (name, node)) in order.iter().enumerate() {
        findings.at_node(&name.value);
        check_inputs(index, node, &inputs, findings);
        check_outputs(node, checked, findings);
        retry_checks::check(node, checked, findings);
    }
    findings.at_sequence();
    each_checks::find_lists(&sequence.body, &mut built, checked, findings);
    Some(built)
}

/// The sources of the args of a node.
struct Inputs<'a> {
    declared: BTreeSet<&'a str>,
    setters: BTreeMap<Arc<str>, Vec<usize>>,
    built: &'a Sequence,
}

impl Inputs<'_> {
    /// Whether an arg is declared, or set by an ancestor of the node at this index.
    fn has(&self, index: usize, arg: &str) -> bool {
        self.declared.contains(arg) || self.built.nodes[index].setters.contains_key(arg)
    }

    /// A suggestion for a missing arg of the node at this index.
    fn hint_for_missing(&self, index: usize, arg: &str) -> String {
        /// Each node of a long chain may lack an arg, so only the nearest ancestors are searched for names.
        const ANCESTORS_MAX: usize = 100;
        let nodes = &self.built.nodes;
        if let Some(setter) = self.setters.get(arg).into_iter().flatten().find(|setter| **setter != index) {
            return format!("; node {} sets it, but is not before this one: see 'deps'", nodes[*setter].name);
        }
        let ancestors = self.built.ancestors(&nodes[index]).take(ANCESTORS_MAX);
        let set = ancestors.flat_map(|ancestor| &nodes[ancestor].sets).map(|set| &*set.to);
        did_you_mean(arg, self.declared.iter().copied().chain(set))
    }
}

/// G1 and G2: every arg that a node uses is declared, or set by an ancestor.
fn check_inputs(
    index: usize,
    node: &grammar::Node,
    inputs: &Inputs<'_>,
    findings: &mut SequenceFindings<'_>,
) {
    if let Some(condition) = node.condition.as_ref().filter(|arg| !inputs.has(index, &arg.value)) {
        let arg = &condition.value;
        let help = inputs.hint_for_missing(index, &condition.value);
        let message = format!("'if: {arg}': job arg {arg} is not set{help}");
        findings.error(Rule::G1, condition.at, message);
    }
    let lists = each_checks::entries(node).map(|entry| (entry.list, entry.at));
    let given = items(node.args.as_ref()).filter_map(|arg| arg.given.as_ref().or(arg.expected.as_ref()));
    let given = given.map(|arg| (arg.value.as_str(), arg.at));
    let mut unset: BTreeMap<&str, Position> = BTreeMap::new();
    for (arg, at) in lists.chain(given).filter(|(arg, _)| !inputs.has(index, arg)) {
        unset.entry(arg).or_insert(at);
    }
    for (arg, at) in unset {
        let help = inputs.hint_for_missing(index, arg);
        let message = format!("expected job args to be set by some previous node: {arg}{help}");
        findings.error(Rule::G2, at, message);
    }
}

/// G6 and G7: every sequence that a call may run sets the args that the call returns. The args of a job are
/// trusted until the request is built. Callees that were not checked are skipped.
fn check_outputs(node: &grammar::Node, checked: &GraphResults, findings: &mut SequenceFindings<'_>) {
    let mut failed_callees = BTreeMap::new();
    let mut valid_callees = Vec::new();
    for name in callees(node) {
        match checked.get(name.value.as_str()) {
            Some(Some(sequence)) => valid_callees.push((name.value.as_str(), Some(sequence))),
            Some(None) => {
                failed_callees.entry(name.value.as_str()).or_insert(name.at);
            }
            // The built-in sequence sets nothing.
            None if name.value == NOOP => valid_callees.push((NOOP, None)),
            None => {}
        }
    }
    for (name, at) in failed_callees {
        findings.error(Rule::G6, at, format!("subsequences failed checks: {name}"));
    }

    for arg in items(node.sets.as_ref()).filter_map(|set| set.arg.as_ref()) {
        let sets_arg = |callee: &Option<&Sequence>| {
            callee.is_some_and(|sequence| args_at_end(sequence).any(|set| set == arg.value))
        };
        let callees_without_arg: BTreeSet<&str> =
            valid_callees.iter().filter(|(_, callee)| !sets_arg(callee)).map(|(name, _)| *name).collect();
        if !callees_without_arg.is_empty() {
            let set = valid_callees.iter().filter_map(|(_, callee)| *callee).flat_map(args_at_end);
            let near = did_you_mean(&arg.value, set.filter(|set| *set != arg.value));
            let message = format!(
                "did not set job args declared in 'sets': {} is not set by {}{near}",
                arg.value,
                quoted(callees_without_arg)
            );
            findings.error(Rule::G7, arg.at, message);
        }
    }
}

/// All args at the end of a sequence: its own, and those that its nodes set.
fn args_at_end(sequence: &Sequence) -> impl Iterator<Item = &str> {
    let own = sequence.args.iter().map(|arg| &*arg.name);
    own.chain(sequence.nodes.iter().flat_map(|node| &node.sets).map(|set| &*set.to))
}
