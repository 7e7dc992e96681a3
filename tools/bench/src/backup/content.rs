//! The finished requests, and the first backup of them.

use std::{
    fs::File,
    io::{BufWriter, Write},
    path::Path,
    sync::Arc,
    time::Duration,
};

use anyhow::Context;
use capstan_api::ports::Authorities;
use capstan_node::{net::tls::authority::RealAuthorities, os::clock::SystemClock};
use capstan_raft_store::{handle::Consistency, ports::Clock};

use crate::{
    history::dataset::{Dataset, SpreadClock},
    scratch::Scratch,
    stores,
};

/// The time over which the requests spread. A cluster keeps them for thirty days.
const DAYS: u64 = 20;

/// Writes a backup of a cluster with `finished` finished requests to `file`. The cluster has the newest
/// version, so that nodes can join it.
pub(super) async fn make(directory: &Path, finished: u64, file: &Path) -> anyhow::Result<()> {
    let scratch = Scratch::below(directory)?;
    let now = SystemClock.wall();
    // The last request ended a day ago, so the log time is not ahead of the clocks.
    let start = now.before(Duration::from_secs((DAYS + 1) * 24 * 3_600));
    let clock = Arc::new(SpreadClock::over(DAYS, finished, start));
    let mut stores = stores::start_on(scratch.path(), 1, clock.clone()).await?;
    let store = stores.pop().context("one store was started")?;
    // Raise the cluster to the newest version.
    capstan_testing::raise(&store.handle, Some(Box::new(RealAuthorities.make(None, now)))).await;
    Dataset::new(clock)?.fill(&store.handle, finished).await?;

    let mut backup = store.handle.backup(Consistency::Linearizable).await?;
    let mut output = BufWriter::new(File::create(file)?);
    while let Some(piece) = backup.pieces.recv().await {
        output.write_all(&piece?)?;
    }
    output.flush()?;
    store.stop().await;
    Ok(())
}
