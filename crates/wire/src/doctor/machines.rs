//! Clocks, disks and software.

use std::{cmp::Reverse, time::Duration};

use super::{Finding, NextStep, Problem, seen::Observations, work::example_reason};
use crate::{
    cluster::{DiskSpace, MachineFacts, NextVersion, StateBudget},
    input::search::quoted,
    words,
};

/// NTP keeps clocks within a tenth of this.
const SKEW_MS_MAX: u64 = 1_000;
/// A disk that will be full later than this is not a problem yet.
const FULL_IN_HOURS: u64 = 72;
/// The free space at which a disk needs attention, as a multiple of the reserve.
const RESERVES_MIN: u64 = 2;
/// The share of its budget from which the state needs attention.
const STATE_PERCENT_MAX: u64 = 80;
/// A usual disk syncs within a few milliseconds.
const FSYNC_MS_MAX: u64 = 200;

/// Reports wrong clocks, disks that fill or are slow, and problems with the cluster's state and version.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let data_disks = seen
        .diagnoses()
        .filter_map(|(node, facts)| filling_disk(seen, &seen.best.name_of(node), facts.disk.as_ref()?));
    let machine_disks = machines(seen)
        .flat_map(|(name, facts)| facts.disks.iter().filter_map(|disk| filling_disk(seen, name, disk)));
    let filling_disks = data_disks.chain(machine_disks);
    // A machine for development is busy with other work too, so the speed of its disk says little. A disk
    // that hangs has its own finding.
    let slow_disks =
        seen.diagnoses().filter(|(node, _)| !seen.is_dev_cluster() && seen.disk_hang(*node).is_none());
    let slow_disks = slow_disks.filter_map(|(node, facts)| slow_disk(seen, node, facts.fsync_ms?));
    let cluster_wide = [
        time_ahead(seen),
        state_nearly_full(seen),
        diverged_state(seen),
        commands_failed_by_bug(seen),
        pending_version(seen),
    ];
    skewed_clocks(seen)
        .chain(filling_disks)
        .chain(slow_disks)
        .chain(cluster_wide.into_iter().flatten())
        .collect()
}

/// Reports machines that have lost their announced address, and cells that cannot enforce memory limits. Neither
/// problem has a code of its own.
pub(super) fn find_others(seen: &Observations<'_>) -> Vec<Finding> {
    let lost_addresses = machines(seen).filter_map(|(name, facts)| {
        let problem = format!("node {name} no longer has the address {}", facts.lost_address.as_ref()?);
        let next = NextStep::run("systemctl restart capstan").after(format!(
            "give it that address again, or correct any setting that names it and run on {name}"
        ));
        Some(
            Finding::new(
                Problem::WorkerAlarm,
                problem,
                "other machines still call its instances there",
                next,
            )
            .on_node(name),
        )
    });
    let unenforced = match &seen.best.diagnosis {
        Some(facts) if !seen.is_dev_cluster() => facts.unenforced_memory.as_ref(),
        _ => None,
    };
    let unenforced = unenforced.map(|cells| {
        let others = if cells.count > 1 { format!(" and {} more", cells.count - 1) } else { String::new() };
        let problem = format!("node {}{others} cannot enforce the memory limits of instances", cells.example);
        let next = "enable the memory controller of cgroup v2 there, and run the node with the systemd \
                    units of the package";
        Finding::new(Problem::Alarm, problem, example_reason(cells), next)
    });
    lost_addresses.chain(unenforced).collect()
}

fn machines<'a>(seen: &Observations<'a>) -> impl Iterator<Item = (&'a String, &'a MachineFacts)> {
    seen.diagnoses().flat_map(|(_, facts)| &facts.machines)
}

impl MachineFacts {
    /// Whether these facts about a machine may lead to a finding.
    pub fn show_problem(&self) -> bool {
        self.lost_address.is_some()
            || !self.unresolved_names.is_empty()
            || !self.scarce_inodes.is_empty()
            || self.disks.iter().any(DiskSpace::is_nearly_full)
    }
}

