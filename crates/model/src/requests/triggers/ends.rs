//! The ends that triggers wait for. The entry with the end also stores the [`PendingStart`] starts.

use std::{borrow::Cow, collections::BTreeMap, sync::Arc};

use capstan_types::{Image, cluster::ReleaseResult};

use super::{
    MissedRuns, PENDING_MAX, PendingStart, Trigger, TriggerEvent, TriggerSource, cascade, incidents,
    occasions, overlap,
};
use crate::{
    auth::projects::ObjectKind,
    ids::NodeId,
    machine::{event::Event, state::State, versions},
    processes::{
        lrp::{
            actual::{ActualKey, ActualRecord},
            cell::{cell_id, parse_cell_id},
            crash::FORGOTTEN_AFTER,
            event::LrpEvent,
            restart::Restart,
            rollout::UpdateStep,
        },
        volumes,
    },
    requests::{
        event::WorkflowEvent,
        json::{JsonMap, JsonText},
        project::subject_suffix,
        request::LiveRequest,
        steps::ARG_EXPORTED_BYTES_MAX,
    },
};

struct End<'a> {
    kind: &'static str,
    name: String,
    state: &'static str,
    reason: Cow<'a, str>,
    /// The incident whose triggers do not fire for this one.
    cause: Option<Arc<str>>,
    request: Option<&'a LiveRequest>,
    /// A lost node and its name, from [`versions::V5`] on.
    machine: Option<(NodeId, Arc<str>)>,
    /// The triggers that led to it.
    earlier: Vec<Arc<str>>,
    cascade: Option<u64>,
}

/// Returns the events that an event causes for triggers: it updates their last runs, and queues the starts of those
/// that it fires. `state` does not include the event yet.
pub(crate) fn follow(state: &State, event: &Event) -> Vec<Event> {
    if state.triggers.is_empty() {
        return Vec::new();
    }
    let mut events = Vec::from_iter(overlap::follow(state, event));
    mutant!("pending-trigger-lost", return events);

    let Some(end) = End::of(state, event) else { return events };
    let mut queued = end.starts(state);
    if let Some(late_loss) = End::of_late_loss(state, event) {
        queued.extend(late_loss.starts(state));
    }
    if !queued.is_empty() && state.allows(versions::V5) {
        if is_repeated_crash(state, event) {
            return events;
        }
        events.extend(cascade::admit(state, end.cascade, &mut queued));
    }

    // If the queue overflows, the oldest pending starts are recorded as missed.
    let overflow = (state.triggers.pending.len() + queued.len()).saturating_sub(PENDING_MAX);
    for (number, dropped) in state.triggers.pending().take(overflow) {
        let reason = format!("more than {PENDING_MAX} ends waited for their requests").into();
        let missed = MissedRuns { at: state.log_time(), count: 1, reason };
        let missed = TriggerEvent::Missed {
            name: dropped.trigger.clone(),
            missed,
            earlier: Vec::new(),
            cascade: None,
        };
        events.extend([TriggerEvent::Served(number), missed].map(Event::Trigger));
    }
    events.extend(queued.into_iter().map(|pending| Event::Trigger(TriggerEvent::Queued(Arc::new(pending)))));
    events
}

/// Whether a crash continues a crash loop: the same or another instance of the LRP has crashed for the same reason, and
/// has not recovered.
fn is_repeated_crash(state: &State, event: &Event) -> bool {
    let (ActualKey { guid, .. }, reason, at) = match event {
        Event::Lrp(LrpEvent::ActualChanged { key, after, .. }) => (key, &after.crash_reason, after.since),
        Event::Lrp(LrpEvent::CrashedAgain { key, reason, at }) => (key, reason, *at),
        _ => return false,
    };
    let has_recovered =
        |actual: &ActualRecord| actual.is_running() && at.since(actual.since) > FORGOTTEN_AFTER;
    let mut instances = state.lrps.groups_of(guid).filter_map(|(_, group)| group.instance.as_deref());
    instances.any(|actual| actual.crash_count > 0 && actual.crash_reason == *reason && !has_recovered(actual))
}

