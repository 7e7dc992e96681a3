//! Names the problems of a cluster, the facts that show them, and the commands that fix them.
//!
//! [`findings`] is pure: it checks the status of each node that responded. `capstan cluster doctor` prints
//! the result, and the web UI shows it. `deploy/monitoring/alerts.yaml` has an alert for almost every
//! [`Problem`], because operators do not run the doctor all the time.
//!
//! * `seen`: the cluster, as its nodes describe it.
//! * `members`: the leader, the voters and unreachable nodes. `machines`: clocks, disks and software.
//! * `network`: connections, host names and frequent elections. `privacy`: unencrypted and unfiltered traffic.
//! * `access`: encryption and authentication. `work`: backups, and work that waits.
//! * `containers`: images, volumes and pins. `workers`: their heartbeats, and the limit of servers.
//! * `alarms`: what nodes report themselves. `blobs`: the blob store. `certificates`: those of the ingress.
//! * `logs`: the log collector. `causes`: findings that follow from the loss of a node.

mod access;
mod alarms;
mod blobs;
mod causes;
mod certificates;
mod containers;
mod ingress;
mod logs;
mod machines;
mod members;
mod network;
mod privacy;
mod repository;
mod seen;
#[cfg(test)]
mod tests;
mod work;
mod workers;

use std::{fmt, time::Duration};

use serde::{Deserialize, Serialize};

use self::seen::Observations;
pub use self::{
    causes::fold,
    ingress::{dead_proxies, proxy_problem},
    logs::log_findings,
    repository::backup_findings,
    seen::{best, reports},
};
use crate::{cluster::ClusterStatus, spin_cycle::UtcTime};

/// From this duration of an fsync on, a disk counts as hanging, and its node as down.
pub const FSYNC_HANGS_AFTER: Duration = Duration::from_secs(5);

/// A server counts the terms that it has lost as the leader within this time.
pub const LOST_TERMS_WINDOW: Duration = Duration::from_secs(5 * 60);

/// The kind of a problem: a stable word for programs. `docs/reference/problems.md` explains each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(rename_all = "snake_case")]
pub enum Problem {
    /// Too few voters are up, so the cluster takes no writes.
    NoMajority,
    /// A majority of the voters is up, but none of them leads.
    NoLeader,
    /// The cluster stops with any of its voters.
    TooFewVoters,
    /// With one voter more, the cluster would bear one more loss.
    EvenVoters,
    /// All voters are in one zone, although there are others.
    OneZone,
    /// A node is down, does not reach the leader, or does not replicate the log.
    SilentNode,
    /// A node that is needed as a voter is not fit to vote.
    BlockedVoter,
    /// A clock differs from those of the others.
    WrongClock,
    /// A disk is nearly full, or will be soon.
    DiskFills,
    /// Fsyncs take too long.
    SlowDisk,
    /// The state of a node differs from that of the majority.
    StateDiffers,
    /// A command has failed because of a bug.
    Bug,
    /// An operator holds back the next version.
    VersionHeld,
    /// The next version waits for nodes with an old binary.
    VersionBlocked,
    /// Other machines call without encryption.
    PlainHttp,
    /// An operator's certificate expires soon, or a host of the ingress gets none.
    CertificateExpires,
    /// Calls need no token, although other machines can reach the nodes.
    AuthOff,
    /// No node makes backups, or volumes have none.
    NoBackups,
    /// The newest backup is too old, or a backup or its check has failed.
    OldBackup,
    /// A restored cluster runs nothing before its release.
    NotReleased,
    /// A node has been drained for a long time.
    Drained,
    /// No node can run some requests.
    WaitingRequests,
    /// No cell can take some instances.
    UnplacedInstances,
    /// The status of a node could not be read, so it may have problems that no other node shows.
    UncheckedNode,
    /// Jobs, tasks and instances can read the keys and tokens of their node.
    WorkIsAdmin,
    /// The cluster state has reached its memory budget, or is close to it.
    StateNearlyFull,
    /// Tokens may read and start requests by mistake: those with only the roles `metrics` and `endpoints`, or with a
    /// role that misspells its project.
    MonitoringReadsRequests,
    /// A schedule has missed a start or could not build its request, and has started none since.
    MissedSchedule,
    /// An LRP is pinned to a cell that is unreachable, lost or drained.
    StrandedLrp,
    /// The node of a volume was removed, or an instance has moved without its volume.
    LostVolume,
    /// A cell has failed to pull an image for minutes.
    PullFails,
    /// Workers send no heartbeats.
    UnreachableWorkers,
    /// Most workers are unreachable, so the leader moves no work away from them.
    WorkerBrake,
    /// Workers report an alarm.
    WorkerAlarm,
    /// Workers run another binary than the leader.
    WorkerBinary,
    /// Jobs wait because no available machine matches their `where`.
    UnmatchedJobs,
    /// The cluster has nearly as many servers as it admits.
    ManyServers,
    /// Any other alarm of a node, also one about a problem that this version of the client does not know.
    #[serde(other)]
    Alarm,
}

