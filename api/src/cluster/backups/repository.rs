//! Sets the repository of backups. This server opens it first, so that wrong input changes nothing.

use capstan_model::{
    backups::{
        BackupRefusal, INTERVAL_DEFAULT, RepositoryAccess, check_interval,
        command::{BackupsCommand, Enable},
        view,
    },
    machine::{command::Command, rejection::Rejection, state::State, versions},
};
use capstan_raft_store::handle::Consistency;
use capstan_types::cluster::BackupSetup;
use http::StatusCode;

use crate::{
    cluster::secrets,
    context::{Context, auth, ports::RepositoryError},
    http::{
        error::{ApiError, requests::RequestRefusal},
        json_body,
        request::RequestHead,
        response::{self, Response, at_index},
    },
};

/// Opens or creates the backup repository, and stores its settings and encrypted credentials. Settings that the body
/// omits keep their current values.
pub(crate) async fn enable(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let setup: BackupSetup = json_body::read(body)?;
    let state = api.parts.cluster.read(Consistency::Linearizable).await?.state().clone();
    if !state.allows(versions::V7) {
        return Err(RequestRefusal::NeedsVersion {
            what: "a repository of backups".to_owned(),
            version: versions::V7,
        }
        .into());
    }

    let current = state.backups.repository();
    let every_secs = setup
        .every_seconds
        .or(current.map(|repository| repository.every_secs))
        .unwrap_or(INTERVAL_DEFAULT.as_secs());
    check_interval(every_secs).map_err(Rejection::from)?;
    let allows_pauses =
        setup.allow_pauses.or(current.map(|repository| repository.allows_pauses)).unwrap_or_default();

    let access = merge_access(api, &state, &setup).await?;
    let may_create = setup.repository.is_some();
    let (id, created) = open_or_create(api, &access, may_create).await.map_err(refusal)?;

    let secret_name = RepositoryAccess::secret_name();
    let secret_value = serde_json::to_vec(&access).expect("it has only strings");
    // The value is sealed for one key and revision, so try again if either changes before the commit.
    for _ in 0..secrets::ATTEMPTS_MAX {
        let view = api.parts.cluster.read(Consistency::Linearizable).await?;
        let Some(key) = secrets::usable_key(api, head, view.state()).await? else { continue };
        let revision = view.state().secrets.stored(&secret_name).map_or(0, |old| old.revision) + 1;
        let enable = Enable {
            id: id.as_str().into(),
            address: access.public_address().into(),
            every_secs,
            allows_pauses,
            sealed: secrets::seal(api, &key, (&secret_name, revision), &secret_value),
            key: key.id(),
            revision,
        };
        let command = Command::Backups(Box::new(BackupsCommand::Enable(enable)));
        let index = match api.commit(command, auth::options_without_key(head)).await {
            Err(ApiError::Refused(Rejection::SecretsChanged)) => continue,
            committed => committed?,
        };
        let view = api.parts.cluster.read(Consistency::AtLeast(index)).await?;
        let mut repository = view.state().backups.repository().map(view::repository).unwrap_or_default();
        repository.created = created;
        return Ok(at_index(response::json(StatusCode::OK, &repository), index));
    }
    Err(Rejection::SecretsChanged.into())
}

pub(crate) async fn disable(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    super::commit(api, head, b"", BackupsCommand::Disable).await
}

/// Merges the setup with the stored address and credentials. The stored credentials are kept only if the
/// address stays the same.
async fn merge_access(
    api: &Context,
    state: &State,
    setup: &BackupSetup,
) -> Result<RepositoryAccess, Rejection> {
    let stored = api.parts.secret_keys.decrypt(state, &RepositoryAccess::secret_name()).await.ok();
    let stored = stored.and_then(|json| serde_json::from_slice::<RepositoryAccess>(&json).ok());
    let mut access = match (stored, &setup.repository) {
        (Some(stored), None) => stored,
        (Some(stored), Some(address)) if *address == stored.address => stored,
        (_, Some(address)) => RepositoryAccess { address: address.clone(), ..RepositoryAccess::default() },
        (None, None) => return Err(BackupRefusal::NoRepository.into()),
    };
    access.password = setup.password.clone().unwrap_or(access.password);
    access.env = setup.env.clone().unwrap_or(access.env);
    access.check()?;
    Ok(access)
}

/// Returns the id of the repository, and whether it is new.
async fn open_or_create(
    api: &Context,
    access: &RepositoryAccess,
    may_create: bool,
) -> Result<(String, bool), RepositoryError> {
    let repository = api.parts.repositories.open(access.clone());
    match repository.id().await {
        Err(RepositoryError::Missing(_)) if may_create => {
            repository.create().await?;
            Ok((repository.id().await?, true))
        }
        opened => Ok((opened?, false)),
    }
}

fn refusal(error: RepositoryError) -> Rejection {
    Rejection::from(match error {
        RepositoryError::WrongPassword => BackupRefusal::WrongPassword,
        _ => BackupRefusal::Repository { message: error.to_string(), next: error.next_step().to_owned() },
    })
}
