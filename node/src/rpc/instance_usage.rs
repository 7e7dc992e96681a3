//! Which instances run, and their memory and CPU time now and in the last hour: from this node, or with an RPC to
//! the node that runs them.

use std::{sync::Arc, time::Duration};

use capstan_api::ports::{InstanceUsage, MeasuredInstance, RpcError, RunningUnit, TrendQuery, Trends};
use capstan_guardian::client::InstanceClient;
use capstan_model::ids::NodeId;
use capstan_raft_store::peer::Transport;
use capstan_types::cluster::UsageHistory;
use futures::future::{BoxFuture, FutureExt, ready};
use serde::de::DeserializeOwned;

use super::trends::TrendReader;
use crate::{
    net::calls::{MEASURE_INSTANCES, RUNNING_UNITS, USAGE_HISTORY},
    work::{
        cell::CellTools,
        usage_history::{UsageSampler, measure},
    },
};

/// The time limit of a call to another node.
const CALL_MAX: Duration = Duration::from_secs(1);
/// The largest history that this node parses. An hour has about 10 KiB, but a worker may send anything.
const HISTORY_BYTES_MAX: usize = 64 * 1024;
/// The same for the list of units, of which each has about 120 bytes.
const UNITS_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Reads the resource usage of instances, locally or from another node.
#[derive(Clone)]
pub struct Usages {
    pub guardian: InstanceClient,
    pub sampler: UsageSampler,
    /// `None` if this node is not a cell.
    pub cell: Option<CellTools>,
    pub me: NodeId,
    pub transport: Arc<dyn Transport>,
    pub trends: TrendReader,
}

impl InstanceUsage for Usages {
    fn measure(&self, node: NodeId, instances: Vec<u128>) -> BoxFuture<'static, Vec<MeasuredInstance>> {
        if node == self.me {
            return measure(self.guardian.clone(), instances).boxed();
        }
        MEASURE_INSTANCES
            .call(&*self.transport, node, &instances, CALL_MAX)
            .map(Result::unwrap_or_default)
            .boxed()
    }

    fn history(
        &self,
        node: NodeId,
        instance: Option<u128>,
    ) -> BoxFuture<'static, Result<UsageHistory, RpcError>> {
        if node == self.me {
            return ready(Ok(self.sampler.history(instance))).boxed();
        }
        let call = USAGE_HISTORY.call(&*self.transport, node, &instance, CALL_MAX);
        call.map(|reply| parse(&reply?, HISTORY_BYTES_MAX)).boxed()
    }

    fn trends(&self, query: TrendQuery) -> BoxFuture<'static, Trends> {
        self.trends.clone().read(query).boxed()
    }

    fn running(&self, node: NodeId) -> BoxFuture<'static, Result<Vec<RunningUnit>, RpcError>> {
        if node == self.me {
            return ready(Ok(self.cell.as_ref().map(CellTools::running).unwrap_or_default())).boxed();
        }
        let call = RUNNING_UNITS.call(&*self.transport, node, &(), CALL_MAX);
        call.map(|reply| parse(&reply?, UNITS_BYTES_MAX)).boxed()
    }
}

fn parse<T: DeserializeOwned>(json: &[u8], bytes_max: usize) -> Result<T, RpcError> {
    if json.len() > bytes_max {
        return Err(RpcError::Undecodable);
    }
    serde_json::from_slice(json).map_err(|_| RpcError::Undecodable)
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
        assert_eq!(postcard::to_stdvec(&USAGE_HISTORY.request(&Some(300))).unwrap(), [26, 1, 172, 2]);
    }

    #[test]
    fn a_history_has_a_bounded_size() {
        let sent = |slots: usize| {
            let history = UsageHistory { samples: vec![None; slots], ..UsageHistory::default() };
            let reply = USAGE_HISTORY.reply_json(&history);
            parse::<UsageHistory>(&USAGE_HISTORY.read_reply(reply)?, HISTORY_BYTES_MAX)
                .map(|it| it.samples.len())
        };
        assert_eq!([sent(180), sent(20_000)], [Ok(180), Err(RpcError::Undecodable)]);
    }
}
