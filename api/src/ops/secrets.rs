//! The secrets of the cluster and their users, without values.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    auth::projects::ObjectKind,
    machine::state::State,
    requests::spec::{Sequence, Specs},
    secrets::{
        SecretName,
        users::{self, SecretUser},
    },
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

/// Lists the visible secrets that Capstan does not manage itself, each with its users and the instances that still have
/// an older value.
pub(crate) fn list(state: &State, specs: &Specs, visible: &VisibleObjects) -> SecretList {
    let users = users::all(state, specs);
    let mut outdated = outdated_instances(state);
    let entry =
        |(name, secret): (&SecretName, &std::sync::Arc<capstan_model::secrets::Secret>)| SecretEntry {
            name: name.to_string(),
            revision: secret.revision,
            changed_at: utc(secret.changed_at),
            used_by: describe(users.get(name).into_iter().flatten()),
            outdated: outdated.remove(name).unwrap_or_default(),
        };
    let is_shown = |name: &SecretName| !name.is_managed() && visible.has(ObjectKind::Secret, name.as_str());
    SecretList { secrets: state.secrets.iter().filter(|(name, _)| is_shown(name)).map(entry).collect() }
}

/// Refuses to remove a secret that something still needs. The error lists those users.
pub(crate) fn check_unused(state: &State, specs: &Specs, name: &SecretName) -> Result<(), InputError> {
    let all_users = users::all(state, specs).remove(name).unwrap_or_default();
    let users = describe(all_users.iter().filter(|user| user.prevents_removal()));
    if users.is_empty() { Ok(()) } else { Err(InputError::SecretInUse { name: name.to_string(), users }) }
}

fn describe<'a>(users: impl Iterator<Item = &'a SecretUser>) -> Vec<String> {
    users.take(USERS_MAX).map(ToString::to_string).collect()
}

/// The instances that were running before a secret got its value. State does not record the revision that an
/// instance got, so this misses one that was starting at that moment.
fn outdated_instances(state: &State) -> BTreeMap<SecretName, Vec<OutdatedInstances>> {
    let mut outdated = BTreeMap::<SecretName, Vec<OutdatedInstances>>::new();
    for lrp in state.lrps.all_desired() {
        for name in users::secrets_of_lrp(state, lrp) {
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

/// A refusal lists at most this many further missing secrets.
const MISSING_NAMED: usize = 20;

/// Refuses sequences that name a secret which does not exist.
pub(crate) async fn require<'a>(
    api: &Context,
    sequences: impl Iterator<Item = &'a Sequence>,
) -> Result<(), ApiError> {
    let references: Vec<_> = sequences
        .flat_map(|sequence| sequence.secrets().into_iter().map(move |name| (name, sequence)))
        .collect();
    if references.is_empty() {
        return Ok(());
    }
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let mut missing = references.iter().filter(|(name, _)| view.state().secrets.get(name.as_str()).is_none());
    let Some((name, sequence)) = missing.next() else { return Ok(()) };
    let other_missing: BTreeSet<_> =
        missing.filter(|(other, _)| other != name).map(|(other, _)| other.to_string()).collect();
    let other_missing = other_missing.into_iter().take(MISSING_NAMED).collect();
    Err(InputError::SecretMissing {
        name: name.to_string(),
        user: SecretUser::of_sequence(sequence).to_string(),
        others: other_missing,
    }
    .into())
}
