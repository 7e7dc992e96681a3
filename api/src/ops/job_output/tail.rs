//! The last part of both streams of a try, and the place of the output before it.

use capstan_model::{
    ids::{NodeId, RequestId},
    machine::state::State,
    requests::{archive::JobLog, job::JobState},
};
use capstan_types::cluster::JobOutputLine;

use super::lines::Lines;
use crate::context::ports::{JobOutputPiece, JobOutputPlace, OutputStream};

/// The last part of a try's output, and where to find the output before it.
pub(super) struct TryTail {
    /// The machine with the log, and the request with the job. `None` if no log can be found.
    pub(super) origin: Option<(NodeId, RequestId)>,
    /// Only the log has the output before this place.
    pub(super) start: JobOutputPlace,
    content: Content,
}

enum Content {
    Running(Vec<JobOutputPiece>),
    Ended(Box<JobLog>),
}

impl TryTail {
    /// Builds the tail of a running try. `origin` is the node that has the log, and the request that has the job. Each
    /// stream starts at the offset of its first piece.
    pub(super) fn of_running(origin: (NodeId, RequestId), pieces: Vec<JobOutputPiece>) -> Self {
        let start =
            |stream| pieces.iter().find(|piece| piece.stream == stream).map_or(0, |piece| piece.start);
        let start =
            JobOutputPlace { stdout: start(OutputStream::Stdout), stderr: start(OutputStream::Stderr) };
        Self { origin: Some(origin), start, content: Content::Running(pieces) }
    }

    /// Builds the tail of a try that has ended from its archived output. Keeps `origin` only if the machine's log can
    /// add something to that output.
    pub(super) fn of_ended(state: &State, origin: Option<(NodeId, RequestId)>, log: JobLog) -> Self {
        let kept = [log.stdout.kept(), log.stderr.kept()];
        let start = JobOutputPlace { stdout: kept[0].dropped, stderr: kept[1].dropped };
        let is_empty = kept.iter().all(|kept| kept.text.is_empty());
        // A try that was lost with its node has reported no output, but the machine may be back.
        let may_be_lost = is_empty && log.state != JobState::Complete;
        // If both streams have output, only the log shows how they interleave. That alone is not worth waiting for a
        // machine that is down.
        let is_up =
            |node| state.record(node).is_some_and(|record| !record.lost) && !state.is_unreachable(node);
        let needs_interleaving = |node| kept.iter().all(|kept| !kept.text.is_empty()) && is_up(node);
        let is_truncated = start != JobOutputPlace::default();
        let origin = origin.filter(|(node, _)| may_be_lost || is_truncated || needs_interleaving(*node));
        Self { origin, start, content: Content::Ended(Box::new(log)) }
    }

    pub(super) fn has_ended(&self) -> bool {
        matches!(self.content, Content::Ended(_))
    }

    /// Whether output is missing between a place and this tail.
    pub(super) fn is_beyond(&self, place: JobOutputPlace) -> bool {
        place.stdout < self.start.stdout || place.stderr < self.start.stderr
    }

    /// Whether a reader at this place should ask for the log.
    pub(super) fn needs_log(&self, place: JobOutputPlace) -> bool {
        // The archive has neither times nor the order of the streams, so a log is read to its end.
        self.has_ended() || self.is_beyond(place)
    }

    /// Adds the lines that were not read yet.
    pub(super) fn add_to(&self, lines: &mut Lines, out: &mut Vec<JobOutputLine>) {
        match &self.content {
            Content::Running(pieces) => lines.take(pieces, out),
            Content::Ended(log) => lines.take_rest(&log.stdout, &log.stderr, out),
        }
    }
}
