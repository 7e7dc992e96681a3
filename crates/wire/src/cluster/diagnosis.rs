//! The facts in a node's status from which `capstan cluster doctor` finds problems.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{BackupHealth, HostCertificate, NetworkHealth, WorkerHealth};
use crate::{doctor::Problem, spin_cycle::UtcTime};

/// What the responding node knows about itself, its machine, and work that waits.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct Diagnosis {
    /// Whether a leader with a majority behind it has acknowledged the node within the last seconds.
    pub led: bool,
    /// Whether every API call needs a token.
    pub auth_required: bool,
    /// Whether the cluster was restored from a backup, and runs nothing before an operator releases it.
    pub held: bool,
    /// Whether the operators want only one voter: no other node has ever joined the cluster, or the setting
    /// `voters` allows no more.
    pub one_voter_is_enough: bool,
    /// The drained nodes, by id.
    pub drained: Vec<DrainedNode>,
    /// Requests that have waited for a node for a minute; null if there are none.
    pub waiting_requests: Option<Waiting>,
    /// Instances that found no cell; null if there are none.
    pub unplaced_instances: Option<Waiting>,
    /// Schedules that have missed a start, and have started no request since; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub missed_schedules: Option<Waiting>,
    /// The file system with the node's data; null if it cannot be read.
    pub disk: Option<DiskSpace>,
    /// The usual time of an fsync of the Raft log, in milliseconds; null before the first one.
    pub fsync_ms: Option<u64>,
    /// The memory that the cluster state takes, and its limit; null before cluster version 4.
    pub state_budget: Option<StateBudget>,
    /// The number of tokens with only the roles `metrics` and `endpoints` that may read and start requests.
    pub unconfined_tokens: u64,
    /// The first tokens with a role that misses a project by one typo, each as `ID (ROLE)`; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub misspelt_tokens: Vec<String>,
    /// Whether the node's state differs from that of the majority.
    pub diverged: bool,
    /// The number of commands that have failed because of a bug since the node started.
    pub bugs: u64,
    /// The certificate from the configuration; null if the node shows callers one of the cluster.
    pub certificate: Option<CertificateStatus>,
    /// The IP addresses of other machines that called without encryption within the last day.
    pub plain_http: Vec<String>,
    /// The backups that the node makes by itself; null if it makes none.
    pub backups: Option<BackupStatus>,
    /// The alarms of the node, as the status has them, and what each is about.
    pub alarms: Vec<AlarmStatus>,
    /// Whether jobs, tasks or instances of this node can read its keys and tokens.
    pub work_is_admin: bool,
    /// Whether most facts are left out, because the caller may read only some projects.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub redacted: bool,
    /// The platform of the node's machine, such as `linux/amd64`; absent from nodes of older releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub platform: Option<String>,
    /// The images that the node's cell is pulling; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub pulls: Vec<ImagePull>,
    /// Instances that need an image although no cell runs images; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub imageless_instances: Option<Waiting>,
    /// LRPs that are pinned to an unreachable, lost or drained cell; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub stranded_lrps: Option<Waiting>,
    /// Volumes on removed nodes; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub lost_volumes: Option<Waiting>,
    /// The state of the backups in a repository; absent before cluster version 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub repository: Option<BackupHealth>,
    /// The volumes that single instances have left when they moved; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub left_volumes: Option<Waiting>,
    /// Requests with jobs that wait because no available machine matches; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unmatched_requests: Option<Waiting>,
    /// The first hosts of the ingress that get no certificate, or whose own one expires; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub failing_certificates: Vec<HostCertificate>,
    /// Routes that the ingress leaves out; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub wrong_routes: Option<Waiting>,
    /// Why no proxy of the enabled ingress follows its routes; absent if one does.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub proxy_problem: Option<String>,
    /// The address of each machine whose proxy is down or unreachable, by name; absent if there are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub dead_proxies: BTreeMap<String, String>,
    /// The machines whose proxies have got no routes from this node for a minute; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unheard_proxies: Vec<String>,
    /// Whether the proxies are containers with a network of their own, although the cluster version allows better.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub proxies_are_relayed: bool,
    /// The problems of workers; absent except on the leader.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub workers: Option<WorkerHealth>,
    /// The most servers that the cluster admits; absent from nodes of older releases.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub servers_max: Option<u64>,
    /// The blob store, which keeps artifacts and images; absent while it is empty.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub blobs: Option<BlobStoreStatus>,
    /// The first sites without a healthy instance; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub outages: Vec<Outage>,
    /// What machines have found about themselves, by name: this node, and on the leader the first workers with an alarm.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub machines: BTreeMap<String, MachineFacts>,
    /// Cells that run work with a memory limit, and cannot enforce it; absent if there are none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unenforced_memory: Option<Waiting>,
    /// How far the time of the cluster is ahead of the node's clock, in seconds; absent if that does not matter.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub time_ahead_seconds: Option<u64>,
    /// The ids of the servers that have responded to a call of the node within the last seconds; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub connected_peers: Vec<u64>,
    /// How often the node has lost its leadership without a handover within five minutes; absent if it has not.
    #[serde(skip_serializing_if = "is_zero")]
    pub lost_terms: u64,
    /// What is unencrypted or unfiltered; absent if nothing is, and before cluster version 7.
    #[serde(skip_serializing_if = "crate::is_default")]
    pub network: NetworkHealth,
    /// The node that takes no work, for each `lrp/GUID` and `backup/SUBJECT` that it keeps from running; absent if there
    /// are none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub blocked: BTreeMap<String, String>,
    /// The operations of the cluster that have begun, and wait for something; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub waits: Vec<ClusterWait>,
    /// The trouble that this node and its workers have with the log collector, by name; absent if they have none.
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub forwarding: BTreeMap<String, ForwardingHealth>,
}

