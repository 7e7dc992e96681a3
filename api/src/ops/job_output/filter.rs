//! Selects lines by their stream and by a pattern. Notes match every pattern, so a search shows its gaps.

use std::{mem, sync::Arc};

use capstan_types::{cluster::JobOutputLine, receptor::OutputStream};
use tokio::sync::Semaphore;

use super::{excerpts::Excerpts, reader::APPEARS_LATER};
use crate::{
    context::{busy, output_query, ports::OutputPattern},
    http::{
        error::{ArchiveError, InputError},
        query,
    },
};

/// The most lines on each side of a match.
const CONTEXT_LINES_MAX: usize = 100;

/// Searches take turns page by page, so that they leave CPU time to the rest of the server.
static SEARCHES: Semaphore = Semaphore::const_new(2);

#[derive(Debug)]
pub(crate) struct LineFilter {
    stream: Option<OutputStream>,
    pattern: Option<Arc<OutputPattern>>,
    excerpts: Excerpts,
}

impl LineFilter {
    /// Reads the parameters `stream`, `grep` and `context`.
    ///
    /// # Errors
    /// [`InputError::Query`].
    pub(crate) fn of(query: &str) -> Result<Self, InputError> {
        let stream = output_query::stream(query)?.map(OutputStream::from);
        let pattern = output_query::pattern(query)?.map(Arc::new);
        let context = match query::first(query, "context") {
            None => 0,
            Some(text) if pattern.is_none() => return Err(query::refused("context", &text, "needs grep")),
            Some(text) => {
                let expected = format!("a number of lines up to {CONTEXT_LINES_MAX}");
                let lines = text.parse::<usize>().ok().filter(|lines| *lines <= CONTEXT_LINES_MAX);
                lines.ok_or_else(|| output_query::refused("context", &text, &expected))?
            }
        };
        Ok(Self { stream, pattern, excerpts: Excerpts::new(context) })
    }

    /// Keeps the lines of one try out of the context of the next.
    pub(crate) fn end_try(&mut self) {
        self.excerpts.restart();
    }

    pub(crate) fn is_search(&self) -> bool {
        self.pattern.is_some()
    }

    pub(crate) async fn apply(
        &mut self,
        mut lines: Vec<JobOutputLine>,
    ) -> Result<Vec<JobOutputLine>, ArchiveError> {
        if let Some(stream) = self.stream {
            lines.retain(|line| line.stream == stream || line.text == APPEARS_LATER);
        }
        let Some(pattern) = self.pattern.clone().filter(|_| !lines.is_empty()) else { return Ok(lines) };
        let permit = SEARCHES.acquire().await;
        let mut excerpts = mem::take(&mut self.excerpts);
        let search = move || {
            let _permit = permit;
            let mut found = Vec::new();
            for line in lines {
                let is_match = pattern.is_match(&line.text);
                excerpts.take(line, is_match, &mut found);
            }
            (excerpts, found)
        };
        let (excerpts, found) = busy::elsewhere(search).await?;
        self.excerpts = excerpts;
        Ok(found)
    }
}
