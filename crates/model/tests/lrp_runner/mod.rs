//! Plays scripts of LRPs and cells against a replica.

mod command;
mod describe;
mod placement;
mod queries;
mod updates;
mod volumes;

use std::{error::Error, fmt::Write, sync::Arc, time::Duration};

use capstan_model::{
    cluster::{
        members::{KeyHash, Raise},
        settings::PlainHttp,
    },
    ids::{ClusterId, Incarnation, NodeId},
    machine::{
        command::{Act, Command as ModelCommand, Entry},
        event::Event,
    },
    placement::auction::{self, Auction, plan, work::work},
    processes::{
        lrp::{
            actual::{ActualKey, InstanceKey, NetInfo, PortMapping, TunnelPort},
            cell::{Announcement, Capacity, RootfsProviders},
            command::{AuctionResults, Desire, LrpCommand, Placement, PlacementFailure, UpdateDesired},
            definition::{Definition, MutableFields, Update},
            guid::Guid,
            isolation::Isolation,
            tag::ModificationTag,
        },
        task::{
            TaskResult,
            command::{DesireTask, TaskCommand},
            definition::TaskDefinition,
        },
    },
    time::Timestamp,
};
use goldenscript::Context;

use self::{
    command::{Command, Instance},
    describe::{describe_event, describe_task_event},
};
use crate::{
    common::{Replica, command_id, entry, incarnation, joined, sealed},
    script_common::IncarnationArg,
};

#[derive(Default)]
pub(crate) struct Runner {
    replica: Replica,
    at: Option<u64>,
    /// The number of the last command that needs a session.
    seq: u64,
    /// The count of instances that auctions have named.
    drawn: u128,
}

