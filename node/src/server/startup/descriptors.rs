//! Divides the limit of open files between the callers of the API, the workers and the databases.
//!
//! Shells and service managers usually allow 1,024. If RocksDB cannot open a file, the node has to stop. So
//! callers and workers get fixed shares, and the node refuses further connections.

use std::{cmp::min, io};

use nix::sys::resource::{Resource, getrlimit, setrlimit};
use tracing::{info, warn};

/// The share of peers, the guardian, snapshots, write-ahead logs and everything else.
const OTHERS: u64 = 256;
/// With a lower limit a node still starts, but serves few callers.
const LIMIT_LEAST: u64 = 1_024;
const CALLERS_MAX: u64 = 10_240;
/// Enough for one server to take all workers of the largest cluster.
const WORKERS_MAX: u64 = 16_384;
/// The most open databases: log, state, and the state of a snapshot that arrives.
const DATABASES: u64 = 3;
/// With this number of table files a database has half a terabyte, and RocksDB needs no limit.
const TABLES_ENOUGH: u64 = 8_000;

/// The raised open-file limit of this process. Dropping this restores the old one, so that a restarted node inherits
/// it.
#[derive(Debug)]
pub(crate) struct Descriptors {
    soft: u64,
    hard: u64,
    limit: u64,
}

/// The division of the open-file limit between API connections, workers and databases.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shares {
    /// Connections to the HTTP API.
    pub(crate) callers: usize,
    /// Connections of workers.
    pub(crate) workers: usize,
    /// Open table files of each database; `None` for no limit.
    pub(super) tables: Option<i32>,
}

impl Descriptors {
    /// Raises the limit. Start the guardian before this call, because jobs inherit its limit.
    pub(crate) fn raise() -> io::Result<Self> {
        let (soft, hard) = getrlimit(Resource::RLIMIT_NOFILE)?;
        let limit = match setrlimit(Resource::RLIMIT_NOFILE, hard, hard) {
            Ok(()) => hard,
            // The system's own limit may be below the hard one.
            Err(error) => {
                warn!(%error, "cannot raise the limit of open files");
                soft
            }
        };
        Ok(Self { soft, hard, limit })
    }

    /// Divides the limit, for a server.
    pub(crate) fn shares(&self) -> Shares {
        let limit = self.limit;
        let shares @ Shares { callers, workers, .. } = Shares::of(limit);
        info!(
            open_files = limit,
            callers_max = callers,
            workers_max = workers,
            "divided the limit of open files"
        );
        if limit < LIMIT_LEAST {
            warn!(
                open_files = limit,
                callers_max = callers,
                "the limit of open files is low: raise LimitNOFILE= or ulimit -Hn to {LIMIT_LEAST}"
            );
        }
        shares
    }
}

impl Drop for Descriptors {
    fn drop(&mut self) {
        if let Err(error) = setrlimit(Resource::RLIMIT_NOFILE, self.soft, self.hard) {
            warn!(%error, "cannot restore the limit of open files");
        }
    }
}

impl Shares {
    /// Divides a `limit` of open files. After a reserve for other uses, API callers get half, workers get half of the
    /// remainder, and the databases share what is left.
    fn of(limit: u64) -> Self {
        let rest = limit - min(OTHERS, limit / 2);
        let callers = min(rest / 2, CALLERS_MAX);
        let workers = min((rest - callers) / 2, WORKERS_MAX);
        let tables = (rest - callers - workers) / DATABASES;
        Self {
            callers: usize::try_from(callers).expect("at most 10,240"),
            workers: usize::try_from(workers).expect("at most 16,384"),
            tables: if tables < TABLES_ENOUGH { i32::try_from(tables).ok() } else { None },
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_shares_are_within_the_limit() {
        for limit in [0, 100, 256, 1_024, 4_096, 20_000, 30_000] {
            let Shares { callers, workers, tables } = Shares::of(limit);
            let tables = u64::try_from(tables.expect("few")).unwrap() * DATABASES;
            assert!((callers + workers) as u64 + tables + min(OTHERS, limit / 2) <= limit, "{limit}");
        }
        assert_eq!(Shares::of(1_024), Shares { callers: 384, workers: 192, tables: Some(64) });
        for many in [65_536, 1 << 20, 1 << 40, u64::MAX] {
            assert_eq!(Shares::of(many), Shares { callers: 10_240, workers: 16_384, tables: None }, "{many}");
        }
    }
}
