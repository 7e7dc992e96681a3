//! `GET /cluster/v1/requests/{id}/jobs/{job}/output`: the output of a job, line by line.

use capstan_types::FILTERED_HEADER;

use super::{
    Client, ReadOptions,
    call::HttpRequest,
    error::CallError,
    lines::{Lines, OUTPUT_LINE_BYTES_MAX},
    receptor::Stream,
    segment,
};
use crate::cluster::JobOutputLine;

/// Selects lines of a job's output. The default is all lines that the cluster still has of its newest try.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct JobOutputQuery {
    /// Only this try, counted from 1.
    pub try_no: Option<u64>,
    /// Only so many of the last lines.
    pub tail: Option<u64>,
    /// Only lines of this stream.
    pub stream: Option<Stream>,
    /// Also follows new lines until the try has ended. Without [`Self::try_no`], the lines of the next tries
    /// come after it.
    pub follow: bool,
}

/// The lines of a job.
#[derive(Debug)]
pub struct JobOutputStream(Lines);

impl Client {
    /// Reads the output of a job, also while it runs. The status is 404 if there is no such job, or no such
    /// try yet.
    pub async fn job_output(
        &self,
        id: &str,
        job: &str,
        query: JobOutputQuery,
    ) -> Result<JobOutputStream, CallError> {
        self.open_job_output(id, job, query, None).await
    }

    /// Reads the output of a job as [`Self::job_output`] does, but only the lines that match the regular expression
    /// `pattern`, and `context` lines before and after each. The `tail` of the query counts both kinds of lines.
    pub async fn search_job_output(
        &self,
        id: &str,
        job: &str,
        query: JobOutputQuery,
        pattern: &str,
        context: u32,
    ) -> Result<JobOutputStream, CallError> {
        self.open_job_output(id, job, query, Some((pattern, context))).await
    }

    /// Opens the stream of a job's output. `grep` is a pattern and its number of context lines.
    async fn open_job_output(
        &self,
        id: &str,
        job: &str,
        query: JobOutputQuery,
        grep: Option<(&str, u32)>,
    ) -> Result<JobOutputStream, CallError> {
        let path = format!("/cluster/v1/requests/{}/jobs/{}/output", segment(id)?, segment(job)?);
        let mut call = HttpRequest::read(path, ReadOptions::default());
        call.query.extend(query.try_no.map(|try_no| ("try", try_no.to_string())));
        call.query.extend(query.tail.map(|tail| ("tail", tail.to_string())));
        call.query.extend(query.stream.map(|stream| ("stream", stream.name().to_owned())));
        if query.follow {
            call.query.push(("follow", "true".to_owned()));
        }
        if let Some((pattern, context)) = grep {
            call.query.extend([("grep", pattern.to_owned()), ("context", context.to_string())]);
        }
        let opened = self.open(&call, None).await?;
        let opened = if query.follow { opened.with_pings() } else { opened };
        // A node of an older release ignores `grep`, and would send all lines.
        if grep.is_some() && !opened.response.headers().contains_key(FILTERED_HEADER) {
            return Err(CallError::Unsupported { address: opened.address, parameter: "grep" });
        }
        Ok(JobOutputStream(Lines::new(opened, OUTPUT_LINE_BYTES_MAX)))
    }
}

impl JobOutputStream {
    /// Waits for the next line; `None` after the last.
    ///
    /// # Errors
    /// The connection broke before the end. The lines so far are complete.
    pub async fn next(&mut self) -> Result<Option<JobOutputLine>, CallError> {
        while let Some(line) = self.0.next().await? {
            // Empty lines are heartbeats.
            if !line.is_empty() {
                let read = serde_json::from_slice(&line);
                return read.map(Some).map_err(|error| self.0.broken(format!("cannot read a line: {error}")));
            }
        }
        match self.0.take_rest() {
            Some(_) => Err(self.0.broken("the last line is incomplete".to_owned())),
            None => Ok(None),
        }
    }
}
