//! `/ui/triggers`, `/ui/secrets` and `/ui/volumes`. The parameter `name` selects those whose names contain it.

use capstan_model::{
    auth::{Operation, projects::ObjectKind},
    requests::triggers::request_type,
};
use capstan_ui::{
    page::Page,
    pages::{
        named::{NameMatches, ROWS_MAX},
        secrets,
        triggers::{self, ListedTrigger},
        volumes,
    },
};

use super::PageInput;
use crate::{
    context::auth::{requests::acl_of, visible::project_of_type},
    http::{error::ApiError, query},
    ops,
};

/// Renders the triggers that the caller may see, each with the role that the caller lacks to start its request.
pub(super) async fn triggers(input: &PageInput) -> Result<Page, ApiError> {
    let state = input.view.state();
    let specs = input.api.specs_in_use(state).await?.specs;
    let visible =
        state.triggers.iter().filter(|(name, _)| input.requests.has_type(&specs, request_type(name)));
    let NameMatches { name, first, more } = select(input, visible, |(name, _)| name);
    let listed = first.into_iter().map(|(name, trigger)| {
        let upcoming_starts = 1;
        let entry = ops::triggers::to_wire(state, name, trigger, upcoming_starts);
        let acl = acl_of(&specs, &entry.request, state.auth.policy());
        let project = project_of_type(&specs, &entry.request);
        ListedTrigger { entry, refused: input.missing_role(Operation::Start, acl.as_ref(), project) }
    });
    Ok(triggers::page(&NameMatches { name, first: listed.collect(), more }, input.now))
}

pub(super) async fn secrets(input: &PageInput) -> Result<Page, ApiError> {
    let state = input.view.state();
    let specs = input.api.specs_in_use(state).await?.specs;
    let visible = ops::secrets::list(state, &specs, &input.objects).secrets;
    Ok(secrets::page(&select(input, visible.into_iter(), |secret| &secret.name)))
}

pub(super) fn volumes(input: &PageInput) -> Page {
    let state = input.view.state();
    let visible =
        state.volumes.iter().filter(|(name, _)| input.objects.has(ObjectKind::Volume, name.as_str()));
    let NameMatches { name, first, more } = select(input, visible, |(name, _)| name.as_str());
    let shown = first.into_iter().map(|(name, volume)| ops::volumes::to_wire(state, name, volume));
    volumes::page(&NameMatches { name, first: shown.collect(), more })
}

/// Returns the first objects whose names contain the parameter `name`, and counts the other matches.
pub(super) fn select<T>(
    input: &PageInput,
    objects: impl Iterator<Item = T>,
    name_of: impl Fn(&T) -> &str,
) -> NameMatches<T> {
    let name = query::first(&input.query, "name").unwrap_or_default().trim().to_owned();
    let mut matching = objects.filter(|object| name_of(object).contains(&name)).fuse();
    let first = matching.by_ref().take(ROWS_MAX).collect();
    let more = matching.count();
    NameMatches { name, first, more }
}
