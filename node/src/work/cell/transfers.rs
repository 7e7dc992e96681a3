//! The part of a cell in the [transfers](capstan_model::processes::volumes::transfer) of volumes.

use capstan_model::{
    mutant,
    placement::assignment::HostReport,
    processes::volumes::{
        Volume, VolumeName,
        transfer::{Transfer, TransferPhase, TransferProgress, set_aside_name},
    },
};
use futures::future::BoxFuture;
use tokio::time::sleep;

use super::{Drivers, report::Reporter, volumes::TRY_AGAIN};
use crate::{net::link::Link, work::instance::driver::DriverError};

/// This machine's side of the export and import of volumes. New data is *staged* beside the volumes, under the
/// transfer's number.
pub trait Transfers: Send + Sync {
    /// Offers a volume to the client. Ready when that has closed the session, or is gone.
    fn send<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, ()>;

    /// Stages the client's archive. Returns whether it is complete and durable.
    fn receive<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, bool>;

    /// Makes the staged data the volume, durably. A restore renames the earlier directory to [`set_aside_name`]. A repeat
    /// changes nothing.
    fn install<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, Result<(), DriverError>>;

    /// Deletes what is left of the transfers with the selected numbers.
    fn sweep<'a>(
        &'a self,
        is_over: &'a (dyn Fn(u128) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), DriverError>>;
}

/// Does this node's work for the current phase of a volume's transfer, and reports the progress. After a failure, it
/// logs the error and waits before it returns.
pub(crate) async fn advance(
    name: VolumeName,
    volume: Volume,
    transfers: &dyn Transfers,
    drivers: &dyn Drivers,
    reporter: &Reporter,
) {
    let Some(transfer) = volume.transfer else { return };
    let is_receiver = transfer.receiver() == Some(reporter.link.incarnation().node);
    let result = match transfer.phase {
        TransferPhase::Copying if is_receiver => {
            let mut is_whole = transfers.receive(name.as_str(), transfer).await;
            mutant!("partial-import-used", is_whole = true);
            Ok(if is_whole { TransferProgress::Received } else { TransferProgress::Closed })
        }
        TransferPhase::Copying => {
            if !volume.was_used {
                // After a failure, the session reports the missing directory.
                let _ = drivers.create_volume(name.as_str()).await;
            }
            transfers.send(name.as_str(), transfer).await;
            Ok(TransferProgress::Closed)
        }
        TransferPhase::Staged => return,
        TransferPhase::Installing => install(&name, transfer, transfers, drivers).await,
        TransferPhase::Discarding => {
            drivers.delete_volume(name.as_str()).await.map(|()| TransferProgress::Discarded)
        }
    };

    match result {
        Ok(progress) => {
            reporter
                .commit(HostReport::VolumeTransfer { name, revision: transfer.revision, progress }, || true)
                .await;
        }
        Err(reason) => {
            tracing::warn!(volume = %name, %reason, "cannot finish the transfer of a volume");
            sleep(TRY_AGAIN).await;
        }
    }
}

/// Installs the received copy of a volume. The result tells whether a restore has set the volume's earlier directory
/// aside under another name.
async fn install(
    name: &VolumeName,
    transfer: Transfer,
    transfers: &dyn Transfers,
    drivers: &dyn Drivers,
) -> Result<TransferProgress, DriverError> {
    transfers.install(name.as_str(), transfer).await?;
    let is_restore = transfer.restore_job().is_some();
    let has_set_aside =
        is_restore && drivers.has_volume(set_aside_name(name, transfer.revision).as_str()).await?;
    Ok(if has_set_aside { TransferProgress::SetAside } else { TransferProgress::Installed })
}

/// Deletes partial and replaced data. An old assignment is safe, because later transfers have higher numbers.
pub(crate) async fn sweep(transfers: &dyn Transfers, link: &dyn Link) {
    let assignment = link.assignment();
    let is_over = |number: u128| {
        let is_needed =
            |transfer: Transfer| transfer.number() == number && transfer.phase != TransferPhase::Discarding;
        // The upper 64 bits are the transfer's revision; see `Transfer::number`.
        let revision = number >> 64;
        let has_begun = revision <= u128::from(assignment.index);
        has_begun && !assignment.volumes.values().any(|volume| volume.transfer.is_some_and(is_needed))
    };
    if let Err(reason) = transfers.sweep(&is_over).await {
        tracing::warn!(%reason, "cannot delete the rest of a volume's transfer");
    }
}
