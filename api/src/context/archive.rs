//! Reads rows from disk without blocking the runtime.

use capstan_model::machine::rows::LoadError;
use capstan_raft_store::handle::View;

use crate::{context::busy, http::error::ArchiveError};

pub(crate) async fn read<T: Send + 'static>(
    view: View,
    reading: impl FnOnce(&View) -> Result<T, LoadError> + Send + 'static,
) -> Result<T, ArchiveError> {
    Ok(busy::elsewhere(move || reading(&view)).await??)
}
