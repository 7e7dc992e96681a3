//! The CPU time and memory of the whole machine, from `/proc` (proc_stat(5), proc_meminfo(5)).

use std::fs;

use super::ring::Counters;

/// `USER_HZ` is 100 on all architectures that Capstan supports.
const TICK_MS: u64 = 10;

/// A sample of the CPU and memory usage of the whole machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct MachineCounters {
    pub(super) used: Counters,
    pub(super) cpus: u64,
    pub(super) memory_bytes: u64,
}

/// `None` if `/proc` cannot be read.
pub(super) fn read() -> Option<MachineCounters> {
    parse(&fs::read_to_string("/proc/stat").ok()?, &fs::read_to_string("/proc/meminfo").ok()?)
}

/// Parses the contents of `/proc/stat` and `/proc/meminfo`. Returns `None` if a value is missing.
fn parse(stat: &str, meminfo: &str) -> Option<MachineCounters> {
    // The first of these lines has the sums, and one line for each CPU follows.
    let mut cpu_lines = stat.lines().filter(|line| line.starts_with("cpu"));
    let ticks: Vec<u64> =
        cpu_lines.next()?.split_whitespace().filter_map(|field| field.parse().ok()).collect();
    let [user, nice, system, _idle, _iowait, irq, softirq, ..] = ticks[..] else { return None };
    let meminfo_bytes = |name: &str| {
        let kib = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
        kib.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1_024)
    };
    let total = meminfo_bytes("MemTotal:")?;
    let used = Counters {
        cpu_ms: (user + nice + system + irq + softirq) * TICK_MS,
        memory_bytes: total.saturating_sub(meminfo_bytes("MemAvailable:")?),
    };
    Some(MachineCounters { used, cpus: cpu_lines.count() as u64, memory_bytes: total })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_time_and_reclaimable_memory_do_not_count() {
        let stat = "cpu  1 20 300 7777 7777 4000 50000 7777 0 0\ncpu0 1 1 1 1\ncpu1 1 1 1 1\nintr 5\n";
        let meminfo = "MemTotal:    4096 kB\nMemFree:  12 kB\nMemAvailable:   1024 kB\n";
        let used = Counters { cpu_ms: 543_210, memory_bytes: 3 << 20 };
        assert_eq!(parse(stat, meminfo), Some(MachineCounters { used, cpus: 2, memory_bytes: 4 << 20 }));
        assert_eq!([parse("cpu 1 2", meminfo), parse(stat, "MemTotal: 1 kB")], [None, None]);
    }
}
