//! Events in words.

#[cfg(test)]
mod tests;

use std::{collections::BTreeSet, fmt};

use serde::{Deserialize, de::DeserializeOwned};
use serde_json::Value;

use super::differences::{self, Difference};
use crate::{
    cluster::{
        JobDecision, JobEvent, LrpUpdateEvent, LrpUpdateStep, NodeEvent, PastEvent, RequestEvent,
        SecretEvent, TaskEvent, TriggerEvent, VariableEvent, VolumeLeftEvent,
    },
    receptor::{
        self, ActualLrp, ActualLrpChange, ActualLrpEvent, ActualLrpState, DesiredLrpChange, DesiredLrpCreate,
        DesiredLrpEvent,
    },
    spin_cycle::UtcTime,
};

/// An event as a sentence, such as "node 3 was lost". It names neither the time nor the user who caused it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Sentence {
    /// When it happened; `None` if the event has no time.
    pub at: Option<UtcTime>,
    /// What the event means for its object.
    pub effect: Effect,
    /// The parts of the sentence, with all whitespace between them.
    pub parts: Vec<Part>,
}

/// What an event means for its object.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// It works, or ended well.
    Good,
    /// It failed.
    Bad,
    /// It continues later.
    Waits,
    /// It began.
    Runs,
    /// It stopped, or takes no more work.
    Stopped,
    /// None of these.
    Other,
}

/// A part of a sentence: words, or the name of an object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Part {
    /// Words between names.
    Text(String),
    /// A request.
    Request {
        /// Its id.
        id: String,
        /// The name of its spec, if the event has it.
        request_type: Option<String>,
    },
    /// A try of a job.
    Job {
        /// The id of its request.
        request: String,
        /// The job's id.
        id: String,
        /// The job's name in its spec.
        name: String,
        /// The try, counted from 1.
        try_no: u32,
    },
    /// An LRP, or one of its instances.
    Process {
        /// The guid of the LRP.
        guid: String,
        /// The index of the instance.
        index: Option<u32>,
    },
    /// A task, by its guid.
    Task(String),
    /// A node, by its id.
    Node(u64),
    /// A machine, by its name or its cell id.
    Cell(String),
    /// A variable, by its name.
    Variable(String),
}

type EventWords = (Effect, Vec<Part>);

fn volume_left(
    VolumeLeftEvent { process_guid: guid, volume, cell_id, .. }: VolumeLeftEvent,
) -> Option<EventWords> {
    let text = Part::Text(format!(" has moved without its data, which is in the volume {volume} on "));
    Some((Effect::Bad, vec![Part::Process { guid, index: None }, text, Part::Cell(cell_id)]))
}

impl Sentence {
    /// Describes the event with this name, such as `node_lost`, from its JSON `data`. For an event that this version
    /// does not know, the sentence is only the name.
    pub fn of(name: &str, data: &str) -> Self {
        let (kind, action) = name.split_once('_').unwrap_or((name, ""));
        let described = match kind {
            "lrp" if action == "volume_left" => read(data, volume_left),
            "request" => read(data, |event| request(action, event)),
            "job" => read(data, |event| job(action, event)),
            "node" => read(data, |event: NodeEvent| node(action, event.id)),
            "variable" => read(data, |event| variable(action, event)),
            "trigger" => read(data, trigger),
            "secret" => read(data, secret),
            "task" => read(data, |event| task(action, event)),
            _ if name == "lrp_update" => read(data, update),
            _ => lrp(name, data),
        };
        let (effect, parts) =
            described.unwrap_or_else(|| (Effect::Other, vec![text(name.replace('_', " "))]));
        Self { at: time(data), effect, parts }
    }

