//! The directories of request specs on the nodes.

use std::{collections::BTreeMap, sync::Arc};

use capstan_model::requests::{spec::Specs, spec_store::SpecFile};

use super::{SpecLoad, marked};
use crate::{net::Place, requests::specs, worker_load::WorkerLoad};

#[derive(Clone)]
pub struct Directories(BTreeMap<Place, Directory>);

#[derive(Clone)]
pub(crate) struct Directory {
    /// The node builds requests from these until the cluster has specs.
    pub(crate) specs: Arc<Specs>,
    /// The files that the node gives to a new cluster; empty for none.
    pub(crate) files: Arc<[SpecFile]>,
}

impl Directories {
    /// Creates the spec directory of each node. With `load.is_seeded`, each node has files of its own, which it offers
    /// to a new cluster. Otherwise all nodes have the same specs, and the cluster has none until a client pushes some.
    /// Panics if the specs are invalid.
    pub(crate) fn new(nodes: u64, specs_seed: u64, load: &SpecLoad, workers: WorkerLoad) -> Self {
        if !load.is_seeded {
            let specs = specs::load(specs_seed, workers.specs());
            let common = Directory { specs, files: Arc::default() };
            return Self((1..=nodes).map(|node| (node, common.clone())).collect());
        }
        let directory_of = |node: Place| {
            let files = marked::files(specs_seed, &format!("node-{node}"));
            let texts = files.iter().map(|file| (&*file.path, &*file.text));
            let specs = capstan_formats::spec::load(texts).expect("the simulation's specs are right");
            Directory { specs: Arc::new(specs), files: files.into() }
        };
        Self((1..=nodes).map(|node| (node, directory_of(node))).collect())
    }

    /// Nodes that join later have the files of the bootstrap nodes.
    pub(crate) fn of(&self, node: Place) -> &Directory {
        let founders = self.0.len() as u64;
        &self.0[&((node - 1) % founders + 1)]
    }
}
