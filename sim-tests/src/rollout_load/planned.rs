//! Compares plans with the updates that follow them, in a cluster where nothing else happens.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_client::cluster::{LrpApplied, LrpPlan};
use capstan_model::{
    machine::{state::State, versions::UPDATES},
    placement::auction::work::work_that_fits,
    processes::lrp::{
        actual::{ActualRecord, InstanceKey, InstancePhase},
        guid::ProcessGuid,
        rollout::{ReplacementOrder, RolloutStage},
    },
    sometimes,
};
use http::{Method, StatusCode};
use serde_json::Value;
use tokio::time::Instant;

use super::{RolloutClient, manifests, path, waits};
use crate::calls::{Answer, Call};

/// An update may take this much longer than its plan says: the plan leaves out the starts of instances, and
/// the pauses before the next step of the cluster.
const LONGER_MAX: Duration = Duration::from_secs(30);
/// The pause between two polls of the state.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// The state in which an update stops changing instances.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum End {
    Complete,
    /// The canaries are healthy, and a person has to promote it.
    Waits,
    /// An index finds no cell, and no instance ends that could free one.
    Unplaced,
}

impl RolloutClient {
    /// Plans and applies one manifest after the other, and checks that each update does what its plan says, until the
    /// workload is closed.
    pub(super) async fn follow_plans(&mut self) {
        while !self.shared.is_closed.get() {
            self.think().await;
            let state = self.state();
            let nodes = self.shared.net.nodes().len();
            let is_cluster_ready = state.allows(UPDATES) && state.lrps.cells().count() >= nodes;
            if !is_cluster_ready {
                continue;
            }

            let guid = self.random_guid();
            let mark = self.next_mark();
            let manifest = manifests::draw_calm(&mut self.rng, &guid, &mark, &self.load);
            let Some(plan) = self.plan(&guid, &manifest).await else { continue };
            let Ok(id) = guid.parse::<ProcessGuid>() else { continue };
            let instances_before = instances(&self.state(), &id);
            let began = Instant::now();
            let Some(applied) = self.apply(&guid, manifest).await else { continue };
            let end = self.follow(&id, Duration::from_secs(plan.lasts_secs)).await;

            let mut difference = match end {
                None => Some("it has not ended".to_owned()),
                Some(end) => first_difference(&plan, &applied, end, &instances_before, &self.state(), &id),
            };
            let lasted = began.elapsed();
            // The plan has whole seconds.
            let duration_min = Duration::from_secs(plan.lasts_secs.saturating_sub(1));
            let is_short = end == Some(End::Complete) && lasted < duration_min;
            if difference.is_none() && is_short {
                difference = Some(format!("it took only {lasted:?}"));
            }
            if let Some(difference) = difference {
                let found = format!("{guid}: {difference}, and the plan was {plan:?}");
                return self.shared.calls.oracle().violated("a plan says what its update does", found);
            }
            self.finish(&guid, &id, end).await;
        }
    }

    fn state(&self) -> State {
        self.shared.calls.oracle().committed_state()
    }

    async fn plan(&mut self, guid: &str, manifest: &Value) -> Option<LrpPlan> {
        let call = Call::new(Method::PUT, path(guid, "") + "?plan=true").with_body(manifest.to_string());
        let answer = self.shared.calls.read(&mut self.rng, &call).await;
        let Answer::Response(response) = answer else { return None };
        let plan = serde_json::from_slice(response.body()).ok();
        if response.status() != StatusCode::OK || plan.is_none() {
            self.shared.calls.misunderstood("a plan", &response);
            return None;
        }
        plan
    }

