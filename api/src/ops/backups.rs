//! The backups that a caller may see, and their problems.

use capstan_model::{
    auth::{Caller, Operation},
    backups::view,
    machine::{state::State, versions},
};
use capstan_types::cluster::{BackupHealth, BackupSubject};

use crate::context::{Context, VisibleObjects};

/// Returns a predicate for the subjects on which the caller may do `operation`. Only an unscoped role sees
/// the backups of the cluster itself.
pub(crate) fn visible_subjects(
    state: &State,
    caller: &Caller,
    operation: Operation,
) -> impl Fn(&BackupSubject) -> bool + use<> {
    let visible = VisibleObjects::new(state, caller, operation);
    move |subject| {
        view::object_of(subject).map_or(visible.is_all(), |object| visible.has(object.kind, &object.name))
    }
}

/// Reports the health of the visible backups, and whether this node has restic. Returns `None` before cluster version
/// 7.
pub(crate) fn health(
    api: &Context,
    state: &State,
    is_visible: impl Fn(&BackupSubject) -> bool,
) -> Option<BackupHealth> {
    if !state.allows(versions::V7) {
        return None;
    }
    let mut health = view::health(state, is_visible, api.parts.clock.wall());
    health.has_restic = api.parts.repositories.is_installed();
    Some(health)
}
