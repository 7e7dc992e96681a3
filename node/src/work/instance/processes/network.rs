//! The network of one instance, with `cell.netns`.

use std::io;

use capstan_container::PROGRAM;
use capstan_guardian::protocol::instance::{InstanceEnd, InstanceSpec, ProcessPlacement};
use futures::future::{BoxFuture, FutureExt, Shared};
use tokio::{io::AsyncReadExt, net::unix::pipe, sync::oneshot, task::spawn_blocking};

use super::{HostDriver, ended, resumable::FIRST_NUMBER_IN_NETWORK};
use crate::work::{
    helper::Subcommand,
    instance::{
        driver::{DriverError, Process, ProcessEnd, StepId},
        network::{
            Networks,
            namespace::{Namespace, path_of},
            relay::RelayOrder,
        },
    },
};

/// Stands for a network that the guardian has kept. There is no such file, so that no process can start in
/// another network by mistake.
const KEPT: &str = "/proc/kept";

/// Ready when the relay of an instance has ended, with the reason.
type RelayEnd = Shared<BoxFuture<'static, String>>;

impl HostDriver {
    /// Whether the node makes a network for the instance. A container makes its own.
    pub(super) fn has_namespace(&self) -> bool {
        self.environment.inside.is_some() && self.contents.container.is_none()
    }

    /// Makes the network of the instance and starts its relay, or continues both. Has no effect if the
    /// instance uses the network of the machine. Call it once. When it returns, the host ports accept
    /// connections.
    ///
    /// # Errors
    /// The text is for the owner of the instance.
    pub(super) async fn open_network(&self) -> Result<(), DriverError> {
        if !self.has_namespace() {
            return Ok(());
        }

        // Such a process number shows that the guardian has kept the network across a restart of the node.
        let is_kept = self.last_number.is_some_and(|number| number >= FIRST_NUMBER_IN_NETWORK);
        let namespace = if is_kept {
            None
        } else {
            let made = spawn_blocking(Namespace::make).await.map_err(io::Error::other).flatten();
            Some(made.map_err(|error| DriverError::Setup("making its network", error))?)
        };
        let relay_end = match &namespace {
            _ if self.ports.ports().is_empty() => None,
            Some(namespace) => Some(self.start_relay(namespace).await?),
            // The guardian has kept the relay process, so continuing it needs no `RelayOrder`.
            None => Some(self.relay(None).await?),
        };

        if let Some(namespace) = namespace {
            self.namespace.get_or_init(|| namespace);
        }
        if let Some(relay_end) = relay_end {
            self.helper_failure.get_or_init(|| relay_end);
        }
        Ok(())
    }

    /// Starts a relay, and waits until it listens, which it reports with a byte in a pipe. Returns a future that is
    /// ready when the relay ends.
    async fn start_relay(&self, network: &Namespace) -> Result<RelayEnd, DriverError> {
        let Networks::Own { listen } = self.cell.networks else {
            unreachable!("only a cell with networks gives one to an instance");
        };
        let (ready_writer, mut ready_reader) =
            pipe::pipe().map_err(|error| DriverError::Setup("making a pipe", error))?;
        let order = RelayOrder {
            network: network.path(),
            listen,
            ready: path_of(&ready_writer),
            ports: self.ports.ports().to_vec(),
        };
        let end = self.relay(Some(order)).await?;
        tokio::select! {
            biased;
            read = ready_reader.read_u8() => read.map(drop).map_err(|error| DriverError::Setup("waiting for its relay", error))?,
            reason = end.clone() => return Err(DriverError::Process(reason)),
        }
        // The relay has opened the pipe by now.
        drop(ready_writer);
        Ok(end)
    }

    /// Starts the relay process with `order`, or reattaches to the one that the guardian has kept, which needs no
    /// order. Returns a future that resolves with the reason why the relay has ended.
    async fn relay(&self, order: Option<RelayOrder>) -> Result<RelayEnd, DriverError> {
        let spec = self.helper(Subcommand::Relay, &order, None);
        let spec = InstanceSpec { place: ProcessPlacement::Beside, ..spec };
        let (_, started) = self.spawn(spec, Some(StepId::ROOT.named("relay")))?;
        Ok(why_ended(started.await?.end).boxed().shared())
    }

    /// Returns the network namespace in which the processes of this instance start, if it has its own.
    pub(super) fn place(&self) -> ProcessPlacement {
        if !self.has_namespace() {
            return ProcessPlacement::Inside { network: None };
        }
        // If only the guardian has kept the namespace, this passes a path that does not exist, so that no process can
        // start in another network by mistake.
        let path = self.namespace.get().map_or_else(|| KEPT.into(), Namespace::path);
        ProcessPlacement::Inside { network: Some(path) }
    }
}

/// Waits for the end of the relay, and returns a message with its output, or else its exit status.
async fn why_ended(end: oneshot::Receiver<InstanceEnd>) -> String {
    let relay = Process::held(PROGRAM.into(), Vec::new(), "".into());
    let reason = match ended(end.await.ok(), &relay) {
        ProcessEnd::Failed(reason) => reason,
        ProcessEnd::Exited { status, held, .. } => match String::from_utf8_lossy(&held).trim() {
            "" => format!("exit status {status}"),
            output => output.to_owned(),
        },
    };
    format!("the relay for the ports of the instance has ended: {reason}")
}