impl DiskSpace {
    /// Whether it needs attention, although the reserve may still be free.
    pub fn is_nearly_full(&self) -> bool {
        self.free_bytes / RESERVES_MIN < self.reserve_bytes
    }
}

/// Reports that the cluster's time is ahead of the clocks of all servers. One slow clock has its own finding.
fn time_ahead(seen: &Observations<'_>) -> Option<Finding> {
    // `None` sorts first, so there is no finding if any server sees no difference.
    let least_seconds = seen.diagnoses().map(|(_, facts)| facts.time_ahead_seconds).min()?;
    let ahead = Duration::from_secs(least_seconds?);
    Some(
        Finding::new(
            Problem::WrongClock,
            format!(
                "the time of the cluster is {} ahead of the clocks of its servers",
                words::duration(ahead)
            ),
            "their clocks were ahead once, and its time never goes back; schedules run at the wrong times",
            "it loses 14 minutes a day by itself; to correct more, restore a backup from before the jump",
        )
        .with_facts(["the time of the cluster is ahead"]),
    )
}

/// Reports a cluster state that takes at least [`STATE_PERCENT_MAX`] of its memory budget, with its three largest
/// parts.
fn state_nearly_full(seen: &Observations<'_>) -> Option<Finding> {
    let StateBudget { used_bytes, budget_bytes, node, parts, remedy } =
        seen.best.diagnosis.as_ref()?.state_budget.as_ref()?;
    let problem = match used_bytes.saturating_mul(100).checked_div(*budget_bytes)? {
        100.. => "the cluster state has reached its budget, so writes that add to it are refused".to_owned(),
        percent @ STATE_PERCENT_MAX.. => format!("the cluster state takes {percent} % of its budget"),
        _ => return None,
    };

    let mut parts: Vec<_> = parts.iter().collect();
    parts.sort_by_key(|(_, bytes)| Reverse(**bytes));
    let largest: Vec<_> =
        parts.iter().take(3).map(|(part, bytes)| format!("{part} {}", words::size(**bytes))).collect();
    let evidence =
        format!("{} of {}: {}", words::size(*used_bytes), words::size(*budget_bytes), largest.join(", "));
    let remedy = remedy.as_ref().map(|remedy| format!("{remedy}, or ")).unwrap_or_default();
    let next = format!("{remedy}give {} more memory and restart it", seen.node_names(&[*node]));

    let is_full = used_bytes >= budget_bytes;
    let mut facts = vec!["the state is nearly full"];
    if is_full {
        facts.push("the state is full");
    }
    Some(Finding::new(Problem::StateNearlyFull, problem, evidence, next).with_facts(facts))
}

fn skewed_clocks(seen: &Observations<'_>) -> impl Iterator<Item = Finding> {
    seen.best.nodes.iter().filter(|node| !node.lost).filter_map(move |node| {
        let name = seen.best.name_of(node.id);
        let skew_ms = node.clock_skew_ms?;
        (skew_ms.unsigned_abs() > SKEW_MS_MAX).then(|| {
            let off = words::duration(Duration::from_millis(skew_ms.unsigned_abs()));
            let direction = if skew_ms > 0 { "fast" } else { "slow" };
            Finding::new(
                Problem::WrongClock,
                format!("the clock of node {name} is {off} {direction}"),
                "compared with the median of all voters; beyond 2 s, the node is not ready",
                format!("on node {name}: timedatectl set-ntp true"),
            )
            .on_node(&name)
            .with_facts([format!("the clock of node {name} is wrong")])
        })
    })
}

