//! The output of running tries: read from the processes of this node, or with a call to the node that runs
//! them.

use std::time::Duration;

use capstan_api::ports::{JobOutput, JobOutputPiece, JobOutputRead, OutputError, ReadJobLog, ReadJobOutput};
use capstan_model::ids::NodeId;
use capstan_raft_store::peer::{Opaque, PeerReply};
use futures::future::{BoxFuture, FutureExt, TryFutureExt, ready};

use super::{
    job_logs::{LOG_CALL_MAX, piece},
    tries::{AllTries, Tries, TryList},
};
use crate::{
    net::{
        calls::{PRUNE_JOB_LOGS, READ_JOB_LOG, READ_JOB_OUTPUT},
        link::Link,
    },
    work::executor::{OutputPlace, TryKey},
};

/// The time limit of a call to another node.
const CALL_MAX: Duration = Duration::from_secs(1);

impl Tries {
    /// Serves a server; `None` if the call is not about the output of tries.
    pub fn serve_output(&self, message: &Opaque) -> Option<BoxFuture<'static, PeerReply>> {
        if let Some(selection) = READ_JOB_OUTPUT.read_request(message) {
            return Some(of_this_node(self, &selection).map(|read| READ_JOB_OUTPUT.reply(&read)).boxed());
        }
        if let Some(selection) = READ_JOB_LOG.read_request(message) {
            return Some(self.logs.read(selection).map(|page| READ_JOB_LOG.reply_result(page)).boxed());
        }
        let deleted = PRUNE_JOB_LOGS.read_request(message)?;
        Some(self.logs.prune(deleted).map(|kept| PRUNE_JOB_LOGS.reply_result(kept)).boxed())
    }
}

/// Reads the output of a try that runs on this node. If it does not run here, says whether it is known to have ended.
fn of_this_node(tries: &Tries, selection: &ReadJobOutput) -> BoxFuture<'static, JobOutputRead> {
    let ReadJobOutput { request, job, try_no, after, index: caller_index, .. } = *selection;
    // The try that the job runs on this machine, and the log index as of which this node knows that.
    let (running, own_index) = match &tries.list {
        TryList::State(cluster) => {
            let view = cluster.view();
            let running = view.state().running_try(cluster.incarnation(), request, job);
            (running.map(|running| running.id), view.index())
        }
        TryList::Assignment(link) => {
            let assignment = link.assignment();
            (assignment.tries.get(&(request, job)).map(|assigned| assigned.id), assignment.index)
        }
    };
    let Some(id) = running.filter(|id| id.try_no == try_no) else {
        // Only a newer state than that of the caller shows that the try has ended. An older one can lack the try.
        let read = if own_index > caller_index {
            JobOutputRead::Ended { index: own_index }
        } else {
            JobOutputRead::Written(Vec::new())
        };
        return ready(read).boxed();
    };
    let after = OutputPlace { stdout: after.stdout, stderr: after.stderr };
    let read = tries.executor.output(TryKey::from(&id).into(), after);
    read.map(|pieces| JobOutputRead::Written(pieces.into_iter().map(piece).collect())).boxed()
}

impl JobOutput for AllTries {
    fn read(
        &self,
        node: NodeId,
        selection: ReadJobOutput,
    ) -> BoxFuture<'static, Result<JobOutputRead, OutputError>> {
        if node == self.me {
            return of_this_node(&self.own, &selection).map(Ok).boxed();
        }
        let call = READ_JOB_OUTPUT.call(&*self.transport, node, &selection, CALL_MAX);
        call.map_err(move |error| error.for_output(node)).boxed()
    }

    fn read_log(
        &self,
        node: NodeId,
        selection: ReadJobLog,
    ) -> BoxFuture<'static, Result<Vec<JobOutputPiece>, OutputError>> {
        let unreadable = move |reason: String| OutputError::Unreadable { node, reason };
        if node == self.me {
            return self.own.logs.read(selection).map_err(move |error| unreadable(error.to_string())).boxed();
        }
        let call = READ_JOB_LOG.call(&*self.transport, node, &selection, LOG_CALL_MAX);
        call.map(move |reply| reply.map_err(|error| error.for_output(node))?.map_err(unreadable)).boxed()
    }
}