    /// The sentence about a past event, with the name of its machine.
    pub fn of_past(event: &PastEvent) -> Self {
        let mut sentence = match &event.data {
            // Data that is nested too deeply for a `Value` comes as text.
            Value::String(data) => Self::of(&event.event, data),
            data => Self::of(&event.event, &data.to_string()),
        };

        // A name such as `cell-3` could be taken for the cell of another machine, so the id stays in that case.
        let machine_position =
            sentence.parts.iter().position(|part| matches!(part, Part::Node(_) | Part::Cell(_)));
        let name = event.node_name.clone().filter(|name| super::cell_node(name).is_none());
        if let (Some(position), Some(name)) = (machine_position, name) {
            let was_node_id = matches!(sentence.parts[position], Part::Node(_));
            sentence.parts[position] = Part::Cell(name);
            if was_node_id {
                sentence.parts.insert(position, text("node "));
            }
        }
        sentence
    }

    /// This sentence about `event`, without what changes at each restart of an instance or a job: ports, and the
    /// number of the crash or the try.
    pub fn gist(&self, event: &PastEvent) -> Vec<Part> {
        let without_details = |lrp| ActualLrp { crash_count: 0, ports: vec![], ..lrp };
        let data = event.data.to_string();
        let described = match &*event.event {
            receptor::ACTUAL_LRP_CREATED => read(&data, |event: ActualLrpEvent| {
                Some(instance(without_details(event.actual_lrp), false, None))
            }),
            receptor::ACTUAL_LRP_CHANGED => read(&data, |event: ActualLrpChange| {
                let has_crashed = has_crashed(&event);
                let previous_state = event.actual_lrp_before.state;
                Some(instance(without_details(event.actual_lrp_after), has_crashed, Some(previous_state)))
            }),
            name => name
                .strip_prefix("job_")
                .and_then(|action| read(&data, |event| job(action, JobEvent { try_no: 0, ..event }))),
        };
        described.map_or_else(|| self.parts.clone(), |(_, parts)| parts)
    }

    /// The guid of the LRP that the event is about.
    pub fn process(&self) -> Option<&str> {
        self.parts.iter().find_map(|part| match part {
            Part::Process { guid, .. } => Some(guid.as_str()),
            _ => None,
        })
    }
}

impl fmt::Display for Sentence {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.parts.iter().try_for_each(|part| write!(f, "{part}"))
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Request { id, request_type: Some(name) } => write!(f, "{name} {id}"),
            Self::Request { id, request_type: None } => write!(f, "request {id}"),
            Self::Process { guid, index: Some(index) } => write!(f, "{guid}/{index}"),
            Self::Process { guid: name, index: None }
            | Self::Job { name, .. }
            | Self::Text(name)
            | Self::Task(name)
            | Self::Cell(name)
            | Self::Variable(name) => f.write_str(name),
            Self::Node(id) => write!(f, "node {id}"),
        }
    }
}

/// The ports of an instance, and the ports of its cell that lead to them: `8080→61001 2222→61002`.
pub fn ports(instance: &ActualLrp) -> String {
    let ports = instance.ports.iter().map(|port| format!("{}→{}", port.container_port, port.host_port));
    ports.collect::<Vec<_>>().join(" ")
}

fn text(text: impl Into<String>) -> Part {
    Part::Text(text.into())
}

/// Parses the data of an event, and passes it to `to_words`. `None` if this version cannot read the data, or has no
/// words for the event.
fn read<T: DeserializeOwned>(
    data: &str,
    to_words: impl FnOnce(T) -> Option<EventWords>,
) -> Option<EventWords> {
    serde_json::from_str(data).ok().and_then(to_words)
}

fn time(data: &str) -> Option<UtcTime> {
    #[derive(Deserialize)]
    struct TimeField {
        at: Option<UtcTime>,
    }

    serde_json::from_str::<TimeField>(data).ok()?.at
}

