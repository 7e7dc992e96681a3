//! The manifests that releases name. Each has a row of its own, under the hash of its content.

use std::{collections::BTreeSet, sync::Arc};

use capstan_types::{Extended, LrpManifest};
use serde::{Deserialize, Serialize};
use xxhash_rust::xxh3::xxh3_128;

use super::Stack;
use crate::{
    ingress::declared::HOSTS,
    machine::encoding,
    processes::lrp::{
        definition::{Definition, Update},
        guid::ProcessGuid,
        rollout::{self, Rules},
        validate::ValidManifest,
        version::{Health, Program},
    },
};

/// The whole manifest of a service. That of a task has the form of an LRP too.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    pub guid: ProcessGuid,
    pub definition: Arc<Definition>,
    pub health: Option<Health>,
    pub changeable: Update,
    pub rules: Rules,
    pub label: Arc<str>,
}

/// A manifest in a stack, with the length of its encoding.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct SizedManifest {
    pub(super) bytes: u64,
    manifest: Manifest,
}

impl From<ValidManifest> for Manifest {
    fn from(valid: ValidManifest) -> Self {
        let ValidManifest { process_guid, definition, health, changeable, rules, label } = valid;
        Self { guid: process_guid, definition: Arc::new(definition), health, changeable, rules, label }
    }
}

impl Manifest {
    /// The hash of its content. Ids are local to a stack, so a forged collision could harm only the stack of its
    /// author.
    pub fn id(&self) -> String {
        id_of(&encoding::encode(self))
    }

    pub fn to_wire(&self) -> Extended<LrpManifest> {
        let program = Program { definition: Arc::clone(&self.definition), health: self.health.clone() };
        rollout::manifest_of_new(&self.guid, &program, &self.changeable, &self.rules, &self.label)
    }

    /// The JSON of `routes.hosts`.
    pub(super) fn hosts(&self) -> Option<&str> {
        self.changeable.routes.as_ref()?.get(HOSTS).map(|json| &**json)
    }
}

/// Hashes an encoded manifest. A value has the same encoding in every later binary (ADR 34).
fn id_of(encoded: &[u8]) -> String {
    format!("{:032x}", xxh3_128(encoded))
}

impl Stack {
    pub fn manifest(&self, id: &str) -> Option<&Manifest> {
        self.manifests.get(id).map(|stored| &stored.manifest)
    }

    pub fn manifests(&self) -> impl Iterator<Item = &Manifest> {
        self.manifests.values().map(|stored| &stored.manifest)
    }

    /// Stores a manifest unless the stack has it already, and returns its id.
    pub(super) fn store_manifest(&mut self, manifest: Manifest) -> String {
        let encoded = encoding::encode(&manifest);
        let id = id_of(&encoded);
        if !self.manifests.contains_key(&*id) {
            self.manifests
                .insert((*id).into(), Arc::new(SizedManifest { bytes: encoded.len() as u64, manifest }));
        }
        id
    }

    /// Drops the manifests that no release refers to. Call this only when no upload or release is in progress: only
    /// the plan refers to a newly uploaded manifest, so it would be dropped too.
    pub(super) fn drop_unused_manifests(&mut self) {
        let services = self.releases.values().flat_map(|release| release.entry.services.values());
        let used = BTreeSet::from_iter(services.map(|service| &*service.manifest));
        let unused = Vec::from_iter(self.manifests.keys().filter(|id| !used.contains(&id[..])).cloned());
        for id in unused {
            self.manifests.remove(&id);
        }
    }
}