/// An operation that waits, such as the replacement of a server.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ClusterWait {
    /// The operation, such as `the removal of node db1`.
    pub operation: String,
    /// What it waits for.
    pub reason: String,
    /// The command that ends the wait, or shows more about it.
    pub next: String,
    /// Whether it waits until an operator acts.
    pub needs_operator: bool,
}

impl ClusterWait {
    /// One sentence.
    pub fn sentence(&self) -> String {
        format!("{} waits: {}", self.operation, self.reason)
    }
}

/// How a node fares with the log collector.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct ForwardingHealth {
    /// Why it has been unable to send for a while; null if it can.
    pub failure: Option<String>,
    /// The lines that were deleted before they were sent. This count and the next two end an hour after the last loss.
    pub dropped_lines: u64,
    /// The places at which output of steps was deleted before it was sent.
    pub gaps: u64,
    /// The lines that the collector has refused.
    pub refused_lines: u64,
    /// The collector's reason for the last refusal.
    pub refusal: String,
}

fn is_zero(count: &u64) -> bool {
    *count == 0
}

/// An LRP that should run, and has no healthy instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Outage {
    /// The guid of the LRP.
    pub process_guid: String,
    /// Its host names, with their paths.
    pub sites: Vec<String>,
    /// Its worst problem; empty if its instances are only starting.
    pub reason: String,
    /// Whether an update is under way that could be reverted.
    pub is_updating: bool,
    /// Whether all its instances have exited with status 0; absent if not.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_exited: bool,
    /// Its compose stack; absent if it has none.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub stack: String,
    /// Its name in that stack.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub service: String,
    /// The release, restore or drain that is under way, such as `release 4 of shop`; absent if there is none.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub during: Option<String>,
}

/// What only a machine itself can see.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct MachineFacts {
    /// The file systems of its data, its work and its volumes.
    pub disks: Vec<DiskSpace>,
    /// The free inodes of the file systems that run out of them, by path.
    pub scarce_inodes: BTreeMap<String, u64>,
    /// The address that its node has announced, if the machine no longer has it.
    pub lost_address: Option<String>,
    /// The first servers whose host names it cannot resolve; absent if there are none.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub unresolved_names: Vec<UnresolvedName>,
}

/// The host name of a server, which a machine cannot resolve.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct UnresolvedName {
    /// The id of the server.
    pub node: u64,
    /// Its host name.
    pub host: String,
    /// Why the last lookup failed.
    pub error: String,
    /// Whether the machine uses the addresses of an earlier lookup.
    pub is_remembered: bool,
}