    /// Waits for the end of an update that is planned to take `lasts`. Returns `None` if it has not ended
    /// `LONGER_MAX` after that.
    async fn follow(&self, guid: &ProcessGuid, lasts: Duration) -> Option<End> {
        let start = Instant::now();
        while start.elapsed() < lasts + LONGER_MAX {
            if let Some(end) = end(&self.state(), guid) {
                return Some(end);
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        }
        None
    }

    /// Prepares an LRP for the next manifest: promotes its update if that waits. If the update is still not complete,
    /// removes the LRP and waits until its instances are gone.
    async fn finish(&mut self, guid: &str, id: &ProcessGuid, end: Option<End>) {
        sometimes!("an update does what its plan says", end == Some(End::Complete));
        sometimes!("a plan foresees a wait for a promotion", end == Some(End::Waits));
        let mut end = end;
        if end == Some(End::Waits) {
            self.change(guid, "promote", &Value::Null).await;
            end = self.follow(id, LONGER_MAX).await;
        }
        if end == Some(End::Complete) {
            return;
        }
        sometimes!("a plan foresees an instance without a cell", end == Some(End::Unplaced));
        self.write(Call::new(Method::DELETE, format!("/v1/desired_lrps/{guid}"))).await;
        while self.state().lrps.groups_of(id).next().is_some() {
            tokio::time::sleep(POLL_INTERVAL).await;
        }
    }
}

/// The end of an update; `None` as long as it changes instances.
fn end(state: &State, guid: &ProcessGuid) -> Option<End> {
    let desired = state.lrps.desired(guid.as_str())?;
    if unplaced(state, guid).next().is_some() {
        let mut records = state.lrps.groups_of(guid).flat_map(|(_, group)| group.records());
        let frees_room = records.any(|(_, actual)| actual.stopping().is_some());
        let is_final = !frees_room && work_that_fits(state, 1).is_empty();
        return is_final.then_some(End::Unplaced);
    }

    let is_waiting = waits(state, desired);
    let is_complete = state.lrps.rollout(guid.as_str())?.stage == RolloutStage::Complete;
    let has_all = instances(state, guid).len() == desired.instances() as usize;
    let has_no_old_copies = state.lrps.groups_of(guid).all(|(_, group)| group.records().count() == 1);
    if !has_all || !has_no_old_copies {
        return None;
    }
    if is_complete { Some(End::Complete) } else { is_waiting.then_some(End::Waits) }
}

/// The indexes that find no cell.
fn unplaced(state: &State, guid: &ProcessGuid) -> impl Iterator<Item = u32> {
    let has_no_cell = |actual: &ActualRecord| match &actual.phase {
        InstancePhase::Unclaimed { placement_error } => !placement_error.is_empty(),
        _ => false,
    };
    let groups = state.lrps.groups_of(guid);
    let unplaced =
        groups.filter(move |(_, group)| group.instance.as_ref().is_some_and(|actual| has_no_cell(actual)));
    unplaced.map(|(key, _)| key.index)
}

/// Returns the running instance of each index of an LRP. It ignores the other records of an index, and omits indexes
/// whose instance does not run.
fn instances(state: &State, guid: &ProcessGuid) -> BTreeMap<u32, InstanceKey> {
    let healthy = state.lrps.groups_of(guid).filter_map(|(key, group)| {
        let actual = group.instance.as_ref().filter(|actual| actual.is_running())?;
        Some((key.index, actual.instance()?))
    });
    healthy.collect()
}

/// Describes the first difference between a plan and its update: in the version, the kind of end, the unplaced index,
/// the replaced indexes or the cells. `before` has the healthy instances from before the update.
fn first_difference(
    plan: &LrpPlan,
    applied: &LrpApplied,
    end: End,
    before: &BTreeMap<u32, InstanceKey>,
    state: &State,
    guid: &ProcessGuid,
) -> Option<String> {
    if applied.version != plan.version {
        return Some(format!("version {} followed", applied.version));
    }

    // With several at once, the places depend on the order in which instances become healthy.
    let rules = state.lrps.rollout(guid.as_str())?.rules;
    let is_placement_predictable = rules.at_once == 1;
    let expected = match plan.unplaced {
        Some(_) => End::Unplaced,
        None if plan.waits_for_promotion => End::Waits,
        None => End::Complete,
    };
    if end != expected {
        let is_about_room = [end, expected].contains(&End::Unplaced);
        if is_about_room && !is_placement_predictable {
            return None;
        }
        return Some(format!("it came to {end:?}"));
    }
    if let Some(index) = plan.unplaced {
        if is_placement_predictable && !unplaced(state, guid).any(|other| other == index) {
            return Some(format!("not index {index} finds no cell"));
        }
        return None;
    }

    let after = instances(state, guid);
    let new_instances = || after.iter().filter(|(index, instance)| before.get(*index) != Some(*instance));
    let replaced: BTreeSet<u32> = new_instances().map(|(index, _)| *index).collect();
    if replaced != plan.replaced.iter().copied().collect::<BTreeSet<_>>() {
        return Some(format!("it replaced {replaced:?}"));
    }

    let cell_name = |instance: &InstanceKey| format!("cell-{}", instance.cell.node);
    let cells: BTreeSet<String> = new_instances().map(|(_, instance)| cell_name(instance)).collect();
    let planned: BTreeSet<String> = plan.cells.iter().cloned().collect();
    // The plan expects a removed index to have ended before the next placement. It may still take room on the planned
    // cell if another index stops its old instance at the same time, or if its stop is delayed for a whole step.
    let mut removed = before.iter().filter(|(index, _)| !after.contains_key(index));
    let may_stop_late =
        rules.order == ReplacementOrder::StopFirst || rules.stop_after_ms >= rules.healthy_for_ms;
    let may_differ = may_stop_late && removed.any(|(_, instance)| planned.contains(&cell_name(instance)));
    let is_expected = cells == planned || may_differ;
    if is_placement_predictable && !before.is_empty() && !is_expected {
        return Some(format!("it used {cells:?}"));
    }
    None
}
