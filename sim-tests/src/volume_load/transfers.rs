//! The transfers of a simulated cell. The ticket decides how long the client takes, and whether it dies.

use std::{sync::Arc, time::Duration};

use capstan_model::{processes::volumes::transfer::Transfer, sometimes};
use capstan_node::work::{cell::transfers::Transfers, instance::driver::DriverError};
use futures::future::{BoxFuture, FutureExt, ready};
use tokio::time::sleep;

use super::directories::{DirectoryChange, VolumeDirectories};
use crate::net::Place;

/// Long enough for faults to hit the phase.
const INSTALL_TIME: Duration = Duration::from_millis(300);

pub(crate) struct SimTransfers {
    pub(crate) node: Place,
    pub(crate) directories: Arc<VolumeDirectories>,
}

fn copy_time(transfer: Transfer) -> Duration {
    Duration::from_millis(transfer.ticket % 1_000)
}

impl Transfers for SimTransfers {
    /// Only takes time. The end of the session races with the report of the receiver.
    fn send<'a>(&'a self, _: &'a str, transfer: Transfer) -> BoxFuture<'a, ()> {
        sleep(copy_time(transfer) * 2).boxed()
    }

    /// Stages the data of a transfer, which takes time, and returns whether the copy is complete.
    fn receive<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, bool> {
        async move {
            let key = (self.node, transfer.number());
            self.directories.staged().insert(key, false);
            sleep(copy_time(transfer)).await;
            let has_source = transfer.sender().is_none_or(|sender| self.directories.has(sender.0, name));
            let client_dies = transfer.ticket.is_multiple_of(3);
            let is_whole = has_source && !client_dies;
            sometimes!("the copy of a volume is interrupted", !is_whole);
            self.directories.staged().entry(key).and_modify(|staged| *staged = is_whole);
            is_whole
        }
        .boxed()
    }

    /// Replaces the directory of the volume with the staged data of the transfer. Does nothing if none is staged.
    fn install<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            sleep(INSTALL_TIME).await;
            let staged = self.directories.staged().remove(&(self.node, transfer.number()));
            if let Some(is_whole) = staged {
                let change = DirectoryChange::Installed { revision: transfer.revision, is_whole };
                self.directories.change(self.node, name, change);
            }
            Ok(())
        }
        .boxed()
    }

    /// Deletes the data that this node has staged for transfers that are over.
    fn sweep<'a>(
        &'a self,
        is_over: &'a (dyn Fn(u128) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        self.directories.staged().retain(|(node, number), _| *node != self.node || !is_over(*number));
        ready(Ok(())).boxed()
    }
}
