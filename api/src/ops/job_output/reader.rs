//! Reads the output of one try. It fetches the tail first, and fills the gap before it from the log, page by page.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    ids::{JobId, NodeId, RequestId, TryNo},
    machine::versions,
    requests::archive as model,
};
use capstan_raft_store::handle::{ClusterHandle, Consistency, View};
use capstan_types::{cluster::JobOutputLine, receptor::OutputStream};
use tokio::time::Instant;

use super::{
    lines::Lines,
    tail::TryTail,
    tries::{self, TryStage},
};
use crate::{
    context::{
        Context, archive,
        ports::{JobOutput, JobOutputRead, ReadJobLog, ReadJobOutput},
    },
    http::error::{ApiError, ArchiveError, OutputError},
};

/// The line in place of the output of a try on another node, while the version of the cluster does not let
/// nodes read output from each other.
pub(crate) const APPEARS_LATER: &str = "[the output appears when the try ends]";
/// A follower waits this long for a machine with a log, which may only restart.
const LOG_WAIT_MAX: Duration = Duration::from_secs(15);

/// Reads the output of one try, line by line.
pub(crate) struct TryReader {
    cluster: ClusterHandle,
    output: Arc<dyn JobOutput>,
    request: RequestId,
    job: JobId,
    try_no: TryNo,
    lines: Lines,
    range: ReadRange,
    /// The tail that follows when the log is read, and the time of the last page.
    backlog: Option<(TryTail, Instant)>,
    /// Whether [`APPEARS_LATER`] was sent.
    has_sent_placeholder: bool,
    tolerates_unreachable: bool,
}

/// How far back a reader begins.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ReadRange {
    /// It reads no log.
    Tail,
    /// It reads at least this many lines of each stream. The caller must drop those before them.
    LastLines(usize),
    Whole,
}

/// The result of a poll of a try.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum PollOutcome {
    /// More lines may follow.
    Open,
    /// More lines can be read at once.
    Behind,
    /// The node that runs the try does not respond.
    Silent,
    /// Nothing was read: the try had ended at this log index, which the view has not reached.
    Outdated { index: u64 },
    /// All lines were read.
    Ended,
    /// The job has ended without this try.
    Never,
}

impl TryReader {
    pub(crate) fn new(
        api: &Context,
        request: RequestId,
        job: JobId,
        try_no: TryNo,
        range: ReadRange,
    ) -> Self {
        Self {
            cluster: api.parts.cluster.clone(),
            output: Arc::clone(&api.parts.job_output),
            request,
            job,
            try_no,
            lines: Lines::default(),
            range,
            backlog: None,
            has_sent_placeholder: false,
            tolerates_unreachable: false,
        }
    }

    /// Reports a node that does not respond as [`PollOutcome::Silent`], and not as an error.
    pub(crate) fn tolerate_unreachable(self) -> Self {
        Self { tolerates_unreachable: true, ..self }
    }

    pub(crate) fn go_to_next_try(&mut self) {
        self.try_no.0 += 1;
        self.lines = Lines::default();
        self.has_sent_placeholder = false;
    }

    /// Appends the next lines of the try to `out`: from its node while it runs, and from the archive once it has ended.
    /// Continues an unfinished read of the log first.
    pub(crate) async fn poll<E>(
        &mut self,
        view: &View,
        out: &mut Vec<JobOutputLine>,
    ) -> Result<PollOutcome, E>
    where
        E: From<ArchiveError> + From<OutputError>,
    {
        if let Some((tail, read_at)) = self.backlog.take() {
            return Ok(self.catch_up(tail, read_at, view, out).await);
        }
        let request = self.request;
        let job = self.job;
        let try_no = self.try_no;
        match tries::stage(view.state(), request, job, try_no) {
            TryStage::ToCome => {
                // Drop the limit of `LastLines`: the try has not begun, so all its lines will be new.
                self.take_line_limit();
                Ok(PollOutcome::Open)
            }
            TryStage::Running { node, holder } => Ok(self.poll_node((node, holder), view, out).await?),
            TryStage::Ended => {
                let archived_tail = archive::read(view.clone(), move |view| {
                    let origin = model::origin_of_try(view, request, job, try_no)?;
                    Ok(model::log_of_try(view, request, job, try_no)?
                        .map(|log| TryTail::of_ended(view.state(), origin, log)))
                });
                let Some(tail) = archived_tail.await? else { return Ok(PollOutcome::Never) };
                Ok(self.catch_up(tail, Instant::now(), view, out).await)
            }
            TryStage::Never => Ok(PollOutcome::Never),
        }
    }

