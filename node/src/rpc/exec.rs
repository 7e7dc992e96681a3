//! The sessions of `capstan exec`: on this node, or with a call to the node that has the instance.

use std::{sync::Arc, time::Duration};

use capstan_api::ports::{ExecError, ExecResult, ExecSessions, RpcError, SessionKey};
use capstan_model::{auth::Author, ids::NodeId};
use capstan_raft_store::peer::Transport;
use capstan_types::cluster::{EXEC_WAIT_MAX, ExecAccepted, ExecInput, ExecOutput, ExecStart};
use futures::future::{FutureExt, ready};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    net::calls::{CREATE_EXEC, PeerCall, READ_EXEC, WRITE_EXEC},
    work::exec::Sessions,
};

/// The time limit of a call to another node.
const CALL_MAX: Duration = EXEC_WAIT_MAX.saturating_add(Duration::from_secs(2));

/// Reaches the `capstan exec` sessions of all nodes, locally or by RPC.
pub struct AllSessions {
    pub own: Sessions,
    pub me: NodeId,
    pub transport: Arc<dyn Transport>,
}

impl AllSessions {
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
        let reply = call.call(&*self.transport, node, request, CALL_MAX);
        let unreachable = move |error: RpcError| ExecError::Unreachable { node, reason: error.to_string() };
        reply.map(move |reply| reply.map_err(unreachable)?).boxed()
    }
}

impl ExecSessions for AllSessions {
    fn create(&self, node: NodeId, owner: Author, instance: u128, start: ExecStart) -> ExecResult<u128> {
        if node == self.me {
            return ready(self.own.create(owner, instance, start)).boxed();
        }
        self.forward(&CREATE_EXEC, node, &(owner, instance, start))
    }

    fn write(&self, node: NodeId, session: SessionKey, input: ExecInput) -> ExecResult<ExecAccepted> {
        if node == self.me {
            return self.own.clone().write(session, input).boxed();
        }
        self.forward(&WRITE_EXEC, node, &(session, input))
    }

    fn read(&self, node: NodeId, session: SessionKey, offset: u64) -> ExecResult<ExecOutput> {
        if node == self.me {
            return self.own.clone().read(session, offset).boxed();
        }
        self.forward(&READ_EXEC, node, &(session, offset))
    }
}

#[cfg(test)]
mod tests {
    use capstan_types::cluster::{ExecBytes, ExecEnd, TerminalSize};

    use super::*;

    /// Nodes of this version read and write exactly these bytes.
    #[test]
    fn the_calls_keep_their_bytes() {
        fn bytes(message: impl Serialize) -> Vec<u8> {
            postcard::to_stdvec(&message).unwrap()
        }
        let size = Some(TerminalSize { rows: 24, columns: 80 });
        let data = ExecBytes(vec![255]);
        let start = ExecStart { command: vec!["a".to_owned()], terminal: size, ..ExecStart::default() };
        let create = CREATE_EXEC.request(&(Author::anonymous(), 7, start));
        assert_eq!(bytes(create), [19, 0, 0, 0, 7, 1, 1, 97, 0, 0, 1, 24, 80, 0]);

        let key = SessionKey { number: 9, caller: Author::anonymous() };
        let input = ExecInput { offset: 5, data: data.clone(), eof: true, resize: size, close: false };
        assert_eq!(bytes(WRITE_EXEC.request(&(key, input))), [20, 9, 0, 0, 0, 5, 1, 255, 1, 1, 24, 80, 0]);
        assert_eq!(bytes(WRITE_EXEC.reply(&Ok(ExecAccepted { offset: 6, closed: true }))), [18, 0, 6, 1]);

        let end = Some(ExecEnd::ExitCode(3));
        let output = ExecOutput { stdout: data, offset: 1, end, ..ExecOutput::default() };
        assert_eq!(bytes(READ_EXEC.reply(&Ok(output))), [19, 0, 1, 255, 0, 1, 1, 0, 3]);
    }
}
