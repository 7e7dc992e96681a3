//! The name and the type of every new field. All these structs may gain fields.

use std::{collections::BTreeMap, net::IpAddr};

use capstan_client::{
    Extended, Extras, Network, PathOptions,
    attention::Attention,
    cluster::{
        ArtifactEntry, BlobStoreStatus, BlobUpload, CertificateIssuer, CrashCause, Diagnosis,
        ExplainedRecord, FailedVersion, HookDelivery, HostCertificate, ImageDefaults, ImageEntry, ImageList,
        ImagePush, IngressConfig, IngressRoute, IssuerConfig, IssuerGrant, JobEvent, JobOutputLine,
        LrpExplanation, LrpPlan, LrpSummary, LrpUpdate, LrpVersion, NodeDrain, OpenUpdate, PlacementError,
        PlacementErrorKind, PlannedJob, ProjectCreate, ProjectEffect, ProjectEntry, ProjectHandover,
        ProjectList, ProjectUpdate, RequestDetail, RequestEvent, SearchContext, SsoFlow, SsoStart,
        TokenEntry, TokenExchange, TriggerEntry, UpdateFailure, VolumeEntry, VolumeTransferKind,
        VolumeTransferStart, VolumeTransferStarted, Waiting,
    },
    doctor::{Finding, NextStep},
    legacy::copied::CopiedFrom,
    receptor::{DesiredLrp, OutputEvent, OutputLine, Task, TaskCreate},
    spin_cycle::{JobLogEntry, Request, UtcTime},
};

use crate::{any, is};

/// Checks that each struct has at least these fields.
macro_rules! fields {
    ($($owner:ty { $($field:ident: $type:ty),+ $(,)? })+) => {
        $($(is::<$type>(any::<$owner>().$field);)+)+
    };
}

pub fn arguments() {
    fields! {
        Extended<TaskCreate> { base: TaskCreate, extras: Extras }
        Extras {
            networks: Vec<Network>, extra_hosts: BTreeMap<String, Vec<String>>, dns: Vec<IpAddr>,
            dns_search: Vec<String>, dns_options: Vec<String>, internal: bool, endpoint_mode: String,
            like_docker: bool, image_volumes: Option<Vec<String>>, max_restarts: Option<u32>,
            paths: BTreeMap<String, PathOptions>, sysctls: BTreeMap<String, String>, cpu_millis: u32,
            pids_limit: u32, devices: BTreeMap<String, String>, group_add: Vec<String>,
        }
        PathOptions {
            subpath: String, nocopy: bool, mount: String, directory: bool, secret: String, mode: String,
            uid: Option<u16>, gid: Option<u16>, image: String,
        }
        ImagePush { name: String, manifest: String, config: String }
        IngressConfig {
            email: String, acme_directory: String, acme_ca: String, internal_domains: Vec<String>,
            acme_domains: Vec<String>, http_port: u16, https_port: u16,
        }
        IssuerConfig {
            issuer: String, audience: String, ca: String, expires: Option<String>, browser: Option<bool>,
            scopes: Option<Vec<String>>, grants: Vec<IssuerGrant>,
        }
        IssuerGrant { claims: BTreeMap<String, String>, roles: Vec<String> }
        SsoStart { issuer: String, redirect_uri: String }
        SsoFlow { start: SsoStart, url: String, state: String, verifier: String }
        TokenExchange { id_token: Option<String>, flow: Option<SsoFlow>, callback: Option<String> }
        ProjectCreate { name: String, allow_host: bool, hosts: Vec<String> }
        ProjectUpdate { allow_host: Option<bool>, add_hosts: Vec<String>, remove_hosts: Vec<String> }
        VolumeTransferStart { kind: VolumeTransferKind, cell: Option<String>, ticket: u64, for_host: bool }
    }
}

