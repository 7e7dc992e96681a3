//! The calls between nodes that the store passes on without reading them. Each has its numbers and types.
//! Nodes of different releases must understand each other, so a released number keeps its types.

use std::{collections::BTreeSet, fmt::Display, marker::PhantomData, ops::Range, time::Duration};

use bytes::Bytes;
use capstan_api::ports::{
    CaptureError, CaptureRequest, CaptureState, ExecAccepted, ExecError, ExecInput, ExecOutput, ExecStart,
    JobOutputPiece, JobOutputRead, MeasuredInstance, OutputPage, ReadJobLog, ReadJobOutput, ReadOutput,
    ResolveError, RpcError, SessionKey, TrendQuery, Trends, TryStatus,
};
use capstan_model::{
    auth::Author,
    backups::method::VolumeFacts,
    blobs::{BlobError, BlobId, ImageId},
    ids::{NodeId, RequestId},
    processes::volumes::VolumeName,
    secrets::{Key, KeyId},
};
use capstan_raft_store::peer::{Channel, Opaque, PeerReply, PeerRequest, Transport};
use futures::future::{BoxFuture, FutureExt};
use serde::{Deserialize, Serialize, de::DeserializeOwned};

/// Gets the statuses of the tries that run on a node, of one request or of all.
pub const LIVE_STATUS: PeerCall<Option<RequestId>, Vec<TryStatus>> = PeerCall::new(9, 7);
/// Reads the output of an instance on a node. The error is the reason that the files cannot be read.
pub const READ_OUTPUT: PeerCall<ReadOutput, Result<OutputPage, String>> = PeerCall::new(10, 8);
/// Gets the status of a node, as the JSON of `GET /cluster/v1/status`. Later versions may add fields. Nodes
/// know this call from [`capstan_model::machine::versions::MEMBERS`] on.
pub const NODE_STATUS: PeerCall<(), Vec<u8>> = PeerCall::new(12, 10);
/// Reads the output of a try that runs on a node. Only programs that know
/// [`capstan_model::machine::versions::MEMBERS`] respond to it.
pub const READ_JOB_OUTPUT: PeerCall<ReadJobOutput, JobOutputRead> = PeerCall::new(13, 11);
/// Reads a page of the log of a try. Nodes know this call and the next one from
/// [`capstan_model::machine::versions::V5`] on.
pub const READ_JOB_LOG: PeerCall<ReadJobLog, Result<Vec<JobOutputPiece>, String>> = PeerCall::new(40, 40);
/// Removes the logs of these requests, and lists the oldest requests that still have one.
pub const PRUNE_JOB_LOGS: PeerCall<BTreeSet<RequestId>, Result<BTreeSet<RequestId>, String>> =
    PeerCall::new(41, 41);
/// Measures instances on a node, by their guids. Nodes know this call from
/// [`capstan_model::machine::versions::MEMBERS`] on.
pub const MEASURE_INSTANCES: PeerCall<Vec<u128>, Vec<MeasuredInstance>> = PeerCall::new(14, 12);
/// Wraps another call: the id of the HTTP request that it serves, its number and its content. The reply is
/// that of the other call. Nodes know it from [`capstan_model::machine::versions::V4`] on.
pub const FOR_HTTP_REQUEST: PeerCall<(String, u32, Bytes), ()> = PeerCall::new(15, 13);

/// Gets a key of the secrets, if the node has it. Nodes know this call from
/// [`capstan_model::machine::versions::V4`] on.
pub const GET_KEY: PeerCall<KeyId, Option<Key>> = PeerCall::new(16, 14);

/// Makes a node store a new key of the secrets durably. Nodes know this call from
/// [`capstan_model::machine::versions::V4`] on.
pub const STORE_KEY: PeerCall<Key, Result<(), String>> = PeerCall::new(17, 15);

/// Resolves the tag of an image to its digest. Cells that announce images know this call.
pub const RESOLVE_IMAGE: PeerCall<String, Result<String, ResolveError>> = PeerCall::new(18, 16);

