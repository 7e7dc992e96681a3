//! The memory and processor time of instances: measured by the guardian of this node, or with a call to the
//! node that runs them. The guardian measures only when a caller asks.

use std::{sync::Arc, time::Duration};

use capstan_api::ports::{InstanceUsage, MeasuredInstance};
use capstan_guardian::{
    client::InstanceClient,
    protocol::instance::{InstanceId, Usage},
};
use capstan_model::ids::NodeId;
use capstan_raft_store::peer::{Channel, Transport};
use futures::future::{BoxFuture, FutureExt};
use tokio::time::timeout;

use crate::peer_calls::MEASURE_INSTANCES;

/// The time limit of a call to another node, and of the guardian's answer.
const ANSWER_MAX: Duration = Duration::from_secs(1);
/// The most instances in one answer.
const INSTANCES_MAX: usize = 4_096;

#[derive(Clone)]
pub struct Usages {
    pub guardian: InstanceClient,
    pub me: NodeId,
    pub transport: Arc<dyn Transport>,
}

/// Measures instances of this node.
pub(crate) fn of_this_node(
    guardian: InstanceClient,
    mut instances: Vec<u128>,
) -> BoxFuture<'static, Vec<MeasuredInstance>> {
    instances.truncate(INSTANCES_MAX);
    async move {
        let asked = guardian.measure(instances.into_iter().map(InstanceId).collect());
        // No instance runs without a guardian.
        let Ok(Ok(usages)) = timeout(ANSWER_MAX, asked).await else { return Vec::new() };
        usages.into_iter().map(measured).collect()
    }
    .boxed()
}

impl InstanceUsage for Usages {
    fn measure(&self, node: NodeId, instances: Vec<u128>) -> BoxFuture<'static, Vec<MeasuredInstance>> {
        if node == self.me {
            return of_this_node(self.guardian.clone(), instances);
        }
        let request = MEASURE_INSTANCES.request(&instances);
        let call = self.transport.call(node, Channel::Forward, request, ANSWER_MAX);
        async move {
            let reply = call.await.map_err(|error| error.to_string());
            reply.and_then(|reply| MEASURE_INSTANCES.read_reply(reply)).unwrap_or_default()
        }
        .boxed()
    }
}

fn measured((InstanceId(instance_guid), usage): (InstanceId, Usage)) -> MeasuredInstance {
    let Usage { memory_bytes, cpu_ms } = usage;
    MeasuredInstance { instance_guid, memory_bytes, cpu_ms }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Nodes of this version read and write exactly these bytes.
    #[test]
    fn the_call_keeps_its_bytes() {
        let request = MEASURE_INSTANCES.request(&vec![1, 300]);
        assert_eq!(postcard::to_stdvec(&request).unwrap(), [14, 2, 1, 172, 2]);
        let measured = MeasuredInstance { instance_guid: 1, memory_bytes: 300, cpu_ms: 5 };
        let reply = MEASURE_INSTANCES.reply(&vec![measured]);
        assert_eq!(postcard::to_stdvec(&reply).unwrap(), [12, 1, 1, 172, 2, 5]);
    }
}
