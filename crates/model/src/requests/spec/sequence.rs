//! A checked sequence, from which requests are built.

use std::{
    collections::{BTreeMap, BTreeSet},
    iter,
    num::NonZeroU32,
    sync::Arc,
};

use serde::{Deserialize, Serialize};

use super::{Backoff, Wait};
use crate::{
    requests::{
        placement::locks::LockRule,
        steps::{Action, ArgRules, Data, Frame, Scope},
        triggers::{TriggerSource, TriggerSpec},
    },
    secrets::{JobSecrets, SecretName, SecretRefs},
};

/// A named workflow (sequence) of a spec that passed every check.
#[derive(Debug, Clone)]
pub struct Sequence {
    /// Unique among all files.
    pub name: Arc<str>,
    /// Whether callers may start it.
    pub is_request: bool,
    /// Its declared args: required, then optional, then static, each kind in the order of the file.
    pub args: Vec<Arg>,
    /// Empty if it has no ACL.
    pub acl: Vec<AclRule>,
    /// The time limit of its requests; ignored if another sequence calls it.
    pub timeout: Option<Wait>,
    /// Each after those it depends on, otherwise in the order of the file. Empty in the steps format.
    pub nodes: Vec<Node>,
    /// The steps of a file in the steps format.
    pub frame: Option<Arc<Frame>>,
    /// Empty if it has none.
    pub description: Arc<str>,
    pub options: RequestOptions,
    /// Its `where`: one machine runs its jobs. Only in Spin Cycle's format.
    pub selector: Option<Data>,
    /// The project for which its file was pushed.
    pub project: Option<Arc<str>>,
}

impl Sequence {
    /// A sequence that does nothing, and is not a request.
    pub fn empty(name: Arc<str>) -> Self {
        let (args, acl, nodes, description, options) = Default::default();
        Self {
            name,
            is_request: false,
            args,
            acl,
            timeout: None,
            nodes,
            frame: None,
            description,
            options,
            selector: None,
            project: None,
        }
    }

    /// The args that callers may set: required ones, then optional ones.
    pub fn settable_args(&self) -> impl Iterator<Item = &Arg> {
        self.args.iter().filter(|arg| arg.kind != ArgKind::Static)
    }

    /// The secrets that it names itself, without those of the sequences that it calls.
    pub fn secrets(&self) -> BTreeSet<&SecretName> {
        let of_nodes = self.nodes.iter().filter_map(|node| Some(&node.secrets.as_ref()?.refs));
        let of_steps = self.frame.iter().flat_map(|frame| {
            frame.all_steps().map(|step| &step.environment.secrets).chain([&frame.environment.secrets])
        });
        let of_hooks = self.options.triggers.iter().filter_map(|trigger| match &trigger.when {
            TriggerSource::Webhook { secret } => Some(secret),
            TriggerSource::Cron { .. } | TriggerSource::After { .. } => None,
        });
        of_nodes.chain(of_steps).flat_map(SecretRefs::names).chain(of_hooks).collect()
    }

    /// The secrets in the manifests of its `apply` steps, unless expressions name them.
    pub fn deployed_secrets(&self) -> BTreeSet<SecretName> {
        let steps = self.frame.iter().flat_map(|frame| frame.all_steps());
        let lrp_job_args = steps.filter_map(|step| match &step.action {
            Action::Job { job_type, args } if job_type.starts_with("lrp/") => Some(args.fields()),
            _ => None,
        });
        let manifest_fields = lrp_job_args
            .flatten()
            .filter(|(key, _)| **key == *"lrp")
            .flat_map(|(_, manifest)| manifest.fields());
        let secrets = manifest_fields
            .filter(|(key, _)| matches!(&**key, "secrets" | "secret_files"))
            .flat_map(|(_, mapping)| mapping.fields());
        // Skip the names that cannot be rendered without args or outputs.
        let literals = secrets.filter_map(|(_, name)| name.render(&Scope::default()).ok());
        literals.filter_map(|name| name.to_text()?.parse().ok()).collect()
    }

    /// Whether it uses anything that clusters before [`crate::machine::versions::V4`] would ignore.
    pub fn needs_cluster_v4(&self) -> bool {
        let has_options =
            |node: &Node| node.lock.is_some() || node.secrets.is_some() || node.placement.is_some();
        self.frame.is_some()
            || self.selector.is_some()
            || !self.options.is_empty()
            || self.nodes.iter().any(has_options)
    }

    /// Returns the positions of all nodes that `node` depends on, directly or indirectly, in descending order. A node
    /// comes after its dependencies, so taking the highest position first yields each only once.
    pub fn ancestors(&self, node: &Node) -> impl Iterator<Item = usize> {
        let mut pending: BTreeSet<usize> = node.deps.iter().copied().collect();
        iter::from_fn(move || {
            let position = pending.pop_last()?;
            pending.extend(&self.nodes[position].deps);
            Some(position)
        })
    }
}

