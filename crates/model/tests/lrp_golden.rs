//! Compares stored and sent bytes of LRPs and tasks with `golden/lrps.txt`.
//!
//! If a line changes, nodes can no longer read old logs and disks. New variants add lines. `CAPSTAN_GOLDEN=1`
//! records the file again.

use std::{collections::BTreeMap, fmt::Debug, iter::successors, sync::Arc};

use capstan_model::{
    cluster::members::{MembersCommand, Role},
    ids::NodeId,
    machine::{
        command::{Command, StoredCommand},
        encoding,
        rows::Table,
    },
    processes::{
        lrp::{
            action::{
                Action, ActionKind, Download, EmitProgress, EnvVar, List, ResourceLimits, Run, Timeout, Try,
                Upload,
            },
            actual::{ActualKey, InstanceKey, NetInfo, PortMapping, TunnelPort},
            cell::{Announcement, Capacity, CellNetwork, RootfsProviders},
            command::{
                Apply, AuctionResults, Desire, LrpCommand, OfVersion, Placement, PlacementFailure,
                UpdateDesired,
            },
            definition::{Definition, MutableFields, Update},
            egress::{EgressRule, IcmpInfo, PortRange},
            guid::Guid,
            isolation::{Isolation, Limit, Unlimited},
            rollout::{
                OnFailure, ReplacementOrder, Rollout, RolloutFailure, RolloutStage, Rules, UpdateNews,
                UpdateStep,
            },
            tag::ModificationTag,
            version::{Health, LrpVersion},
        },
        task::{
            TaskResult,
            command::{DesireTask, PlaceTasks, TaskCommand, TaskPlacement, TaskPlacementFailure},
            definition::TaskDefinition,
        },
        volumes::VolumeCommand,
    },
    time::Timestamp,
};
use capstan_types::{
    cluster::{CrashCause, UpdateFailure},
    legacy,
};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    common::{Replica, command_id, entry, incarnation, joined, sealed},
    containers::with_every_field,
    golden_common::{compare, hex},
};

#[test]
fn stored_bytes_of_lrps_are_as_shipped() {
    let lrps = successors(Some(first_lrp()), lrp_after).map(Command::Lrp);
    let tasks = successors(Some(first_task()), task_after).map(Command::Task);
    let mut lines: Vec<String> = lrps.chain(tasks).map(line).collect();
    let is_ours = |table: u8| table >= Table::LrpDefinition as u8 || table == Table::History as u8;
    for (key, value) in replica().rows.iter().filter(|(key, _)| is_ours(key[0])) {
        lines.push(format!("row {} = {}", hex(key), hex(value)));
    }
    for (key, value) in restarted().rows.iter().filter(|(key, _)| key[0] == Table::Restart as u8) {
        lines.push(format!("row {} = {}", hex(key), hex(value)));
    }
    lines.extend(updates());
    lines.extend(with_secrets().map(line));
    lines.extend(with_containers());
    lines.extend(with_labels().map(Command::Lrp).map(line));
    let cell = incarnation(2, 1);
    let created_at = Some(Timestamp(300));
    let ended = TaskCommand::Ended { guid: guid("a-task"), cell, outcome: outcome(), created_at };
    lines.push(line(Command::Task(ended)));
    lines.extend(with_causes());
    let ranked = MutableFields { host_ranks: [("a.test".into(), 2)].into(), ..changeable(1) };
    lines.push(format!("ranked = {}", hex(&encoding::encode(&ranked))));
    compare("lrps.txt", &(lines.join("\n") + "\n"));
}

#[test]
fn secrets_of_lrps_and_tasks_need_version_4() {
    assert_eq!(with_secrets().map(|command| command.since()), [capstan_model::machine::versions::V4; 2]);
}

fn first_lrp() -> LrpCommand {
    let guid = guid("a-guid");
    let definition = Arc::new(definition());
    LrpCommand::Desire(Arc::new(Desire { guid, definition, changeable: changeable(2), draw: 300 }))
}

// Each `…_after` returns the next variant, so that a new variant must get its line.