/// Whether an instance cannot run until this stopped node returns.
fn has_pinned_instance(state: &State, node: NodeId) -> bool {
    let pinned_node = |actual: &ActualRecord| volumes::pin(&state.volumes, actual.bindings.as_ref()?).ok()?;
    let has_unplaced = state.lrps.unplaced().any(|instance| pinned_node(instance.actual) == Some(node));
    // The record of a placed instance stays until the leader declares the node lost, which a new leader does later.
    let has_placed = state.lrps.bound_to(node).any(|instance| instance.actual.is_pinned());
    let keeps_instances = matches!(state.lrps.restart_of(node), Some(Restart::Away { .. }));
    has_unplaced || (has_placed && !keeps_instances && state.allows(versions::V7))
}

impl<'a> End<'a> {
    fn new(kind: &'static str, name: &dyn ToString, state: &'static str, reason: &'a str) -> Self {
        Self {
            kind,
            name: name.to_string(),
            state,
            reason: reason.into(),
            cause: None,
            request: None,
            machine: None,
            earlier: Vec::new(),
            cascade: None,
        }
    }

    /// Continues the path of the triggers that led to a request, so that they cannot loop.
    fn caused_by(self, request: Option<&LiveRequest>) -> Self {
        let Some(origin) = request.and_then(|live| live.policy.origin.as_ref()) else { return self };
        Self { earlier: origin.triggers.clone(), cascade: origin.cascade, ..self }
    }

    /// Adds the release, the restore or the drain that is under way, from [`versions::V7`] on.
    fn with_planned_work(self, state: &State, occasion: Option<String>) -> Self {
        let occasion = if state.allows(versions::V7) { occasion } else { None };
        Self { reason: occasions::mention(&self.reason, occasion).into(), ..self }
    }

    fn of_crash(state: &State, key: &ActualKey, reason: &'a str) -> Self {
        let actual = state.lrps.group(key).and_then(|group| group.instance.as_deref());
        let node = actual.and_then(ActualRecord::instance).map(|instance| instance.cell.node);
        let occasion =
            state.lrps.desired(key.guid.as_str()).and_then(|lrp| occasions::of_lrp(state, lrp, node));
        Self::new("lrp", &key.guid, "CRASHED", reason).with_planned_work(state, occasion)
    }

    /// Returns the end that an event stands for, such as that of a request, a crash or the loss of a node. `None` if
    /// triggers do not follow the event.
    fn of(state: &'a State, event: &'a Event) -> Option<Self> {
        let end = Self::new;
        Some(match event {
            Event::Workflow(WorkflowEvent::RequestEnded { request, state: ended, error, .. }) => {
                let live = state.requests.get(request)?;
                let is_child_frame_or_ad_hoc =
                    live.policy.frame.as_ref().is_some_and(|frame| frame.base.is_some() || frame.is_ad_hoc);
                if is_child_frame_or_ad_hoc {
                    return None;
                }
                let reason = error.as_deref().unwrap_or_default();
                let request_end = end("request", &live.created.request_type, ended.name(), reason);
                Self { request: Some(live), ..request_end }.caused_by(Some(live))
            }
            Event::Lrp(LrpEvent::Updated(update)) => {
                let request = state.lrps.rollout(update.guid.as_str()).and_then(|rollout| rollout.request);
                match &update.step {
                    UpdateStep::Complete => end("lrp", &update.guid, "UPDATED", ""),
                    UpdateStep::Failed { reason, .. } => end("lrp", &update.guid, "REVERTED", reason),
                    UpdateStep::Begun { .. } | UpdateStep::Waiting | UpdateStep::Promoted { .. } => {
                        return None;
                    }
                }
                .caused_by(request.and_then(|request| state.requests.get(&request)))
            }
            Event::Lrp(LrpEvent::ActualChanged { key, before, after, .. })
                if after.crash_count > 0 && after.crash_count != before.crash_count =>
            {
                Self::of_crash(state, key, &after.crash_reason)
            }
            Event::Lrp(LrpEvent::CrashedAgain { key, reason, .. }) => Self::of_crash(state, key, reason),
            Event::NodeLost { incarnation } if !state.record(incarnation.node)?.leaving => {
                let node = incarnation.node;
                if state.triggers.alerts_held_until(node, state.log_time()).is_some() {
                    return None;
                }
                let machine = state.allows(versions::V5).then(|| (node, state.name(node)));
                Self { machine, ..end("node", &node, "LOST", "") }
                    .with_planned_work(state, occasions::of_node(state, node))
            }
            Event::Trigger(TriggerEvent::Incident { name, reason: Some(reason) }) => {
                Self { cause: reason.cause.clone(), ..end("problem", name, "OPEN", &reason.description) }
            }
            Event::Trigger(TriggerEvent::Incident { name, reason: None }) => {
                let reason = state.triggers.incidents.get(name)?;
                let mut resolved = end("problem", name, "RESOLVED", &reason.summary);
                resolved.cause.clone_from(&reason.cause);
                if state.allows(versions::V7)
                    && let Some(why) = incidents::why_gone(state, name, reason)
                {
                    resolved.reason = why.into();
                }
                resolved
            }
            Event::Trigger(TriggerEvent::Missed { name, missed, earlier, cascade }) => Self {
                cascade: *cascade,
                earlier: earlier.iter().chain([name]).cloned().collect(),
                ..end("trigger", name, "MISSED", &missed.reason)
            },
            _ => return None,
        })
    }

