//! The grammar of spec files: the same fields as in Spin Cycle's request specs, and Capstan's own, which are
//! marked.
//!
//! It checks only types, and adds no defaults.

use super::decode::{Decode, Entries, IgnoredValue, List, Nodes, SpecReader, mapping};
use crate::yaml::{MarkedValue, Text, Tree, Value};

mapping! {
    /// A sequence: declared args, and nodes in the order of the file.
    struct Sequence {
        request: bool = "request",
        args: Args = "args",
        acl: List<AclEntry> = "acl",
        /// Capstan's own: the time limit of its requests.
        timeout: Text = "timeout",
        nodes: Nodes<Node> = "nodes",
        /// Capstan's own; `sequence_options` reads these four.
        _where: IgnoredValue = "where",
        _limit: IgnoredValue = "limit",
        _priority: IgnoredValue = "priority",
        _triggers: IgnoredValue = "triggers",
        /// Accepted and not read: a place for anchors.
        anchors: IgnoredValue = "_",
    }
}

mapping! {
    /// The args a sequence declares.
    struct Args {
        required: List<Arg> = "required",
        optional: List<Arg> = "optional",
        fixed: List<Arg> = "static",
    }
}

mapping! {
    /// One declared arg.
    struct Arg {
        name: Text = "name",
        desc: Text = "desc",
        default: Text = "default",
    }
}

mapping! {
    /// The permissions of a role for a request.
    struct AclEntry {
        role: Text = "role",
        admin: bool = "admin",
        ops: Ops = "ops",
    }
}

mapping! {
    /// One node of a sequence.
    struct Node {
        category: Text = "category",
        kind: Text = "type",
        args: List<NodeArg> = "args",
        sets: List<NodeSet> = "sets",
        each: MarkedValue<List<String>> = "each",
        parallel: MarkedValue<u32> = "parallel",
        deps: List<String> = "deps",
        retry: MarkedValue<u32> = "retry",
        retry_wait: Text = "retryWait",
        /// Capstan's own: the factor by which the wait grows from try to try.
        retry_backoff: Text = "retryBackoff",
        /// Capstan's own: the longest wait.
        retry_wait_max: Text = "retryWaitMax",
        /// Capstan's own: the time limit of a try.
        timeout: Text = "timeout",
        condition: Text = "if",
        branches: MarkedValue<Entries<Text>> = "eq",
        /// Capstan's own; `sequence_options` reads these six.
        _where: IgnoredValue = "where",
        everywhere: IgnoredValue = "everywhere",
        _skip_down: IgnoredValue = "skip_down",
        _lock: IgnoredValue = "lock",
        _secrets: IgnoredValue = "secrets",
        _secret_files: IgnoredValue = "secret_files",
    }
}

mapping! {
    /// An arg that a node gets.
    struct NodeArg {
        expected: Text = "expected",
        given: Text = "given",
    }
}

mapping! {
    /// An arg that a node returns.
    struct NodeSet {
        arg: Text = "arg",
        renamed: Text = "as",
    }
}

/// The operations of an ACL entry: a list, or the word `admin`, which means the same as `admin: true`.
#[derive(Debug)]
pub(super) enum Ops {
    /// `ops: admin`, as Spin Cycle's documents write it.
    Admin,
    /// The listed operations; nulls are dropped.
    Listed(Vec<Text>),
}

impl Decode for Ops {
    fn decode(tree: &Tree, field: &str, reader: &mut SpecReader) -> Option<Self> {
        match &tree.value {
            Value::Text(word) if word == "admin" => Some(Self::Admin),
            Value::List(listed) => {
                let ops = listed.iter().filter_map(|op| reader.optional(op, field));
                Some(Self::Listed(ops.collect()))
            }
            _ => {
                reader.report_wrong_type(tree, field, "a list of operations, or 'admin'");
                None
            }
        }
    }
}

/// The mapping that has a field of this name, for messages about a misplaced field.
pub(super) fn owner(field: &str) -> Option<&'static str> {
    let owners = [
        ("a node", Node::FIELDS),
        ("a sequence", Sequence::FIELDS),
        ("'args' of a sequence", Args::FIELDS),
        ("an entry of 'args' of a sequence", Arg::FIELDS),
        ("an entry of 'acl'", AclEntry::FIELDS),
        ("an entry of 'args' of a node", NodeArg::FIELDS),
        ("an entry of 'sets'", NodeSet::FIELDS),
    ];
    owners.into_iter().find(|(_, fields)| fields.contains(&field)).map(|(owner, _)| owner)
}

/// The kind of a node, which is one step of a sequence in a spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Category {
    Job,
    Sequence,
    Conditional,
}

impl Category {
    pub(super) const NAMES: [&str; 3] = ["job", "sequence", "conditional"];

    /// The category of this name; case matters.
    pub(super) fn named(name: &str) -> Option<Self> {
        match name {
            "job" => Some(Self::Job),
            "sequence" => Some(Self::Sequence),
            "conditional" => Some(Self::Conditional),
            _ => None,
        }
    }
}

impl Node {
    /// `None` if it is missing or unknown.
    pub(super) fn category(&self) -> Option<Category> {
        Category::named(&self.category.as_ref()?.value)
    }
}
