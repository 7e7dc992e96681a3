//! The static checks of sequences: `S1` to `S12`, and `C9`. [`Rule`] describes them.

use std::collections::{BTreeMap, BTreeSet};

use super::{
    AclRule, Position, Rule,
    decode::{List, items},
    did_you_mean,
    finding::{Findings, SequenceFindings},
    grammar::{AclEntry, Arg, Args, NodeSet, Ops, Sequence},
    node_checks,
    parse::ParsedSpecs,
    timing_checks,
    words::{duplicated, invalid, missing, null},
};
use crate::yaml::{MarkedValue, Text};

/// Checks every sequence that fits the grammar by itself, and every node. Returns those that passed.
pub(super) fn check<'a>(parsed: &'a ParsedSpecs, findings: &mut Findings) -> BTreeSet<&'a str> {
    let mut passed = BTreeSet::new();
    for sequence in parsed.sequences.values().filter(|sequence| sequence.fits_grammar) {
        let mut findings = findings.of(sequence);
        let body = &sequence.body;
        check_args(body.args.as_ref(), &mut findings);
        check_acl(body.acl.as_deref().unwrap_or_default(), &mut findings);
        if body.nodes.as_ref().is_none_or(|nodes| nodes.0.is_empty()) {
            findings.error(Rule::S11, sequence.at, missing("nodes", "a sequence has at least one node"));
        }
        check_sets_unique(body, &mut findings);
        timing_checks::check_sequence(body, &mut findings);
        node_checks::check(body, parsed, &mut findings);
        if findings.is_clean() {
            passed.insert(&*sequence.name);
        }
    }
    passed
}

/// Checks that each declared arg has a unique name, and a default unless it is required (S1 to S5, S9, S10).
fn check_args(args: Option<&Args>, findings: &mut SequenceFindings<'_>) {
    let Some(args) = args else { return };
    let mut names = BTreeSet::new();
    for kind in kinds(args) {
        for arg in kind.list.iter().flatten() {
            let Some(fields) = &arg.value else {
                findings.error(kind.named, arg.at, null(&format!("args.{}", kind.name), "an arg"));
                continue;
            };
            check_arg(&kind, fields, arg.at, findings);
            if let Some(name) = &fields.name
                && !names.insert(name.value.as_str())
            {
                let message = duplicated("args", &name.value, "an arg is declared once");
                findings.error(Rule::S9, name.at, message);
            }
        }
    }
}

/// The args of one kind, and the rules for them.
struct Kind<'a> {
    name: &'static str,
    list: &'a Option<List<Arg>>,
    /// Each has a name.
    named: Rule,
    /// Each has a default; required ones have none.
    defaults: Option<Rule>,
}

/// Returns the three lists of args, each with the rules that an arg without a name or without a default violates.
fn kinds(args: &Args) -> [Kind<'_>; 3] {
    [
        Kind { name: "required", list: &args.required, named: Rule::S1, defaults: None },
        Kind { name: "optional", list: &args.optional, named: Rule::S2, defaults: Some(Rule::S4) },
        Kind { name: "static", list: &args.fixed, named: Rule::S3, defaults: Some(Rule::S5) },
    ]
}

/// Checks that an arg has a name, and that it has a default exactly if its kind needs one.
fn check_arg(kind: &Kind<'_>, arg: &Arg, at: Position, findings: &mut SequenceFindings<'_>) {
    let name = arg.name.as_ref().filter(|name| !name.value.is_empty());
    if name.is_none() {
        let field = format!("args.{}.name", kind.name);
        findings.error(kind.named, at, missing(&field, "an arg has a name"));
    }
    let quoted_name = name.map(|name| format!(" '{}'", name.value)).unwrap_or_default();
    match (kind.defaults, &arg.default) {
        (None, Some(default)) => {
            let message =
                format!("required arg{quoted_name} has a default; only optional and static args do");
            findings.error(Rule::S10, default.at, message);
        }
        (None, None) | (Some(_), Some(_)) => {}
        (Some(rule), None) => {
            let why = format!("{} arg{quoted_name} needs one", kind.name);
            let at = name.map_or(at, |name| name.at);
            findings.error(rule, at, missing(&format!("args.{}.default", kind.name), &why));
        }
    }
}

