//! Decides whether the work of this node runs as another user (ADR 35).
//!
//! A new data directory isolates its work if the guardian can, and notes that. From then on the node does not
//! start without isolation. An older directory, or one restored from a file, continues as it is, because its jobs may have
//! files that belong to the user of the node. `capstan isolate` writes the note there.

use capstan_guardian::protocol::NotIsolated;
use nix::unistd::geteuid;
use tracing::{info, warn};

use crate::{
    config::{
        Config, Start,
        directory::{self, ISOLATION_WANTED},
    },
    os::work_user::default_user,
    server::error::ServerError,
    work::executor::local::HostExecutor,
};

/// Lets work run as another user if the settings or the data directory ask for that. Call it before the node joins or
/// opens its store, which makes the directory a used one.
pub(crate) async fn isolate(config: &Config, executor: &HostExecutor) -> Result<(), ServerError> {
    let data_error = ServerError::data(&config.data);
    let settings = &config.settings.work;
    let stored_user = directory::work_user(&config.data).map_err(data_error)?;
    let user = settings.user.as_ref().or(stored_user.as_ref());
    let is_required = settings.isolate.unwrap_or(user.is_some() || settings.directory.is_some());
    let is_restoring = matches!(config.start, Start::Restore(_));
    let has_wanted_marker = config.data.join(ISOLATION_WANTED).exists();
    let is_new_directory =
        !is_restoring && (has_wanted_marker || !directory::has_owner(&config.data).map_err(data_error)?);
    let isolates_by_default = is_new_directory && settings.isolate.is_none();

    if is_required || isolates_by_default {
        let user = user.cloned().unwrap_or_else(default_user);
        match executor.isolate(user.clone(), settings.directory.clone()).await? {
            Ok(work) => {
                info!(user, directory = %work.display(), "work runs as another user");
                directory::note_work_user(&config.data, &user).map_err(data_error)?;
                return directory::remove(&config.data, ISOLATION_WANTED).map_err(data_error);
            }
            // Isolation by default is best effort.
            Err(NotIsolated::NoCapabilities) if !is_required => {}
            Err(reason) => return Err(ServerError::Work(reason)),
        }
    }

    // The process exits after a restore from a repository. The marker stays for the next start.
    if config.start.is_from_repository() {
        return Ok(());
    }
    if has_wanted_marker {
        directory::remove(&config.data, ISOLATION_WANTED).map_err(data_error)?;
    }
    if settings.isolate.is_none() {
        warn!("work runs as the user of this node, and can read its keys: see capstan isolate --help");
    }
    Ok(())
}

/// Whether jobs, tasks or instances can read the keys of this node.
pub(super) fn is_admin(config: &Config, executor: &HostExecutor) -> bool {
    let cell = &config.settings.cell;
    let is_isolated = executor.work_directory().is_some();
    let may_run_as_root = || cell.enabled && cell.allow_root && geteuid().is_root();
    !is_isolated || may_run_as_root()
}
