//! Turns sequences of the grammar that passed all checks into [`Sequence`]s.

use std::{
    collections::{BTreeMap, BTreeSet},
    num::NonZeroU32,
    sync::Arc,
};

use super::{
    AclRule, Arg, ArgKind, Backoff, BranchCondition, Node, NodeWork, Rename, Sequence, Wait,
    decode::items,
    each_checks,
    grammar::{self, Category, Ops},
    node_order::{NamedNode, deps},
    parse::ParsedSequence,
    setters, timing_checks,
};
use crate::yaml::Text;

/// Builds a sequence that passed the static checks. Its nodes are in an order that their dependencies allow.
pub(super) fn build(sequence: &ParsedSequence, order: &[NamedNode<'_>]) -> Sequence {
    let body = &sequence.body;
    let index_by_name: BTreeMap<&str, usize> =
        order.iter().enumerate().map(|(index, (name, _))| (name.value.as_str(), index)).collect();
    let mut nodes: Vec<Node> =
        order.iter().map(|(name, node)| build_node(name, node, &index_by_name)).collect();
    // `dependents` is the inverse of `deps`.
    for index in 0..nodes.len() {
        for dep in nodes[index].deps.clone() {
            nodes[dep].dependents.push(index);
        }
    }
    setters::record(&mut nodes);
    for node in &mut nodes {
        node.lock = sequence.options.locks.get(&node.name).cloned();
        node.secrets = sequence.options.secrets.get(&node.name).cloned();
        node.placement = sequence.options.placements.get(&node.name).cloned();
    }
    Sequence {
        is_request: body.request == Some(true),
        args: build_args(body),
        acl: items(body.acl.as_ref()).map(build_rule).collect(),
        timeout: body.timeout.as_ref().and_then(timing_checks::wait),
        nodes,
        options: sequence.options.request.clone(),
        selector: sequence.options.selector.clone(),
        ..Sequence::empty(sequence.name.clone())
    }
}

pub(super) fn build_args(body: &grammar::Sequence) -> Vec<Arg> {
    let Some(args) = &body.args else { return Vec::new() };
    let kinds = [
        (ArgKind::Required, &args.required),
        (ArgKind::Optional, &args.optional),
        (ArgKind::Static, &args.fixed),
    ];
    let arg = |kind, arg: &grammar::Arg| Arg {
        name: text(arg.name.as_ref()),
        desc: text(arg.desc.as_ref()),
        kind,
        default: arg.default.as_ref().map(|default| default.value.as_str().into()),
        is_list: false,
        rules: None,
    };
    kinds
        .into_iter()
        .flat_map(|(kind, list)| items(list.as_ref()).map(move |declared| arg(kind, declared)))
        .collect()
}

fn build_rule(entry: &grammar::AclEntry) -> AclRule {
    let listed = match &entry.ops {
        Some(Ops::Listed(ops)) => ops.iter().map(|op| op.value.as_str().into()).collect(),
        Some(Ops::Admin) | None => Vec::new(),
    };
    AclRule {
        role: text(entry.role.as_ref()),
        admin: matches!(entry.ops, Some(Ops::Admin)) || entry.admin == Some(true),
        ops: listed,
    }
}

/// Converts a checked node. `dependents`, `setters`, `lock`, `secrets` and `placement` stay empty for [`build`] to fill
/// in.
fn build_node(name: &Text, node: &grammar::Node, index_by_name: &BTreeMap<&str, usize>) -> Node {
    let rename =
        |from: &Text, to: &Text| Rename { from: from.value.as_str().into(), to: to.value.as_str().into() };
    let passed_arg = |arg: &grammar::NodeArg| {
        let expected = arg.expected.as_ref()?;
        Some(rename(arg.given.as_ref().unwrap_or(expected), expected))
    };
    let returned = |set: &grammar::NodeSet| {
        let arg = set.arg.as_ref()?;
        Some(rename(arg, set.renamed.as_ref().unwrap_or(arg)))
    };
    let retry = node.retry.as_ref().map_or(0, |retry| retry.value);
    let written_wait = node.retry_wait.as_ref().and_then(timing_checks::wait);
    let default_wait = if retry > 0 { Some(Wait::zero()) } else { None };
    let deps: BTreeSet<usize> = deps(node).map(|(dep, _)| index_by_name[dep]).collect();
    Node {
        name: name.value.as_str().into(),
        work: build_work(node),
        args: items(node.args.as_ref()).filter_map(passed_arg).collect(),
        sets: items(node.sets.as_ref()).filter_map(returned).collect(),
        each: each_checks::entries(node)
            .map(|entry| Rename { from: entry.list.into(), to: entry.element.into() })
            .collect(),
        parallel: node.parallel.as_ref().and_then(|parallel| NonZeroU32::new(parallel.value)),
        deps: deps.into_iter().collect(),
        dependents: Vec::new(),
        setters: BTreeMap::new(),
        retry,
        retry_wait: written_wait.or(default_wait),
        backoff: build_backoff(node),
        timeout: node.timeout.as_ref().and_then(timing_checks::wait),
        lock: None,
        secrets: None,
        placement: None,
    }
}

fn build_backoff(node: &grammar::Node) -> Option<Backoff> {
    let factor = timing_checks::factor(node.retry_backoff.as_ref()?)?;
    let wait_max = node.retry_wait_max.as_ref().and_then(timing_checks::wait);
    Some(Backoff { factor, wait_max })
}

fn build_work(node: &grammar::Node) -> NodeWork {
    let kind = text(node.kind.as_ref());
    match node.category() {
        Some(Category::Sequence) => NodeWork::Sequence(kind),
        Some(Category::Conditional) => {
            let branches = node.branches.iter().flat_map(|branches| &branches.value.0);
            let branch = |(value, target): &(Text, Option<Text>)| {
                Some((value.value.as_str().into(), target.as_ref()?.value.as_str().into()))
            };
            NodeWork::Conditional(BranchCondition {
                arg: text(node.condition.as_ref()),
                branches: branches.filter_map(branch).collect(),
            })
        }
        Some(Category::Job) | None => NodeWork::Job(kind),
    }
}

fn text(text: Option<&Text>) -> Arc<str> {
    text.map_or("", |text| text.value.as_str()).into()
}
