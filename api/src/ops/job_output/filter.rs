//! Selects lines by their stream and by a pattern. Notes match every pattern, so a search shows its gaps.

use std::sync::Arc;

use capstan_types::{cluster::JobOutputLine, receptor::OutputStream};
use tokio::sync::Semaphore;

use super::reader::APPEARS_LATER;
use crate::{
    context::{busy, output_query, ports::OutputPattern},
    http::error::{ArchiveError, InputError},
};

/// Searches take turns page by page, so that they leave CPU time to the rest of the server.
static SEARCHES: Semaphore = Semaphore::const_new(2);

#[derive(Debug)]
pub(crate) struct LineFilter {
    stream: Option<OutputStream>,
    pattern: Option<Arc<OutputPattern>>,
}

impl LineFilter {
    /// Reads the parameters `stream` and `grep`.
    ///
    /// # Errors
    /// [`InputError::Query`].
    pub(crate) fn of(query: &str) -> Result<Self, InputError> {
        let stream = output_query::stream(query)?.map(OutputStream::from);
        Ok(Self { stream, pattern: output_query::pattern(query)?.map(Arc::new) })
    }

    pub(crate) fn is_search(&self) -> bool {
        self.pattern.is_some()
    }

    pub(crate) async fn apply(
        &self,
        mut lines: Vec<JobOutputLine>,
    ) -> Result<Vec<JobOutputLine>, ArchiveError> {
        if let Some(stream) = self.stream {
            lines.retain(|line| line.stream == stream || line.text == APPEARS_LATER);
        }
        let Some(pattern) = self.pattern.clone().filter(|_| !lines.is_empty()) else { return Ok(lines) };
        let permit = SEARCHES.acquire().await;
        let search = move || {
            let _permit = permit;
            let found = lines.into_iter().filter(|line| line.is_note || pattern.is_match(&line.text));
            // The next match may belong to another line.
            found.map(|line| JobOutputLine { is_partial: false, ..line }).collect::<Vec<_>>()
        };
        Ok(busy::elsewhere(search).await?)
    }
}
