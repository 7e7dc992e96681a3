//! Reads the output of one try: from its node while it runs, and from the archive afterwards.

use std::{mem, sync::Arc};

use capstan_model::{
    ids::{JobId, NodeId, RequestId, TryNo},
    machine::versions,
    requests::archive as model,
};
use capstan_raft_store::handle::{ClusterHandle, View};
use capstan_types::{cluster::JobOutputLine, receptor::OutputStream};

use super::{
    lines::Lines,
    tries::{self, Stage},
};
use crate::{
    context::{
        Context, archive,
        ports::{JobOutput, JobOutputRead, ReadJobOutput},
    },
    http::error::{ArchiveError, OutputError},
};

/// The line in place of the output of a try on another node, while the version of the cluster does not let
/// nodes read output from each other.
pub(crate) const APPEARS_LATER: &str = "[the output appears when the try ends]";

pub(crate) struct Reader {
    cluster: ClusterHandle,
    output: Arc<dyn JobOutput>,
    request: RequestId,
    job: JobId,
    try_no: TryNo,
    lines: Lines,
    /// Whether [`APPEARS_LATER`] was sent.
    has_noted: bool,
    is_patient: bool,
}

/// The result of a look at a try.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Looked {
    /// More lines may follow.
    Open,
    /// The node that runs the try does not respond.
    Silent,
    /// Nothing was read: the try had ended at this log index, which the view has not reached.
    Outdated { index: u64 },
    /// All lines were read.
    Ended,
    /// The job has ended without this try.
    Never,
}

impl Reader {
    pub(crate) fn new(api: &Context, request: RequestId, job: JobId, try_no: TryNo) -> Self {
        Self {
            cluster: api.parts.cluster.clone(),
            output: Arc::clone(&api.parts.job_output),
            request,
            job,
            try_no,
            lines: Lines::default(),
            has_noted: false,
            is_patient: false,
        }
    }

    /// Reports a node that does not respond as [`Looked::Silent`], and not as an error.
    pub(crate) fn patient(self) -> Self {
        Self { is_patient: true, ..self }
    }

    pub(crate) fn go_to_next_try(&mut self) {
        self.try_no.0 += 1;
        self.lines = Lines::default();
        self.has_noted = false;
    }

    /// Adds the lines that were written since the last look.
    pub(crate) async fn look<E>(&mut self, view: &View, to: &mut Vec<JobOutputLine>) -> Result<Looked, E>
    where
        E: From<ArchiveError> + From<OutputError>,
    {
        let (request, job, try_no) = (self.request, self.job, self.try_no);
        match tries::stage(view.state(), request, job, try_no) {
            Stage::ToCome => Ok(Looked::Open),
            Stage::Running { node, holder } => Ok(self.look_at_node((node, holder), view, to).await?),
            Stage::Ended => {
                let find = move |view: &View| model::log_of_try(view, request, job, try_no);
                let Some(log) = archive::read(view.clone(), find).await? else { return Ok(Looked::Never) };
                self.lines.take_rest(&log.stdout, &log.stderr, to);
                Ok(Looked::Ended)
            }
            Stage::Never => Ok(Looked::Never),
        }
    }

    async fn look_at_node(
        &mut self,
        (node, holder): (NodeId, RequestId),
        view: &View,
        to: &mut Vec<JobOutputLine>,
    ) -> Result<Looked, OutputError> {
        if node != self.cluster.node_id() && !view.state().allows(versions::MEMBERS) {
            if !mem::replace(&mut self.has_noted, true) {
                let text = APPEARS_LATER.to_owned();
                to.push(JobOutputLine { at: None, stream: OutputStream::Stdout, text });
            }
            return Ok(Looked::Open);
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
                self.lines.take(&pieces, to);
                Ok(Looked::Open)
            }
            Ok(JobOutputRead::Ended { index }) => Ok(Looked::Outdated { index }),
            Err(OutputError::Unreachable { .. }) if self.is_patient => Ok(Looked::Silent),
            Err(error) => Err(error),
        }
    }

    /// Adds the lines that have no end yet.
    pub(crate) fn finish(&mut self, to: &mut Vec<JobOutputLine>) {
        self.lines.finish(to);
    }
}
