//! Parts: jobs that run on a *host* instead of the owner of their request, and the machines that can host them.
//!
//! A part is one try of a job, all jobs of a sequence with `where`, or all steps of a workspace. The policy of a
//! request lists its parts. [`crate::placement::auction::parts`] chooses their hosts, and `placing` has the rules of apply.

use std::{collections::BTreeMap, fmt, sync::Arc};

use serde::{Deserialize, Serialize};

use super::{demand::Demand, hosts::HostOf, ownership};
use crate::{
    cluster::{
        labels::{NAME, Selector},
        nodes::NodeRecord,
    },
    ids::{NodeId, RequestId},
    machine::{encoding::added, state::State, versions},
    processes::{
        lrp::{isolation::Limit, network_policy},
        volumes::VolumeName,
    },
    requests::{
        build::chain::{JobPlace, JobTypes, ValidChain},
        job::is_noop,
        policy::RequestPolicy,
        request::LiveRequest,
        steps::{BUILD, Workspace},
    },
};

/// The most machines that a message names.
const NAMED: usize = 5;

/// The placement requirements of jobs that run on a host instead of the owner of their request.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Part {
    pub needs: Arc<HostNeeds>,
    pub sharing: HostSharing,
}

/// The index of a [`Part`] (jobs that are placed together) in the policy of its request.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PartPlace(pub u32);

/// The jobs that run on the same host.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum HostSharing {
    /// None: each try gets a host of its own.
    Alone,
    /// All jobs of this part. Without their host, they continue on another one.
    Part,
    /// All steps of the frame's workspace, in whichever request.
    Workspace,
}

/// What a host must have. Waiting jobs with equal needs share a queue.
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct HostNeeds {
    /// The only machine that the selector names. It sorts first, so that a machine finds its own queues.
    pub name: Option<Arc<str>>,
    pub selector: Selector,
    /// Sorted.
    pub job_types: Vec<Arc<str>>,
    /// Set for steps with a key of cluster version 5, or a stored image.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub demand: Option<Arc<Demand>>,
}

/// The placement requirements (parts) of a request that is being built. Equal ones are stored once, unless their jobs
/// share a host.
#[derive(Default)]
pub(crate) struct PartList {
    pub(crate) parts: Vec<Part>,
    known: BTreeMap<Part, PartPlace>,
}

/// Why `everywhere` cannot run, with a description of the machines.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TargetsError {
    #[error("everywhere: {0}")]
    NoneMatches(String),
    #[error("everywhere: no matching machine is up: {0}")]
    AllDown(String),
    #[error("everywhere: {0}; skip_down leaves such machines out")]
    SomeDown(String),
}

/// A machine on which `everywhere` runs.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct TargetNode {
    pub(crate) name: Arc<str>,
    /// Whether it takes no jobs now.
    pub(crate) is_down: bool,
}

/// The reason why a machine cannot host new jobs.
pub(super) enum Obstacle<'a> {
    Unreachable,
    Drained,
    NoSlots,
    NoJobType(&'a str),
    TooOld,
    NoCell,
    NoFilter,
    NoGuardianService,
    NoVolume(&'a VolumeName),
    HeldVolume(&'a VolumeName),
    Unlimited(Limit),
    TooSmall { memory_mb: u32 },
}

impl fmt::Display for Obstacle<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unreachable => f.write_str("is unreachable"),
            Self::Drained => f.write_str("is drained or stopping"),
            Self::NoSlots => f.write_str("has no job slots"),
            Self::NoJobType(BUILD) => {
                f.write_str("cannot build images (install buildah, set cell.images, restart it)")
            }
            Self::NoJobType(job_type) => write!(f, "lacks the job type {job_type}"),
            Self::TooOld => {
                f.write_str("runs a version of Capstan that is too old for a key or the image of the step")
            }
            Self::NoCell => f.write_str("is no cell, which limits and volumes need"),
            Self::NoFilter => {
                f.write_str("runs an earlier release or has cell.slirp4netns, and cannot enforce 'egress'")
            }
            Self::NoGuardianService => f.write_str("has no guardian service, which 'grace' needs"),
            Self::HeldVolume(name) => write!(f, "is copying the volume {name}"),
            Self::NoVolume(name) => write!(f, "lacks the volume {name}"),
            Self::Unlimited(limit) => write!(f, "cannot limit {limit} without a cgroup"),
            Self::TooSmall { memory_mb } => write!(f, "has only {memory_mb} MiB of memory"),
        }
    }
}

