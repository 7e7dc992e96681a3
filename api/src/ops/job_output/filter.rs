//! Selects lines by their stream and by a pattern. Notes match every pattern, so a search shows its gaps.

use std::{mem, sync::Arc, time::Duration};

use capstan_types::{cluster::JobOutputLine, receptor::OutputStream};
use tokio::{sync::Semaphore, time::Instant};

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

/// The time that a search may spend on matching. One that follows a job also gets a tenth of its own age.
pub(super) const SEARCH_TIME_MAX: Duration = Duration::from_secs(10);
pub(super) const TOO_LONG: &str =
    "[the search took too long and stopped here: search for plain text, or download the output]";

/// Searches take turns page by page, so that they leave CPU time to the rest of the server.
static SEARCHES: Semaphore = Semaphore::const_new(2);

/// Selects lines of a job's output by stream and regular expression.
#[derive(Debug)]
pub(crate) struct LineFilter {
    stream: Option<OutputStream>,
    pattern: Option<Arc<OutputPattern>>,
    excerpts: Excerpts,
    begun: Instant,
    /// The time of matching so far; `None` once the search has given up.
    spent: Option<Duration>,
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
        Ok(Self {
            stream,
            pattern,
            excerpts: Excerpts::new(context),
            begun: Instant::now(),
            spent: Some(Duration::ZERO),
        })
    }

    /// Keeps the lines of one try out of the context of the next.
    pub(crate) fn end_try(&mut self) {
        self.excerpts.restart();
    }

    pub(crate) fn is_search(&self) -> bool {
        self.pattern.is_some()
    }

    /// Whether the search has ended with [`TOO_LONG`].
    pub(crate) fn is_exhausted(&self) -> bool {
        self.spent.is_none()
    }

    /// Returns the lines of a page that pass the filter. A search that runs out of time adds a note, and
    /// returns no lines from then on.
    pub(crate) async fn apply(
        &mut self,
        mut lines: Vec<JobOutputLine>,
    ) -> Result<Vec<JobOutputLine>, ArchiveError> {
        if let Some(stream) = self.stream {
            lines.retain(|line| line.stream == stream || line.text == APPEARS_LATER);
        }
        if lines.is_empty() {
            return Ok(lines);
        }
        let Some(pattern) = self.pattern.clone() else { return Ok(lines) };
        let Some(spent) = self.spent else { return Ok(Vec::new()) };

        // A search that follows a job for long gets more time: a tenth of its age.
        let time_limit = SEARCH_TIME_MAX + self.begun.elapsed() / 10;
        let permit = SEARCHES.acquire().await;
        let mut excerpts = mem::take(&mut self.excerpts);
        let search = move || {
            let _permit = permit;
            let mut selected = Vec::new();
            let begun = Instant::now();
            for line in lines {
                if spent + begun.elapsed() > time_limit {
                    selected.push(JobOutputLine::note(line.stream, TOO_LONG.to_owned()));
                    // `None` in place of the time spent marks the search as exhausted.
                    return (excerpts, None, selected);
                }
                let is_match = pattern.is_match(&line.text);
                excerpts.take(line, is_match, &mut selected);
            }
            (excerpts, Some(spent + begun.elapsed()), selected)
        };
        let (excerpts, total_spent, selected) = busy::run_blocking(search).await?;
        self.excerpts = excerpts;
        self.spent = total_spent;
        Ok(selected)
    }
}