type Transcript = Result<String, Box<dyn Error>>;

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Transcript {
        match command {
            Command::Cell { cell, zone, memory, containers } => {
                self.apply(ModelCommand::NodeJoined(joined(cell.0.node.0, cell.0.boot)));
                let zone = zone.as_deref().unwrap_or("z1");
                let capacity = Capacity {
                    memory_mb: memory.unwrap_or(1_000),
                    disk_mb: 1_000,
                    containers: containers.unwrap_or(10),
                };
                Ok(self.apply(announce(cell.0, zone, capacity)))
            }
            Command::Join(cell) => {
                Ok(self.apply(ModelCommand::NodeJoined(joined(cell.0.node.0, cell.0.boot))))
            }
            Command::Announce(cell) => {
                let capacity = Capacity { memory_mb: 1_000, disk_mb: 1_000, containers: 10 };
                Ok(self.apply(announce(cell.0, "z1", capacity)))
            }
            Command::Raise(to) => Ok(self.raise(*to)),
            Command::Away(cell) => Ok(self.lrp(LrpCommand::CellAway { incarnation: cell.0 })),
            Command::Return { cell, memory, kept } => {
                let memory_mb = memory.unwrap_or(1_000);
                let capacity = Capacity { memory_mb, disk_mb: 1_000, containers: 10 };
                let announcement = Box::new(announcement(cell.0, "z1", capacity));
                let kept = kept.iter().map(|name| self.kept_guid(name)).collect();
                Ok(self.lrp(LrpCommand::AnnounceKept { announcement, kept }))
            }
            Command::Silent { cell, term } => {
                Ok(self.lrp(LrpCommand::CellSilent { incarnation: cell.0, term: term.unwrap_or(0) }))
            }
            Command::Heard(cell) => Ok(self.lrp(LrpCommand::CellHeard { incarnation: cell.0 })),
            Command::Lose(cell) => Ok(self.apply(ModelCommand::NodeLost { incarnation: cell.0, term: 0 })),
            Command::Drain(node) => {
                Ok(self.apply(ModelCommand::DrainNode { node: NodeId(*node), hold_alerts_secs: None }))
            }
            Command::Undrain(node) => Ok(self.apply(ModelCommand::UndrainNode { node: NodeId(*node) })),
            Command::Leave(cell) => Ok(self.apply(ModelCommand::NodeLeaving { incarnation: cell.0 })),
            Command::At(secs) => {
                self.at = Some(*secs);
                Ok(String::new())
            }
            Command::Desire { guid, instances, domain, memory, rootfs } => {
                let definition = Definition {
                    domain: domain.as_deref().unwrap_or("d").into(),
                    rootfs: rootfs.as_deref().unwrap_or("preloaded:host").into(),
                    memory_mb: memory.unwrap_or(100),
                    disk_mb: 10,
                    ..Definition::default()
                };
                let changeable = MutableFields { instances: *instances, ..MutableFields::default() };
                let guid = guid.parse()?;
                let draw = self.draw();
                let desire = Desire { guid, definition: Arc::new(definition), changeable, draw };
                Ok(self.lrp(LrpCommand::Desire(Arc::new(desire))))
            }
            Command::Update { guid, instances, annotation, if_index } => {
                let update = Update {
                    instances: *instances,
                    annotation: annotation.as_deref().map(Arc::from),
                    routes: None,
                };
                let guid = guid.parse()?;
                let draw = self.draw();
                let if_tag = self.desired_tag(&guid, *if_index);
                Ok(self.lrp(LrpCommand::Update(Box::new(UpdateDesired { guid, update, draw, if_tag }))))
            }
            Command::Remove { guid, if_index } => {
                let guid = guid.parse()?;
                let if_tag = self.desired_tag(&guid, *if_index);
                Ok(self.lrp(LrpCommand::Remove { guid, if_tag }))
            }
            Command::Kill(key) => {
                let draw = self.draw();
                Ok(self.lrp(LrpCommand::Kill { key: key.0.clone(), draw }))
            }
            Command::Domain { name, ttl } => {
                Ok(self.lrp(LrpCommand::UpsertDomain { domain: Arc::from(&**name), ttl_secs: *ttl }))
            }
            Command::Place { key, cell, instance, tag } => {
                Ok(self.place(&key.0, key_of(instance, cell.0), *tag))
            }
            Command::Unplaced { key, error, tag } => Ok(self.unplaced(&key.0, error, *tag)),
            Command::UnplacedBytes { key, bytes } => {
                let text = self.unplaced(&key.0, &"x".repeat(*bytes), None);
                Ok(text.replace(&"x".repeat(*bytes), "xxx"))
            }
            Command::CrashedBytes { key, instance, bytes } => {
                let instance = self.instance(&key.0, instance, None);
                let key = key.0.clone();
                let reason = "x".repeat(*bytes).into();
                let draw = self.draw();
                Ok(self.lrp(LrpCommand::Crashed { key, instance, reason, draw, cause: None }))
            }
            Command::DomainBytes(bytes) => {
                let domain = "x".repeat(*bytes).into();
                Ok(self.lrp(LrpCommand::UpsertDomain { domain, ttl_secs: None }))
            }
            Command::Running { key, instance, by, port, idle } => {
                let instance = self.instance(&key.0, instance, by.as_ref());
                if *idle == Some(true) {
                    let net = Arc::new(NetInfo { is_idle: true, ..NetInfo::default() });
                    return Ok(self.lrp(LrpCommand::Running { key: key.0.clone(), instance, net }));
                }
                Ok(self.running(&key.0, instance, port.unwrap_or(61_000)))
            }
            Command::Crashed { key, instance, by, reason } => {
                let instance = self.instance(&key.0, instance, by.as_ref());
                let reason = Arc::from(reason.as_deref().unwrap_or("Exited with status 1"));
                let key = key.0.clone();
                let draw = self.draw();
                Ok(self.lrp(LrpCommand::Crashed { key, instance, reason, draw, cause: None }))
            }
            Command::Stopped { key, instance, by } => {
                let instance = self.instance(&key.0, instance, by.as_ref());
                let key = key.0.clone();
                let draw = self.draw();
                Ok(self.lrp(LrpCommand::Stopped { key, instance, draw }))
            }
            Command::Run { key, cell, instance } => {
                let instance = key_of(instance, cell.0);
                let placed = self.place(&key.0, instance, None);
                Ok(placed + &self.running(&key.0, instance, 61_000))
            }
            Command::Converge => {
                let draw = self.draw();
                Ok(self.lrp(LrpCommand::Converge { draw }))
            }
            Command::Apply { guid, members } => {
                let apply = self.manifest(guid, members)?;
                Ok(self.lrp(LrpCommand::Apply(Arc::new(apply))))
            }
            Command::Plan { guid, members } => Ok(self.plan(&self.manifest(guid, members)?)),
            Command::Restart(guid) => Ok(self.lrp(LrpCommand::RestartAll(self.of_version(guid, None)?))),
            Command::Promote(guid) => Ok(self.lrp(LrpCommand::Promote(self.of_version(guid, None)?))),
            Command::Revert { guid, to, if_version } => {
                let of = self.of_version(guid, *if_version)?;
                let to = *to;
                Ok(self.lrp(LrpCommand::Revert { of, to }))
            }
            Command::Term(term) => Ok(self.begin_term(*term)),
            Command::Settle => Ok(self.settle()),
            Command::Updates => Ok(self.updates()),
            Command::Auction { again } => Ok(self.auction(Duration::from_secs(again.unwrap_or(30)))),
            Command::Explain(key) => Ok(self.explain(&key.0)),
            Command::PlanDrain(cell) => Ok(self.plan_drain(cell.0)),
            Command::Task { guid, memory, rootfs, callback, volumes, cell, selector } => {
                let mut definition = TaskDefinition {
                    domain: "d".into(),
                    rootfs: rootfs.as_deref().unwrap_or("preloaded:host").into(),
                    memory_mb: memory.unwrap_or(100),
                    completion_callback_url: callback.as_deref().unwrap_or("").into(),
                    sandbox: volumes::sandbox(volumes.as_deref(), *cell)?,
                    ..TaskDefinition::default()
                };
                definition.sandbox.selector = placement::selector(selector.as_deref().unwrap_or("all"))?;
                let guid = guid.parse()?;
                let definition = Arc::new(definition);
                Ok(self.task(TaskCommand::Desire(Arc::new(DesireTask { guid, definition }))))
            }
            Command::Ended { guid, result, failure, by } => {
                let guid: Guid = guid.parse()?;
                let on = self.replica.state.tasks.get(guid.as_str()).and_then(|task| task.cell());
                let cell = by.as_ref().map(|by| by.0).or(on).unwrap_or(incarnation(1, 1));
                let outcome = TaskResult {
                    failed: failure.is_some(),
                    failure_reason: failure.as_deref().unwrap_or("").into(),
                    result: result.as_deref().unwrap_or("").into(),
                };
                Ok(self.task(TaskCommand::Ended { guid, cell, outcome, created_at: None }))
            }
            Command::Label { node, labels } => Ok(self.label(NodeId(*node), labels)),
            Command::Worker => Ok(self.worker()),
            Command::Rebalance { guid } => {
                Ok(self.rebalance(guid.as_deref().map(str::parse).transpose()?.as_ref()))
            }
            Command::Cancel(guid) => Ok(self.task(TaskCommand::Cancel { guid: guid.parse()? })),
            Command::Delete(guid) => Ok(self.task(TaskCommand::Delete { guid: guid.parse()? })),
            Command::Resolving(guid) => Ok(self.task(TaskCommand::Resolving { guid: guid.parse()? })),
            Command::Resolved(guid) => Ok(self.task(TaskCommand::Resolved { guid: guid.parse()? })),
            Command::ConvergeTasks => Ok(self.task(TaskCommand::Converge)),
            Command::Tasks => Ok(self.tasks()),
            Command::Steps => Ok(self.steps()),
            Command::Show => Ok(self.show()),
            Command::On(cell) => Ok(self.on(cell.0)),
            Command::Cells => Ok(self.cells()),
            Command::Domains(secs) => {
                let fresh = self.replica.state.lrps.domains.fresh(Timestamp(secs * 1_000_000_000));
                let names: Vec<&str> = fresh.map(|name| &**name).collect();
                Ok(format!("{names:?}\n"))
            }
            Command::Volume { verb, name, number } => self.volume(verb, name, *number),
            Command::Volumes => Ok(self.volumes()),
            Command::Network(name) => Ok(self.network(name)),
            Command::RemoveNode { node, lost, lose_volumes } => {
                Ok(self.remove_node(NodeId(*node), *lost == Some(true), *lose_volumes == Some(true)))
            }
            Command::Problems(secs) => Ok(self.problems(Timestamp(secs * 1_000_000_000))),
        }
    }
}

