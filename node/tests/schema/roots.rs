//! The types that nodes encode by themselves: entries, commands, rows and messages.

use std::{collections::BTreeSet, fs, path::Path};

use capstan_model::{
    machine::{
        command::{Command, Entry, StoredCommand},
        rows::{Table, TypeVisitor},
        schema::{Root, Schema},
    },
    processes::lrp::sandbox::Sandbox,
};
use capstan_node::net::{
    calls::{self, PeerCall},
    gateway::{
        self,
        protocol::{FromWorker, ToWorker},
        wire::GatewayFrame,
    },
    peer::message::PeerMessage,
};
use capstan_raft_store::peer::{PeerReply, PeerRequest};
use serde::{Serialize, de::DeserializeOwned};

use super::trace::Tracer;

/// The schema of this binary, without versions.
pub(super) fn trace() -> Schema {
    let mut tracer = Tracer::default();
    tracer.add::<Entry>(Root::Entry);
    tracer.add::<StoredCommand>(Root::StoredCommand);
    tracer.add::<Command>(Root::Command);
    tracer.add::<Sandbox>(Root::Sandbox);
    for table in (0..=u8::MAX).filter_map(|number| Table::of(&[number])) {
        table.visit_value_type(RowTracer { tracer: &mut tracer, table });
    }
    tracer.add::<PeerMessage>(Root::PeerMessage);
    tracer.add::<PeerRequest>(Root::PeerRequest);
    tracer.add::<PeerReply>(Root::PeerReply);
    tracer.add::<GatewayFrame>(Root::GatewayFrame);
    tracer.add::<FromWorker>(Root::FromWorker);
    tracer.add::<ToWorker>(Root::ToWorker);
    add_calls(&mut tracer);
    tracer.finish()
}

struct RowTracer<'a> {
    tracer: &'a mut Tracer,
    table: Table,
}

impl TypeVisitor for RowTracer<'_> {
    type Output = ();

    fn visit<V: DeserializeOwned>(self) {
        self.tracer.add::<V>(Root::Row(self.table));
    }
}

fn add_calls(tracer: &mut Tracer) {
    let traced = BTreeSet::from([
        add_call(tracer, &calls::LIVE_STATUS),
        add_call(tracer, &calls::READ_OUTPUT),
        add_call(tracer, &calls::NODE_STATUS),
        add_call(tracer, &calls::READ_JOB_OUTPUT),
        add_call(tracer, &calls::READ_JOB_LOG),
        add_call(tracer, &calls::PRUNE_JOB_LOGS),
        add_call(tracer, &calls::MEASURE_INSTANCES),
        add_call(tracer, &calls::FOR_HTTP_REQUEST),
        add_call(tracer, &calls::GET_KEY),
        add_call(tracer, &calls::STORE_KEY),
        add_call(tracer, &calls::RESOLVE_IMAGE),
        add_call(tracer, &calls::CREATE_EXEC),
        add_call(tracer, &calls::WRITE_EXEC),
        add_call(tracer, &calls::READ_EXEC),
        add_call(tracer, &calls::IMAGE_PULLS),
        add_call(tracer, &calls::USAGE_HISTORY),
        add_call(tracer, &calls::HOST_NAME),
        add_call(tracer, &calls::SEARCH_OUTPUT),
        add_call(tracer, &calls::INSPECT_IMAGE),
        add_call(tracer, &calls::READ_TAGGED_OUTPUT),
        add_call(tracer, &calls::READ_BLOB),
        add_call(tracer, &calls::COPY_BLOB),
        add_call(tracer, &calls::PUT_BLOB),
        add_call(tracer, &calls::MACHINE_FACTS),
        add_call(tracer, &calls::DISK_USAGE),
        add_call(tracer, &calls::RUNNING_UNITS),
        add_call(tracer, &calls::PROXY_COUNTERS),
        add_call(tracer, &calls::READ_TRENDS),
        add_call(tracer, &calls::SURVEY_VOLUMES),
        add_call(tracer, &calls::BEGIN_CAPTURE),
        add_call(tracer, &calls::POLL_CAPTURE),
        add_call(tracer, &gateway::WORKER_HEARTBEATS),
        add_call(tracer, &gateway::FIND_WORKER),
        add_call(tracer, &gateway::CALL_WORKER),
    ]);
    let defined = count_calls(&Path::new(env!("CARGO_MANIFEST_DIR")).join("src"));
    assert_eq!(traced.len(), defined, "list every `PeerCall` here");
}

/// Returns the number of the request.
fn add_call<Q, A>(tracer: &mut Tracer, call: &PeerCall<Q, A>) -> u32
where
    Q: Serialize + DeserializeOwned,
    A: Serialize + DeserializeOwned,
{
    let (request, reply) = call.numbers();
    tracer.add::<Q>(Root::CallRequest(request));
    tracer.add::<A>(Root::CallReply(reply));
    request
}

/// The number of calls that the sources below a path define.
fn count_calls(path: &Path) -> usize {
    if path.is_dir() {
        return fs::read_dir(path).unwrap().map(|entry| count_calls(&entry.unwrap().path())).sum();
    }
    String::from_utf8_lossy(&fs::read(path).unwrap()).matches("PeerCall::new(").count()
}