/// Reports a disk that is full, nearly full, or will be full within [`FULL_IN_HOURS`].
fn filling_disk(seen: &Observations<'_>, node: &str, disk: &DiskSpace) -> Option<Finding> {
    let DiskSpace { path, free_bytes, total_bytes, reserve_bytes, full_in_hours } = disk;
    let node_name = format!("node {node}");
    // A worse state includes the milder ones, so that an alert fires again only when the problem gets worse.
    let (states, problem): (&[&str], _) = if free_bytes < reserve_bytes {
        (
            &["fills", "is nearly full", "is full"],
            format!("the disk of {node_name} is full: its work may fail, and the node may stop"),
        )
    } else if disk.is_nearly_full() {
        (&["fills", "is nearly full"], format!("the disk of {node_name} is nearly full"))
    } else {
        let hours = (*full_in_hours)?;
        if hours >= FULL_IN_HOURS || seen.is_dev_cluster() {
            return None;
        }
        let time_left = Duration::from_secs(hours * 3_600);
        (&["fills"], format!("the disk of {node_name} will be full in {}", words::duration(time_left)))
    };
    let facts: Vec<String> = states.iter().map(|state| format!("{path} on {node_name} {state}")).collect();

    let inodes =
        machines(seen).filter(|(name, _)| *name == node).find_map(|(_, facts)| facts.scarce_inodes.get(path));
    let [free, total, reserve] = [*free_bytes, *total_bytes, *reserve_bytes].map(words::size);
    let (shortage, inodes_flag) = match inodes {
        Some(inodes) => (format!("there are too many files, and {inodes} inodes are free"), " --inodes"),
        None => (format!("{free} of {total} are free, and {reserve} must stay free"), ""),
    };
    let evidence = format!("at {path}, {shortage}; see capstan node show {node}");
    let next = format!(
        "on {node_name}, find what fills the disk: \
         du -xh{inodes_flag} --max-depth=3 \"$(df --output=target {} | tail -1)\" | sort -h | tail",
        quoted(path)
    );
    Some(Finding::new(Problem::DiskFills, problem, evidence, next).on_node(node).with_facts(facts))
}

fn slow_disk(seen: &Observations<'_>, node: u64, fsync_ms: u64) -> Option<Finding> {
    let node = seen.best.name_of(node);
    (fsync_ms > FSYNC_MS_MAX).then(|| {
        Finding::new(
            Problem::SlowDisk,
            format!("the disk of node {node} is slow"),
            format!("an fsync takes {fsync_ms} ms, and every write waits for a majority of the disks"),
            format!("capstan node invite --replaces {node}, and the printed command where disks are faster"),
        )
    })
}

fn diverged_state(seen: &Observations<'_>) -> Option<Finding> {
    let nodes = seen.nodes_where(|facts| facts.diverged);
    let node = seen.best.name_of(*nodes.first()?);
    Some(Finding::new(
        Problem::StateDiffers,
        format!("the state of {} differs from that of the majority", seen.node_names(&nodes)),
        "their checksums at the same log index are different",
        format!(
            "stop node {node} and empty its data directory; then capstan node invite --replaces {node}, and \
             the printed command there"
        ),
    ))
}

fn commands_failed_by_bug(seen: &Observations<'_>) -> Option<Finding> {
    let nodes = seen.nodes_where(|facts| facts.bugs > 0);
    (!nodes.is_empty()).then(|| {
        Finding::new(
            Problem::Bug,
            format!("a command has failed because of a bug at {}", seen.node_names(&nodes)),
            "their logs have the reason, and they are not ready before their next start",
            "capstan cluster bundle support.tar.gz, for the developers; then restart these nodes in turn",
        )
    })
}

/// Reports a next cluster version that waits for nodes with an old binary, or that an operator holds back.
fn pending_version(seen: &Observations<'_>) -> Option<Finding> {
    let NextVersion { to, at: _, missing, held_by } = seen.best.next_version.as_ref()?;
    // A node that is down has its own finding.
    let missing: Vec<u64> = missing.iter().copied().filter(|node| seen.is_up(*node)).collect();
    if !missing.is_empty() {
        return Some(Finding::new(
            Problem::VersionBlocked,
            format!("the cluster cannot change to version {to}"),
            format!("{} did not report support for it", seen.node_names(&missing)),
            format!("install the new binary on {}, one node at a time", seen.node_names(&missing)),
        ));
    }
    (!held_by.is_empty()).then(|| {
        Finding::new(
            Problem::VersionHeld,
            format!("the cluster does not change to version {to}, although all nodes support it"),
            format!("an operator holds it at {}", seen.node_names(held_by)),
            NextStep::run("capstan cluster finalize"),
        )
    })
}
