//! The lines of a timeline about members, settings, variables, volumes and triggers.

use capstan_model::{
    cluster::{
        labels::Labels,
        members::{Member, MembersEvent, Role},
        workers::Worker,
    },
    ids::NodeId,
    machine::{event::Event, state::State},
    processes::volumes::VolumeEvent,
    requests::triggers::TriggerEvent,
    secrets::SecretsEvent,
};

use super::{Line, because};
use crate::ledger::Committed;

pub(super) fn of_event(event: &Event, committed: &Committed) -> Option<Line> {
    match event {
        Event::VariablePut { name, revision, .. } => {
            Some(Line::about(name, format!("variable {name} gets revision {revision}")))
        }
        Event::VariableDeleted { name } => Some(Line::about(name, format!("variable {name} is deleted"))),
        Event::Volume(event) => Some(of_volume(event)),
        Event::Secrets(event) => Some(of_secret(event)),
        Event::Trigger(event) => of_trigger(event, &committed.before),
        _ => of_cluster(event, &committed.before).map(Line::context),
    }
}

/// Describes an event about nodes, settings or the cluster as a whole. `before` is the state before its entry.
/// Returns `None` for events that the timeline leaves out.
fn of_cluster(event: &Event, before: &State) -> Option<String> {
    Some(match event {
        Event::NodeJoined(joined) if before.record(joined.node()).is_some() => {
            format!("node {} joins again", joined.node())
        }
        Event::NodeLost { incarnation } => format!("the leader declares node {} lost", incarnation.node),
        Event::NodeLeaving { incarnation } => format!("node {} shuts down", incarnation.node),
        Event::NodeDrained { node, draining: true } => format!("node {node} is drained"),
        Event::NodeDrained { node, draining: false } => format!("node {node} is undrained"),
        Event::NodeImpaired { node, is_impaired: true } => format!("node {node} has an alarm"),
        Event::NodeImpaired { node, is_impaired: false } => format!("node {node} has no alarm any more"),
        Event::SettingChanged(setting) => format!("the setting {} is {}", setting.name(), setting.value()),
        Event::VersionRaised { to } => format!("the cluster version is {to}"),
        Event::NewCluster { .. } => "a new cluster begins with the data of the old one".to_owned(),
        Event::Released { .. } => "the restored cluster is released".to_owned(),
        Event::Members(MembersEvent::Changed { node, member }) => of_member(*node, member, before)?,
        Event::WorkerChanged { node, new_value } => of_worker(*node, new_value.as_deref(), before)?,
        Event::LabelsChanged { node, new_value: Some(labels) } => of_labels(*node, labels),
        _ => return None,
    })
}

/// Describes the new status of a server in the list of members.
fn of_member(node: NodeId, member: &Member, before: &State) -> Option<String> {
    let news = match member {
        // The bootstrap nodes become members with the second cluster version.
        Member::Present(_) if !before.members.are_known() => return None,
        Member::Present(member) if member.role == Role::Any => "is a server that may vote",
        Member::Present(member) if member.role == Role::Learner => "is a server that never votes",
        Member::Present(_) => "has to leave the cluster",
        Member::Removed(_) => "is removed from the cluster",
    };
    Some(format!("node {node} {news}"))
}

/// Describes how the record of a worker has changed from the state `before`. `after` is `None` after its removal.
fn of_worker(node: NodeId, after: Option<&Worker>, before: &State) -> Option<String> {
    let news = match (before.workers.get(node), after) {
        (None, Some(_)) => "is admitted as a worker",
        (Some(old), Some(new)) if new.is_revoked && !old.is_revoked => "is locked out",
        (Some(old), Some(new)) if new.is_leaving && !old.is_leaving => "has to leave the cluster",
        (_, None) => "is removed from the cluster",
        (Some(_), Some(_)) => return None,
    };
    Some(format!("node {node} {news}"))
}

fn of_labels(node: NodeId, labels: &Labels) -> String {
    let values: String = labels.values.iter().map(|(key, value)| format!(", {key}={value}")).collect();
    let reserved = if labels.is_reserved { ", and is reserved" } else { "" };
    format!("node {node} has the labels name={}{values}{reserved}", labels.name)
}

fn of_volume(VolumeEvent { name, new_value }: &VolumeEvent) -> Line {
    let news = match new_value {
        None => "is removed".to_owned(),
        Some(volume) if volume.is_removing => format!("is being removed from node {}", volume.node),
        Some(volume) if volume.transfer.is_some() => format!("is on node {}, and in a transfer", volume.node),
        Some(volume) if volume.was_used => format!("has data on node {}", volume.node),
        Some(volume) => format!("is on node {}, and still unused", volume.node),
    };
    Line::about(name, format!("volume {name} {news}"))
}

fn of_secret(event: &SecretsEvent) -> Line {
    let (name, news) = match event {
        SecretsEvent::Put { name, secret } => (name, format!("gets revision {}", secret.revision)),
        SecretsEvent::Resealed { name, secret } => {
            (name, format!("is encrypted with the new key, as revision {}", secret.revision))
        }
        SecretsEvent::Deleted { name } => (name, "is deleted".to_owned()),
        SecretsEvent::KeysChanged(_) => return Line::context("the keys of the secrets change".to_owned()),
    };
    Line::about(name, format!("secret {name} {news}"))
}

/// Describes an event of a trigger or of an incident. The subject of the line is the pipeline of the trigger, or the
/// object of the incident. Returns `None` for events that the timeline leaves out.
fn of_trigger(event: &TriggerEvent, before: &State) -> Option<Line> {
    let (name, news) = match event {
        TriggerEvent::Incident { name, reason } => {
            let news = reason
                .as_ref()
                .map_or("ends".to_owned(), |reason| format!("begins{}", because(&reason.summary)));
            let subject = name.split_once('/').map_or(&**name, |(_, subject)| subject);
            return Some(Line::about(&subject, format!("the incident {name} {news}")));
        }
        TriggerEvent::IncidentRevised { .. } | TriggerEvent::AlertsHeld(_) => return None,
        TriggerEvent::Changed { name, trigger: None } => (name, "is removed".to_owned()),
        TriggerEvent::Changed { name, trigger: Some(trigger) } => {
            let was_paused = before.triggers.get(name).map(|old| old.paused.is_some());
            let is_paused = trigger.paused.is_some();
            if was_paused == Some(is_paused) {
                return None;
            }
            (name, if is_paused { "is paused" } else { "is active" }.to_owned())
        }
        TriggerEvent::Queued(pending) => (&pending.trigger, "has a pending start".to_owned()),
        TriggerEvent::Fired { name, request } => (name, format!("starts request {request}")),
        TriggerEvent::Missed { name, missed, .. } => {
            (name, format!("misses a start{}", because(&missed.reason)))
        }
        _ => return None,
    };
    let pipeline = name.split_once('/').map_or(&**name, |(pipeline, _)| pipeline);
    Some(Line::about(&pipeline, format!("trigger {name} {news}")))
}