fn lrp_after(command: &LrpCommand) -> Option<LrpCommand> {
    let key = key(1);
    let instance = instance(7);
    let draw = 300;
    let tag = ModificationTag { epoch: 1 << 127, index: 300 };
    let if_tag = Some(tag);
    Some(match command {
        LrpCommand::Desire(_) => LrpCommand::Update(Box::new(UpdateDesired {
            guid: key.guid,
            update: Update {
                instances: Some(3),
                routes: Some(changeable(3).routes),
                annotation: Some("note".into()),
            },
            draw,
            if_tag,
        })),
        LrpCommand::Update(_) => LrpCommand::Remove { guid: key.guid, if_tag },
        LrpCommand::Remove { .. } => LrpCommand::Kill { key, draw },
        LrpCommand::Kill { .. } => LrpCommand::UpsertDomain { domain: "d".into(), ttl_secs: Some(300) },
        LrpCommand::UpsertDomain { .. } => LrpCommand::AnnounceCell(Box::new(announcement())),
        LrpCommand::AnnounceCell(_) => LrpCommand::CellSilent { incarnation: incarnation(1, 2), term: 300 },
        LrpCommand::CellSilent { .. } => LrpCommand::CellHeard { incarnation: incarnation(1, 2) },
        LrpCommand::CellHeard { .. } => LrpCommand::Place(Box::new(AuctionResults {
            placements: vec![Placement { key: key.clone(), tag, instance }],
            failures: vec![PlacementFailure { key, tag, error: "no room".into(), cause: None }],
        })),
        LrpCommand::Place(_) => LrpCommand::Running { key, instance, net: net() },
        LrpCommand::Running { .. } => {
            LrpCommand::Crashed { key, instance, reason: "Exited with status 1".into(), draw, cause: None }
        }
        LrpCommand::Crashed { .. } => LrpCommand::Stopped { key, instance, draw },
        LrpCommand::Stopped { .. } => LrpCommand::Converge { draw },
        LrpCommand::Converge { .. } => LrpCommand::Apply(Arc::new(Apply {
            guid: key.guid,
            definition: Arc::new(definition()),
            health: Some(health()),
            changeable: Update {
                instances: Some(3),
                routes: Some(changeable(3).routes),
                annotation: Some("note".into()),
            },
            rules: rules(),
            if_version: Some(300),
            by: "ann".into(),
            draw,
            label: "".into(),
            request: None,
        })),
        LrpCommand::Apply(_) => LrpCommand::RestartAll(of_version()),
        LrpCommand::RestartAll(_) => LrpCommand::Promote(of_version()),
        LrpCommand::Promote(_) => LrpCommand::Revert { of: of_version(), to: Some(300) },
        LrpCommand::Revert { .. } => LrpCommand::CellAway { incarnation: incarnation(1, 2) },
        LrpCommand::CellAway { .. } => {
            LrpCommand::AnnounceKept { announcement: Box::new(announcement()), kept: vec![7, 300] }
        }
        // `with_labels` and `assignment.rs` have the later ones.
        LrpCommand::AnnounceKept { .. }
        | LrpCommand::Rebalance { .. }
        | LrpCommand::Attach { .. }
        | LrpCommand::Healed { .. }
        | LrpCommand::Prepared { .. } => {
            let network = CellNetwork {
                addresses: vec![300],
                ports: (1, 300),
                uses_slirp: false,
                has_plain_guests: true,
            };
            LrpCommand::SetCellNetwork { incarnation: incarnation(1, 2), network: Arc::new(network) }
        }
        LrpCommand::SetCellNetwork { .. } => return None,
    })
}

fn with_labels() -> impl Iterator<Item = LrpCommand> {
    let manifests = [
        serde_json::json!({"where": {"gpu": ["a100", "h100"], "role": "db"}, "per_cell": 300}),
        serde_json::json!({"everywhere": {}}),
    ];
    let applies =
        manifests.map(|fields| LrpCommand::Apply(Arc::new(crate::placement::apply(&fields).unwrap())));
    let moves =
        vec![Placement { key: key(1), tag: ModificationTag { epoch: 1, index: 300 }, instance: instance(7) }];
    applies.into_iter().chain([LrpCommand::Rebalance { moves, draw: 300 }])
}