/// Describes an event of a request. `action` is the name of the event without `request_`. `None` if it is unknown.
fn request(action: &str, event: RequestEvent) -> Option<EventWords> {
    let RequestEvent { id, request_type, title, state, node, reason, .. } = event;
    let (effect, verb) = match action {
        "created" => (Effect::Other, "was created"),
        "paused" => (Effect::Waits, "was paused"),
        "resumed" => (Effect::Runs, "was resumed"),
        "timed_out" => (Effect::Bad, "timed out"),
        "ended" => end(&state.unwrap_or_default()),
        "changed" if node.is_some() => (Effect::Runs, "runs on "),
        "changed" => (Effect::Waits, "waits for a node"),
        _ => return None,
    };
    let mut parts = vec![Part::Request { id, request_type }, text(format!(" {verb}"))];
    parts.extend(node.map(Part::Node));
    parts.extend(title.or(reason).map(|detail| text(format!(": {detail}"))));
    Some((effect, parts))
}

/// The end of a request or a job, by the name of its state in Spin Cycle.
fn end(state: &str) -> (Effect, &'static str) {
    match state {
        "COMPLETE" => (Effect::Good, "is complete"),
        "FAIL" => (Effect::Bad, "failed"),
        "STOPPED" => (Effect::Stopped, "was stopped"),
        _ => (Effect::Bad, "ended with an unknown result"),
    }
}

/// Describes an event of a job, as in "build of request ID failed, try 2: REASON". `None` for an unknown `action`.
fn job(action: &str, event: JobEvent) -> Option<EventWords> {
    let JobEvent { request_id: request, id, name, try_no, state, decision, reason, .. } = event;
    let (effect, verb) = match (action, &decision) {
        ("started", _) => (Effect::Runs, "started"),
        ("ended", _) => end(&state),
        ("decided", Some(JobDecision { approved: true, .. })) => (Effect::Good, "was approved"),
        ("decided", Some(_)) => (Effect::Bad, "was rejected"),
        _ => return None,
    };
    let mut words = format!(" {verb}");
    if try_no > 1 {
        words = format!("{words}, try {try_no}");
    }
    if let Some(detail) =
        reason.or(decision.map(|decision| decision.comment)).filter(|detail| !detail.is_empty())
    {
        words = format!("{words}: {detail}");
    }
    let request_part = Part::Request { id: request.clone(), request_type: None };
    Some((effect, vec![Part::Job { request, id, name, try_no }, text(" of "), request_part, text(words)]))
}

fn node(action: &str, id: u64) -> Option<EventWords> {
    let (effect, words) = match action {
        "joined" => (Effect::Good, " joined"),
        "lost" => (Effect::Bad, " was lost"),
        "drained" => (Effect::Stopped, " was drained"),
        "undrained" => (Effect::Good, " takes work again"),
        "leaving" => (Effect::Stopped, " is stopping"),
        "left" => (Effect::Stopped, " has stopped"),
        _ => return None,
    };
    Some((effect, vec![Part::Node(id), text(words)]))
}

/// Describes a trigger that has started a request, or else has missed starts. `None` if the event has neither a
/// request nor a reason.
fn trigger(event: TriggerEvent) -> Option<EventWords> {
    let name = format!("trigger {}", event.trigger);
    if let Some(id) = event.request_id {
        let request = Part::Request { id, request_type: None };
        return Some((Effect::Other, vec![text(format!("{name} started ")), request]));
    }
    let starts = match event.count {
        Some(count) if count > 1 => format!("{count} starts"),
        _ => "a start".to_owned(),
    };
    let reason = event.reason?;
    Some((Effect::Bad, vec![text(format!("{name} missed {starts}: {reason}"))]))
}

fn secret(event: SecretEvent) -> Option<EventWords> {
    let change =
        event.revision.map_or("was deleted".to_owned(), |revision| format!("was set, revision {revision}"));
    Some((Effect::Other, vec![text(format!("secret {} {change}", event.name))]))
}

fn variable(action: &str, event: VariableEvent) -> Option<EventWords> {
    let words = match (action, event.revision) {
        ("set", Some(revision)) => format!(" was set, revision {revision}"),
        ("deleted", _) => " was deleted".to_owned(),
        _ => return None,
    };
    Some((Effect::Other, vec![text("variable "), Part::Variable(event.name), text(words)]))
}

