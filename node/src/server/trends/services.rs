//! Turns two samples of the LRPs into their CPU time, their restarts and their troubles.

use std::collections::BTreeMap;

use capstan_api::{
    InstanceSample, LrpSample,
    ports::{Minute, ServiceMinute, ServiceTrouble},
};
use tokio::time::Instant;

use super::TrendUpdate;

/// The metrics of one LRP.
#[derive(Debug, Clone, Default)]
pub(crate) struct ServiceMetrics {
    pub(crate) guid: String,
    /// Both are empty unless it is a service of a stack.
    pub(crate) stack: String,
    pub(crate) service: String,
    pub(crate) wanted: u32,
    pub(crate) ready: u32,
    pub(crate) waits_for_node: bool,
    /// This field and the next count from the start of this server.
    pub(crate) restarts: u64,
    pub(crate) cpu_ms: u64,
    /// `None` if no node has measured an instance.
    pub(crate) memory_bytes: Option<u64>,
}

#[derive(Default)]
pub(super) struct Services {
    /// By guid.
    known: BTreeMap<String, TrackedService>,
}

struct TrackedService {
    metrics: ServiceMetrics,
    instances: BTreeMap<u32, InstanceSample>,
    sampled_at: Instant,
    peak: Option<(Minute, ServiceMinute)>,
}

impl Services {
    /// Records a sample, and returns the metrics of all LRPs. Only the services of stacks get trends in `update`.
    pub(super) fn add(
        &mut self,
        lrps: Vec<LrpSample>,
        minute: Minute,
        update: &mut TrendUpdate,
    ) -> Vec<ServiceMetrics> {
        let mut earlier = std::mem::take(&mut self.known);
        for lrp in lrps {
            let guid = lrp.summary.process_guid.clone();
            let before = earlier.remove(&guid);
            let tracked = TrackedService::of(&lrp, before.as_ref(), minute);
            if lrp.service.is_some() {
                let has_restarted =
                    before.is_some_and(|before| tracked.metrics.restarts > before.metrics.restarts);
                if let Some((_, peak)) = tracked.peak {
                    update.services.push((guid.clone(), peak));
                }
                if let Some(trouble) = trouble(&lrp, has_restarted, minute) {
                    update.troubles.push((guid.clone(), trouble));
                }
            }
            self.known.insert(guid, tracked);
        }
        self.known.values().map(|tracked| tracked.metrics.clone()).collect()
    }
}

impl TrackedService {
    /// Builds the record of an LRP from a new sample. If there is a record from `before`, adds the CPU time and the
    /// crashes since then to its totals, and updates the peak usage of this `minute`.
    fn of(lrp: &LrpSample, before: Option<&Self>, minute: Minute) -> Self {
        let memory =
            lrp.instances.values().filter_map(|instance| instance.usage).map(|usage| usage.memory_bytes);
        let mut metrics = ServiceMetrics {
            guid: lrp.summary.process_guid.clone(),
            stack: if lrp.service.is_some() { lrp.summary.domain.clone() } else { String::new() },
            service: lrp.service.clone().unwrap_or_default(),
            wanted: lrp.summary.wanted,
            ready: lrp.summary.running,
            waits_for_node: lrp.waits_for_node,
            restarts: 0,
            cpu_ms: 0,
            memory_bytes: memory.reduce(u64::saturating_add),
        };
        let mut peak = None;
        if let Some(before) = before {
            let sample_pairs =
                || lrp.instances.iter().map(|(index, after)| (before.instances.get(index), after));
            let cpu_ms: u64 = sample_pairs().map(|(before, after)| cpu_ms_between(before, after)).sum();
            let restarts: u64 =
                sample_pairs().map(|(before, after)| u64::from(crashes_between(before, after))).sum();
            metrics.cpu_ms = before.metrics.cpu_ms + cpu_ms;
            metrics.restarts = before.metrics.restarts + restarts;

            let elapsed_ms = before.sampled_at.elapsed().as_millis().max(1);
            let peak_so_far = match before.peak {
                Some((peak_minute, peak)) if peak_minute == minute => peak,
                _ => ServiceMinute::default(),
            };
            peak = metrics.memory_bytes.map(|bytes| {
                let millicores = u32::try_from(u128::from(cpu_ms) * 1_000 / elapsed_ms).unwrap_or(u32::MAX);
                let mib = u32::try_from(bytes.div_ceil(1 << 20)).unwrap_or(u32::MAX);
                let cpu_millicores = peak_so_far.cpu_millicores.max(millicores);
                (minute, ServiceMinute { cpu_millicores, memory_mib: peak_so_far.memory_mib.max(mib) })
            });
        }
        Self { metrics, instances: lrp.instances.clone(), sampled_at: Instant::now(), peak }
    }
}

fn guid_of(sample: &InstanceSample) -> Option<u128> {
    sample.instance.map(|instance| instance.instance_guid)
}

/// Returns the CPU time that an instance has used between two samples. If the instance is new or has been replaced
/// since `before`, all its CPU time counts.
fn cpu_ms_between(before: Option<&InstanceSample>, after: &InstanceSample) -> u64 {
    let Some(usage) = after.usage else { return 0 };
    match before.filter(|before| guid_of(before) == guid_of(after)) {
        // Without a cgroup, the CPU time can fall when a process ends.
        Some(before) => before.usage.map_or(0, |earlier| usage.cpu_ms.saturating_sub(earlier.cpu_ms)),
        None => usage.cpu_ms,
    }
}

/// Returns the number of crashes of an index between two samples, from its crash counter.
fn crashes_between(before: Option<&InstanceSample>, after: &InstanceSample) -> u32 {
    match before {
        None => after.crash_count,
        Some(before) if after.crash_count > before.crash_count => after.crash_count - before.crash_count,
        // The count begins again with the first crash after a long healthy time.
        Some(before) if before.is_running && guid_of(before) != guid_of(after) => after.crash_count,
        Some(_) => 0,
    }
}

/// Returns the trouble of a service in this `minute`, or `None` if it is healthy. The reason is that of an outage, or
/// else the problem of the LRP, or else a crash if it `has_restarted` since the last sample.
fn trouble(lrp: &LrpSample, has_restarted: bool, minute: Minute) -> Option<ServiceTrouble> {
    let crashed =
        if has_restarted { lrp.instances.iter().find(|(_, sample)| sample.crash_count > 0) } else { None };
    let crash = crashed.map(|(index, sample)| format!("index {index} has crashed: {}", sample.crash_reason));
    let problem = Some(lrp.summary.problem.clone()).filter(|problem| !problem.is_empty());
    let outage = lrp.outage.clone().filter(|reason| !reason.is_empty());
    let reason = outage.or(problem).or(crash);
    let is_outage = lrp.outage.is_some();
    if !is_outage && reason.is_none() {
        return None;
    }
    Some(ServiceTrouble { first: minute, last: minute, is_outage, reason: reason.unwrap_or_default() })
}
