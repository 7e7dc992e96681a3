//! `/cluster/v1/secrets`. This node encrypts a value before it proposes it, and no response has one.

use std::time::Duration;

use bytes::Bytes;
use capstan_model::{
    auth::{Operation, authorise},
    machine::{
        command::{Command, Idempotency},
        rejection::Rejection,
        state::State,
        versions::V4,
    },
    secrets::{Key, KeyId, SecretName, SecretsCommand},
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::{SecretPut, SecretsRotated};
use futures::future::try_join_all;
use http::StatusCode;
use tokio::time::Instant;

use crate::{
    context::{Context, VisibleObjects, auth, read},
    http::{
        error::{ApiError, InputError, SecretError, requests::RequestRefusal},
        headers, query,
        request::{Params, RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::secrets,
};

/// The most times that a value is encrypted again, because another caller was faster.
pub(super) const ATTEMPTS_MAX: usize = 8;
/// A call of a rotation begins no more batches after this time. The next call continues.
const ROTATE_MAX: Duration = Duration::from_secs(2);
const RESEALED_AT_ONCE: usize = 64;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let specs = api.specs_in_use(view.state()).await?.specs;
    let list = secrets::list(view.state(), &specs, &VisibleObjects::objects(&view, head));
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}

/// Encrypts the body, and stores it as the value of a secret.
pub(crate) async fn put(
    api: &Context,
    head: &RequestHead<'_>,
    path: Params<'_>,
    value: &[u8],
) -> Result<Response, ApiError> {
    let name = secret_name(path)?;
    if value.is_empty() {
        return Err(InputError::Body { reason: "the value of a secret cannot be empty".to_owned() }.into());
    }
    // `if_changed` does not let a caller probe for the value, because a wrong guess overwrites it.
    if query::bare_flag(head.query, "if_changed")? {
        let view = api.parts.cluster.read(Consistency::Linearizable).await?;
        if let Some(old) = view.state().secrets.get(name.as_str())
            && api.parts.secret_keys.reveal(view.state(), &name).await.is_ok_and(|old| old == value)
        {
            let kept = SecretPut { name: name.to_string(), revision: old.revision };
            return Ok(at_index(response::json(StatusCode::OK, &kept), view.index()));
        }
    }

    // The idempotency key gets no hash of the body, because readers of the log could guess a short value from it.
    let idempotency = headers::idempotency(head, b"")?;
    // The value is sealed for one key and revision, so try again if either changes before the commit.
    for _ in 0..ATTEMPTS_MAX {
        let view = api.parts.cluster.read(Consistency::Linearizable).await?;
        super::certificates::check_user_certificate(api, view.state(), &name, value).await?;
        let Some(key) = usable_key(api, head, view.state()).await? else { continue };
        let revision = view.state().secrets.get(name.as_str()).map_or(0, |old| old.revision) + 1;
        let sealed = seal(api, &key, (&name, revision), value);
        let put = SecretsCommand::Put { name: name.clone(), revision, key: key.id(), sealed };
        match commit(api, head, put, idempotency.clone()).await {
            Err(ApiError::Refused(Rejection::SecretsChanged)) => {}
            committed => {
                let view = api.parts.cluster.read(Consistency::AtLeast(committed?)).await?;
                // A repeat with the same idempotency key has stored nothing, so the revision may be lower.
                let stored = view.state().secrets.get(name.as_str());
                let revision = stored.map_or(revision, |stored| stored.revision.min(revision));
                let body = SecretPut { name: name.to_string(), revision };
                return Ok(at_index(response::json(StatusCode::OK, &body), view.index()));
            }
        }
    }
    Err(Rejection::SecretsChanged.into())
}

pub(crate) async fn delete(
    api: &Context,
    head: &RequestHead<'_>,
    path: Params<'_>,
) -> Result<Response, ApiError> {
    let name = secret_name(path)?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let specs = api.specs_in_use(view.state()).await?.specs;
    secrets::check_unused(view.state(), &specs, &name)?;
    let index = commit(api, head, SecretsCommand::Delete { name }, headers::idempotency(head, b"")?).await?;
    Ok(at_index(response::empty(StatusCode::NO_CONTENT), index))
}

/// Creates a new key, or continues an unfinished rotation, and re-encrypts the secrets with it. Stops after
/// `ROTATE_MAX`, and responds with the number of secrets that are left. If the old values cannot be decrypted, the new
/// key still serves new ones.
pub(crate) async fn rotate(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let started = Instant::now();
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let state = view.state();
    let with_other_key =
        |current: KeyId| state.secrets.iter().filter(move |(_, secret)| secret.key != current);
    let is_rotation_unfinished = |current: &KeyId| with_other_key(*current).next().is_some();
    let key = match state.secrets.current_key().filter(is_rotation_unfinished) {
        Some(current) => api.parts.secret_keys.get(current).await.map_err(SecretError::from)?,
        None => use_new_key(api, head, state).await?,
    };

    let outdated = with_other_key(key.id()).collect::<Vec<_>>();
    let mut resealed = 0;
    for batch in outdated.chunks(RESEALED_AT_ONCE) {
        let key = &key;
        try_join_all(batch.iter().map(|(name, secret)| async move {
            let sealed =
                seal(api, key, (name, secret.revision), &api.parts.secret_keys.decrypt(state, name).await?);
            let name = (*name).clone();
            let before = secret.sealed.clone();
            commit(api, head, SecretsCommand::Reseal { name, before, key: key.id(), sealed }, None).await
        }))
        .await?;
        resealed += batch.len();
        if started.elapsed() > ROTATE_MAX {
            break;
        }
    }

    let index = commit(api, head, SecretsCommand::RetireKeys, None).await?;
    let count = |count: usize| u32::try_from(count).expect("secrets are bounded");
    let rotated = SecretsRotated {
        key: key.id().to_string(),
        resealed: count(resealed),
        left: count(outdated.len() - resealed),
    };
    Ok(at_index(response::json(StatusCode::OK, &rotated), index))
}

/// Returns the current encryption key. If there is no usable one, commits a new key and returns `None`: the caller
/// must then read the state again.
pub(super) async fn usable_key(
    api: &Context,
    head: &RequestHead<'_>,
    state: &State,
) -> Result<Option<Key>, ApiError> {
    if let Some(current) = state.secrets.current_key()
        && let Ok(key) = api.parts.secret_keys.get(current).await
    {
        return Ok(Some(key));
    }
    // There is no key before the first secret, and after the restore of a backup without keys.
    match use_new_key(api, head, state).await {
        Ok(_) | Err(ApiError::Refused(Rejection::SecretsChanged)) => Ok(None),
        Err(error) => Err(error),
    }
}

/// Generates an encryption key, and commits it as the current one.
async fn use_new_key(api: &Context, head: &RequestHead<'_>, state: &State) -> Result<Key, ApiError> {
    if !state.allows(V4) {
        return Err(RequestRefusal::NeedsVersion { what: "a secret".to_owned(), version: V4 }.into());
    }
    let key = api.parts.secret_keys.create().await.map_err(SecretError::from)?;
    let mut options = auth::options_without_key(head);
    // The first secret may come from a scoped caller. Then the cluster itself adds the key.
    let policy = state.auth.policy();
    let caller = head.caller();
    if policy.has_scoped_role(&caller) && authorise(policy, &caller, Operation::WriteSecrets, None).is_err() {
        options.author = None;
    }
    let command = SecretsCommand::UseKey { key: key.id(), replaces: state.secrets.current_key() };
    api.commit(Command::Secrets(command), options).await?;
    Ok(key)
}

pub(super) fn seal(api: &Context, key: &Key, (name, revision): (&SecretName, u64), value: &[u8]) -> Bytes {
    let nonce = *api.parts.entropy.u128().to_be_bytes().first_chunk().expect("a nonce has 12 bytes");
    key.seal(name, revision, value, nonce)
}

/// Returns the log index.
async fn commit(
    api: &Context,
    head: &RequestHead<'_>,
    command: SecretsCommand,
    idempotency: Option<Idempotency>,
) -> Result<u64, ApiError> {
    api.commit(Command::Secrets(command), auth::options_for(head, idempotency, None)).await
}

fn secret_name([first, second]: Params<'_>) -> Result<SecretName, InputError> {
    let path = if second.is_empty() { first.to_owned() } else { format!("{first}/{second}") };
    Ok(decode_segment(&path)?.parse()?)
}