fn task(action: &str, event: TaskEvent) -> Option<EventWords> {
    let (effect, words) = match (action, event.state.as_deref()) {
        ("created", _) => (Effect::Other, " was created"),
        ("removed", _) => (Effect::Other, " was removed"),
        ("changed", Some("PENDING")) => (Effect::Waits, " waits for a node"),
        ("changed", Some("RUNNING")) => (Effect::Runs, " runs"),
        ("changed", Some("COMPLETED")) if event.failed => (Effect::Bad, " failed"),
        ("changed", Some("COMPLETED")) => (Effect::Good, " is complete"),
        ("changed", Some("RESOLVING")) => (Effect::Other, " reports its result"),
        _ => return None,
    };
    let mut parts = vec![text("task "), Part::Task(event.task_guid), text(words)];
    if matches!(effect, Effect::Runs | Effect::Bad) {
        parts.extend(on_cell(event.cell_id.unwrap_or_default()));
    }
    Some((effect, parts))
}

/// The words " on CELL"; nothing if the id is empty.
fn on_cell(id: String) -> impl Iterator<Item = Part> {
    let parts = (!id.is_empty()).then(|| [text(" on "), Part::Cell(id)]);
    parts.into_iter().flatten()
}

/// Describes the creation, change or removal of a desired LRP or of an instance. `None` for any other event.
fn lrp(name: &str, data: &str) -> Option<EventWords> {
    match name {
        receptor::DESIRED_LRP_CREATED => read(data, |event: DesiredLrpEvent| {
            let lrp = event.desired_lrp.manifest;
            let instances = if lrp.instances == 1 { "instance" } else { "instances" };
            Some(desired(lrp.process_guid, format!(" was created with {} {instances}", lrp.instances)))
        }),
        receptor::DESIRED_LRP_CHANGED => read(data, |event: DesiredLrpChange| {
            let before = event.desired_lrp_before.manifest;
            let after = event.desired_lrp_after.manifest;
            let changes = changes(&before, &after);
            Some(desired(after.process_guid, format!(" was changed: {changes}")))
        }),
        receptor::DESIRED_LRP_REMOVED => read(data, |event: DesiredLrpEvent| {
            Some(desired(event.desired_lrp.manifest.process_guid, " was deleted".to_owned()))
        }),
        receptor::ACTUAL_LRP_CREATED => {
            read(data, |event: ActualLrpEvent| Some(instance(event.actual_lrp, false, None)))
        }
        receptor::ACTUAL_LRP_CHANGED => read(data, |event: ActualLrpChange| {
            let has_crashed = has_crashed(&event);
            Some(instance(event.actual_lrp_after, has_crashed, Some(event.actual_lrp_before.state)))
        }),
        receptor::ACTUAL_LRP_REMOVED => read(data, |event: ActualLrpEvent| {
            let mut parts = subject(&event.actual_lrp);
            parts.push(text(" ended"));
            parts.extend(on_cell(event.actual_lrp.cell_id));
            Some((Effect::Stopped, parts))
        }),
        _ => None,
    }
}

/// Describes a step in the update of an LRP to another version. `None` if this version does not know the step.
fn update(event: LrpUpdateEvent) -> Option<EventWords> {
    let LrpUpdateEvent { process_guid: guid, version, label, step, reason, back_to, .. } = event;
    let version = label.map_or_else(|| version.to_string(), |label| format!("{version} ({label})"));
    let (effect, mut words) = match (step, back_to) {
        (LrpUpdateStep::Begun, _) => (Effect::Runs, format!(" began its update to version {version}")),
        (LrpUpdateStep::Waiting, _) => {
            (Effect::Waits, format!(" waits for the promotion of version {version}"))
        }
        (LrpUpdateStep::Promoted, _) => (Effect::Runs, format!(" continues its update to version {version}")),
        (LrpUpdateStep::Complete, _) => (Effect::Good, format!(" runs version {version} everywhere")),
        (LrpUpdateStep::Failed, Some(fallback)) => {
            (Effect::Bad, format!(" returns to version {fallback}, because version {version} failed"))
        }
        (LrpUpdateStep::Failed, None) => (Effect::Bad, format!(" stopped its update to version {version}")),
        (LrpUpdateStep::Unknown, _) => return None,
    };
    if let Some(reason) = reason.filter(|reason| !reason.is_empty()) {
        words = format!("{words}: {reason}");
    }
    Some((effect, vec![Part::Process { guid, index: None }, text(words)]))
}

