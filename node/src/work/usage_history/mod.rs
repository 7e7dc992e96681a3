//! Samples the CPU and memory usage of this machine and its instances, and keeps the last hour in memory.
//!
//! The sampler is not an actor: it proposes nothing, and the simulator does not run it.

mod machine;
mod ring;

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_api::ports::MeasuredInstance;
use capstan_guardian::{
    client::InstanceClient,
    protocol::instance::{InstanceId, Usage},
};
use capstan_raft_store::ports::Clock;
use capstan_types::cluster::UsageHistory;
use tokio::time::{sleep, timeout};

use self::{
    machine::MachineCounters,
    ring::{Counters, INTERVAL_SECS, Ring},
};
use crate::os::clock::SystemClock;

/// The time between two polls for rings that are due. A new instance has its first sample after two polls.
const POLL_EVERY: Duration = Duration::from_secs(2);
/// The instances in one request to the guardian, which does nothing else while it measures them.
const BATCH: usize = 128;
/// The most instances in one measurement.
const INSTANCES_MAX: usize = 4_096;
/// The time limit of the guardian's reply.
const MEASURE_MAX: Duration = Duration::from_secs(1);

/// Samples the CPU and memory usage of this machine and its instances. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct UsageSampler(Arc<Mutex<Rings>>);

#[derive(Debug, Default)]
struct Rings {
    machine: Ring,
    /// The last measurement of the machine, for its size.
    size: Option<MachineCounters>,
    /// By the guid of the instance.
    instances: BTreeMap<u128, Ring>,
}

impl UsageSampler {
    /// Samples as long as the node runs. `assigned` returns the guids of the instances of this machine.
    pub(crate) async fn run(self, guardian: InstanceClient, assigned: impl Fn() -> BTreeSet<u128>) {
        loop {
            let is_due = self.rings().machine.is_due(SystemClock.monotonic());
            if is_due && let Some(counters) = machine::read() {
                let mut rings = self.rings();
                rings.machine.record(SystemClock.monotonic(), counters.used);
                rings.size = Some(counters);
            }

            let due_instances = self.rings().keep_only(&assigned(), SystemClock.monotonic());
            for batch in due_instances.chunks(BATCH) {
                let measured = measure(guardian.clone(), batch.to_vec()).await;
                self.rings().record(measured, SystemClock.monotonic());
            }
            sleep(POLL_EVERY).await;
        }
    }

    /// The history of the instance with this guid, or of the machine. An unknown instance has no samples.
    pub(crate) fn history(&self, instance: Option<u128>) -> UsageHistory {
        self.rings().history(instance, SystemClock.monotonic())
    }

    fn rings(&self) -> MutexGuard<'_, Rings> {
        self.0.lock().expect("no holder of this lock panics")
    }
}

/// Measures instances of this machine, by their guids.
pub(crate) async fn measure(guardian: InstanceClient, instances: Vec<u128>) -> Vec<MeasuredInstance> {
    let asked = guardian.measure(instances.into_iter().take(INSTANCES_MAX).map(InstanceId).collect());
    // No instance runs without a guardian.
    let Ok(Ok(usages)) = timeout(MEASURE_MAX, asked).await else { return Vec::new() };
    let measured = |(InstanceId(instance_guid), Usage { memory_bytes, cpu_ms })| MeasuredInstance {
        instance_guid,
        memory_bytes,
        cpu_ms,
    };
    usages.into_iter().map(measured).collect()
}

impl Rings {
    /// Drops the usage history of instances that are not `assigned`. Returns the assigned instances that are due for
    /// a measurement.
    fn keep_only(&mut self, assigned: &BTreeSet<u128>, now: Duration) -> Vec<u128> {
        self.instances.retain(|guid, _| assigned.contains(guid));
        let is_due = |guid: &u128| self.instances.get(guid).is_none_or(|ring| ring.is_due(now));
        assigned.iter().copied().filter(is_due).collect()
    }

    fn record(&mut self, measured: Vec<MeasuredInstance>, now: Duration) {
        for MeasuredInstance { instance_guid, memory_bytes, cpu_ms } in measured {
            self.instances.entry(instance_guid).or_default().record(now, Counters { cpu_ms, memory_bytes });
        }
    }

    /// Returns the samples of the instance with this guid, or of the machine. Only the machine has limits.
    fn history(&self, instance: Option<u128>, now: Duration) -> UsageHistory {
        let ring = match instance {
            Some(guid) => self.instances.get(&guid),
            None => Some(&self.machine),
        };
        let size = if instance.is_none() { self.size } else { None };
        UsageHistory {
            interval_seconds: INTERVAL_SECS,
            samples: ring.map(|ring| ring.samples(now)).unwrap_or_default(),
            cpu_limit_millicores: size.map(|size| size.cpus * 1_000),
            memory_limit_bytes: size.map(|size| size.memory_bytes),
            unavailable: None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_new_instances_are_measured_early_and_ended_ones_are_dropped() {
        let mut rings = Rings::default();
        let mut poll = |seconds: u64, assigned: &[u128]| {
            let now = Duration::from_secs(seconds);
            let due = rings.keep_only(&assigned.iter().copied().collect(), now);
            let measure = |guid: &u128| MeasuredInstance { instance_guid: *guid, memory_bytes: 1, cpu_ms: 0 };
            rings.record(due.iter().map(measure).collect(), now);
            (due, rings.history(Some(1), now).samples.len())
        };
        assert_eq!(poll(0, &[1]), (vec![1], 0));
        assert_eq!(poll(2, &[1, 2]), (vec![1, 2], 1));
        assert_eq!(poll(4, &[1, 2]), (vec![2], 1));
        assert_eq!(poll(6, &[1, 2]), (vec![], 1));
        assert_eq!(poll(20, &[1, 2]), (vec![1, 2], 2));
        assert_eq!(poll(22, &[2]), (vec![], 0));
    }
}
