//! The secrets of the cluster and their users, without values.

use std::collections::BTreeMap;

use capstan_model::{
    secrets::SecretName,
    spec::{Sequence, Specs},
    state::State,
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::{SecretEntry, SecretList};

use crate::{
    context::Context,
    http::{
        error::{ApiError, InputError},
        times::utc,
    },
};

/// The most users that are named for one secret.
const USERS_MAX: usize = 100;

pub(crate) fn list(state: &State, specs: &Specs) -> SecretList {
    let mut users = users(state, specs);
    let entry =
        |(name, secret): (&SecretName, &std::sync::Arc<capstan_model::secrets::Secret>)| SecretEntry {
            name: name.to_string(),
            revision: secret.revision,
            changed_at: utc(secret.changed_at),
            used_by: users.remove(name).unwrap_or_default(),
            outdated: Vec::new(),
        };
    SecretList { secrets: state.secrets.iter().map(entry).collect() }
}

/// The users of each secret, such as `request migrate`.
pub(crate) fn users(_state: &State, specs: &Specs) -> BTreeMap<SecretName, Vec<String>> {
    let mut users = BTreeMap::<SecretName, Vec<String>>::new();
    for sequence in specs.sequences() {
        for name in sequence.secrets() {
            let of_secret = users.entry(name.clone()).or_default();
            of_secret.extend((of_secret.len() < USERS_MAX).then(|| user_of(sequence)));
        }
    }
    users
}

fn user_of(sequence: &Sequence) -> String {
    format!("{} {}", if sequence.is_request { "request" } else { "sequence" }, sequence.name)
}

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
    match named.iter().find(|(name, _)| view.state().secrets.get(name.as_str()).is_none()) {
        Some((name, sequence)) => {
            Err(InputError::SecretMissing { name: name.to_string(), user: user_of(sequence) }.into())
        }
        None => Ok(()),
    }
}
