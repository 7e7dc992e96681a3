//! The reports of a guardian, in the order in which it sent them.

use std::io;

use tokio::{io::AsyncReadExt, net::unix::OwnedReadHalf};

use super::{Client, GuardianReply};
use crate::protocol::{
    EndReport, InheritedJobs, QuestionId, ToNode,
    frame::{FrameError, Inbox},
    key::ProcessKey,
};

/// One read from the socket, in bytes.
const READ_BYTES: usize = 64 * 1024;

/// The receiving end of the socket. It also delivers the responses for [`Client`], so a task must read it all
/// the time.
#[derive(Debug)]
pub struct Reports {
    client: Client,
    reader: OwnedReadHalf,
    inbox: Inbox<ToNode>,
    buffer: Vec<u8>,
    /// The request behind the last [`JobReport::Begun`]. It gets its response after the caller has handled that report.
    begun: Option<QuestionId>,
}

/// An event about the processes of jobs, which the guardian (the process supervisor) sends to its node.
#[derive(Debug)]
pub enum JobReport {
    /// An incarnation has begun. All other jobs of earlier ones are dead, and their keys are forgotten.
    Begun(InheritedJobs),
    /// A process has ended, and nothing of it is left.
    Ended { key: ProcessKey, report: EndReport },
}

/// After any of these errors no more reports can be read.
#[derive(Debug, thiserror::Error)]
pub enum ReportsError {
    #[error("cannot read from the guardian: {0}")]
    Socket(#[from] io::Error),
    #[error("cannot decode a message of the guardian: {0}")]
    Frame(#[from] FrameError),
}

impl Reports {
    pub(super) fn new(client: Client, reader: OwnedReadHalf) -> Self {
        Self { client, reader, inbox: Inbox::default(), buffer: vec![0; READ_BYTES], begun: None }
    }

    /// Waits for the next report; `None` if the guardian has closed its socket.
    ///
    /// It also delivers the guardian's responses to the tasks that wait for them. A response that follows a report is
    /// delivered only by the next call, so the caller has handled the report by then.
    ///
    /// # Errors
    /// Nothing more can be read.
    pub async fn next(&mut self) -> Result<Option<JobReport>, ReportsError> {
        // If the previous call returned `JobReport::Begun`, the caller has handled it by now, so `Client::begin` may
        // return.
        if let Some(id) = self.begun.take() {
            self.answer(id, GuardianReply::Begun);
        }
        loop {
            while let Some(message) = self.inbox.take()? {
                if let Some(report) = self.handle(message) {
                    return Ok(Some(report));
                }
            }
            match self.reader.read(&mut self.buffer).await? {
                0 => return Ok(None),
                count => self.inbox.extend(&self.buffer[..count]),
            }
        }
    }

    /// Fails all pending and future requests to the guardian with [`super::GuardianGone`].
    pub fn close(self) {
        let mut waiting = self.client.waiting();
        waiting.gone = true;
        waiting.answers.clear();
        waiting.in_instances.clear();
    }

    /// Delivers a response, or returns a report.
    fn handle(&mut self, message: ToNode) -> Option<JobReport> {
        match message {
            ToNode::Begun { id, inheritance } => {
                // Dropping the watchers of the earlier incarnation fails their receivers. `next` delivers the response.
                self.client.waiting().in_instances.clear();
                self.begun = Some(id);
                return Some(JobReport::Begun(inheritance));
            }
            ToNode::Ended { key, report } => return Some(JobReport::Ended { key, report }),
            ToNode::Start { id, answer } => self.answer(id, GuardianReply::Start(answer)),
            ToNode::Register { id, entries } => self.answer(id, GuardianReply::Register(entries)),
            ToNode::InstanceGone { id } => self.answer(id, GuardianReply::InstanceGone),
            ToNode::Unlimited { id, unlimited } => self.answer(id, GuardianReply::Unlimited(unlimited)),
            ToNode::Output { id, pieces } => self.answer(id, GuardianReply::Output(pieces)),
            ToNode::LogsFlushed { id } => self.answer(id, GuardianReply::LogsFlushed),
            ToNode::Usages { id, usages } => self.answer(id, GuardianReply::Usages(usages)),
            ToNode::Frozen { id, result } => self.answer(id, GuardianReply::Frozen(result)),
            ToNode::Thawed { id, has_held } => self.answer(id, GuardianReply::Thawed(has_held)),
            ToNode::Deleted { id, found } => self.answer(id, GuardianReply::Deleted(found)),
            ToNode::Kept { id, instances } => self.answer(id, GuardianReply::Kept(instances)),
            ToNode::Since { id, since } => self.answer(id, GuardianReply::Since(since)),
            ToNode::AllEnded { id } => self.answer(id, GuardianReply::AllEnded),
            ToNode::Isolated { id, answer } => self.answer(id, GuardianReply::Isolated(answer)),
            ToNode::ExecutedInInstance { process } => {
                if let Some(watcher) = self.client.waiting().in_instances.get_mut(&process) {
                    watcher.note_executed();
                }
            }
            ToNode::EndedInInstance { process, end } => {
                if let Some(watcher) = self.client.waiting().in_instances.remove(&process) {
                    watcher.note_end(end);
                }
            }
        }
        None
    }

    fn answer(&self, id: QuestionId, answer: GuardianReply) {
        if let Some(waiting) = self.client.waiting().answers.remove(&id) {
            // The receiver may be gone.
            let _ = waiting.send(answer);
        }
    }
}
