//! A fixed amount of work on real nodes, for counting its instructions.
//!
//! Three nodes run on one thread and in virtual time. Store, actors and API are those of a node, and the data
//! is in RocksDB on a real disk. HTTP and the sockets between the nodes are missing. Neither the speed of the
//! machine nor that of its disk changes the work, so each run executes almost the same instructions.

mod disk;
mod nodes;

use std::time::Duration;

use anyhow::Context;
use capstan_raft_store::runtime;
use futures::future::try_join_all;
use serde_json::json;
use tokio::{
    runtime::{Builder, RngSeed},
    task::LocalSet,
    time::timeout,
};

use self::nodes::Nodes;

/// Decides the elections, and the order of tasks.
const SEED: u64 = 1;
/// The limit for a run, in virtual time. The start of the nodes takes most of it.
const TIMEOUT: Duration = Duration::from_secs(60);
/// Writes of one client.
const WRITES: usize = 300;
/// Clients that write at the same time, and the writes of each.
const CLIENTS: usize = 64;
const WRITES_EACH: usize = 20;
/// Requests with one job that run at the same time.
const SMALL_REQUESTS: usize = 100;
/// Parallel jobs of a large request.
const PARALLEL_JOBS: usize = 1_000;

#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Work {
    /// Only starts the nodes, warms them up, and stops them. All other work begins and ends like this.
    Nothing,
    /// Writes of one client, one after the other.
    Writes,
    /// Writes of 64 clients.
    ParallelWrites,
    /// Requests with one job.
    SmallRequests,
    /// A request with a thousand parallel jobs.
    LargeRequest,
}

/// Does the work on new nodes. Returns the number of its writes or jobs.
pub fn run(work: Work) -> anyhow::Result<u64> {
    runtime::seed_thread(SEED);
    let tokio = Builder::new_current_thread()
        .enable_time()
        .start_paused(true)
        .rng_seed(RngSeed::from_bytes(&SEED.to_le_bytes()))
        .build()?;
    let tasks = LocalSet::new();
    let working = async {
        let mut nodes = Nodes::start().await?;
        nodes.warm_up().await?;
        let count = work.run(&nodes).await?;
        nodes.stop().await;
        anyhow::Ok((nodes, count))
    };
    let done = tasks.block_on(&tokio, async { timeout(TIMEOUT, working).await });
    let result = done.with_context(|| format!("the work did not end within {TIMEOUT:?}"))?;
    let (nodes, count) = result?;
    // The stores close with the last tasks. Until then they need their directories.
    drop(tasks);
    drop(tokio);
    drop(nodes);
    Ok(count)
}

impl Work {
    async fn run(self, nodes: &Nodes) -> anyhow::Result<u64> {
        match self {
            Self::Nothing => Ok(0),
            Self::Writes => {
                for number in 0..WRITES {
                    nodes.write(number).await?;
                }
                Ok(WRITES as u64)
            }
            Self::ParallelWrites => {
                for first in (0..CLIENTS * WRITES_EACH).step_by(CLIENTS) {
                    try_join_all((first..first + CLIENTS).map(|number| nodes.write(number))).await?;
                }
                Ok((CLIENTS * WRITES_EACH) as u64)
            }
            Self::SmallRequests => nodes.finish(SMALL_REQUESTS, "one-sleep", json!({})).await,
            Self::LargeRequest => {
                let args = json!({ "durations": vec!["0"; PARALLEL_JOBS] });
                nodes.finish(1, "many-in-parallel", args).await
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn all_work_is_done() {
        // The other jobs are the noops at the ends of sequences.
        let small = (SMALL_REQUESTS * 5) as u64;
        let large = (PARALLEL_JOBS + 8) as u64;
        let works = [(Work::Nothing, 0), (Work::SmallRequests, small), (Work::LargeRequest, large)];
        for (work, expected) in works {
            assert_eq!(run(work).unwrap(), expected, "{work:?}");
        }
    }
}
