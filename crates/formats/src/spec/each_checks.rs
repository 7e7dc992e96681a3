//! The checks of `each` and `parallel`, which expand a node over lists.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    ArgKind, Position, Rule, Sequence,
    decode::items,
    finding::SequenceFindings,
    grammar::{self, Node},
    graph_checks::GraphResults,
    node_checks::expected_args,
    words::{duplicated, invalid, null},
};

/// One entry of `each`: `list:element`.
#[derive(Debug, Clone, Copy)]
pub(super) struct EachEntry<'a> {
    /// The arg that holds the list.
    pub(super) list: &'a str,
    /// The arg that holds an element of it.
    pub(super) element: &'a str,
    pub(super) at: Position,
}

/// The entries of a node's `each` that can be read.
pub(super) fn entries(node: &Node) -> impl Iterator<Item = EachEntry<'_>> {
    let written = node.each.iter().flat_map(|each| &each.value);
    written.filter_map(|entry| split(entry.value.as_deref()?, entry.at))
}

/// Splits an entry at its only colon.
fn split(text: &str, at: Position) -> Option<EachEntry<'_>> {
    let (list, element) = text.split_once(':')?;
    if element.contains(':') { None } else { Some(EachEntry { list, element, at }) }
}

/// Checks `parallel`, and that the entries of `each` are well-formed and clash neither with each other nor with `args`
/// (N4, N9, N15, N17, N18, N24, N26).
pub(super) fn check(node: &Node, findings: &mut SequenceFindings<'_>) {
    check_parallel(node, findings);
    for entry in node.each.iter().flat_map(|each| &each.value) {
        match &entry.value {
            None => findings.error(Rule::N4, entry.at, null("each", "'list:element'")),
            Some(text) if split(text, entry.at).is_none() => {
                let message = invalid("each", text, "'list:element', with one colon");
                findings.error(Rule::N4, entry.at, message);
            }
            Some(_) => {}
        }
    }

    let expected_names: BTreeSet<&str> = expected_args(node).map(|name| name.value.as_str()).collect();
    let given_names: BTreeSet<&str> = items(node.args.as_ref())
        .filter_map(|arg| arg.given.as_ref().or(arg.expected.as_ref()))
        .map(|given| given.value.as_str())
        .collect();

    let mut elements = BTreeSet::new();
    let mut element_by_list = BTreeMap::<&str, &str>::new();
    for EachEntry { list, element, at } in entries(node) {
        if !elements.insert(element) {
            findings.error(Rule::N15, at, duplicated("each", element, "an element has one list"));
        }
        if expected_names.contains(element) {
            let message = duplicated("each", element, "'args' gives the node an arg of this name");
            findings.error(Rule::N17, at, message);
        }
        let first_element = *element_by_list.entry(list).or_insert(element);
        if first_element != element {
            let message = format!("list '{list}' is expanded both as '{first_element}' and as '{element}'");
            findings.warning(Rule::N24, at, message);
        }
        if given_names.contains(list) {
            let message = format!("list '{list}' is expanded, and also passed as a whole");
            findings.warning(Rule::N26, at, message);
        }
    }
}

fn check_parallel(node: &Node, findings: &mut SequenceFindings<'_>) {
    let Some(parallel) = &node.parallel else { return };
    if parallel.value == 0 {
        findings.error(Rule::N9, parallel.at, invalid("parallel", "0", "a number above 0"));
    }
    if node.each.is_none() && node.everywhere.is_none() {
        let message = "field 'parallel' needs 'each'";
        findings.error(Rule::N18, parallel.at, message);
    }
}

/// Sets [`super::Arg::is_list`] for each arg that a node expands with `each`, or passes to a list arg of a callee.
/// Warns (C10) if such an arg has a default, which is a string that `each` cannot expand. That is not an error, because
/// stored specs must stay valid.
pub(super) fn find_lists(
    body: &grammar::Sequence,
    built: &mut Sequence,
    checked: &GraphResults,
    findings: &mut SequenceFindings<'_>,
) {
    let mut lists = BTreeSet::new();
    for node in &built.nodes {
        let callees = node.work.callees().filter_map(|name| checked.get(name)?.as_ref());
        let callee_lists =
            callees.flat_map(|callee| &callee.args).filter(|arg| arg.is_list && arg.kind != ArgKind::Static);
        let callee_lists: BTreeSet<&str> = callee_lists.map(|arg| &*arg.name).collect();
        let expanded = node.args.iter().filter(|arg| callee_lists.contains(&*arg.to)).chain(&node.each);
        // An arg that an earlier node sets does not come from the caller.
        lists.extend(expanded.map(|arg| &*arg.from).filter(|arg| !node.setters.contains_key(*arg)));
    }
    for arg in &mut built.args {
        arg.is_list = lists.contains(&*arg.name);
    }

    let Some(args) = &body.args else { return };
    // If the sequence is not a request, its callers may always pass the optional arg, so the default may be unused.
    let optional = if built.is_request { args.optional.as_ref() } else { None };
    for arg in items(args.fixed.as_ref()).chain(items(optional)) {
        if let (Some(name), Some(default)) = (&arg.name, &arg.default)
            && lists.contains(name.value.as_str())
        {
            let message = format!(
                "'each' needs a list, but the default of arg '{}' is a string: no request can start with it; \
                 make the arg required, or let a job set it",
                name.value
            );
            findings.warning(Rule::C10, default.at, message);
        }
    }
}
