//! Full literals of LRPs, tasks and their parts. Responses contain most of these structs too.

use std::collections::BTreeMap;

use capstan_client::{
    Container, File, Mount, Network, Selector, Ulimit,
    cluster::{Health, LrpManifest, OwnMembers, StopRules, UpdateRules},
    receptor::{
        Action, DesiredLrpCreate, DesiredLrpUpdate, Download, EgressRule, EmitProgress, EnvironmentVariable,
        IcmpInfo, List, PortRange, ResourceLimits, Routes, Run, TaskCreate, Timeout, Try, Upload,
    },
};

use crate::any;

pub fn lrps() {
    let _ = DesiredLrpCreate {
        process_guid: any::<String>(),
        domain: any::<String>(),
        rootfs: any::<String>(),
        instances: any::<i64>(),
        env: any::<Vec<EnvironmentVariable>>(),
        secrets: any::<BTreeMap<String, String>>(),
        secret_files: any::<BTreeMap<String, String>>(),
        setup: any::<Option<Action>>(),
        action: any::<Option<Action>>(),
        monitor: any::<Option<Action>>(),
        start_timeout_secs: any::<u64>(),
        disk_mb: any::<i64>(),
        memory_mb: any::<i64>(),
        cpu_weight: any::<u64>(),
        privileged: any::<bool>(),
        ports: any::<Vec<u16>>(),
        routes: any::<Routes>(),
        log_guid: any::<String>(),
        log_source: any::<String>(),
        metrics_guid: any::<String>(),
        annotation: any::<String>(),
        egress_rules: any::<Vec<EgressRule>>(),
        container: any::<Option<Container>>(),
        network: any::<Option<Network>>(),
        volumes: any::<Vec<Mount>>(),
        files: any::<Vec<File>>(),
        cell: any::<String>(),
        selector: any::<Selector>(),
        publish: any::<Vec<String>>(),
        restart: any::<String>(),
        per_cell: any::<Option<u32>>(),
        everywhere: any::<Option<Selector>>(),
    };
    let _ = DesiredLrpUpdate {
        instances: any::<Option<i64>>(),
        routes: any::<Option<Routes>>(),
        annotation: any::<Option<String>>(),
    };
}

pub fn manifests() {
    let _ = LrpManifest { lrp: any::<DesiredLrpCreate>(), own: any::<OwnMembers>() };
    let _ = OwnMembers {
        instances: any::<Option<i64>>(),
        health: any::<Option<Health>>(),
        stop: any::<Option<StopRules>>(),
        update: any::<Option<UpdateRules>>(),
        label: any::<Option<String>>(),
    };
    let _ = Health {
        http: any::<Option<String>>(),
        port: any::<Option<u16>>(),
        tcp: any::<Option<u16>>(),
        command: any::<Option<Vec<String>>>(),
        every: any::<Option<String>>(),
        timeout: any::<Option<String>>(),
        retries: any::<Option<u32>>(),
    };
    let _ = StopRules { after: any::<Option<String>>(), within: any::<Option<String>>() };
    let _ = UpdateRules {
        order: any::<Option<String>>(),
        at_once: any::<Option<u32>>(),
        healthy_for: any::<Option<String>>(),
        canaries: any::<Option<u32>>(),
        promote_after: any::<Option<String>>(),
        within: any::<Option<String>>(),
        on_failure: any::<Option<String>>(),
    };
}

pub fn tasks() {
    let _ = TaskCreate {
        action: any::<Option<Action>>(),
        annotation: any::<String>(),
        completion_callback_url: any::<String>(),
        cpu_weight: any::<u64>(),
        disk_mb: any::<i64>(),
        domain: any::<String>(),
        log_guid: any::<String>(),
        log_source: any::<String>(),
        metrics_guid: any::<String>(),
        memory_mb: any::<i64>(),
        result_file: any::<String>(),
        task_guid: any::<String>(),
        rootfs: any::<String>(),
        privileged: any::<bool>(),
        env: any::<Vec<EnvironmentVariable>>(),
        secrets: any::<BTreeMap<String, String>>(),
        secret_files: any::<BTreeMap<String, String>>(),
        egress_rules: any::<Vec<EgressRule>>(),
        container: any::<Option<Container>>(),
        network: any::<Option<Network>>(),
        volumes: any::<Vec<Mount>>(),
        files: any::<Vec<File>>(),
        cell: any::<String>(),
        selector: any::<Selector>(),
    };
}

