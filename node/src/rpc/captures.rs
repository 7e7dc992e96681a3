//! The captures of volumes for backups: on this node, or with a call to the node that has the volumes.

use std::{sync::Arc, time::Duration};

use capstan_api::ports::{CaptureError, CaptureRequest, CaptureState, VolumeCaptures};
use capstan_model::{backups::method::VolumeFacts, ids::NodeId, processes::volumes::VolumeName};
use capstan_raft_store::peer::{Opaque, PeerReply, Transport};
use futures::future::{BoxFuture, FutureExt};
use serde::{Serialize, de::DeserializeOwned};

use crate::{
    net::calls::{BEGIN_CAPTURE, POLL_CAPTURE, PeerCall, SURVEY_VOLUMES},
    work::cell::CellTools,
};

const CALL_MAX: Duration = Duration::from_secs(4);
const SURVEY_MAX: Duration = Duration::from_secs(25);

pub struct AllCaptures {
    /// `None` if this node is not a cell.
    pub own: Option<CellTools>,
    pub me: NodeId,
    pub transport: Arc<dyn Transport>,
}

/// Serves a call of the leader; `None` if it is about something else.
pub fn serve_call(cell: Option<&CellTools>, message: &Opaque) -> Option<BoxFuture<'static, PeerReply>> {
    let cell = cell.cloned().ok_or(CaptureError::NoCell);
    if let Some(volumes) = SURVEY_VOLUMES.read_request(message) {
        let facts = async move { cell?.survey(&volumes).await };
        return Some(facts.map(|facts| SURVEY_VOLUMES.reply(&facts)).boxed());
    }
    if let Some(request) = BEGIN_CAPTURE.read_request(message) {
        let state = async move { cell?.begin_capture(request).await };
        return Some(state.map(|state| BEGIN_CAPTURE.reply(&state)).boxed());
    }
    let session = POLL_CAPTURE.read_request(message)?;
    let state = async move { cell?.poll_capture(session).await };
    Some(state.map(|state| POLL_CAPTURE.reply(&state)).boxed())
}

impl AllCaptures {
    fn own(&self) -> Result<CellTools, CaptureError> {
        self.own.clone().ok_or(CaptureError::NoCell)
    }

    fn forward<Q, A>(
        &self,
        call: &PeerCall<Q, Result<A, CaptureError>>,
        node: NodeId,
        request: &Q,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<A, CaptureError>>
    where
        Q: Serialize + DeserializeOwned + 'static,
        A: Serialize + DeserializeOwned + 'static,
    {
        let reply = call.call(&*self.transport, node, request, time_max);
        reply.map(|reply| reply.map_err(|error| CaptureError::Unreachable(error.to_string()))?).boxed()
    }
}

impl VolumeCaptures for AllCaptures {
    fn survey(
        &self,
        node: NodeId,
        volumes: Vec<VolumeName>,
    ) -> BoxFuture<'static, Result<Vec<VolumeFacts>, CaptureError>> {
        if node != self.me {
            return self.forward(&SURVEY_VOLUMES, node, &volumes, SURVEY_MAX);
        }
        let own = self.own();
        async move { own?.survey(&volumes).await }.boxed()
    }

    fn begin(
        &self,
        node: NodeId,
        request: CaptureRequest,
    ) -> BoxFuture<'static, Result<CaptureState, CaptureError>> {
        if node != self.me {
            return self.forward(&BEGIN_CAPTURE, node, &request, CALL_MAX);
        }
        let own = self.own();
        async move { own?.begin_capture(request).await }.boxed()
    }

    fn poll(&self, node: NodeId, session: u128) -> BoxFuture<'static, Result<CaptureState, CaptureError>> {
        if node != self.me {
            return self.forward(&POLL_CAPTURE, node, &session, CALL_MAX);
        }
        let own = self.own();
        async move { own?.poll_capture(session).await }.boxed()
    }
}