impl Runner {
    /// Applies one command as an entry of its own.
    fn apply(&mut self, command: ModelCommand) -> String {
        let seq = if command.has_natural_key() { 0 } else { self.seq + 1 };
        self.seq = self.seq.max(seq);
        // Commands that need a session come from node 9, which has no cell.
        if !self.replica.state.nodes.contains_key(&NodeId(9)) {
            let join = sealed(command_id(9, 1, 0), None, ModelCommand::NodeJoined(joined(9, 1)));
            self.replica.apply(1, &entry(0, vec![], vec![join]));
        }
        let secs = self.at.take().unwrap_or(self.replica.state.log_time().as_secs() + 1);
        let entry = entry(secs, vec![], vec![sealed(command_id(9, 1, seq), None, command)]);
        let applied = self.replica.apply(self.replica.state.index() + 1, &entry);
        let mut text = String::new();
        for (_, reply) in &applied.replies {
            match reply {
                Ok(response) => writeln!(text, "{response:?}").unwrap(),
                Err(rejection) => writeln!(text, "refused: {rejection}").unwrap(),
            }
        }
        for event in &applied.events {
            match event {
                Event::Lrp(event) => writeln!(text, "  {}", describe_event(event)).unwrap(),
                Event::Task(event) => writeln!(text, "  {}", describe_task_event(event)).unwrap(),
                _ => {}
            }
        }
        text
    }

