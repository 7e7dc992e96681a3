//! The file of a node's real keyring.

use std::{io, sync::Arc};

use capstan_model::secrets::Key;
use capstan_node::net::keyring::KeyStore;

use crate::{net::Place, oracle::Observation, world::Machines};

/// The file with the keys, as one incarnation sees it. A write is atomic and durable.
pub(crate) struct SimKeyFile {
    pub(crate) machines: Arc<Machines>,
    pub(crate) node: Place,
    pub(crate) incarnation_no: u64,
}

impl KeyStore for SimKeyFile {
    fn load(&self) -> io::Result<Vec<Key>> {
        Ok(self.machines.machine(self.node).keys().clone())
    }

    fn save(&self, keys: &[Key]) -> io::Result<()> {
        if !self.machines.is_current(self.node, self.incarnation_no) {
            return Err(io::Error::other("the node has crashed"));
        }
        *self.machines.machine(self.node).keys() = keys.to_vec();
        self.machines.oracle.observe(&Observation::KeysStored { keys });
        Ok(())
    }
}