pub fn actions() {
    let _ = EnvironmentVariable { name: any::<String>(), value: any::<String>() };
    let _ = Action {
        download: any::<Option<Download>>(),
        upload: any::<Option<Upload>>(),
        run: any::<Option<Run>>(),
        timeout: any::<Option<Timeout>>(),
        emit_progress: any::<Option<EmitProgress>>(),
        try_: any::<Option<Try>>(),
        parallel: any::<Option<List>>(),
        serial: any::<Option<List>>(),
        codependent: any::<Option<List>>(),
    };
    let _ = Download {
        artifact: any::<String>(),
        from: any::<String>(),
        to: any::<String>(),
        cache_key: any::<String>(),
        log_source: any::<String>(),
        user: any::<String>(),
        checksum: any::<String>(),
        headers: any::<BTreeMap<String, String>>(),
    };
    let _ = Upload {
        artifact: any::<String>(),
        from: any::<String>(),
        to: any::<String>(),
        log_source: any::<String>(),
        user: any::<String>(),
    };
    let _ = Run {
        path: any::<String>(),
        args: any::<Vec<String>>(),
        dir: any::<String>(),
        env: any::<Vec<EnvironmentVariable>>(),
        resource_limits: any::<Option<ResourceLimits>>(),
        user: any::<String>(),
        log_source: any::<String>(),
    };
    let _ = ResourceLimits { nofile: any::<Option<u64>>() };
    let _ = Timeout {
        action: any::<Option<Box<Action>>>(),
        timeout_ns: any::<i64>(),
        log_source: any::<String>(),
    };
    let _ = EmitProgress {
        action: any::<Option<Box<Action>>>(),
        start_message: any::<String>(),
        success_message: any::<String>(),
        failure_message_prefix: any::<String>(),
        log_source: any::<String>(),
    };
    let _ = Try { action: any::<Option<Box<Action>>>(), log_source: any::<String>() };
    let _ = List { actions: any::<Vec<Option<Action>>>(), log_source: any::<String>() };
}

pub fn containers() {
    let _ = Selector(any::<BTreeMap<String, Vec<String>>>());
    let _ = Container {
        entrypoint: any::<Option<Vec<String>>>(),
        args: any::<Option<Vec<String>>>(),
        user: any::<String>(),
        dir: any::<String>(),
        hostname: any::<String>(),
        init: any::<bool>(),
        read_only: any::<bool>(),
        tmpfs: any::<Vec<String>>(),
        shm_mb: any::<Option<u32>>(),
        ulimits: any::<BTreeMap<String, Ulimit>>(),
        cap_add: any::<Vec<String>>(),
        cap_drop: any::<Vec<String>>(),
        no_new_privileges: any::<bool>(),
        stop_signal: any::<String>(),
        stdin: any::<bool>(),
    };
    let _ = Ulimit { soft: any::<i64>(), hard: any::<i64>() };
    let _ = Network { name: any::<String>(), names: any::<Vec<String>>() };
    let _ = Mount {
        name: any::<String>(),
        host: any::<String>(),
        path: any::<String>(),
        read_only: any::<bool>(),
    };
    let _ = File {
        path: any::<String>(),
        text: any::<Option<String>>(),
        base64: any::<Option<String>>(),
        mode: any::<String>(),
    };
}

pub fn egress() {
    let _ = EgressRule {
        protocol: any::<String>(),
        destinations: any::<Vec<String>>(),
        ports: any::<Vec<u32>>(),
        port_range: any::<Option<PortRange>>(),
        icmp_info: any::<Option<IcmpInfo>>(),
        log: any::<bool>(),
    };
    let _ = PortRange { start: any::<u32>(), end: any::<u32>() };
    let _ = IcmpInfo { r#type: any::<i32>(), code: any::<i32>() };
}