    fn raise(&mut self, to: u32) -> String {
        self.apply(ModelCommand::FoundCluster { cluster: ClusterId(1) });
        let keys = [1, 2, 3, 9].map(|node: u8| (NodeId(node.into()), KeyHash([node; 32]))).to_vec();
        let raise = Raise { to, keys, authority: None, plain_http: PlainHttp::Loopback };
        let time = self.replica.state.log_time().after(Duration::from_secs(1));
        let entry = Entry::V2 { time, act: Act::Raise(Box::new(raise)) };
        self.replica.apply(self.replica.state.index() + 1, &entry);
        String::new()
    }

    /// The guid of a task, or of an instance.
    fn kept_guid(&self, name: &str) -> u128 {
        let task = self.replica.state.tasks.get(name).map(|task| task.instance_guid());
        task.unwrap_or_else(|| name.parse::<Instance>().unwrap().0)
    }

    fn lrp(&mut self, command: LrpCommand) -> String {
        self.apply(ModelCommand::Lrp(command))
    }

    fn task(&mut self, command: TaskCommand) -> String {
        self.apply(ModelCommand::Task(command))
    }

    /// Plans and proposes in the same second. The first instance is i100.
    fn auction(&mut self, again: Duration) -> String {
        let state = &self.replica.state;
        let at = self.at.unwrap_or(state.log_time().as_secs());
        let failed_before = Timestamp(Duration::from_secs(at).saturating_sub(again).as_nanos() as u64);
        let work = work(state, failed_before, 1_000);
        let mut auction = Auction::about(state, &work);
        let outcomes = plan(&mut auction, work);
        let mut drawn = self.drawn;
        let commands = auction::commands(outcomes, || {
            drawn += 1;
            drawn + 99
        });
        self.drawn = drawn;
        let mut text = String::new();
        for command in commands {
            self.at = Some(at);
            text += &self.apply(command);
        }
        if text.is_empty() { "nothing to place\n".to_owned() } else { text }
    }