/// Creates a session of `capstan exec` for a caller, in the instance with this guid. Nodes know this call and
/// the next two from [`capstan_model::machine::versions::V4`] on.
pub const CREATE_EXEC: PeerCall<(Author, u128, ExecStart), Result<u128, ExecError>> = PeerCall::new(19, 17);
/// Sends input to a session.
pub const WRITE_EXEC: PeerCall<(SessionKey, ExecInput), Result<ExecAccepted, ExecError>> =
    PeerCall::new(20, 18);
/// Waits for the output of a session after an offset.
pub const READ_EXEC: PeerCall<(SessionKey, u64), Result<ExecOutput, ExecError>> = PeerCall::new(21, 19);

// Requests 22 to 24 and replies 20 to 22 are those between gateways, in `gateway::calls`.

/// Gets the images that a worker is pulling, as a JSON list. Servers have them in their [`NODE_STATUS`].
pub const IMAGE_PULLS: PeerCall<(), Vec<u8>> = PeerCall::new(25, 23);

/// Gets the usage history of the instance with this guid, or of the machine, as JSON. Nodes know this call and
/// the next one from [`capstan_model::machine::versions::V4`] on.
pub const USAGE_HISTORY: PeerCall<Option<u128>, Vec<u8>> = PeerCall::new(26, 24);
/// Gets the host name of a machine.
pub const HOST_NAME: PeerCall<(), String> = PeerCall::new(27, 25);

/// As [`READ_OUTPUT`], for the lines that match a pattern. Nodes of 0.2.0 do not know this call.
pub const SEARCH_OUTPUT: PeerCall<(ReadOutput, String), Result<OutputPage, String>> = PeerCall::new(28, 26);

/// Reads the `ImageDefaults` of an image, as JSON. Nodes know this call from [`capstan_model::machine::versions::V5`] on.
pub const INSPECT_IMAGE: PeerCall<String, Result<String, ResolveError>> = PeerCall::new(29, 27);

/// As [`READ_OUTPUT`], with the query's `grep` and `version`. The reply adds the version and the event of each
/// line, as JSON. Nodes know this call from [`capstan_model::machine::versions::V5`] on.
pub const READ_TAGGED_OUTPUT: PeerCall<TaggedQuery, Result<(OutputPage, Vec<u8>), String>> =
    PeerCall::new(30, 28);
/// An RPC query for an instance's output, with its `grep` and `version` filters.
pub type TaggedQuery = (ReadOutput, Option<String>, Option<u32>);

/// Reads a chunk of a blob at an offset, from the copy of a server. Servers know this call and the next two from
/// [`capstan_model::machine::versions::V5`] on.
pub const READ_BLOB: PeerCall<(BlobId, u64), Result<Bytes, BlobError>> = PeerCall::new(46, 46);
/// Makes a server copy a blob from the caller, once it has reached a log index. The reply says whether the copy is
/// complete, or needs another call.
pub const COPY_BLOB: PeerCall<(BlobId, u64), Result<bool, BlobError>> = PeerCall::new(47, 47);
/// Passes a chunk of an upload, with its offset, to a server that may have room for it.
pub const PUT_BLOB: PeerCall<(BlobId, u64, Bytes), Result<BlobReply, BlobError>> = PeerCall::new(48, 48);
/// `MachineFacts` in JSON.
pub const MACHINE_FACTS: PeerCall<(), Vec<u8>> = PeerCall::new(50, 50);
/// A list of `DiskUsage` in JSON.
pub const DISK_USAGE: PeerCall<(), Vec<u8>> = PeerCall::new(51, 51);
/// A list of `RunningUnit` in JSON. Nodes know this call from [`capstan_model::machine::versions::V7`] on.
pub const RUNNING_UNITS: PeerCall<(), Vec<u8>> = PeerCall::new(52, 52);
/// Looks at the directories of volumes. Nodes know this call and the next two from
/// [`capstan_model::machine::versions::V7`] on.
pub const SURVEY_VOLUMES: PeerCall<Vec<VolumeName>, Result<Vec<VolumeFacts>, CaptureError>> =
    PeerCall::new(53, 53);
pub const BEGIN_CAPTURE: PeerCall<CaptureRequest, Result<CaptureState, CaptureError>> = PeerCall::new(54, 54);
/// By the number of its first session.
pub const POLL_CAPTURE: PeerCall<u128, Result<CaptureState, CaptureError>> = PeerCall::new(55, 55);

