//! Calls about volumes. Clusters before version 4 have none, and refuse to create one.

use http::Method;

use super::{Client, ReadOptions, error::CallError, segment};
use crate::cluster::{VolumeEntry, VolumeList, VolumeLocation, VolumeTransferStart, VolumeTransferStarted};

const VOLUMES: &str = "/cluster/v1/volumes";

impl Client {
    /// Lists all volumes by name.
    pub async fn volumes(&self) -> Result<Vec<VolumeEntry>, CallError> {
        let list: VolumeList = self.read_json(VOLUMES.to_owned(), Vec::new(), ReadOptions::default()).await?;
        Ok(list.volumes)
    }

    /// Reads a volume. The status is 404 if there is none.
    pub async fn volume(&self, name: &str) -> Result<VolumeEntry, CallError> {
        self.read_json(path(name, "")?, Vec::new(), ReadOptions::default()).await
    }

    /// Creates a volume on a cell, unless it is there already. The status is 409 if it is on another cell.
    pub async fn create_volume(&self, name: &str, cell: &str) -> Result<VolumeEntry, CallError> {
        let call = self.idempotent_write(Method::PUT, path(name, "")?);
        self.call(&call.with_json(&VolumeLocation { cell: cell.to_owned() })).await?.json()
    }

    /// Records that the directory of a volume is now on another cell. It copies no data. The status is 409
    /// while an instance or a task may use the volume.
    pub async fn move_volume(&self, name: &str, cell: &str) -> Result<VolumeEntry, CallError> {
        let call = self.idempotent_write(Method::POST, path(name, "/move")?);
        self.call(&call.with_json(&VolumeLocation { cell: cell.to_owned() })).await?.json()
    }

    /// Starts an export, an import or a move of a volume's data. The status is 409 while the volume is in use.
    pub async fn start_volume_transfer(
        &self,
        name: &str,
        start: &VolumeTransferStart,
    ) -> Result<VolumeTransferStarted, CallError> {
        self.call(&self.idempotent_write(Method::POST, path(name, "/transfer")?).with_json(start))
            .await?
            .json()
    }

    /// Removes a volume with its data. It stays in the list until its cell has deleted the directory. The
    /// status is 404 if there is none, and 409 while an LRP or a task mounts it.
    pub async fn remove_volume(&self, name: &str) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, path(name, "")?)).await.map(drop)
    }
}

fn path(name: &str, rest: &str) -> Result<String, CallError> {
    Ok(format!("{VOLUMES}/{}{rest}", segment(name)?))
}