impl Problem {
    /// Whether this problem may be transient, because a cluster can show it while it starts or elects a leader. The
    /// other problems follow from the configuration, or are only reported after they have lasted for a while.
    pub fn may_pass(self) -> bool {
        !matches!(
            self,
            Self::WorkIsAdmin
                | Self::PlainHttp
                | Self::CertificateExpires
                | Self::NoBackups
                | Self::Drained
                | Self::UnreachableWorkers
                | Self::WorkerBrake
                | Self::WorkerBinary
                | Self::ManyServers
        )
    }
}

/// A problem of a cluster. Its strings may have parts that others chose, such as the name of an LRP.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct Finding {
    /// The kind of the problem.
    pub code: Problem,
    /// One sentence.
    pub problem: String,
    /// The facts that show it.
    pub evidence: String,
    /// The command that fixes it, or the step before that command.
    pub next: String,
    /// The same in its parts.
    pub next_step: NextStep,
    /// The LRP whose sites are down, if that is the problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub outage_of: Option<String>,
    /// The node whose absence or drain leads to this problem.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub caused_by: Option<String>,
    /// The problems that follow from this one, once [`fold`] has moved them here.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub consequences: Vec<Finding>,
    /// The nodes that have the problem.
    #[serde(skip)]
    pub nodes: Vec<String>,
    /// If those nodes are down, the guids of the LRPs that wait for them.
    #[serde(skip)]
    pub blocked_lrps: Vec<String>,
    /// What is wrong, in words without the numbers that change. A problem that gets worse keeps its facts, and gains one.
    #[serde(skip)]
    pub facts: Vec<String>,
}

/// What to do about a problem. A string converts to advice without a command.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[non_exhaustive]
pub struct NextStep {
    /// What comes before the command; may be empty.
    pub advice: String,
    /// A command that is safe to paste into a shell.
    pub command: Option<String>,
}

impl NextStep {
    /// Only a command.
    pub fn run(command: impl Into<String>) -> Self {
        Self { advice: String::new(), command: Some(command.into()) }
    }

    /// Puts advice before the command.
    #[must_use]
    pub fn after(self, advice: impl Into<String>) -> Self {
        Self { advice: advice.into(), ..self }
    }
}

impl<T: Into<String>> From<T> for NextStep {
    fn from(advice: T) -> Self {
        Self { advice: advice.into(), command: None }
    }
}

impl fmt::Display for NextStep {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let colon = if self.advice.is_empty() || self.command.is_none() { "" } else { ": " };
        write!(f, "{}{colon}{}", self.advice, self.command.as_deref().unwrap_or_default())
    }
}

