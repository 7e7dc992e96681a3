//! The memory and disk that a cell offers, and the memory of the node itself.

use std::{fs, io, path::Path};

use capstan_model::processes::lrp::cell::Capacity;
use nix::sys::{
    resource::{Resource, getrlimit},
    statvfs::statvfs,
};

use super::group_limit;
use crate::config::CellSettings;

const MIB: u64 = 1024 * 1024;

const MEMINFO: &str = "/proc/meminfo";

/// Finds the capacity of a cell. Settings win over the values of the machine. The disk is that of `data`.
///
/// # Errors
/// The size of the memory or the disk cannot be read.
pub fn detect(config: &CellSettings, data: &Path) -> io::Result<Capacity> {
    Ok(Capacity {
        memory_mb: config.memory_mb.map_or_else(memory_mb, Ok)?,
        disk_mb: config.disk_mb.map_or_else(|| disk_mb(data), Ok)?,
        containers: config.containers,
    })
}

/// The memory that this process may use: that of the machine, or a lower limit of its cgroup or its rlimits.
pub(crate) fn own_memory_bytes() -> u64 {
    let rlimits = [Resource::RLIMIT_DATA, Resource::RLIMIT_AS].into_iter().flat_map(getrlimit);
    rlimits.map(|(soft, _)| soft).chain(memory_bytes()).min().unwrap_or(u64::MAX)
}

fn memory_mb() -> io::Result<u32> {
    memory_bytes().map(in_mib)
}

fn memory_bytes() -> io::Result<u64> {
    let meminfo = fs::read_to_string(MEMINFO)?;
    let unknown = || io::Error::new(io::ErrorKind::InvalidData, format!("no MemTotal in {MEMINFO}"));
    let total = total_bytes(&meminfo).ok_or_else(unknown)?;
    let limit = group_limit::memory_bytes(Path::new("/"));
    Ok(limit.map_or(total, |limit| limit.min(total)))
}

fn disk_mb(data: &Path) -> io::Result<u32> {
    let stat = statvfs(data)?;
    Ok(in_mib(stat.blocks().saturating_mul(stat.fragment_size())))
}

/// `MemTotal` of `/proc/meminfo`.
fn total_bytes(meminfo: &str) -> Option<u64> {
    let kib = meminfo.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    kib.trim().strip_suffix("kB")?.trim().parse::<u64>().ok()?.checked_mul(1024)
}

fn in_mib(bytes: u64) -> u32 {
    u32::try_from(bytes / MIB).unwrap_or(u32::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn memory_is_read_as_linux_writes_it() {
        let meminfo = "MemFree:  12 kB\nMemTotal:       16316412 kB\nMemAvailable: 7 kB\n";
        assert_eq!(total_bytes(meminfo).map(in_mib), Some(15_933));
        assert_eq!(total_bytes("MemFree: 12 kB\n"), None);
    }

    #[test]
    fn a_machine_has_memory_and_a_disk() {
        assert!(memory_mb().unwrap() > 0);
        assert!(disk_mb(Path::new("/")).unwrap() > 0);
    }
}
