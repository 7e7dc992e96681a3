//! Amounts with few digits: an open page gets only the changes that matter.

pub(super) use capstan_types::words::{count, number};
use capstan_types::{cluster::DiskSpace, words::rounded_size};
use maud::{Markup, html};

use crate::parts::{StatusStyle, bar};

/// The share of a resource in use from which it is nearly full, in percent.
const NEARLY_FULL: u64 = 90;

/// MiB in the largest unit, such as `40 MiB` or `1.5 GiB`.
pub(super) fn size(mib: u64) -> String {
    let decimals = if mib >= 1_024 { 1 } else { 0 };
    rounded_size(mib.saturating_mul(1 << 20), decimals)
}

/// The memory of a process in MiB, rounded up, so that a small process does not show 0.
pub(super) fn memory_mib(bytes: u64) -> u64 {
    bytes.div_ceil(1 << 20)
}

/// A bar, and the same in words. Screen readers read `label`, and it shows when the mouse is over the bar.
pub(super) fn amount(parts: &[(StatusStyle, u64)], total: u64, label: &str, words: &str) -> Markup {
    html! { span.amount { (bar(parts, total, label)) span { (words) } } }
}

/// How much of a resource is in use or reserved.
pub(super) fn used(used_mib: u64, total_mib: u64) -> Markup {
    let words = format!("{} of {}", size(used_mib), size(total_mib));
    let is_full = used_mib.saturating_mul(100) >= total_mib.saturating_mul(NEARLY_FULL);
    let style = if is_full { StatusStyle::Again } else { StatusStyle::Runs };
    amount(&[(style, used_mib)], total_mib, &words, &words)
}

/// How much of a disk a node can still fill. The rest is not all in use, because file systems also keep room
/// for other users.
pub(super) fn free(disk: &DiskSpace) -> Markup {
    let free = disk.free_bytes >> 20;
    let total = disk.total_bytes >> 20;
    let style = if disk.free_bytes < disk.reserve_bytes { StatusStyle::Bad } else { StatusStyle::Good };
    let label = format!("{} of {} are free", size(free), size(total));
    amount(&[(style, free)], total, &label, &format!("{} free", size(free)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_have_few_digits() {
        let cases =
            [(0, "0 B"), (1_023, "1023 MiB"), (1_550, "1.5 GiB"), (32_768, "32.0 GiB"), (3 << 19, "1.5 TiB")];
        for (mib, expected) in cases {
            assert_eq!(size(mib), expected);
        }
    }

    #[test]
    fn the_bar_of_a_disk_shows_what_is_free() {
        let disk = |free_gib: u64| DiskSpace {
            path: "/data".to_owned(),
            free_bytes: free_gib << 30,
            total_bytes: 200 << 30,
            reserve_bytes: 1 << 30,
            full_in_hours: None,
        };
        let shown = free(&disk(50)).0;
        for part in [
            "<rect class=\"good\" x=\"0\" width=\"250\"",
            "50.0 GiB of 200.0 GiB are free",
            ">50.0 GiB free<",
        ] {
            assert!(shown.contains(part), "{part} in {shown}");
        }
        assert!(free(&disk(0)).0.contains("0 B free"));
    }

    #[test]
    fn a_process_that_runs_uses_memory() {
        assert_eq!([0, 1, 41 << 20].map(memory_mib), [0, 1, 41]);
    }
}
