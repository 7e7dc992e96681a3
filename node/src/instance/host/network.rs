//! The network of one instance, with `cell.netns`.

use std::io;

use capstan_guardian::protocol::instance::{InstanceEnd, InstanceSpec, ProcessPlacement};
use futures::future::{BoxFuture, FutureExt, Shared};
use tokio::{io::AsyncReadExt, net::unix::pipe, sync::oneshot, task::spawn_blocking};

use super::{HostDriver, ended, kept::FIRST_INSIDE, lost, process_of_cell};
use crate::instance::{
    driver::{ProcessEnd, StepId},
    network::{
        Networks,
        namespace::{Namespace, path_of},
        relay::{self, Order},
    },
};

/// This program, which is also the relay.
const PROGRAM: &str = "/proc/self/exe";
/// Stands for a network that the guardian has kept. There is no such file, so that no process can start in
/// another network by mistake.
const KEPT: &str = "/proc/kept";

/// The network of one instance, and the relay for its ports.
#[derive(Debug)]
pub(super) struct OwnNetwork {
    /// `None` if the guardian has kept it.
    namespace: Option<Namespace>,
    /// `None` if the instance has no ports.
    relay: Option<RelayEnd>,
}

/// Ready when the relay of an instance has ended, with the reason.
type RelayEnd = Shared<BoxFuture<'static, String>>;

impl HostDriver {
    /// Makes the network of the instance and starts its relay, or continues both. Has no effect if the
    /// instance uses the network of the machine. Call it once. When it returns, the host ports accept
    /// connections.
    ///
    /// # Errors
    /// The text is for the owner of the instance.
    pub(super) async fn open_network(&self) -> Result<(), String> {
        if !self.environment.own_network {
            return Ok(());
        }
        let is_kept = self.last_number.is_some_and(|number| number >= FIRST_INSIDE);
        let namespace = if is_kept {
            None
        } else {
            let made = spawn_blocking(Namespace::make).await.map_err(io::Error::other).flatten();
            Some(made.map_err(|error| format!("making its network: {error}"))?)
        };
        let relay = match (self.ports.ports(), &namespace) {
            ([], _) => None,
            (_, Some(namespace)) => Some(self.start_relay(namespace).await?),
            // The guardian has its process, so it needs no order.
            (_, None) => Some(self.relay(vec![]).await?),
        };
        self.network.set(OwnNetwork { namespace, relay }).expect("an instance is opened once");
        Ok(())
    }

    /// Starts a relay, and waits until it listens.
    async fn start_relay(&self, network: &Namespace) -> Result<RelayEnd, String> {
        let Networks::Own { listen } = self.cell.networks else {
            unreachable!("only a cell with networks gives one to an instance");
        };
        let (ready, mut is_ready) = pipe::pipe().map_err(|error| format!("making a pipe: {error}"))?;
        let order = Order {
            network: network.path(),
            listen,
            ready: path_of(&ready),
            ports: self.ports.ports().to_vec(),
        };
        let end = self.relay(order.to_args()).await?;
        tokio::select! {
            biased;
            read = is_ready.read_u8() => read.map(drop).map_err(|error| format!("waiting for its relay: {error}"))?,
            reason = end.clone() => return Err(reason),
        }
        // The relay has opened the pipe by now.
        drop(ready);
        Ok(end)
    }

    /// Starts the process of the relay, or continues it.
    async fn relay(&self, order: Vec<String>) -> Result<RelayEnd, String> {
        let args = [relay::ARGUMENT.to_owned()].into_iter().chain(order).collect();
        let step = StepId::ROOT.named("relay");
        let spec =
            InstanceSpec { place: ProcessPlacement::Beside, ..self.spec(PROGRAM, args, None, Some(step)) };
        let end = self.cell.host.start(spec).await.map_err(|refused| refused.to_string())?.end;
        Ok(why_ended(end).boxed().shared())
    }

    pub(super) fn place(&self) -> ProcessPlacement {
        let path =
            |network: &OwnNetwork| network.namespace.as_ref().map_or_else(|| KEPT.into(), Namespace::path);
        ProcessPlacement::Inside { network: self.network.get().map(path) }
    }

    /// Ready when the relay has ended, with a text for the owner. Never ready without a relay.
    pub(super) fn cut_off(&self) -> BoxFuture<'static, String> {
        match self.network.get().and_then(|network| network.relay.clone()) {
            Some(relay) => relay.boxed(),
            None => std::future::pending().boxed(),
        }
    }
}

async fn why_ended(end: oneshot::Receiver<InstanceEnd>) -> String {
    let reason = match end.await.map_or_else(|_| lost(), |end| ended(end, &process_of_cell(PROGRAM))) {
        ProcessEnd::Failed(reason) => reason,
        ProcessEnd::Exited { status, held, .. } => match String::from_utf8_lossy(&held).trim() {
            "" => format!("exit status {status}"),
            output => output.to_owned(),
        },
    };
    format!("the relay for the ports of the instance has ended: {reason}")
}
