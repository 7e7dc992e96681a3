//! The machines, secrets and volumes that the user's files need.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    cluster::labels::{KIND, NAME, SERVER, Selector},
    processes::lrp::sandbox::{Mount, MountOrigin},
};

/// The workers for one selector, so that its work can move.
const WORKERS_PER_SELECTOR: usize = 2;

pub(super) type MachineLabels = BTreeMap<String, String>;

/// What a cluster has beside its three servers.
#[derive(Debug, Default)]
pub(super) struct ClusterLayout {
    /// The labels of each worker, by its name.
    pub(super) workers: BTreeMap<String, MachineLabels>,
    /// The labels that all servers have.
    pub(super) server_labels: MachineLabels,
    pub(super) secrets: BTreeSet<String>,
    /// Each volume is on a machine that matches its selector.
    pub(super) volumes: BTreeMap<String, Selector>,
    /// The selectors for which machines were added already.
    selectors: BTreeSet<Selector>,
}

impl ClusterLayout {
    /// Adds workers that match the selector of a `where` or an `everywhere`. A selector for servers adds its labels to
    /// the servers instead.
    pub(super) fn add_machines(&mut self, selector: &Selector) {
        let is_new = self.selectors.insert(selector.clone());
        if selector.is_empty() || !is_new {
            return;
        }

        // One allowed value of each label is enough to match.
        let is_built_in = |key: &str| key == KIND || key == NAME;
        let custom_terms = selector.terms().filter(|(key, _)| !is_built_in(key));
        let labels: MachineLabels = custom_terms
            .filter_map(|(key, values)| Some((key.to_string(), values.first()?.to_string())))
            .collect();
        if values_of(selector, KIND) == [SERVER] {
            self.server_labels.extend(labels);
            return;
        }

        let mut names = values_of(selector, NAME);
        if names.is_empty() {
            let numbers = (self.workers.len() + 1..).take(WORKERS_PER_SELECTOR);
            names.extend(numbers.map(|number| format!("worker-{number}")));
        }
        for name in names {
            self.workers.entry(name).or_default().extend(labels.clone());
        }
    }

    /// Adds the volumes among `mounts`. Each keeps the first non-empty selector of the work that mounts it.
    pub(super) fn add_volumes(&mut self, mounts: &[Mount], selector: &Selector) {
        for mount in mounts {
            let MountOrigin::Volume(name) = &mount.source else { continue };
            let volume_selector = self.volumes.entry(name.to_string()).or_default();
            if volume_selector.is_empty() {
                volume_selector.clone_from(selector);
            }
        }
    }
}

fn values_of(selector: &Selector, key: &str) -> Vec<String> {
    let terms = selector.terms().filter(|(known, _)| ***known == *key);
    terms.flat_map(|(_, values)| values).map(ToString::to_string).collect()
}