impl HostNeeds {
    pub(crate) fn new(selector: Selector, job_types: Vec<Arc<str>>) -> Self {
        // Remember the name of the machine if the selector allows exactly one.
        let single_name_term = selector.terms().find(|(key, names)| ***key == *NAME && names.len() == 1);
        let name = single_name_term.map(|(_, names)| names[0].clone());
        Self { name, selector, job_types, demand: None }
    }

    /// Whether a machine has the labels, the job types and the version that these needs require. A part stays on its
    /// host as long as this holds.
    pub(crate) fn fit(&self, state: &State, record: &NodeRecord) -> bool {
        mutant!("part-labels-not-rechecked", return self.missing_feature(state, record).is_none());
        state.matches(record.incarnation.node, &self.selector)
            && self.missing_feature(state, record).is_none()
    }

    /// Returns the first job type or feature that a machine lacks; `None` if it has all. Ignores labels.
    fn missing_feature(&self, state: &State, record: &NodeRecord) -> Option<Obstacle<'_>> {
        if let Some(missing) = self.job_types.iter().find(|job_type| !ownership::offers(record, job_type)) {
            return Some(Obstacle::NoJobType(missing));
        }
        let demand = self.demand.as_ref()?;
        if demand.needs_filter && !network_policy::can_filter(state, record.incarnation.node) {
            return Some(Obstacle::NoFilter);
        }
        let version = if demand.needs_v6 { versions::V6 } else { versions::V5 };
        if state.allows_on(record.incarnation.node, version) { None } else { Some(Obstacle::TooOld) }
    }
}

impl PartList {
    /// Returns the index of a part with these needs. Reuses an equal part, unless its jobs share a host of their own.
    pub(crate) fn add(&mut self, needs: HostNeeds, sharing: HostSharing) -> PartPlace {
        let part = Part { needs: Arc::new(needs), sharing };
        let new_place = PartPlace(u32::try_from(self.parts.len()).expect("parts are fewer than jobs"));
        let place = if sharing == HostSharing::Part {
            new_place
        } else {
            *self.known.entry(part.clone()).or_insert(new_place)
        };
        if place == new_place {
            self.parts.push(part);
        }
        place
    }

    /// Adds the type of one more job to the needs of a part.
    pub(crate) fn require(&mut self, part: PartPlace, job_type: &Arc<str>) {
        let job_types = &mut Arc::make_mut(&mut self.parts[part.0 as usize].needs).job_types;
        if let Err(at) = job_types.binary_search(job_type) {
            job_types.insert(at, job_type.clone());
        }
    }
}

impl RequestPolicy {
    /// `None` for a job that runs on the owner.
    pub fn part(&self, job: JobPlace) -> Option<&Part> {
        let PartPlace(index) = self.jobs.get(&job)?.part?;
        self.parts.get(index as usize)
    }

    /// The job types that a node must offer to own the request, sorted.
    pub(crate) fn owner_types(&self, chain: &ValidChain) -> JobTypes {
        if self.parts.is_empty() {
            return chain.shared_job_types().clone();
        }
        let unplaced = chain.places().filter(|job| self.part(*job).is_none());
        let job_types = unplaced.map(|job| &chain.job(job).job_type);
        let mut types: Vec<Arc<str>> = job_types.filter(|job_type| !is_noop(job_type)).cloned().collect();
        types.sort();
        types.dedup();
        types.into()
    }
}

impl LiveRequest {
    /// Whether a job runs on a host, and not on the owner.
    pub fn is_placed(&self, job: JobPlace) -> bool {
        self.policy.part(job).is_some()
    }

    /// Returns where the host that a job shares with other jobs is stored: the request, and the key in its `hosts`.
    /// Returns `None` if the job shares no host.
    pub(crate) fn shared_host(&self, job: JobPlace) -> Option<(RequestId, HostOf)> {
        match self.policy.part(job)?.sharing {
            HostSharing::Alone => None,
            HostSharing::Part => Some((self.id(), HostOf::Part(self.policy.jobs.get(&job)?.part?))),
            HostSharing::Workspace => Some((self.workspace_holder()?, HostOf::Workspace)),
        }
    }

    /// The request whose workspace its steps share: this one, or an ancestor.
    pub fn workspace_holder(&self) -> Option<RequestId> {
        match self.policy.frame.as_ref()?.workspace {
            Workspace::None => None,
            Workspace::Own => Some(self.id()),
            Workspace::Of(holder) | Workspace::IfAlive(holder) => Some(holder),
        }
    }
}