/// The size and the health of the blob store.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct BlobStoreStatus {
    /// The size of all blobs, with running uploads.
    pub used_bytes: u64,
    /// The setting `blob_quota_mb`, in bytes.
    pub quota_bytes: u64,
    /// The number of blobs.
    pub count: u64,
    /// The most blobs.
    pub count_max: u64,
    /// The number of blobs that some servers have, but no majority of the voters.
    pub underreplicated: u64,
    /// The number of blobs that no server has.
    pub lost: u64,
    /// The number of those that belong to images.
    pub lost_of_images: u64,
    /// The references of the first 1,000 images that have lost blobs.
    pub lost_images: Vec<String>,
}

/// An image that a cell is pulling.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct ImagePull {
    /// The image of the manifest, such as `postgres:16@sha256:…`.
    pub image: String,
    /// When the first attempt began.
    pub since: UtcTime,
    /// The progress in one line, for people; empty if there is none yet.
    pub progress: String,
    /// Why the last attempt failed; null if none has failed. The cell tries again.
    pub error: Option<String>,
}

/// An alarm of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct AlarmStatus {
    /// The problem that `capstan cluster doctor` finds in the same case; `alarm` if it has no other facts
    /// about this one.
    pub code: Problem,
    /// One sentence.
    pub text: String,
}

/// A node that takes no work because an operator drained it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DrainedNode {
    /// The node's id.
    pub id: u64,
    /// The time since which the responding node has known this. It may have started later.
    pub since: UtcTime,
}

/// Work that no node takes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct Waiting {
    /// The number of requests, instances, LRPs, volumes or schedules, at most 1,000.
    pub count: u64,
    /// One of them: the id of a request, the process GUID of an LRP, or the name of a volume or a trigger.
    pub example: String,
    /// Why the example waits.
    pub reason: String,
}

/// The room on the file system with a node's data.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct DiskSpace {
    /// The data directory.
    pub path: String,
    /// The free bytes.
    pub free_bytes: u64,
    /// The size in bytes.
    pub total_bytes: u64,
    /// With fewer free bytes than this, the node does not lead, and refuses writes.
    pub reserve_bytes: u64,
    /// The hours until the disk is full, if it fills as in the last hours; null if it does not fill, or if
    /// the node started less than an hour ago.
    pub full_in_hours: Option<u64>,
}

/// The estimated memory of the cluster state, and its limit.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct StateBudget {
    /// The bytes that the state takes.
    pub used_bytes: u64,
    /// From this size on, the cluster refuses writes that add to the state.
    pub budget_bytes: u64,
    /// The id of the node with the least memory, which sets the budget.
    pub node: u64,
    /// The bytes of each part of the state, such as `variables`.
    pub parts: BTreeMap<String, u64>,
    /// What makes the largest part smaller; null if users can shrink none.
    pub remedy: Option<String>,
}

/// A certificate that an operator provides.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct CertificateStatus {
    /// The file of `http.certificate`.
    pub file: String,
    /// When clients begin to refuse it.
    pub expires_at: UtcTime,
}

/// The scheduled backups of a node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
pub struct BackupStatus {
    /// The directory of `backup.directory`.
    pub directory: String,
    /// The seconds between two backups.
    pub every_seconds: u64,
    /// When the newest verified backup was made; null if there is none.
    pub newest_at: Option<UtcTime>,
    /// The alarm of the node about its backups; null if there is none.
    pub problem: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn facts_that_an_older_node_does_not_know_are_left_out() {
        let diagnosis: Diagnosis =
            serde_json::from_str(r#"{"held":true}"#).expect("every fact may be absent");
        assert_eq!(diagnosis, Diagnosis { held: true, ..Diagnosis::default() });
    }

    #[test]
    fn an_alarm_about_a_problem_of_a_later_version_is_an_alarm() {
        let read = |code: &str| {
            let text = format!(r#"{{"code":"{code}","text":"a"}}"#);
            serde_json::from_str::<AlarmStatus>(&text).expect("any word is a problem").code
        };
        assert_eq!(
            [read("auth_off"), read("alarm"), read("later")],
            [Problem::AuthOff, Problem::Alarm, Problem::Alarm]
        );
    }
}