/// The options of a request type.
#[derive(Debug, Clone, Default)]
pub struct RequestOptions {
    /// Bounds the requests of the type that run at a time.
    pub limit: Option<LockRule>,
    pub supersede: Option<crate::requests::placement::supersede::Supersede>,
    pub priority: Option<u8>,
    pub triggers: Vec<TriggerSpec>,
}

impl RequestOptions {
    pub fn is_empty(&self) -> bool {
        self.limit.is_none() && self.priority.is_none() && self.triggers.is_empty()
    }
}

/// The declaration of an arg of a sequence, a workflow in a spec.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Arg {
    /// Unique in the sequence.
    pub name: Arc<str>,
    /// Readable text; empty if the spec has none.
    pub desc: Arc<str>,
    /// Whether a caller must, may or must not give it.
    pub kind: ArgKind,
    /// Its value if it is not given, as literal text; optional and static args have one.
    pub default: Option<Arc<str>>,
    /// Whether an `each` expands its value, in this sequence or in one that it calls.
    pub is_list: bool,
    /// The values that it accepts; only in the steps format.
    pub rules: Option<ArgRules>,
}

/// Whether a caller must, may or must not give an arg of a spec.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ArgKind {
    Required,
    Optional,
    /// The caller must not give it; the default is the value.
    Static,
}

/// The permissions of one role for a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AclRule {
    pub role: Arc<str>,
    /// Allows everything.
    pub admin: bool,
    /// Otherwise, the operations that it allows, including unknown ones in the file.
    pub ops: Vec<Arc<str>>,
}

impl AclRule {
    pub const START: &'static str = "start";
    pub const STOP: &'static str = "stop";
    pub const OPERATIONS: [&'static str; 2] = [Self::START, Self::STOP];
}

/// One step of a sequence (a workflow in a spec): a job, or a call of another sequence.
#[derive(Debug, Clone)]
pub struct Node {
    /// Unique in the sequence.
    pub name: Arc<str>,
    pub work: NodeWork,
    /// The args it gets: `from` the sequence's, `to` its own. It sees no others.
    pub args: Vec<Rename>,
    /// The args it returns: `from` its own, `to` the sequence's.
    pub sets: Vec<Rename>,
    /// The lists over which it is expanded, in step: `from` a list of the sequence's, `to` the arg that holds
    /// an element of it. Empty for a node that is not expanded.
    pub each: Vec<Rename>,
    /// The most expansions that run at a time; `None` for all.
    pub parallel: Option<NonZeroU32>,
    /// The nodes on which it directly depends, by their positions in the sequence. All are smaller than its
    /// own.
    pub deps: Vec<usize>,
    /// The nodes that directly depend on it, by position, ascending.
    pub dependents: Vec<usize>,
    /// For each arg that it uses and an ancestor sets: the position of the last such ancestor.
    pub setters: BTreeMap<Arc<str>, usize>,
    pub retry: u32,
    /// The wait between two tries.
    pub retry_wait: Option<Wait>,
    /// The growth of that wait; `None` if it stays the same.
    pub backoff: Option<Backoff>,
    /// The time limit of a try of the job.
    pub timeout: Option<Wait>,
    pub lock: Option<LockRule>,
    pub secrets: Option<Arc<JobSecrets>>,
    pub placement: Option<Placement>,
}

/// The machines on which a node of a spec runs. The expressions of a selector read the node's args.
#[derive(Debug, Clone)]
pub enum Placement {
    /// Each expansion runs on one matching machine.
    Where(Data),
    /// There is an expansion for each matching machine.
    Everywhere { selector: Data, skip_down: bool },
}

/// What a node (one step in a spec) runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum NodeWork {
    /// A job of this type.
    Job(Arc<str>),
    /// The sequence of this name.
    Sequence(Arc<str>),
    /// The sequence that an arg chooses.
    Conditional(BranchCondition),
}

/// Chooses one of several sequences by the value of an arg.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BranchCondition {
    /// The arg of the calling sequence.
    pub arg: Arc<str>,
    /// The sequence for each value. The one for `default` also serves every value that is not listed.
    pub branches: BTreeMap<Arc<str>, Arc<str>>,
}

impl BranchCondition {
    /// The sequence for a value; case matters.
    pub fn choose(&self, value: &str) -> Option<&Arc<str>> {
        self.branches.get(value).or_else(|| self.branches.get("default"))
    }
}

impl NodeWork {
    /// The sequences it may run; none for a job.
    pub fn callees(&self) -> impl Iterator<Item = &Arc<str>> {
        let (one, branches) = match self {
            Self::Job(_) => (None, None),
            Self::Sequence(name) => (Some(name), None),
            Self::Conditional(condition) => (None, Some(condition.branches.values())),
        };
        one.into_iter().chain(branches.into_iter().flatten())
    }
}

/// An arg that is passed on under another name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rename {
    /// Its name at the source.
    pub from: Arc<str>,
    /// Its name at the destination.
    pub to: Arc<str>,
}