fn of_version() -> OfVersion {
    OfVersion { guid: guid("a-guid"), if_version: Some(300), by: "ann".into(), draw: 300 }
}

fn health() -> Health {
    Health::Http { port: 8_080, path: "/ready".into() }
}

fn rules() -> Rules {
    Rules { order: ReplacementOrder::StopFirst, promote_after_ms: Some(300), ..Rules::default() }
}

/// The rows and public events of updates.
fn updates() -> Vec<String> {
    let version = LrpVersion {
        definition: Arc::new(definition()),
        health: Some(Health::Tcp { port: 8_080 }),
        at: Timestamp(300),
        by: "ann".into(),
        was_complete: true,
        label: "".into(),
    };
    let failed = RolloutFailure { version: 8, reason: "no room".into(), at: Timestamp(300), cause: None };
    let rollout = |stage| Rollout {
        rules: Rules { on_failure: OnFailure::Stop, ..rules() },
        wanted: 7,
        newest: 300,
        good: Some(7),
        stage,
        waits_since: Some(Timestamp(300)),
        failed: Some(failed.clone()),
        term: 300,
        progress_at: Timestamp(301),
        healthy_max: 3,
        good_hosts: None,
        good_hosts_have_options: false,
        request: None,
        has_lost_copy: false,
    };
    let stages = successors(Some(RolloutStage::Canaries), |stage| match stage {
        RolloutStage::Canaries => Some(RolloutStage::Rolling),
        RolloutStage::Rolling => Some(RolloutStage::Complete),
        RolloutStage::Complete => Some(RolloutStage::Halted),
        RolloutStage::Halted => None,
    });
    let by = || Arc::from("ann");
    let steps = successors(Some(UpdateStep::Begun { by: by() }), |step| match step {
        UpdateStep::Begun { .. } => Some(UpdateStep::Waiting),
        UpdateStep::Waiting => Some(UpdateStep::Promoted { by: by() }),
        UpdateStep::Promoted { .. } => Some(UpdateStep::Complete),
        UpdateStep::Complete => Some(UpdateStep::Failed { reason: "no room".into(), back_to: Some(7) }),
        UpdateStep::Failed { .. } => None,
    });
    let news = steps.map(|step| UpdateNews {
        guid: guid("a-guid"),
        domain: "d".into(),
        version: 300,
        step,
        label: "".into(),
    });
    let version = [value("version", &version)].into_iter();
    let renamed = Rollout { good_hosts: Some(r#"["a.test"]"#.into()), ..rollout(RolloutStage::Rolling) };
    let rollouts = stages.map(|stage| value("update", &rollout(stage))).chain([value("update", &renamed)]);
    let lost = Rollout { has_lost_copy: true, ..rollout(RolloutStage::Rolling) };
    let rollouts = rollouts.chain([value("update", &lost)]);
    version.chain(rollouts).chain(news.map(|news| value("news", &news))).collect()
}

/// The causes that version 5 stores beside messages.
fn with_causes() -> [String; 3] {
    let error = legacy::placement_error("insufficient resources: disk");
    let tag = ModificationTag { epoch: 1, index: 2 };
    let cause = Some(UpdateFailure::new(4, Some(error.clone()), true));
    let failed = RolloutFailure { version: 8, reason: "r".into(), at: Timestamp(300), cause };
    let unplaced = PlacementFailure { key: key(0), tag, error: "r".into(), cause: Some(Arc::new(error)) };
    let cause = Some(CrashCause::NoKey);
    let crashed =
        LrpCommand::Crashed { key: key(0), instance: instance(1), reason: "r".into(), draw: 2, cause };
    [value("failure", &failed), value("unplaced", &unplaced), line(Command::Lrp(crashed))]
}

/// The bytes must decode to the value again.
fn value<T: Debug + PartialEq + Serialize + DeserializeOwned>(name: &str, value: &T) -> String {
    let bytes = encoding::encode(value);
    assert_eq!(encoding::decode_whole::<T>(&bytes).as_ref(), Ok(value));
    format!("{name} = {}", hex(&bytes))
}

fn first_task() -> TaskCommand {
    let definition = Arc::new(task_definition());
    TaskCommand::Desire(Arc::new(DesireTask { guid: guid("a-task"), definition }))
}

fn task_after(command: &TaskCommand) -> Option<TaskCommand> {
    let guid = guid("a-task");
    let updated_at = Timestamp(300);
    let cell = incarnation(1, 2);
    Some(match command {
        TaskCommand::Desire(_) => TaskCommand::Place(Box::new(PlaceTasks {
            placements: vec![TaskPlacement { guid: guid.clone(), updated_at, cell }],
            failures: vec![TaskPlacementFailure { guid, updated_at, error: "no room".into() }],
        })),
        TaskCommand::Place(_) => TaskCommand::Ended { guid, cell, outcome: outcome(), created_at: None },
        TaskCommand::Ended { .. } => TaskCommand::Cancel { guid },
        TaskCommand::Cancel { .. } => TaskCommand::Delete { guid },
        TaskCommand::Delete { .. } => TaskCommand::Resolving { guid },
        TaskCommand::Resolving { .. } => TaskCommand::Resolved { guid },
        TaskCommand::Resolved { .. } => TaskCommand::Converge,
        TaskCommand::Converge => return None,
    })
}

/// Records in every phase and presence, a cell, domains, and tasks in every phase.
fn replica() -> Replica {
    let mut replica = Replica::default();
    let mut seq = 0;
    let mut apply = |command| {
        seq += 1;
        let index = replica.state.index() + 1;
        let command = sealed(command_id(1, 1, seq), None, command);
        let applied = replica.apply(index, &entry(10 + index, vec![], vec![command]));
        applied.replies[0].1.clone().unwrap();
        replica.state.clone()
    };
    apply(Command::NodeJoined(joined(1, 1)));
    apply(Command::NodeJoined(joined(2, 1)));
    for node in 1..=2 {
        let announced = Announcement { incarnation: incarnation(node, 1), ..announcement() };
        apply(Command::Lrp(LrpCommand::AnnounceCell(Box::new(announced))));
    }
    apply(Command::Lrp(LrpCommand::UpsertDomain { domain: "d".into(), ttl_secs: Some(300) }));
    apply(Command::Lrp(LrpCommand::UpsertDomain { domain: "e".into(), ttl_secs: None }));
    let desire = Desire {
        guid: guid("a-guid"),
        definition: Arc::new(definition()),
        changeable: changeable(6),
        draw: 300,
    };
    let state = apply(Command::Lrp(LrpCommand::Desire(Arc::new(desire))));
    let tag = |index| state.lrps.group(&key(index)).unwrap().instance.as_ref().unwrap().tag;
    let error = "insufficient resources: memory";
    let placements = (1..6).map(|index| Placement {
        key: key(index),
        tag: tag(index),
        instance: InstanceKey {
            cell: incarnation(if index == 5 { 2 } else { 1 }, 1),
            ..instance(index.into())
        },
    });
    let place = AuctionResults {
        placements: placements.collect(),
        failures: vec![PlacementFailure { key: key(0), tag: tag(0), error: error.into(), cause: None }],
    };
    apply(Command::Lrp(LrpCommand::Place(Box::new(place))));
    // Index 1 stays claimed and has to stop, 2 runs, 3 crashes, 4 has to stop, and 5 evacuates.
    apply(Command::Lrp(LrpCommand::Kill { key: key(1), draw: 300 }));
    for index in [2, 4, 5] {
        let cell = incarnation(if index == 5 { 2 } else { 1 }, 1);
        let instance = InstanceKey { cell, ..instance(index.into()) };
        apply(Command::Lrp(LrpCommand::Running { key: key(index), instance, net: net() }));
    }
    let mut placed = instance(3);
    placed.cell = incarnation(1, 1);
    for crash in 1..=3_u64 {
        let reason = Arc::from("Exited with status 1");
        let draw = 300;
        apply(Command::Lrp(LrpCommand::Crashed { key: key(3), instance: placed, reason, draw, cause: None }));
        let tag = ModificationTag { index: 2 * crash, ..tag(3) };
        let place = AuctionResults {
            placements: vec![Placement { key: key(3), tag, instance: placed }],
            failures: vec![],
        };
        apply(Command::Lrp(LrpCommand::Place(Box::new(place))));
    }
    apply(Command::Lrp(LrpCommand::Kill { key: key(4), draw: 300 }));
    let definition = Arc::new(task_definition());
    let mut updated_at = Timestamp::ZERO;
    for name in ["pending", "running", "completed", "resolving"] {
        let desire = DesireTask { guid: guid(name), definition: definition.clone() };
        let state = apply(Command::Task(TaskCommand::Desire(Arc::new(desire))));
        updated_at = state.log_time().max(updated_at);
        if name == "pending" {
            continue;
        }
        let guid = guid(name);
        let cell = incarnation(2, 1);
        let placements = vec![TaskPlacement { guid: guid.clone(), updated_at, cell }];
        apply(Command::Task(TaskCommand::Place(Box::new(PlaceTasks { placements, failures: vec![] }))));
        if name != "running" {
            apply(Command::Task(TaskCommand::Ended {
                guid: guid.clone(),
                cell,
                outcome: outcome(),
                created_at: None,
            }));
        }
        if name == "resolving" {
            apply(Command::Task(TaskCommand::Resolving { guid }));
        }
    }
    apply(Command::DrainNode { node: NodeId(2), hold_alerts_secs: None });
    apply(Command::Lrp(LrpCommand::Converge { draw: 300 }));
    replica
}

/// Node 1 restarts, and node 2 has restarted.
fn restarted() -> Replica {
    let mut replica = Replica::default();
    let of = |node, boot| Box::new(Announcement { incarnation: incarnation(node, boot), ..announcement() });
    let away = |node| Command::Lrp(LrpCommand::CellAway { incarnation: incarnation(node, 1) });
    let kept = vec![7];
    let commands = [
        Command::NodeJoined(joined(1, 1)),
        Command::NodeJoined(joined(2, 1)),
        Command::Lrp(LrpCommand::AnnounceCell(of(1, 1))),
        Command::Lrp(LrpCommand::AnnounceCell(of(2, 1))),
        away(1),
        away(2),
        Command::NodeJoined(joined(2, 2)),
        Command::Lrp(LrpCommand::AnnounceKept { announcement: of(2, 2), kept }),
    ];
    for (index, command) in (1..).zip(commands) {
        let sealed = sealed(command_id(1, 1, index), None, command);
        replica.apply(index, &entry(10 + index, vec![], vec![sealed])).replies[0].1.clone().unwrap();
    }
    replica
}

fn guid(name: &str) -> Guid {
    name.parse().unwrap()
}

fn key(index: u32) -> ActualKey {
    ActualKey { guid: guid("a-guid"), index }
}

fn instance(instance_guid: u128) -> InstanceKey {
    InstanceKey { instance_guid, cell: incarnation(1, 2) }
}

fn net() -> Arc<NetInfo> {
    let ports = vec![PortMapping { container_port: 8_080, host_port: 61_000 }];
    Arc::new(NetInfo { address: "10.0.0.1".into(), ports, ..NetInfo::default() })
}

fn outcome() -> TaskResult {
    TaskResult { failed: true, failure_reason: "Exited with status 1".into(), result: "7".into() }
}

fn announcement() -> Announcement {
    Announcement {
        incarnation: incarnation(1, 2),
        zone: "z1".into(),
        capacity: Capacity { memory_mb: 1_000, disk_mb: 10_000, containers: 300 },
        rootfs: RootfsProviders { preloaded: vec!["host".into()], schemes: vec!["docker".into()] },
        isolation: Isolation {
            own_network: true,
            unlimited: [Limit::Memory, Limit::Cpu]
                .map(|limit| Unlimited { limit, reason: "no controller".into() })
                .to_vec(),
        },
        network: None,
    }
}

fn changeable(instances: u32) -> MutableFields {
    let routes = BTreeMap::from([("cf-router".into(), r#"[{"port":8080}]"#.into())]);
    MutableFields { instances, routes, annotation: "note".into(), ..MutableFields::default() }
}

fn egress_rules() -> Vec<EgressRule> {
    let [protocol, destination] = ["tcp", "10.0.0.0/8"].map(Arc::from);
    vec![EgressRule {
        protocol,
        destinations: vec![destination],
        ports: vec![80, 443],
        port_range: Some(PortRange { start: 1, end: 300 }),
        icmp_info: Some(IcmpInfo { r#type: -1, code: 300 }),
        log: true,
    }]
}

fn env(name: &str) -> Vec<EnvVar> {
    vec![EnvVar { name: name.into(), value: "v".into() }]
}

/// Every kind of action, nested.
fn action() -> Action {
    let text = |text: &str| Arc::<str>::from(text);
    let of = |kind| Action { kinds: vec![kind] };
    let run = of(ActionKind::Run(Run {
        path: text("/bin/app"),
        args: vec![text("-v")],
        dir: text("/app"),
        env: env("RUN"),
        resource_limits: ResourceLimits { nofile: Some(300) },
        user: text("vcap"),
        log_source: text("APP"),
        suppress_log_output: false,
    }));
    let download = of(ActionKind::Download(Download {
        artifact: text("app"),
        from: text("http://a"),
        to: text("/app"),
        cache_key: text("k"),
        user: text("vcap"),
        log_source: text("D"),
        ..Download::default()
    }));
    let upload = of(ActionKind::Upload(Upload {
        artifact: text("app"),
        from: text("/app"),
        to: text("http://a"),
        user: text("vcap"),
        log_source: text("U"),
    }));
    let boxed = |action: Action| Some(Box::new(action));
    let timeout =
        of(ActionKind::Timeout(Timeout { action: boxed(run), timeout_ns: 300, log_source: text("T") }));
    let progress = of(ActionKind::EmitProgress(EmitProgress {
        action: boxed(timeout),
        start_message: text("start"),
        success_message: text("end"),
        failure_message_prefix: text("no"),
        log_source: text("E"),
    }));
    let tried = of(ActionKind::Try(Try { action: boxed(progress), log_source: text("Y") }));
    let list = |actions: Vec<Action>, log_source| List {
        actions: actions.into_iter().map(Some).collect(),
        log_source: text(log_source),
    };
    let parallel = of(ActionKind::Parallel(list(vec![tried, download], "P")));
    let serial = of(ActionKind::Serial(list(vec![parallel, upload], "S")));
    of(ActionKind::Codependent(list(vec![serial], "C")))
}

fn definition() -> Definition {
    Definition {
        domain: "d".into(),
        rootfs: "preloaded:host".into(),
        env: env("E"),
        setup: Some(action()),
        action: action(),
        monitor: Some(Action::default()),
        start_timeout_secs: 300,
        disk_mb: 301,
        memory_mb: 100,
        cpu_weight: 50,
        privileged: true,
        ports: vec![8_080],
        log_guid: "log".into(),
        log_source: "APP".into(),
        metrics_guid: "metrics".into(),
        egress_rules: egress_rules(),
        ..Definition::default()
    }
}

fn task_definition() -> TaskDefinition {
    TaskDefinition {
        domain: "d".into(),
        rootfs: "preloaded:host".into(),
        env: env("E"),
        action: action(),
        disk_mb: 301,
        memory_mb: 100,
        cpu_weight: 50,
        privileged: true,
        result_file: "/result".into(),
        completion_callback_url: "http://caller".into(),
        log_guid: "log".into(),
        log_source: "APP".into(),
        metrics_guid: "metrics".into(),
        annotation: "note".into(),
        egress_rules: egress_rules(),
        ..TaskDefinition::default()
    }
}

/// Commands with added fields.
fn with_secrets() -> [Command; 2] {
    let refs = |key: &str| BTreeMap::from([(key.into(), "shop/db".parse().unwrap())]);
    let definition = Arc::new(Definition { secrets: refs("DB"), secret_files: refs("db"), ..definition() });
    let lrp = Desire { guid: guid("a-guid"), definition, changeable: changeable(2), draw: 300 };
    let definition = TaskDefinition { secrets: refs("DB"), secret_files: refs("db"), ..task_definition() };
    let task = DesireTask { guid: guid("a-guid"), definition: Arc::new(definition) };
    [Command::Lrp(LrpCommand::Desire(Arc::new(lrp))), Command::Task(TaskCommand::Desire(Arc::new(task)))]
}

/// Everything that is stored for containers and volumes.
fn with_containers() -> Vec<String> {
    let name = || "shop_data".parse().unwrap();
    let node = NodeId(2);
    let revision = 300;
    let volumes = successors(Some(VolumeCommand::Create { name: name(), node }), |command| match command {
        VolumeCommand::Create { .. } => Some(VolumeCommand::MarkUsed { name: name(), revision }),
        VolumeCommand::MarkUsed { .. } => Some(VolumeCommand::Remove { name: name() }),
        VolumeCommand::Remove { .. } => Some(VolumeCommand::Removed { name: name(), revision }),
        VolumeCommand::Removed { .. } => Some(VolumeCommand::Move { name: name(), to: node }),
        // `extras.rs` has those of version 5.
        VolumeCommand::Move { .. }
        | VolumeCommand::BeginTransfer { .. }
        | VolumeCommand::AdvanceTransfer { .. } => None,
    });
    let apply = Arc::new(with_every_field());
    let headers = [("A".to_owned(), "b".to_owned())].into();
    let download = Download { checksum: "sha256:00".into(), headers, ..Download::default() };
    let action = Action { kinds: vec![ActionKind::Download(download)] };
    let sandbox = apply.definition.sandbox.clone();
    let definition = Arc::new(TaskDefinition { action, sandbox, ..TaskDefinition::default() });
    let tunnel_port = Some(TunnelPort { port: 61_000, token: [0xab; 16], secret: None });
    let net = Arc::new(NetInfo { tunnel_port, is_idle: true, ..NetInfo::default() });
    let others = [
        Command::Task(TaskCommand::Desire(Arc::new(DesireTask { guid: guid("a-task"), definition }))),
        Command::Lrp(LrpCommand::Running { key: key(0), instance: instance(7), net }),
        Command::Members(MembersCommand::Remove { node, seen: None, by: "ann".into(), lose_volumes: true }),
        Command::Members(MembersCommand::SetRole {
            node,
            role: Role::Leaving,
            seen: None,
            lose_volumes: true,
        }),
        Command::Lrp(LrpCommand::Apply(apply.clone())),
    ];
    let commands: Vec<Command> = volumes.map(Command::Volume).chain(others).collect();
    assert!(commands.iter().all(|command| command.since() == capstan_model::machine::versions::V4));

    let mut replica = Replica::default();
    let cell = Box::new(Announcement { incarnation: incarnation(2, 1), ..announcement() });
    let history = [
        Command::NodeJoined(joined(2, 1)),
        Command::Lrp(LrpCommand::AnnounceCell(cell)),
        Command::Volume(VolumeCommand::Create { name: name(), node }),
        Command::Lrp(LrpCommand::Apply(apply)),
    ];
    for (index, command) in (1..).zip(history) {
        let sealed = sealed(command_id(2, 1, index), None, command);
        replica.apply(index, &entry(index, vec![], vec![sealed])).replies[0].1.clone().unwrap();
    }
    let tables = [Table::ActualLrp, Table::LrpVersion, Table::Volume, Table::Event].map(|table| table as u8);
    let rows = replica.rows.iter().filter(|(key, _)| tables.contains(&key[0]));
    let rows = rows.map(|(key, value)| format!("row {} = {}", hex(key), hex(value)));
    commands.into_iter().map(line).chain(rows).collect()
}

/// The bytes must decode to the command again.
fn line(command: Command) -> String {
    let name = match &command {
        Command::Lrp(command) => format!("{command:?}"),
        Command::Task(command) => format!("{command:?}"),
        Command::Volume(command) => format!("{command:?}"),
        Command::Members(command) => format!("{command:?}"),
        other => panic!("not about LRPs: {other:?}"),
    };
    let stored = StoredCommand::V1 { idempotency: None, command };
    let bytes = encoding::encode(&stored);
    assert_eq!(encoding::decode::<StoredCommand>(&bytes).as_ref(), Ok(&stored));
    let end = name.find(|c: char| !c.is_alphanumeric()).unwrap_or(name.len());
    format!("{} = {}", &name[..end], hex(&bytes))
}
