//! The secrets of the cluster and their users, without values.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    auth::projects::ObjectKind,
    certificates::{CertificateOrigin, plan},
    machine::state::State,
    processes::lrp::desired::DesiredRecord,
    requests::spec::{Sequence, Specs},
    secrets::SecretName,
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::{OutdatedInstances, SecretEntry, SecretList};

use crate::{
    context::{Context, VisibleObjects},
    http::{
        error::{ApiError, InputError},
        times::utc,
    },
};

/// The most users that are named for one secret.
const USERS_MAX: usize = 100;

pub(crate) fn list(state: &State, specs: &Specs, visible: &VisibleObjects) -> SecretList {
    let (mut users, mut outdated) = (users(state, specs), outdated(state));
    // These do not prevent a removal, which returns them to another issuer.
    for host in plan::hosts(state) {
        if let Some(CertificateOrigin::Own { secret, .. }) = plan::source(state, &host) {
            let of_secret = users.entry(secret).or_default();
            of_secret.push(format!("host {host}"));
            of_secret.truncate(USERS_MAX);
        }
    }
    let entry =
        |(name, secret): (&SecretName, &std::sync::Arc<capstan_model::secrets::Secret>)| SecretEntry {
            name: name.to_string(),
            revision: secret.revision,
            changed_at: utc(secret.changed_at),
            used_by: users.remove(name).unwrap_or_default(),
            outdated: outdated.remove(name).unwrap_or_default(),
        };
    let is_shown = |name: &SecretName| !name.is_managed() && visible.has(ObjectKind::Secret, name.as_str());
    SecretList { secrets: state.secrets.iter().filter(|(name, _)| is_shown(name)).map(entry).collect() }
}

/// The users of each secret, such as `request migrate`.
pub(crate) fn users(state: &State, specs: &Specs) -> BTreeMap<SecretName, Vec<String>> {
    let mut users = BTreeMap::<SecretName, Vec<String>>::new();
    let mut add = |name: &SecretName, user: String| {
        let of_secret = users.entry(name.clone()).or_default();
        if of_secret.len() < USERS_MAX && of_secret.last() != Some(&user) {
            of_secret.push(user);
        }
    };
    for lrp in state.lrps.all_desired() {
        secrets_of(state, lrp).iter().for_each(|name| add(name, format!("lrp {}", lrp.guid)));
    }
    for task in state.tasks.iter().filter(|task| task.completed().is_none()) {
        task.definition.secret_refs().names().for_each(|name| add(name, format!("task {}", task.guid)));
    }
    for sequence in specs.sequences() {
        for name in sequence.secrets().into_iter().chain(&sequence.deployed_secrets()) {
            add(name, user_of(sequence));
        }
    }
    users
}

/// The secrets of the target version, of versions with instances, and of the one that a failed update returns to.
fn secrets_of(state: &State, lrp: &DesiredRecord) -> BTreeSet<SecretName> {
    let mut names: BTreeSet<SecretName> = lrp.definition.secret_refs().names().cloned().collect();
    let good = state.lrps.rollout(lrp.guid.as_str()).and_then(|rollout| rollout.good);
    for (number, version) in state.lrps.versions_of(&lrp.guid) {
        let refs = version.definition.secret_refs();
        let mut records = state.lrps.groups_of(&lrp.guid).flat_map(|(_, group)| group.records());
        if !refs.is_empty() && (good == Some(number) || records.any(|(_, actual)| actual.version == number)) {
            names.extend(refs.names().cloned());
        }
    }
    names
}

/// The instances that were running before a secret got its value. State does not record the revision that an
/// instance got, so this misses one that was starting at that moment.
fn outdated(state: &State) -> BTreeMap<SecretName, Vec<OutdatedInstances>> {
    let mut outdated = BTreeMap::<SecretName, Vec<OutdatedInstances>>::new();
    for lrp in state.lrps.all_desired() {
        for name in secrets_of(state, lrp) {
            let Some(secret) = state.secrets.get(name.as_str()) else { continue };
            let records = state.lrps.groups_of(&lrp.guid).flat_map(|(_, group)| group.records());
            let count = records
                .filter(|(_, actual)| actual.is_running() && actual.since < secret.changed_at)
                .filter_map(|(_, actual)| state.lrps.program(&lrp.guid, actual.version))
                .filter(|program| program.definition.secret_refs().names().any(|used| *used == name))
                .count();
            let of_secret = outdated.entry(name).or_default();
            if count > 0 && of_secret.len() < USERS_MAX {
                let instances = u32::try_from(count).expect("instances are bounded");
                of_secret.push(OutdatedInstances { process_guid: lrp.guid.to_string(), instances });
            }
        }
    }
    outdated
}

fn user_of(sequence: &Sequence) -> String {
    format!("{} {}", if sequence.is_request { "request" } else { "sequence" }, sequence.name)
}

/// A refusal lists at most this many further missing secrets.
const MISSING_NAMED: usize = 20;

/// Refuses sequences that name a secret which does not exist.
pub(crate) async fn require<'a>(
    api: &Context,
    sequences: impl Iterator<Item = &'a Sequence>,
) -> Result<(), ApiError> {
    let named: Vec<_> = sequences
        .flat_map(|sequence| sequence.secrets().into_iter().map(move |name| (name, sequence)))
        .collect();
    if named.is_empty() {
        return Ok(());
    }
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let mut missing = named.iter().filter(|(name, _)| view.state().secrets.get(name.as_str()).is_none());
    let Some((name, sequence)) = missing.next() else { return Ok(()) };
    let others: BTreeSet<_> =
        missing.filter(|(other, _)| other != name).map(|(other, _)| other.to_string()).collect();
    let others = others.into_iter().take(MISSING_NAMED).collect();
    Err(InputError::SecretMissing { name: name.to_string(), user: user_of(sequence), others }.into())
}