/// Reads the counters of the proxy with this port, as JSON. Nodes know this call and the next one from
/// [`capstan_model::machine::versions::V7`] on.
pub const PROXY_COUNTERS: PeerCall<u16, Vec<u8>> = PeerCall::new(56, 56);
/// Reads the trends that a server has stored.
pub const READ_TRENDS: PeerCall<TrendQuery, Trends> = PeerCall::new(57, 57);

/// The reply of the blob store, to a server or a worker.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BlobReply {
    /// The bytes for the next call of an upload; none while other servers copy the blob.
    Wanted(Range<u64>),
    Committed,
    Chunk(Bytes),
    Declared {
        image: ImageId,
        missing: Vec<BlobId>,
    },
}

/// A call with a request of type `Q` and a reply of type `A`.
pub struct PeerCall<Q, A> {
    request: u32,
    reply: u32,
    types: PhantomData<fn(Q) -> A>,
}

impl<Q, A> PeerCall<Q, A>
where
    Q: Serialize + DeserializeOwned,
    A: Serialize + DeserializeOwned,
{
    pub(super) const fn new(request: u32, reply: u32) -> Self {
        Self { request, reply, types: PhantomData }
    }

    /// The numbers of the request and of the reply.
    pub const fn numbers(&self) -> (u32, u32) {
        (self.request, self.reply)
    }

    pub fn request(&self, request: &Q) -> PeerRequest {
        PeerRequest::Application(Opaque { number: self.request, content: encode(request) })
    }

    pub fn reply(&self, reply: &A) -> PeerReply {
        PeerReply::Application(Opaque { number: self.reply, content: encode(reply) })
    }

    /// Calls a node.
    pub fn call(
        &self,
        transport: &dyn Transport,
        node: NodeId,
        request: &Q,
        time_max: Duration,
    ) -> BoxFuture<'static, Result<A, RpcError>>
    where
        Q: 'static,
        A: 'static,
    {
        let this = Self::new(self.request, self.reply);
        let reply = transport.call(node, Channel::Forward, self.request(request), time_max);
        reply.map(move |reply| this.read_reply(reply?)).boxed()
    }

    /// Decodes a request; `None` if it is that of another call, or damaged.
    pub fn read_request(&self, message: &Opaque) -> Option<Q> {
        decode(self.request, message)
    }

    /// Decodes the reply to a request of this call.
    ///
    /// # Errors
    /// The other node failed, or its reply cannot be decoded.
    pub fn read_reply(&self, reply: PeerReply) -> Result<A, RpcError> {
        match reply {
            PeerReply::Application(message) => decode(self.reply, &message),
            PeerReply::Failed(reason) => return Err(RpcError::Failed(reason)),
            _ => None,
        }
        .ok_or(RpcError::Undecodable)
    }
}

impl<Q: Serialize + DeserializeOwned, T: Serialize + DeserializeOwned> PeerCall<Q, Result<T, String>> {
    /// The reply of a call whose error travels as its message.
    pub fn reply_result(&self, result: Result<T, impl Display>) -> PeerReply {
        self.reply(&result.map_err(|error| error.to_string()))
    }
}

impl<Q: Serialize + DeserializeOwned> PeerCall<Q, Vec<u8>> {
    /// The reply of a call that carries a wire type as JSON.
    pub fn reply_json(&self, reply: &impl Serialize) -> PeerReply {
        self.reply(&serde_json::to_vec(reply).expect("wire types are plain data with string keys"))
    }
}

fn encode<T: Serialize>(content: &T) -> Bytes {
    postcard::to_stdvec(content).expect("calls are serialisable").into()
}

/// Decodes the content of `message`. Returns `None` if the message has another `number`, is malformed, or has
/// trailing bytes.
fn decode<T: DeserializeOwned>(number: u32, message: &Opaque) -> Option<T> {
    if message.number != number {
        return None;
    }
    match postcard::take_from_bytes(&message.content) {
        Ok((content, [])) => Some(content),
        Ok(_) | Err(_) => None,
    }
}