fn desired(guid: String, words: String) -> EventWords {
    (Effect::Other, vec![Part::Process { guid, index: None }, text(words)])
}

/// Summarises what differs between two manifests, as in `2 → 3 instances, new routes`.
fn changes(before: &DesiredLrpCreate, after: &DesiredLrpCreate) -> String {
    let routes = |lrp: &DesiredLrpCreate| -> Vec<_> {
        lrp.routes.iter().map(|(name, value)| (name.clone(), value.get().to_owned())).collect()
    };
    let mut changes = Vec::new();
    if before.instances != after.instances {
        changes.push(format!("{} → {} instances", before.instances, after.instances));
    }
    if routes(before) != routes(after) {
        changes.push("new routes".to_owned());
    }
    if before.annotation != after.annotation {
        changes.push("new annotation".to_owned());
    }
    // The remaining fields change only in an update to another version.
    let differences = differences::of(before, after);
    let others: BTreeSet<&str> = differences.iter().map(Difference::whole_member).collect();
    let others = others.into_iter().filter(|name| !["instances", "routes", "annotation"].contains(name));
    changes.extend(others.map(|name| format!("new {name}")));
    if changes.is_empty() { "no difference".to_owned() } else { changes.join(", ") }
}

fn subject(lrp: &ActualLrp) -> Vec<Part> {
    let instance = Part::Process { guid: lrp.process_guid.clone(), index: Some(lrp.index) };
    if lrp.evacuating { vec![instance, text(" (evacuating)")] } else { vec![instance] }
}

/// Whether the change records a new crash. This compares the crash count and reason instead of the state, because after
/// its first crashes an instance skips the state `Crashed` and waits for a cell at once.
fn has_crashed(change: &ActualLrpChange) -> bool {
    let before = &change.actual_lrp_before;
    let after = &change.actual_lrp_after;
    after.crash_count > 0
        && (before.crash_count, &before.crash_reason) != (after.crash_count, &after.crash_reason)
}

/// The words about a new or changed instance. `before` is its previous state, which a new one lacks.
fn instance(lrp: ActualLrp, has_crashed: bool, before: Option<ActualLrpState>) -> EventWords {
    let state = if has_crashed { ActualLrpState::Crashed } else { lrp.state };
    let (effect, words, reason) = match state {
        ActualLrpState::Unclaimed if lrp.placement_error.is_empty() => {
            (Effect::Waits, " waits for a node".to_owned(), "")
        }
        ActualLrpState::Unclaimed => (Effect::Bad, " has no node".to_owned(), &*lrp.placement_error),
        ActualLrpState::Claimed if before == Some(ActualLrpState::Running) => {
            (Effect::Other, " stops".to_owned(), "")
        }
        ActualLrpState::Claimed => (Effect::Runs, " starts".to_owned(), ""),
        ActualLrpState::Running => (Effect::Good, " runs".to_owned(), ""),
        ActualLrpState::Crashed if lrp.crash_count > 1 => {
            let words = format!(" crashed {} times in a row", lrp.crash_count);
            (Effect::Bad, words, &*lrp.crash_reason)
        }
        ActualLrpState::Crashed => (Effect::Bad, " crashed".to_owned(), &*lrp.crash_reason),
        ActualLrpState::Invalid => (Effect::Other, " has a state of a later version".to_owned(), ""),
    };
    let mut parts = subject(&lrp);
    parts.push(text(words));
    parts.extend(on_cell(lrp.cell_id.clone()));
    if !lrp.ports.is_empty() {
        parts.push(text(format!(" at {} {}", lrp.address, ports(&lrp))));
    }
    if !reason.is_empty() {
        parts.push(text(format!(": {reason}")));
    }
    (effect, parts)
}