/// Checks that each ACL entry names its own role, and has either `admin` or valid `ops` (S6 to S8, C9).
fn check_acl(acl: &[MarkedValue<Option<AclEntry>>], findings: &mut SequenceFindings<'_>) {
    let mut roles = BTreeSet::new();
    for entry in acl {
        let MarkedValue { value: Some(entry), at } = entry else {
            findings.error(Rule::S7, entry.at, null("acl", "a role and its operations"));
            continue;
        };
        let is_admin = entry.admin == Some(true);
        let has_ops = matches!(&entry.ops, Some(Ops::Listed(ops)) if !ops.is_empty());
        if is_admin && has_ops {
            let message = "'admin: true' and 'ops' exclude each other: an admin may do everything";
            findings.error(Rule::S6, *at, message);
        }
        match entry.role.as_ref().filter(|role| !role.value.is_empty()) {
            None => {
                findings.error(Rule::S7, *at, missing("acl.role", "an entry names a role"));
            }
            Some(role) if !roles.insert(role.value.as_str()) => {
                let message = duplicated("acl.role", &role.value, "a role has one entry");
                findings.error(Rule::S8, role.at, message);
            }
            Some(_) => {}
        }
        check_operations(entry, is_admin, *at, findings);
    }
}

/// Warns (C9) if an ACL entry grants nothing, or lists an unknown operation. Spin Cycle accepts any operation, but an
/// unknown one grants nothing.
fn check_operations(entry: &AclEntry, admin: bool, at: Position, findings: &mut SequenceFindings<'_>) {
    let listed = match &entry.ops {
        Some(Ops::Listed(ops)) => &**ops,
        Some(Ops::Admin) => return,
        None => &[],
    };
    if listed.is_empty() && !admin {
        let message = "the entry grants nothing; list start or stop in 'ops', or set 'admin: true'";
        findings.warning(Rule::C9, at, message);
    }
    for op in listed.iter().filter(|op| !AclRule::OPERATIONS.contains(&&*op.value)) {
        let near = did_you_mean(&op.value, AclRule::OPERATIONS);
        let message = invalid("ops", &op.value, "start or stop; this one grants nothing");
        findings.warning(Rule::C9, op.at, message + &near);
    }
}

/// S12, a warning: two nodes set the same arg, or one sets a declared arg.
fn check_sets_unique<'a>(body: &'a Sequence, findings: &mut SequenceFindings<'a>) {
    let mut setters: BTreeMap<&str, String> =
        declared_args(body).map(|arg| (arg, "declared by the sequence".to_owned())).collect();
    for (node, fields) in body.nodes.iter().flat_map(|nodes| &nodes.0) {
        findings.at_node(&node.value);
        let mut set_by_node = BTreeSet::new();
        for name in fields.iter().flat_map(|fields| items(fields.sets.as_ref())).filter_map(set_name) {
            if let Some(first) = setters.get(name.value.as_str()) {
                let message = format!("arg '{}' is set here, and also {first}", name.value);
                findings.warning(Rule::S12, name.at, message);
            }
            set_by_node.insert(name.value.as_str());
        }
        for name in set_by_node {
            setters.entry(name).or_insert_with(|| format!("set by node {}", node.value));
        }
    }
    findings.at_sequence();
}

/// The name under which a node returns an arg.
pub(super) fn set_name(set: &NodeSet) -> Option<&Text> {
    set.renamed.as_ref().or(set.arg.as_ref())
}

/// The names of all args that a sequence declares.
pub(super) fn declared_args(body: &Sequence) -> impl Iterator<Item = &str> {
    body.args
        .iter()
        .flat_map(|args| [&args.required, &args.optional, &args.fixed])
        .flat_map(|list| items(list.as_ref()))
        .filter_map(|arg| arg.name.as_ref())
        .map(|name| name.value.as_str())
}