impl State {
    /// The machines that can host a new part with these needs, with or without a free slot.
    pub(crate) fn hosts_for<'a>(&'a self, needs: &'a HostNeeds) -> impl Iterator<Item = &'a NodeRecord> {
        let suitable =
            self.matching(&needs.selector).filter(|node| self.obstacle(*node, Some(needs)).is_none());
        suitable.filter_map(|node| self.record(node))
    }

    /// Whether a machine is one of [`Self::hosts_for`].
    pub(super) fn can_host(&self, node: NodeId, needs: &HostNeeds) -> bool {
        self.matches(node, &needs.selector) && self.obstacle(node, Some(needs)).is_none()
    }

    /// Whether a machine takes new parts at all.
    pub(super) fn takes_parts(&self, node: NodeId) -> bool {
        self.obstacle(node, None).is_none()
    }

    /// Why no machine can host a part; `None` if one can, as soon as it has a free slot.
    pub fn why_no_host(&self, needs: &HostNeeds) -> Option<String> {
        if self.hosts_for(needs).next().is_some() {
            return None;
        }

        // Volumes pin a part to one machine, so only the obstacle of that machine matters.
        match needs.pin(self) {
            Ok(None) => {}
            Ok(Some(node)) => {
                let obstacle = self.obstacle(node, Some(needs)).map(|obstacle| obstacle.to_string());
                let obstacle = obstacle.as_deref().unwrap_or("does not match its 'where', or is reserved");
                return Some(format!("its volumes are on {}, which {obstacle}", self.name(node)));
            }
            Err(rejection) => return Some(rejection.message(&self.names_for_stored_messages())),
        }

        let Some(obstacles) = self.obstacles(&needs.selector, Some(needs)) else {
            return Some(self.why_unmatched(&needs.selector));
        };
        Some(match needs.selector.is_empty() {
            true => format!("no machine can run it: {obstacles}"),
            false => format!("no machine with {} can run it: {obstacles}", needs.selector),
        })
    }

    /// The machines that match the selector of `everywhere`, by name.
    ///
    /// # Errors
    /// None of them is up, or one is down without `skip_down`.
    pub(crate) fn targets(
        &self,
        selector: &Selector,
        skip_down: bool,
    ) -> Result<Vec<TargetNode>, TargetsError> {
        let target = |node| TargetNode { name: self.name(node), is_down: !self.takes_parts(node) };
        let mut targets: Vec<TargetNode> = self.matching(selector).map(target).collect();
        targets.sort_by(|a, b| a.name.cmp(&b.name));

        let down_machines = self.obstacles(selector, None);
        match down_machines {
            None if targets.is_empty() => Err(TargetsError::NoneMatches(self.why_unmatched(selector))),
            Some(down) if targets.iter().all(|target| target.is_down) => Err(TargetsError::AllDown(down)),
            Some(down) if !skip_down => Err(TargetsError::SomeDown(down)),
            _ => Ok(targets),
        }
    }

    /// Lists the matching machines that cannot run jobs with these needs; `None` if there are none.
    fn obstacles(&self, selector: &Selector, needs: Option<&HostNeeds>) -> Option<String> {
        let mut obstacles =
            self.matching(selector).filter_map(|node| Some((node, self.obstacle(node, needs)?)));
        let mut named: Vec<String> = obstacles
            .by_ref()
            .take(NAMED)
            .map(|(node, obstacle)| format!("{} {obstacle}", self.name(node)))
            .collect();
        let more = obstacles.count();
        if more > 0 {
            named.push(format!("and {more} more"));
        }
        if named.is_empty() { None } else { Some(named.join(", ")) }
    }

    /// Returns why a machine cannot host a new part with these needs. Without `needs`, checks only whether it takes
    /// parts at all.
    fn obstacle<'a>(&self, node: NodeId, needs: Option<&'a HostNeeds>) -> Option<Obstacle<'a>> {
        let Some(record) = self.record(node).filter(|record| !record.lost && !self.is_unreachable(node))
        else {
            return Some(Obstacle::Unreachable);
        };
        if !record.is_available() {
            return Some(Obstacle::Drained);
        }
        if record.slots == 0 {
            return Some(Obstacle::NoSlots);
        }
        let needs = needs?;
        needs.missing_feature(self, record).or_else(|| needs.demand.as_ref()?.obstacle(self, node))
    }

    /// Whether the leader has marked the cell of a node as unreachable. That happens before the node is lost.
    pub fn is_unreachable(&self, node: NodeId) -> bool {
        let current = self.record(node).map(|record| record.incarnation);
        self.lrps.cell_on(node).is_some_and(|cell| cell.silent && Some(cell.incarnation) == current)
    }
}
