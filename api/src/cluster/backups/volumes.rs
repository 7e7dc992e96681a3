//! How backups take each volume.

use capstan_model::{
    auth::Operation,
    backups::{
        command::BackupsCommand,
        method::{self, Method, Unsafe, VolumeFacts},
        subjects,
    },
    machine::state::State,
    processes::{
        lrp::guid::ProcessGuid,
        volumes::{Volume, VolumeName, instance},
    },
};
use capstan_types::cluster::{BackupMethod, BackupPolicy, BackupSubject, VolumeCoverage, VolumeCoverageList};
use futures::{StreamExt, stream};
use http::StatusCode;

use crate::{
    context::{Context, read},
    http::{
        error::{ApiError, InputError},
        json_body,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::backups::visible_subjects,
};

/// The most concurrent surveys. Each starts a process on the node of its volume.
const SURVEYS_AT_ONCE: usize = 8;

/// Responds with the backup method of each visible volume, including those that have no backup.
pub(crate) async fn coverage(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let wanted = super::subject_in(head)?;
    let state = &read::view(&api.parts.cluster, head).await?.state().clone();
    let is_visible = visible_subjects(state, &head.caller(), Operation::Read);
    let is_shown = |subject: &BackupSubject| {
        is_visible(subject) && wanted.as_ref().is_none_or(|wanted| wanted == subject)
    };

    // Add the volumes that backups skip: those that belong to one instance, and those whose policy is `off`.
    let mut volumes_by_subject = subjects::all(state);
    let mut without_backup = Vec::new();
    for (name, volume) in state.volumes.iter() {
        let is_off =
            state.backups.policy(name.as_str()).is_some_and(|it| it.method == Some(BackupMethod::Off));
        let is_in_use = volume.is_attached && volume.was_used;
        if is_in_use && let Some(guid) = instance::owner(name.as_str()).map(|key| key.guid) {
            if let Some(coverage) = instance_volume_coverage(state, name, &guid)
                && is_shown(&coverage.subject)
                && volumes_by_subject.contains_key(&coverage.subject)
            {
                without_backup.push(coverage);
            }
        } else if is_off && !volumes_by_subject.values().flatten().any(|listed| listed == name) {
            volumes_by_subject.insert(BackupSubject::Volume(name.to_string()), vec![name.clone()]);
        }
    }

    let mut surveys = Vec::new();
    for (subject, names) in volumes_by_subject.iter().filter(|(subject, _)| is_shown(subject)) {
        surveys.extend(names.iter().map(|name| volume_coverage(api, state, subject, name)));
    }

    let mut list = VolumeCoverageList::default();
    list.volumes = stream::iter(surveys).buffered(SURVEYS_AT_ONCE).collect().await;
    list.volumes.extend(without_backup);
    list.volumes.sort_by(|one, other| one.volume.cmp(&other.volume));
    Ok(at_index(response::json(StatusCode::OK, &list), state.index()))
}

/// Describes how a volume is backed up, or why it cannot be. Surveys the volume if no method is configured.
async fn volume_coverage(
    api: &Context,
    state: &State,
    subject: &BackupSubject,
    name: &VolumeName,
) -> VolumeCoverage {
    // Without a repository, assume that pauses are allowed. The list then shows those that `enable` would ask about.
    let allows_pauses = state.backups.repository().is_none_or(|repository| repository.allows_pauses);
    // The outer error means that the survey has failed, the inner one that no method is safe.
    let method: Result<Result<Method, Unsafe>, String> =
        match (method::configured_method(state, name), state.volumes.get(name.as_str())) {
            (Some(method), _) => Ok(method),
            (None, volume) => survey_volume(api, state, name, volume)
                .await
                .map(|facts| method::method_from_facts(state, name, facts, allows_pauses)),
        };

    let mut coverage = VolumeCoverage::default();
    coverage.volume = name.to_string();
    coverage.subject = subject.clone();
    match method {
        Ok(Ok(method)) => {
            coverage.method = Some(method.kind());
            coverage.detail = method.detail();
        }
        Ok(Err(no_safe_method)) => coverage.detail = no_safe_method.reason().to_owned(),
        Err(survey_error) => coverage.detail = survey_error,
    }
    coverage.every_seconds = subjects::interval_of(state, name).as_secs();
    coverage.policy = state.backups.policy(name.as_str()).cloned().unwrap_or_default();
    coverage
}

async fn survey_volume(
    api: &Context,
    state: &State,
    name: &VolumeName,
    volume: Option<&Volume>,
) -> Result<VolumeFacts, String> {
    let volume = volume.filter(|volume| !state.is_gone(volume.node)).ok_or("it was lost with its node")?;
    let facts = api
        .parts
        .captures
        .survey(volume.node, vec![name.clone()])
        .await
        .map_err(|error| error.to_string())?;
    Ok(facts.first().copied().unwrap_or_default())
}

/// Describes a volume that belongs to one instance, and so has no backup. Returns `None` if its LRP is gone.
fn instance_volume_coverage(state: &State, name: &VolumeName, guid: &ProcessGuid) -> Option<VolumeCoverage> {
    let definition = &state.lrps.desired(guid.as_str())?.definition;
    let mut shown = VolumeCoverage::default();
    shown.volume = name.to_string();
    shown.subject = BackupSubject::Stack(definition.domain.to_string());
    shown.method = Some(BackupMethod::Off);
    shown.detail =
        format!("has no backup: mount a named volume at {}", definition.sandbox.kept_paths().join(" and "));
    Some(shown)
}

pub(crate) async fn policy(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let policy = view.state().backups.policy(&decode_segment(name)?).cloned().unwrap_or_default();
    Ok(at_index(response::json(StatusCode::OK, &policy), view.index()))
}

pub(crate) async fn set_policy(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let volume = decode_segment(name)?.parse::<VolumeName>().map_err(InputError::from)?;
    let policy: BackupPolicy = json_body::read(body)?;
    super::commit(api, head, body, BackupsCommand::SetPolicy { volume, policy }).await
}
