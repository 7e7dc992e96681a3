//! The state and the usage of each LRP at one moment, for metrics and trends.

use std::collections::BTreeMap;

use capstan_model::{
    machine::state::State,
    processes::{
        compose::service_of,
        lrp::{actual::InstanceKey, desired::DesiredRecord},
    },
    requests::triggers::occasions,
};
use capstan_types::cluster::{InstanceUse, LrpSummary};

use super::{summary, usage};
use crate::{context::Context, ops::problems};

/// The most LRPs with metrics and trends of their own. The services of stacks come first.
pub const SAMPLED_LRPS_MAX: usize = 1_000;
/// The most instances that one sample measures. An LRP that does not fit has no usage.
pub const SAMPLED_INSTANCES_MAX: usize = 5_000;

/// One LRP at one moment.
#[derive(Debug, Clone)]
pub struct LrpSample {
    pub summary: LrpSummary,
    /// Its name in its stack, which is its domain.
    pub service: Option<String>,
    /// Why it has no healthy instance, if it should have one; empty while its instances only start.
    pub outage: Option<String>,
    /// Whether it lacks an instance because a node is down.
    pub waits_for_node: bool,
    /// By index.
    pub instances: BTreeMap<u32, InstanceSample>,
}

#[derive(Debug, Clone)]
pub struct InstanceSample {
    /// `None` while it has no cell.
    pub instance: Option<InstanceKey>,
    pub is_running: bool,
    /// The crashes in a row.
    pub crash_count: u32,
    pub crash_reason: String,
    /// `None` if its node has not measured it.
    pub usage: Option<InstanceUse>,
}

/// Samples the LRPs and measures their instances. Waits for the nodes for about a second at most.
pub(crate) async fn take(api: &Context) -> Vec<LrpSample> {
    let view = api.parts.cluster.view();
    let state = view.state();
    let is_of_stack = |lrp: &DesiredRecord| state.compose.get(&lrp.definition.domain).is_some();
    let stack_services = state.lrps.desired_after(None).filter(|lrp| is_of_stack(lrp));
    let others = state.lrps.desired_after(None).filter(|lrp| !is_of_stack(lrp));
    let mut instances_left = SAMPLED_INSTANCES_MAX;
    let mut samples = Vec::new();
    for lrp in stack_services.chain(others).take(SAMPLED_LRPS_MAX) {
        let mut sample = without_instances(api, state, lrp);
        let count = lrp.instances() as usize;
        if count <= instances_left {
            instances_left -= count;
            sample.instances = instances(state, lrp);
        }
        samples.push(sample);
    }

    let placed = samples
        .iter()
        .flat_map(|sample| sample.instances.values())
        .filter_map(|instance_sample| instance_sample.instance);
    let measured = usage::measure(api, state, placed.collect()).await;
    for sample in samples.iter_mut().flat_map(|sample| sample.instances.values_mut()) {
        sample.usage = sample.instance.and_then(|instance| measured.get(&instance.instance_guid)).copied();
    }
    samples
}

/// Samples the summary and the outage of an LRP, and leaves `instances` empty.
fn without_instances(api: &Context, state: &State, lrp: &DesiredRecord) -> LrpSample {
    let wall = api.parts.clock.wall();
    let summary = summary::to_wire(state, lrp, &state.lrps.summary(lrp, state.log_time().max(wall)));
    // The sample has no use for the sites of the outage, so no other LRP needs to be visible.
    let outage = if summary.running == 0 { problems::outage(state, lrp, |_| false, wall) } else { None };
    let outage = outage.map(|outage| {
        let during = if outage.reason.is_empty() { None } else { outage.during };
        occasions::mention(&outage.reason, during)
    });
    let waits_for_node = summary.running < summary.wanted
        && problems::blocking_node(state, lrp).is_some_and(|node| problems::is_away(state, node));
    LrpSample { waits_for_node, summary, service: service_of(lrp), outage, instances: BTreeMap::new() }
}

fn instances(state: &State, lrp: &DesiredRecord) -> BTreeMap<u32, InstanceSample> {
    let records = state.lrps.desired_groups(lrp).filter_map(|(key, group)| {
        let (_, actual) = group.resolved(None)?;
        let sample = InstanceSample {
            instance: actual.instance(),
            is_running: actual.is_running(),
            crash_count: actual.crash_count,
            crash_reason: actual.crash_reason.to_string(),
            usage: None,
        };
        Some((key.index, sample))
    });
    records.collect()
}
