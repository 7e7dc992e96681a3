//! Finds everything that uses a secret. Whatever names a secret in State or in the specs belongs here.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use super::SecretName;
use crate::{
    certificates::{CertificateOrigin, plan},
    forwarding,
    machine::state::State,
    processes::lrp::{
        desired::DesiredRecord,
        guid::{Guid, ProcessGuid},
    },
    requests::spec::{Sequence, Specs},
};

/// Something that uses a secret.
#[derive(Debug, Clone, PartialEq, Eq, derive_more::Display)]
pub enum SecretUser {
    #[display("lrp {_0}")]
    Lrp(ProcessGuid),
    #[display("task {_0}")]
    Task(Guid),
    #[display("request {_0}")]
    RequestType(Arc<str>),
    #[display("sequence {_0}")]
    Sequence(Arc<str>),
    /// An issuer of ID tokens, whose client secret it is.
    #[display("issuer {_0}")]
    Issuer(String),
    /// A host of the ingress, whose own certificate it is.
    #[display("host {_0}")]
    Host(String),
    /// The forwarding of logs, whose HTTP headers it has.
    #[display("setting log_collector")]
    LogCollector,
}

impl SecretUser {
    pub fn of_sequence(sequence: &Sequence) -> Self {
        let name = sequence.name.clone();
        if sequence.is_request { Self::RequestType(name) } else { Self::Sequence(name) }
    }

    /// Whether it fails without the secret. A host gets its certificate from a CA instead.
    pub fn prevents_removal(&self) -> bool {
        !matches!(self, Self::Host(_))
    }
}

/// The users of each secret that has any.
pub fn all(state: &State, specs: &Specs) -> BTreeMap<SecretName, Vec<SecretUser>> {
    let mut users = BTreeMap::<SecretName, Vec<SecretUser>>::new();
    let mut add = |name: &SecretName, user: SecretUser| {
        let of_secret = users.entry(name.clone()).or_default();
        if of_secret.last() != Some(&user) {
            of_secret.push(user);
        }
    };
    for lrp in state.lrps.all_desired() {
        for name in &secrets_of_lrp(state, lrp) {
            add(name, SecretUser::Lrp(lrp.guid.clone()));
        }
    }
    for task in state.tasks.iter().filter(|task| task.completed().is_none()) {
        for name in task.definition.secret_refs().names() {
            add(name, SecretUser::Task(task.guid.clone()));
        }
    }
    for sequence in specs.sequences() {
        for name in sequence.secrets().into_iter().chain(&sequence.deployed_secrets()) {
            add(name, SecretUser::of_sequence(sequence));
        }
    }
    for issuer in &state.auth.policy().issuers {
        if let Some(name) = &issuer.client_secret {
            add(name, SecretUser::Issuer(issuer.name.to_string()));
        }
    }
    let has_headers = state.secrets.get(forwarding::HEADERS_SECRET).is_some();
    if has_headers && state.settings.log_collector().is_some() {
        add(&forwarding::headers_secret(), SecretUser::LogCollector);
    }
    for host in plan::hosts(state) {
        if let Some(CertificateOrigin::Own { secret, .. }) = plan::source(state, &host) {
            add(&secret, SecretUser::Host(host));
        }
    }
    users
}

/// The secrets of the target version, of versions with instances, and of the one that a failed update returns to.
pub fn secrets_of_lrp(state: &State, lrp: &DesiredRecord) -> BTreeSet<SecretName> {
    let mut names: BTreeSet<SecretName> = lrp.definition.secret_refs().names().cloned().collect();
    let fallback_version = state.lrps.rollout(lrp.guid.as_str()).and_then(|rollout| rollout.good);
    for (number, version) in state.lrps.versions_of(&lrp.guid) {
        let refs = version.definition.secret_refs();
        if refs.is_empty() {
            continue;
        }
        let mut records = state.lrps.groups_of(&lrp.guid).flat_map(|(_, group)| group.records());
        let is_in_use =
            fallback_version == Some(number) || records.any(|(_, actual)| actual.version == number);
        if is_in_use {
            names.extend(refs.names().cloned());
        }
    }
    names
}