pub fn results() {
    fields! {
        ArtifactEntry {
            name: String, step: String, request: String, job: String, try_no: u32, superseded: bool,
            bytes: u64, sha256: String, available: bool,
        }
        Attention {
            findings: Vec<Finding>, updates: Vec<(OpenUpdate, Option<LrpSummary>)>,
            processes: Vec<LrpSummary>, triggers: Vec<TriggerEntry>,
        }
        BlobStoreStatus {
            used_bytes: u64, quota_bytes: u64, count: u64, count_max: u64, underreplicated: u64, lost: u64,
            lost_of_images: u64, lost_images: Vec<String>,
        }
        BlobUpload { stored: bool, offset: u64, bytes: u64 }
        CopiedFrom { guid: String, index: u32, version: Option<u32> }
        HookDelivery { at: UtcTime, status: u16, request_id: Option<String>, reason: Option<String> }
        HostCertificate {
            host: String, issuer: CertificateIssuer, expires_at: Option<UtcTime>,
            next_attempt_at: Option<UtcTime>, error: Option<String>, waits_for_proxy: bool,
        }
        ImageDefaults {
            digest: String, entrypoint: Vec<String>, cmd: Vec<String>, volumes: Vec<String>, ports: Vec<u16>,
            has_healthcheck: bool,
        }
        ImageEntry {
            image: String, platform: String, bytes: u64, pushed_at: UtcTime, missing: Vec<String>,
            used_by: Vec<String>,
        }
        ImageList { images: Vec<ImageEntry> }
        IngressRoute {
            process_guid: String, host: Option<String>, url: Option<String>, instances: u64,
            problem: Option<String>,
        }
        NextStep { advice: String, command: Option<String> }
        PlacementError { kind: PlacementErrorKind, lacking: Vec<String> }
        ProjectEffect { objects: Vec<ProjectHandover>, tokens: Vec<TokenEntry> }
        ProjectEntry { name: String, allow_host: bool, hosts: Vec<String> }
        ProjectHandover { kind: String, name: String, from: Option<String>, to: Option<String> }
        ProjectList { projects: Vec<ProjectEntry> }
        UpdateFailure { index: u32, placement: Option<PlacementError>, beside_old_copy: bool }
        VolumeTransferStarted { revision: u64, sender: Option<String>, receiver: Option<String> }
    }
}

pub fn additions_to_older_structs() {
    fields! {
        DesiredLrp { extras: Extras }
        Diagnosis {
            redacted: bool, platform: Option<String>, failing_certificates: Vec<HostCertificate>,
            wrong_routes: Option<Waiting>, proxy_problem: Option<String>,
            dead_proxies: BTreeMap<String, String>, unheard_proxies: Vec<String>,
            blobs: Option<BlobStoreStatus>,
        }
        ExplainedRecord { crash_cause: Option<CrashCause>, placement_cause: Option<PlacementError> }
        FailedVersion { cause: Option<UpdateFailure> }
        Finding { next_step: NextStep }
        JobEvent { reason: Option<String> }
        JobLogEntry { truncated: bool }
        JobOutputLine { is_partial: bool, is_note: bool, context: Option<SearchContext> }
        LrpExplanation { routes: Vec<IngressRoute> }
        LrpPlan {
            before_extras: Extras, after_extras: Extras, image: Option<ImageDefaults>,
            placement_cause: Option<PlacementError>,
        }
        LrpSummary { problem_index: Option<u32> }
        LrpUpdate { obstacle: Option<UpdateFailure> }
        LrpVersion { extras: Extras }
        NodeDrain { left_volumes: Vec<String> }
        OutputLine { version: Option<u32>, event: Option<OutputEvent> }
        PlannedJob { skipped: bool, steps: Vec<PlannedJob> }
        Request { title: Option<String> }
        RequestDetail { title: Option<String>, superseded_by: Option<String> }
        RequestEvent { title: Option<String>, reason: Option<String> }
        Task { extras: Extras }
        TriggerEntry { deliveries: Vec<HookDelivery> }
        VolumeEntry { requests: Vec<String>, transfer: Option<u64>, imported: Option<u64> }
    }
}
