//! The exec sessions of a simulated cell, and the calls with which the leader reaches them.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
};

use bytes::Bytes;
use capstan_api::ports::{
    ExecAccepted, ExecError, ExecInput, ExecOutput, ExecResult, ExecSessions, ExecStart, SessionKey,
};
use capstan_client::cluster::{EXEC_IDLE_MAX, EXEC_WAIT_MAX, ExecBytes, ExecEnd};
use capstan_model::{auth::Author, ids::NodeId};
use capstan_node::net::calls::{CREATE_EXEC, PeerCall, READ_EXEC, WRITE_EXEC};
use capstan_raft_store::{
    peer::{Opaque, PeerReply, Transport},
    runtime,
};
use futures::future::{BoxFuture, FutureExt, ready};
use serde::{Serialize, de::DeserializeOwned};
use tokio::{
    sync::{Notify, watch},
    time::timeout,
};
use tokio_util::sync::CancellationToken;

use super::cell::SimVolumes;

/// The open sessions of one incarnation, by number. Cheap to clone.
#[derive(Clone, Default)]
pub(super) struct SessionTable(Arc<Mutex<BTreeMap<u128, Arc<Session>>>>);

#[derive(Default)]
pub(super) struct Session {
    /// The whole output of its command, once there is one. The command then exits with 0.
    pub(super) output: watch::Sender<Option<Bytes>>,
    /// The bytes received so far, and whether the input has ended.
    pub(super) input: watch::Sender<(Vec<u8>, bool)>,
    pub(super) closed: CancellationToken,
    called: Notify,
}

/// Reaches the sessions of all servers.
pub(super) struct SimSessions {
    pub(super) own: SimVolumes,
    pub(super) transport: Arc<dyn Transport>,
}

impl SessionTable {
    /// Opens a session, which lasts until its caller closes it or is idle for too long.
    pub(super) fn open(&self, number: u128) -> Arc<Session> {
        let session = Arc::<Session>::default();
        self.lock().insert(number, Arc::clone(&session));
        let table = self.clone();
        let watched = Arc::clone(&session);
        runtime::spawn(async move {
            let until_idle =
                async { while timeout(EXEC_IDLE_MAX, watched.called.notified()).await.is_ok() {} };
            watched.closed.run_until_cancelled(until_idle).await;
            watched.closed.cancel();
            table.lock().remove(&number);
        });
        session
    }

    /// Appends the input if it continues at the end of the bytes received so far. Returns how many bytes the session
    /// has, and whether its input has ended.
    fn write(&self, number: u128, input: &ExecInput) -> Result<ExecAccepted, ExecError> {
        let session = self.find(number)?;
        if input.close {
            session.closed.cancel();
        }
        session.input.send_modify(|(bytes, has_ended)| {
            if input.offset == bytes.len() as u64 {
                bytes.extend_from_slice(&input.data.0);
                *has_ended |= input.eof;
            }
        });
        let (bytes, has_ended) = &*session.input.borrow();
        Ok(ExecAccepted { offset: bytes.len() as u64, closed: *has_ended })
    }

    /// Waits a while for the output of the session, and returns it from `offset` on. The exit code comes once the
    /// caller has read all of it.
    async fn read(self, number: u128, offset: u64) -> Result<ExecOutput, ExecError> {
        let mut output = self.find(number)?.output.subscribe();
        drop(timeout(EXEC_WAIT_MAX, output.wait_for(Option::is_some)).await);
        let Some(printed) = output.borrow().clone() else { return Ok(ExecOutput::default()) };
        let stdout = printed.slice(offset as usize..).to_vec();
        let end = stdout.is_empty().then_some(ExecEnd::ExitCode(0));
        Ok(ExecOutput {
            stdout: ExecBytes(stdout),
            offset: printed.len() as u64,
            end,
            ..ExecOutput::default()
        })
    }

    fn find(&self, number: u128) -> Result<Arc<Session>, ExecError> {
        let session = self.lock().get(&number).cloned().ok_or(ExecError::NoSession)?;
        // Restarts the idle timeout of the session.
        session.called.notify_one();
        Ok(session)
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<u128, Arc<Session>>> {
        self.0.lock().expect("nothing panics while holding it")
    }
}

impl SimVolumes {
    /// Serves a call of the leader; `None` if it is not about a session.
    pub(crate) fn serve_call(&self, message: &Opaque) -> Option<BoxFuture<'static, PeerReply>> {
        if CREATE_EXEC.read_request(message).is_some() {
            return Some(ready(CREATE_EXEC.reply(&Ok(self.dump()))).boxed());
        }
        if let Some((key, input)) = WRITE_EXEC.read_request(message) {
            return Some(ready(WRITE_EXEC.reply(&self.sessions.write(key.number, &input))).boxed());
        }
        let (key, offset) = READ_EXEC.read_request(message)?;
        Some(self.sessions.clone().read(key.number, offset).map(|output| READ_EXEC.reply(&output)).boxed())
    }
}

impl SimSessions {
    /// Sends the call to another node. A failure of the transport becomes `ExecError::Unreachable`.
    fn forward<Q, A>(
        &self,
        call: &PeerCall<Q, Result<A, ExecError>>,
        node: NodeId,
        request: &Q,
    ) -> ExecResult<A>
    where
        Q: Serialize + DeserializeOwned + 'static,
        A: Serialize + DeserializeOwned + 'static,
    {
        let reply = call.call(&*self.transport, node, request, 2 * EXEC_WAIT_MAX);
        reply
            .map(move |reply| {
                reply.map_err(|error| ExecError::Unreachable { node, reason: error.to_string() })?
            })
            .boxed()
    }
}

impl ExecSessions for SimSessions {
    fn create(&self, node: NodeId, owner: Author, instance: u128, start: ExecStart) -> ExecResult<u128> {
        if node.0 == self.own.node {
            return ready(Ok(self.own.dump())).boxed();
        }
        self.forward(&CREATE_EXEC, node, &(owner, instance, start))
    }

    fn write(&self, node: NodeId, key: SessionKey, input: ExecInput) -> ExecResult<ExecAccepted> {
        if node.0 == self.own.node {
            return ready(self.own.sessions.write(key.number, &input)).boxed();
        }
        self.forward(&WRITE_EXEC, node, &(key, input))
    }

    fn read(&self, node: NodeId, key: SessionKey, offset: u64) -> ExecResult<ExecOutput> {
        if node.0 == self.own.node {
            return self.own.sessions.clone().read(key.number, offset).boxed();
        }
        self.forward(&READ_EXEC, node, &(key, offset))
    }
}
