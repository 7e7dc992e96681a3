//! A ring buffer with one slot for each interval of the last hour.

use std::{collections::VecDeque, time::Duration};

use capstan_types::cluster::UsageSample;

pub(super) const INTERVAL_SECS: u32 = 20;
/// One hour. A slot has 12 bytes, so a ring takes at most 3 KiB.
const SAMPLES_MAX: usize = 180;

/// The counters of a machine or an instance at one moment.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Counters {
    /// The CPU time since it started.
    pub(super) cpu_ms: u64,
    pub(super) memory_bytes: u64,
}

#[derive(Debug, Clone, Copy)]
struct PackedSample {
    cpu_millicores: u32,
    memory_kib: u32,
}

/// A ring buffer of usage samples. All times are monotonic, and count from the same moment.
#[derive(Debug, Default)]
pub(super) struct Ring {
    /// Oldest first. The last slot is that of `previous`.
    slots: VecDeque<Option<PackedSample>>,
    /// The time of the last measurement, and the CPU time until then.
    previous: Option<(Duration, u64)>,
}

fn slot_of(time: Duration) -> u64 {
    time.as_secs() / u64::from(INTERVAL_SECS)
}

/// The number of slots that began between two times, up to a whole ring.
fn slots_between(from: Duration, to: Duration) -> usize {
    slot_of(to).saturating_sub(slot_of(from)).min(SAMPLES_MAX as u64 + 1) as usize
}

impl Ring {
    /// Whether the current slot lacks its sample. A rate needs two measurements, so a new ring is due twice.
    pub(super) fn is_due(&self, now: Duration) -> bool {
        self.slots.is_empty() || self.previous.is_none_or(|(at, _)| slots_between(at, now) > 0)
    }

    /// Adds a sample with the CPU rate since the previous measurement, after an empty slot for each missed
    /// interval. The first measurement adds none.
    pub(super) fn record(&mut self, now: Duration, counters: Counters) {
        let Some((previous_at, previous_cpu_ms)) = self.previous.replace((now, counters.cpu_ms)) else {
            return;
        };
        let elapsed_ms = now.saturating_sub(previous_at).as_millis().max(1);
        // Without a cgroup, the CPU time can fall when a process ends.
        let millicores = u128::from(counters.cpu_ms.saturating_sub(previous_cpu_ms)) * 1_000 / elapsed_ms;
        let sample = PackedSample {
            cpu_millicores: u32::try_from(millicores).unwrap_or(u32::MAX),
            memory_kib: u32::try_from(counters.memory_bytes.div_ceil(1_024)).unwrap_or(u32::MAX),
        };
        if !self.slots.is_empty() {
            for _ in 1..slots_between(previous_at, now) {
                self.push(None);
            }
        }
        self.push(Some(sample));
    }

    fn push(&mut self, slot: Option<PackedSample>) {
        if self.slots.len() == SAMPLES_MAX {
            self.slots.pop_front();
        }
        self.slots.push_back(slot);
    }

    /// Returns the samples, oldest first, with `None` for each missed interval. The current slot counts only once
    /// it has its sample.
    pub(super) fn samples(&self, now: Duration) -> Vec<Option<UsageSample>> {
        if self.slots.is_empty() {
            return Vec::new();
        }
        let Some((measured_at, _)) = self.previous else { return Vec::new() };
        let unpack = |sample: PackedSample| UsageSample {
            cpu_millicores: sample.cpu_millicores.into(),
            memory_bytes: u64::from(sample.memory_kib) * 1_024,
        };
        let missed = (1..slots_between(measured_at, now)).map(|_| None);
        let mut samples: Vec<_> = self.slots.iter().map(|slot| slot.map(unpack)).chain(missed).collect();
        samples.split_off(samples.len().saturating_sub(SAMPLES_MAX))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Duration {
        Duration::from_secs(seconds)
    }

    /// A ring after measurements at these seconds, with these CPU times.
    fn ring(measurements: &[(u64, u64)]) -> Ring {
        let mut ring = Ring::default();
        for &(seconds, cpu_ms) in measurements {
            assert!(ring.is_due(at(seconds)), "at {seconds} s");
            ring.record(at(seconds), Counters { cpu_ms, memory_bytes: seconds << 20 });
        }
        ring
    }

    fn cpu(ring: &Ring, seconds: u64) -> Vec<Option<u64>> {
        ring.samples(at(seconds)).into_iter().map(|sample| Some(sample?.cpu_millicores)).collect()
    }

    #[test]
    fn the_second_measurement_gives_the_first_sample() {
        assert!(ring(&[(4, 900)]).samples(at(100)).is_empty());
        let ring = ring(&[(4, 900), (6, 1_900)]);
        assert_eq!(ring.samples(at(6)), [Some(UsageSample { cpu_millicores: 500, memory_bytes: 6 << 20 })]);
        assert_eq!([18, 20].map(|seconds| ring.is_due(at(seconds))), [false, true]);
    }

    #[test]
    fn missed_intervals_are_gaps() {
        let ring = ring(&[(0, 0), (2, 4_000), (20, 4_000), (80, 10_000), (100, 9_000)]);
        let recorded = [Some(2_000), Some(0), None, None, Some(100), Some(0)];
        assert_eq!(cpu(&ring, 139), recorded);
        assert_eq!(cpu(&ring, 140), [&recorded[..], &[None]].concat());
        assert_eq!(cpu(&ring, 1_000_000), [None; SAMPLES_MAX]);
    }

    #[test]
    fn a_ring_keeps_one_hour() {
        let mut ring = ring(&(0..=400).map(|slot| (slot * 20, 0)).collect::<Vec<_>>());
        let minutes = |sample: &Option<UsageSample>| (sample.unwrap().memory_bytes >> 20) / 60;
        let samples = ring.samples(at(8_000));
        assert_eq!((samples.len(), minutes(&samples[0]), minutes(&samples[179])), (180, 73, 133));

        ring.record(at(1_000_000), Counters { cpu_ms: 0, memory_bytes: u64::MAX });
        assert_eq!((ring.slots.len(), ring.slots.iter().flatten().count()), (SAMPLES_MAX, 1));
    }
}
