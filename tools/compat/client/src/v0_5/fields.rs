//! The name and the type of every new field. All these structs may gain fields.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    Extras, OneOff, VolumeComparison,
    cluster::{
        AuditRecord, ComposeBuild, ComposeList, ComposeMount, ComposeProject, ComposeRecord, ComposeRelease,
        ComposeRollback, ComposeService, ComposeTask, ComposeVolume, ComposeVolumeKind, Deployment,
        DeploymentFailure, Diagnosis, DiskSpace, DiskUsage, ExplainedRecord, HostCertificate, IngressConfig,
        IngressRoute, IssuerConfig, LrpExplanation, LrpUpdate, Machine, MachineFacts, Outage, ProjectEffect,
        ProjectEntry, ProjectUpdate, ReleaseResult, ReleasedService, RollbackPlan, VolumeLeftEvent, Waiting,
    },
    doctor::Finding,
    spin_cycle::{JobLogEntry, TryCause, UtcTime},
};

use crate::{any, is};

/// Checks that each struct has at least these fields.
macro_rules! fields {
    ($($owner:ty { $($field:ident: $type:ty),+ $(,)? })+) => {
        $($(is::<$type>(any::<$owner>().$field);)+)+
    };
}

pub fn all() {
    fields! {
        AuditRecord { request: Option<String> }
        ComposeBuild { rootfs: String, sources: String }
        ComposeList { projects: Vec<ComposeProject> }
        ComposeMount { path: String, subpath: String, volume: String }
        ComposeProject {
            differences: BTreeSet<String>, name: String, record: ComposeRecord, rollbacks: Vec<RollbackPlan>,
            running: BTreeMap<String, ReleasedService>, stopped: BTreeSet<String>, unready: BTreeSet<String>,
        }
        ComposeRecord {
            builds: BTreeMap<String, ComposeBuild>, releases: Vec<ComposeRelease>, revision: u64,
            services: BTreeMap<String, ComposeService>, tasks: BTreeMap<String, ComposeTask>,
            volumes: BTreeMap<String, ComposeVolume>,
        }
        ComposeRelease {
            at: Option<UtcTime>, by: String, commit: String, message: String, number: u32,
            request: Option<String>, result: ReleaseResult, rollback_to: Option<u32>,
            services: BTreeMap<String, ReleasedService>, tasks: BTreeSet<String>,
        }
        ComposeRollback { confirmed: bool, revision: u64, to: u32 }
        ComposeService { mounts: Vec<ComposeMount>, profiles: Vec<String> }
        ComposeTask {
            cell_id: String, failure: Option<String>, output_since: Option<UtcTime>, rootfs: String,
        }
        ComposeVolume { kind: ComposeVolumeKind, source: String }
        Deployment {
            failure: Option<DeploymentFailure>, has_succeeded: bool, is_down: bool,
            records: Vec<ExplainedRecord>, update: LrpUpdate,
        }
        Diagnosis {
            left_volumes: Option<Waiting>, machines: BTreeMap<String, MachineFacts>,
            misspelt_tokens: Vec<String>, outages: Vec<Outage>, proxies_are_relayed: bool,
            time_ahead_seconds: Option<u64>, unenforced_memory: Option<Waiting>,
        }
        DiskUsage {
            contents: BTreeMap<String, u64>, files: BTreeMap<String, u64>, is_partial: bool,
            scarce_inodes: Option<u64>, space: DiskSpace,
        }
        Extras { health_host: String, one_off: Option<OneOff>, overlap: bool, sockets: BTreeMap<String, u16> }
        Finding { outage_of: Option<String> }
        HostCertificate { fingerprints: Vec<String>, shared_with: Option<String> }
        IngressConfig { hooks_host: String, tls_offload: bool, trusted_proxies: Vec<String>, ui_host: String }
        IngressRoute {
            allow: Vec<String>, redirect: Option<String>, restricted: bool, uses_unreachable_nodes: bool,
        }
        IssuerConfig { client_secret: Option<String>, name_claim: Option<String> }
        JobLogEntry { cause: Option<TryCause> }
        LrpExplanation { now: Option<UtcTime> }
        Machine { known_version: Option<u32> }
        MachineFacts {
            disks: Vec<DiskSpace>, lost_address: Option<String>, scarce_inodes: BTreeMap<String, u64>,
        }
        OneOff { compare: bool, replace: BTreeMap<String, String>, unmounted: Vec<String> }
        Outage { is_updating: bool, process_guid: String, reason: String, sites: Vec<String> }
        ProjectEffect { grants: Vec<String>, warnings: Vec<String> }
        ProjectEntry { sources: Vec<String> }
        ProjectUpdate { sources: Option<Vec<String>> }
        ReleasedService {
            fingerprint: String, hosts: Option<String>, instances: Option<u32>, process_guid: String,
            rootfs: String, version: u32,
        }
        RollbackPlan {
            changes: BTreeSet<String>, migrations: BTreeSet<String>, obstacles: Vec<String>,
            stops: BTreeSet<String>, to: u32, warnings: Vec<String>,
        }
        VolumeComparison { conflicts: Vec<String>, is_written: bool, path: String, surplus: Vec<String> }
        VolumeLeftEvent { at: Option<UtcTime>, cell_id: String, process_guid: String, volume: String }
    }
}