    /// As [`Self::poll`], for a reader that does not follow: it waits for a newer view if it needs one.
    pub(crate) async fn poll_fresh(
        &mut self,
        view: &View,
        out: &mut Vec<JobOutputLine>,
    ) -> Result<PollOutcome, ApiError> {
        let mut view = view.clone();
        loop {
            match self.poll::<ApiError>(&view, out).await? {
                PollOutcome::Outdated { index } => {
                    view = self.cluster.read(Consistency::AtLeast(index)).await?;
                }
                outcome => return Ok(outcome),
            }
        }
    }

    /// Reads new output from the node that runs the try. `holder` is the request that contains the job. If the cluster
    /// version does not let nodes read from each other, it appends a placeholder line once instead.
    async fn poll_node(
        &mut self,
        (node, holder): (NodeId, RequestId),
        view: &View,
        out: &mut Vec<JobOutputLine>,
    ) -> Result<PollOutcome, OutputError> {
        if node != self.cluster.node_id() && !view.state().allows(versions::MEMBERS) {
            if !self.has_sent_placeholder {
                self.has_sent_placeholder = true;
                let text = APPEARS_LATER.to_owned();
                out.push(JobOutputLine::note(OutputStream::Stdout, text));
            }
            return Ok(PollOutcome::Open);
        }
        let selection = ReadJobOutput {
            request: holder,
            job: self.job,
            try_no: self.try_no,
            after: self.lines.place(),
            index: view.index(),
        };
        match self.output.read(node, selection).await {
            Ok(JobOutputRead::Written(pieces)) => {
                let tail = TryTail::of_running((node, holder), pieces);
                Ok(self.catch_up(tail, Instant::now(), view, out).await)
            }
            Ok(JobOutputRead::Ended { index }) => Ok(PollOutcome::Outdated { index }),
            Err(OutputError::Unreachable { .. }) if self.tolerates_unreachable => Ok(PollOutcome::Silent),
            Err(error) => Err(error),
        }
    }

    /// Appends the next page of the log that precedes `tail`, and keeps `tail` for the next poll. Once the log has no
    /// more, it appends a note about any gap, and then `tail` itself. `read_at` is the time of the last successful
    /// read.
    async fn catch_up(
        &mut self,
        tail: TryTail,
        read_at: Instant,
        view: &View,
        out: &mut Vec<JobOutputLine>,
    ) -> PollOutcome {
        let can_read_logs_of =
            |node| node == self.cluster.node_id() || view.state().allows_on(node, versions::V5);
        let log_origin =
            tail.origin.filter(|(node, _)| self.range != ReadRange::Tail && can_read_logs_of(*node));
        let line_limit = self.take_line_limit();
        if let Some(count) = line_limit
            && log_origin.is_some()
        {
            self.lines.skip_to_last(count, tail.start);
        }

        let after = self.lines.place();
        if let Some((node, request)) = log_origin
            && tail.needs_log(after)
        {
            let may_wait =
                self.tolerates_unreachable && tail.is_beyond(after) && read_at.elapsed() < LOG_WAIT_MAX;
            let selection = ReadJobLog { request, job: self.job, try_no: self.try_no, after };
            let gap_reason = match self.output.read_log(node, selection).await {
                Ok(page) if !page.is_empty() => {
                    self.lines.take(&page, out);
                    self.backlog = Some((tail, Instant::now()));
                    return PollOutcome::Behind;
                }
                Err(OutputError::Unreachable { .. }) if may_wait => {
                    self.backlog = Some((tail, read_at));
                    return PollOutcome::Silent;
                }
                Ok(_) => {
                    let node = view.state().names().node(node);
                    format!("node {node} has not kept them; check its free disk space and jobs.logs_max")
                }
                Err(error) => error.message(&view.state().names()),
            };
            self.lines.explain_gap(tail.start, &gap_reason, out);
        }

        tail.add_to(&mut self.lines, out);
        if tail.has_ended() { PollOutcome::Ended } else { PollOutcome::Open }
    }

    /// Returns the count of [`ReadRange::LastLines`] once: it applies only to the lines that exist at the
    /// first poll.
    fn take_line_limit(&mut self) -> Option<usize> {
        let ReadRange::LastLines(count) = self.range else { return None };
        self.range = ReadRange::Whole;
        Some(count)
    }

    /// Adds the lines that have no end yet.
    pub(crate) fn finish(&mut self, out: &mut Vec<JobOutputLine>) {
        self.lines.finish(out);
    }
}
