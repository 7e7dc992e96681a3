//! Reads rows from disk without blocking the runtime.

use capstan_model::machine::rows::LoadError;
use capstan_raft_store::{handle::View, runtime};
use tokio::sync::Semaphore;

use crate::{context::busy, http::error::ArchiveError};

/// Limits the threads. These reads never fail for lack of memory, because writes need them after their commit. A read
/// without a bound on its size belongs in [`Context::build`](super::Context::build).
static READS: Semaphore = Semaphore::const_new(8);

/// Runs a read of archived rows on a blocking thread, once fewer than the allowed number are running.
pub(crate) async fn read<T: Send + 'static>(
    view: View,
    reading: impl FnOnce(&View) -> Result<T, LoadError> + Send + 'static,
) -> Result<T, ArchiveError> {
    // The current node is 0 in production. Simulations skip the limit: their threads must not wait for each other.
    let permit = if runtime::current() == 0 { READS.acquire().await.ok() } else { None };
    // The permit lasts until the work has ended, and the caller has its result.
    let (result, _permit) = busy::run_blocking(move || (reading(&view), permit)).await?;
    Ok(result?)
}