    /// If `event` opens an incident about a node whose loss has not fired any trigger yet, returns that loss. This
    /// happens in two cases: the node has shut down and stays away while an instance is pinned to it, or a drain has
    /// held back its alerts and the node is still lost afterwards.
    fn of_late_loss(state: &State, event: &Event) -> Option<Self> {
        let Event::Trigger(TriggerEvent::Incident { name, reason: Some(_) }) = event else { return None };
        if state.triggers.incidents.contains_key(name) {
            return None;
        }
        let name = name.strip_prefix("node/")?;
        let node = state.named(name)?;
        let record = state.record(node)?;
        let was_held = record.lost_at.and_then(|at| state.triggers.alerts_held_until(node, at)).is_some();
        let counts_as_lost = if record.leaving { has_pinned_instance(state, node) } else { was_held };
        let lost = Self { machine: Some((node, name.into())), ..Self::new("node", &node, "LOST", "") };
        counts_as_lost.then(|| lost.with_planned_work(state, occasions::of_node(state, node)))
    }

    /// Returns a pending start for each trigger that this end fires. If another incident has caused this one, leaves
    /// out the triggers that also fire for that cause.
    fn starts(&self, state: &State) -> Vec<PendingStart> {
        let mut waiting = self.waiting_triggers(state);
        if let Some(cause) = &self.cause
            && !mutant!("consequence-not-folded")
        {
            let cause_followers = Self::new(self.kind, cause, self.state, "").waiting_triggers(state);
            waiting.retain(|name| !cause_followers.contains(name));
        }
        waiting
            .into_iter()
            .filter_map(|name| self.pending_for(state, name, state.triggers.get(name)?))
            .collect()
    }