impl Finding {
    /// Creates a finding. `next` is stored both as a structure, in `next_step`, and as a string, in `next`.
    pub fn new(
        code: Problem,
        problem: impl Into<String>,
        evidence: impl Into<String>,
        next: impl Into<NextStep>,
    ) -> Self {
        let next_step: NextStep = next.into();
        let problem: String = problem.into();
        Self {
            code,
            facts: vec![problem.clone()],
            problem,
            evidence: evidence.into(),
            next: next_step.to_string(),
            next_step,
            outage_of: None,
            caused_by: None,
            consequences: Vec::new(),
            nodes: Vec::new(),
            blocked_lrps: Vec::new(),
        }
    }

    fn on_node(self, name: &str) -> Self {
        Self { nodes: vec![name.to_owned()], ..self }
    }

    /// Replaces the facts, which by default are the sentence in `problem`. Use it if that has a number that changes.
    fn with_facts(self, facts: impl IntoIterator<Item = impl Into<String>>) -> Self {
        Self { facts: facts.into_iter().map(Into::into).collect(), ..self }
    }

    fn caused_by(self, node: Option<&str>) -> Self {
        Self { caused_by: node.map(str::to_owned), ..self }
    }
}

/// A cluster that starts or elects a leader shows problems for less time than this. So check again after it,
/// and report only the [`lasting`] ones.
pub const LASTS_MIN: Duration = Duration::from_secs(2);

/// The problems that the nodes show, the worst ones first. `statuses` has one for each node that responded.
pub fn findings(statuses: &[&ClusterStatus], now: UtcTime) -> Vec<Finding> {
    let Some(seen) = Observations::of(statuses, now) else { return Vec::new() };
    let checks = [members::find, workers::find, machines::find, access::find, work::find];
    let mut found: Vec<Finding> = checks.into_iter().flat_map(|find| find(&seen)).collect();
    found.extend(alarms::unexplained(&seen, &found));
    // The checks below come after `unexplained`, which would drop every alarm with the same code as their findings.
    found.extend(network::find(&seen));
    found.extend(certificates::find(&seen));
    found.extend(ingress::find(&seen));
    found.extend(privacy::find(&seen));
    found.extend(blobs::find(&seen));
    found.extend(machines::find_others(&seen));
    found.extend(work::waits_for_operator(&seen));
    let (log_outage, log_losses) = log_findings(statuses);
    found.extend(log_outage.into_iter().chain(log_losses));

    // Without a leader, the facts about instances are old, and nothing else can be repaired.
    let outages = match &seen.best.diagnosis {
        Some(facts) if seen.has_leader() => facts.outages.as_slice(),
        _ => &[],
    };
    let outages =
        outages.iter().map(|outage| outage.finding().caused_by(seen.blocker_of_lrp(&outage.process_guid)));
    let mut found: Vec<Finding> = outages.chain(found).collect();
    causes::note_blocked_lrps(&seen, &mut found);
    causes::advise_undrain(&seen, &mut found);
    found
}

/// What an operator should know, although the cluster is healthy with it.
pub fn warnings(statuses: &[&ClusterStatus], now: UtcTime) -> Vec<Finding> {
    Observations::of(statuses, now).map(|seen| privacy::warn(&seen)).unwrap_or_default()
}

/// Returns the findings of the `second` poll whose kind of problem the `first` poll had found too.
pub fn lasting(first: &[Finding], mut second: Vec<Finding>) -> Vec<Finding> {
    // A failing node can cause one of these codes in the first poll and another in the second, so they count as one.
    let kind = |finding: &Finding| match finding.code {
        Problem::NoMajority | Problem::NoLeader | Problem::UncheckedNode => Problem::SilentNode,
        code => code,
    };
    second.retain(|finding| first.iter().any(|before| kind(before) == kind(finding)));
    second
}

/// A list in words, such as `2, 3 and 4`.
fn list(all: &[impl ToString]) -> String {
    let texts: Vec<String> = all.iter().map(ToString::to_string).collect();
    match texts.split_last() {
        Some((last, others)) if !others.is_empty() => format!("{} and {last}", others.join(", ")),
        _ => texts.concat(),
    }
}
