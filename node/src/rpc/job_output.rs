//! The output of running tries: read from the processes of this node, or with a call to the node that runs
//! them.

use std::{sync::Arc, time::Duration};

use capstan_api::ports::{
    JobOutput, JobOutputPiece, JobOutputRead, OutputError, OutputStream, ReadJobOutput,
};
use capstan_guardian::output::Stream;
use capstan_model::{ids::NodeId, placement::assignment::Assignment, requests::command::TryId};
use capstan_raft_store::{
    handle::ClusterHandle,
    peer::{Channel, Transport},
};
use futures::future::{BoxFuture, FutureExt, ready};

use crate::{
    net::calls::READ_JOB_OUTPUT,
    work::executor::{Executor, OutputPiece, OutputPlace, TryKey},
};

/// The time limit of a call to another node.
const CALL_MAX: Duration = Duration::from_secs(1);

#[derive(Clone)]
pub struct JobOutputs {
    pub cluster: ClusterHandle,
    pub executor: Arc<dyn Executor>,
    pub transport: Arc<dyn Transport>,
}

impl JobOutputs {
    /// Reads from the processes of this node.
    pub fn of_this_node(&self, selection: &ReadJobOutput) -> BoxFuture<'static, JobOutputRead> {
        let view = self.cluster.view();
        let running = view.state().running_try(self.cluster.incarnation(), selection.request, selection.job);
        read(running.map(|running| running.id), view.index(), &*self.executor, selection)
    }
}

/// Reads from the processes of a worker.
pub fn of_worker(
    assignment: &Assignment,
    executor: &dyn Executor,
    selection: &ReadJobOutput,
) -> BoxFuture<'static, JobOutputRead> {
    let given = assignment.tries.get(&(selection.request, selection.job));
    read(given.map(|given| given.id), assignment.index, executor, selection)
}

/// `running` is the try of the job on this machine at the log index `known`.
fn read(
    running: Option<TryId>,
    known: u64,
    executor: &dyn Executor,
    selection: &ReadJobOutput,
) -> BoxFuture<'static, JobOutputRead> {
    let ReadJobOutput { try_no, after, index, .. } = *selection;
    let Some(id) = running.filter(|id| id.try_no == try_no) else {
        // Only a newer state than that of the caller shows that the try has ended. An older one can lack the try.
        let read = if known > index {
            JobOutputRead::Ended { index: known }
        } else {
            JobOutputRead::Written(Vec::new())
        };
        return ready(read).boxed();
    };
    let after = OutputPlace { stdout: after.stdout, stderr: after.stderr };
    let read = executor.output(TryKey::from(&id).into(), after);
    read.map(|pieces| JobOutputRead::Written(pieces.into_iter().map(piece).collect())).boxed()
}

impl JobOutput for JobOutputs {
    fn read(
        &self,
        node: NodeId,
        selection: ReadJobOutput,
    ) -> BoxFuture<'static, Result<JobOutputRead, OutputError>> {
        if node == self.cluster.node_id() {
            return self.of_this_node(&selection).map(Ok).boxed();
        }
        let call = self.transport.call(node, Channel::Forward, READ_JOB_OUTPUT.request(&selection), CALL_MAX);
        async move {
            match call.await {
                Ok(reply) => {
                    let read = READ_JOB_OUTPUT.read_reply(reply);
                    read.map_err(|reason| OutputError::Unreadable { node, reason })
                }
                Err(error) => Err(OutputError::Unreachable { node, reason: error.to_string() }),
            }
        }
        .boxed()
    }
}

fn piece(OutputPiece { at, stream, start, bytes }: OutputPiece) -> JobOutputPiece {
    let stream = match stream {
        Stream::Stdout => OutputStream::Stdout,
        Stream::Stderr => OutputStream::Stderr,
    };
    JobOutputPiece { at, stream, start, bytes: bytes.into() }
}