    /// Returns the names of the unpaused triggers whose `after` matches this end.
    fn waiting_triggers<'s>(&self, state: &'s State) -> Vec<&'s Arc<str>> {
        let mut names = Vec::new();
        for subject in self.subjects(state) {
            let from_subject = state.triggers.by_subject.range((subject.clone(), Arc::default())..);
            names.extend(from_subject.take_while(|(key, _)| *key == subject).map(|(_, name)| name));
        }
        names
    }

    /// Returns the values of `after` that match this end, each once, such as `lrp/web` and `lrp/*`.
    fn subjects(&self, state: &State) -> Vec<Arc<str>> {
        let mut names = vec![self.name.clone(), "*".to_owned()];
        if let Some((node, name)) = &self.machine {
            names.push(cell_id(*node));
            if parse_cell_id(name).is_none() {
                names.push(name.to_string());
            }
        }

        // The triggers of a project have its suffix in their subjects.
        let owner = |kind: ObjectKind| state.auth.policy().projects.owner(&kind.named(&*self.name));
        let project = match self.kind {
            "lrp" => owner(ObjectKind::Lrp),
            "trigger" if state.triggers.get(&self.name).is_some_and(|trigger| trigger.is_of_cluster) => None,
            "trigger" => owner(ObjectKind::Trigger),
            "problem" => self
                .name
                .strip_prefix("lrp/")
                .and_then(|guid| state.auth.policy().projects.owner(&ObjectKind::Lrp.named(guid))),
            _ => self.request.and_then(|live| live.policy.project.as_deref()),
        };
        if let Some(suffix) = project.map(subject_suffix) {
            names.extend([format!("{}{suffix}", self.name), format!("*{suffix}")]);
        }

        // Projects that have this one among their sources may follow its requests too.
        if self.request.is_some()
            && let Some(source) = project
        {
            let readers =
                state.auth.policy().projects.iter().filter(|(_, other)| other.sources.contains(source));
            names.extend(
                readers.map(|(reader, _)| format!("{}@{source}{}", self.name, subject_suffix(reader))),
            );
        }
        names.iter().map(|name| format!("{}/{name}", self.kind).into()).collect()
    }

    /// The image of each service that the request has deployed with a `compose` step; `None` if there is none, or
    /// if they exceed the size of an arg.
    fn images(&self, state: &State) -> Option<JsonText> {
        let live = self.request?;
        let projects = &state.auth.policy().projects;
        let request_id = live.root().to_string();
        let mut images = BTreeMap::new();
        // A record can name any request, so only those of the request's own project count.
        let is_own =
            |name: &str| projects.owner(&ObjectKind::Domain.named(name)) == live.policy.project.as_deref();
        for (_, stack) in state.compose.iter().filter(|(name, _)| is_own(name)) {
            let mut succeeded =
                stack.entries().into_iter().filter(|release| release.result == ReleaseResult::Succeeded);
            let Some(release) = succeeded.rfind(|release| release.request.as_ref() == Some(&request_id))
            else {
                continue;
            };
            for (name, service) in &release.services {
                if let Some(Ok(image)) = Image::from_rootfs(&service.rootfs) {
                    images.insert(name, image.to_string());
                }
            }
        }
        let json = JsonText::from(&serde_json::json!(images));
        let fits_in_arg = json.as_str().len() <= ARG_EXPORTED_BYTES_MAX;
        (!images.is_empty() && fits_in_arg).then_some(json)
    }

    /// Builds the pending start of a trigger for this end. `None` if the trigger waits for other states, or has itself
    /// led to this end.
    fn pending_for(&self, state: &State, name: &Arc<str>, trigger: &Trigger) -> Option<PendingStart> {
        let TriggerSource::After { states, args, .. } = &trigger.when else { return None };
        let matches_state = states.is_empty() || states.iter().any(|state| **state == *self.state);
        if self.earlier.contains(name) || !matches_state {
            return None;
        }

        let id = self.request.map(|live| live.root().to_string()).unwrap_or_default();
        let fields = [
            ("kind", self.kind),
            ("name", &self.name),
            ("state", self.state),
            ("reason", &self.reason),
            ("id", &id),
        ];
        let fields = fields.into_iter().chain(self.machine.as_ref().map(|(_, name)| ("machine", &**name)));
        let event: JsonMap = fields
            .map(|(field, text)| (field.into(), JsonText::string(text)))
            .chain(self.images(state).map(|images| ("images".into(), images)))
            .collect();

        let request_args = self.request.iter().flat_map(|live| &live.created.args);
        let wanted_args = request_args
            .filter(|arg| args.contains(&arg.name) && arg.value.as_str().len() <= ARG_EXPORTED_BYTES_MAX);

        Some(PendingStart {
            trigger: name.clone(),
            event,
            args: wanted_args.map(|arg| (arg.name.clone(), arg.value.clone())).collect::<JsonMap>(),
            earlier: self.earlier.clone(),
            cascade: self.cascade,
        })
    }
}