    /// Differs for each entry.
    fn draw(&self) -> u128 {
        u128::from(self.replica.state.index())
    }

    fn desired_tag(&self, guid: &Guid, index: Option<u64>) -> Option<ModificationTag> {
        let tag = self.replica.state.lrps.desired(guid.as_str())?.tag;
        index.map(|index| ModificationTag { index, ..tag })
    }

    fn tag(&self, key: &ActualKey, index: Option<u64>) -> ModificationTag {
        let group = self.replica.state.lrps.group(key);
        let tag = group.and_then(|group| group.instance.as_ref()).map(|actual| actual.tag);
        let tag = tag.unwrap_or(ModificationTag { epoch: 0, index: 0 });
        ModificationTag { index: index.unwrap_or(tag.index), ..tag }
    }

    /// The key of an instance on its own cell, or on the cell `by`.
    fn instance(&self, key: &ActualKey, instance: &Instance, by: Option<&IncarnationArg>) -> InstanceKey {
        let group = self.replica.state.lrps.group(key).cloned().unwrap_or_default();
        let known = group.records().filter_map(|(_, actual)| actual.instance());
        let known = known.into_iter().find(|known| known.instance_guid == instance.0);
        let cell = by.map(|by| by.0).or(known.map(|known| known.cell)).unwrap_or(incarnation(1, 1));
        InstanceKey { instance_guid: instance.0, cell }
    }

    fn unplaced(&mut self, key: &ActualKey, error: &str, tag: Option<u64>) -> String {
        let tag = self.tag(key, tag);
        let key = key.clone();
        let failures = vec![PlacementFailure { key, tag, error: error.into(), cause: None }];
        self.lrp(LrpCommand::Place(Box::new(AuctionResults { failures, ..AuctionResults::default() })))
    }

    fn place(&mut self, key: &ActualKey, instance: InstanceKey, tag: Option<u64>) -> String {
        let placement = Placement { key: key.clone(), tag: self.tag(key, tag), instance };
        self.lrp(LrpCommand::Place(Box::new(AuctionResults {
            placements: vec![placement],
            ..AuctionResults::default()
        })))
    }

    fn running(&mut self, key: &ActualKey, instance: InstanceKey, host_port: u16) -> String {
        self.lrp(LrpCommand::Running { key: key.clone(), instance, net: net(instance, host_port) })
    }
}

/// The tunnel port has the number of the instance.
fn net(instance: InstanceKey, host_port: u16) -> Arc<NetInfo> {
    let address = Arc::from(format!("10.0.0.{}", instance.cell.node));
    let ports = vec![PortMapping { container_port: 8080, host_port }];
    let tunnel_port =
        TunnelPort { port: u16::try_from(instance.instance_guid).unwrap(), token: [7; 16], secret: None };
    Arc::new(NetInfo {
        address,
        ports,
        tunnel_port: Some(tunnel_port),
        is_idle: false,
        has_filter: false,
        proxy_port: None,
    })
}

fn key_of(instance: &Instance, cell: Incarnation) -> InstanceKey {
    InstanceKey { instance_guid: instance.0, cell }
}

fn announce(incarnation: Incarnation, zone: &str, capacity: Capacity) -> ModelCommand {
    ModelCommand::Lrp(LrpCommand::AnnounceCell(Box::new(announcement(incarnation, zone, capacity))))
}

fn announcement(incarnation: Incarnation, zone: &str, capacity: Capacity) -> Announcement {
    let rootfs = RootfsProviders { preloaded: vec!["host".into()], schemes: vec!["docker".into()] };
    Announcement {
        incarnation,
        zone: zone.into(),
        capacity,
        rootfs,
        isolation: Isolation::default(),
        network: None,
    }
}
