//! Builds large responses on other threads, within the bound on memory.

use capstan_model::machine::{budget::StatePart, state::State};
use capstan_raft_store::handle::View;

use super::{Context, busy};
use crate::http::{
    error::ApiError,
    memory::{SMALL_WORK_BYTES_MAX, Work},
    request::RequestHead,
};

/// The least estimate for work on another thread, whose stack also counts.
const THREAD_BYTES: usize = 8 * 1024 * 1024;
/// The estimate for work that loads the logs of a request from disk.
pub(crate) const LOGS_BYTES: usize = 32 * 1024 * 1024;

/// Estimates the memory for a response that shows all of one part of the state: its wire types, and a growing buffer.
pub(crate) fn bytes_to_show(state: &State, part: StatePart) -> usize {
    usize::try_from(4 * state.usage().of(part)).unwrap_or(usize::MAX)
}

impl Context {
    /// Runs work that takes about `bytes` of memory on another thread, once there is room for it.
    ///
    /// # Errors
    /// [`MemoryFull`](crate::http::memory::MemoryFull). It tells the client that nothing happened, so a handler must
    /// not change anything before it calls this.
    pub(crate) async fn build<T: Send + 'static>(
        &self,
        head: &RequestHead<'_>,
        bytes: usize,
        work: impl FnOnce() -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let permit = self.memory.admit(head.account(), Work::Response, bytes.max(THREAD_BYTES)).await?;
        let (built, _permit) = busy::run_blocking(move || (work(), permit)).await?;
        Ok(built)
    }

    /// As [`Self::build`], for work whose time and memory are linear in one part of the state. While that part is
    /// small, the work runs at once.
    pub(crate) async fn build_list<T: Send + 'static>(
        &self,
        head: &RequestHead<'_>,
        view: View,
        part: StatePart,
        work: impl FnOnce(&View) -> T + Send + 'static,
    ) -> Result<T, ApiError> {
        let bytes = bytes_to_show(view.state(), part);
        if bytes <= SMALL_WORK_BYTES_MAX {
            return Ok(work(&view));
        }
        self.build(head, bytes, move || work(&view)).await
    }
}
