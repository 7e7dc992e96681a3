//! Creates workspaces, and removes the directories that work no longer needs.

use std::{
    collections::BTreeSet,
    fs::{self, Permissions},
    io,
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    sync::Arc,
    time::Duration,
};

use capstan_guardian::{TryKey, scratch};
use capstan_model::{ids::RequestId, requests::command::TryEnd};
use capstan_os::Space;
use futures::future::{BoxFuture, FutureExt};
use tokio::{sync::OnceCell, task::spawn_blocking};

use super::{ExecutorState, HostExecutor};
use crate::work::executor::{ProcessKey, StartSpec};

/// The name of a workspace in its scratch directory.
const WORKSPACE: &str = "workspace";
/// With the id of its request, this is the name of that directory once the workspace exists.
const WORKSPACE_PREFIX: &str = "workspace-";

impl ExecutorState {
    /// Returns the absolute path of the workspace of `request`. The first caller creates it, and concurrent ones
    /// wait.
    pub(super) fn workspace(self: &Arc<Self>, request: RequestId) -> BoxFuture<'static, io::Result<String>> {
        let shared = Arc::clone(self);
        let cell = Arc::clone(shared.known().workspaces.entry(request).or_default());
        async move {
            let directory = cell.get_or_try_init(|| shared.make_workspace(request)).await;
            let directory = directory.map_err(|error| {
                io::Error::new(error.kind(), format!("cannot make the workspace: {error}"))
            })?;
            std::path::absolute(directory.join(WORKSPACE)).map(|path| path.display().to_string())
        }
        .boxed()
    }

    /// Creates a workspace, and returns the directory around it. Only a process can make a directory that belongs
    /// to the work user, so this runs `mkdir` in the scratch directory of a call. It renames that directory last,
    /// so the next incarnation finds no half-made workspace.
    async fn make_workspace(self: Arc<Self>, request: RequestId) -> io::Result<PathBuf> {
        let args = ["-m", "700", WORKSPACE].map(str::to_owned).into();
        let spec = StartSpec { args, ..StartSpec::new(ProcessKey::Call(0), "mkdir") };
        let keeps_directory = true;
        let call = Arc::clone(&self).call(spec, Duration::from_secs(10), keeps_directory);
        let (key, outcome) = call.await.map_err(io::Error::other)?;
        let draft = scratch::directory(self.scratch_parent(), &key);
        let renamed = spawn_blocking(move || {
            if outcome.end != TryEnd::Complete {
                return Err(io::Error::other(outcome.error.to_string()));
            }
            // The directory of an ended call belongs to the node again, and work has to pass through it.
            fs::set_permissions(&draft, Permissions::from_mode(0o711))?;
            let directory = draft.with_file_name(format!("{WORKSPACE_PREFIX}{request}"));
            fs::rename(draft, &directory).map(|()| directory)
        });
        let renamed = renamed.await;
        self.discard(key);
        renamed.map_err(io::Error::other)?
    }

    /// Forgets the workspaces of the requests that `is_kept` rejects, and removes their directories in the
    /// background.
    pub(super) fn keep_workspaces(self: &Arc<Self>, is_kept: &dyn Fn(RequestId) -> bool) {
        // A workspace that a caller still holds may not have its directory yet, so it stays.
        let is_unused =
            |request: &RequestId, cell: &mut Arc<_>| !is_kept(*request) && Arc::strong_count(cell) == 1;
        let ended: Vec<_> = self.known().workspaces.extract_if(.., is_unused).collect();
        for directory in ended.iter().filter_map(|(_, cell)| cell.get().cloned()) {
            let shared = Arc::clone(self);
            spawn_blocking(move || shared.remove_directory(&directory));
        }
    }

    /// Cleans up the scratch directories after a restart of the node. Keeps those of the inherited `tries`. If the
    /// guardian has survived the restart, also keeps and registers the workspaces. Removes all others. Blocks.
    pub(super) fn inherit_directories(&self, tries: &BTreeSet<String>, is_same_guardian: bool) {
        let root = scratch::root(self.scratch_parent());
        let Ok(entries) = fs::read_dir(root) else { return };
        // Listed first, because a removal may rename a directory.
        let paths: Vec<_> = entries.flatten().map(|entry| entry.path()).collect();
        for path in paths {
            let name = path.file_stem().and_then(|name| name.to_str()).unwrap_or_default();
            match name.strip_prefix(WORKSPACE_PREFIX).and_then(|id| id.parse().ok()) {
                Some(request) if is_same_guardian => {
                    self.known().workspaces.insert(request, Arc::new(OnceCell::from(path)));
                }
                _ if tries.contains(name) => {}
                _ => self.remove_directory(&path),
            }
        }
    }

    /// Removes a scratch directory, and logs a failure. Blocks, but never waits for the guardian: [`Self::follow`]
    /// would not read its reply meanwhile.
    pub(super) fn remove_directory(&self, directory: &Path) {
        let removed = match self.images.get() {
            None => self.client.remove(directory),
            Some(images) => self.client.remove_or_rename(directory).map(|renamed| {
                if let Some(renamed) = renamed {
                    tokio::spawn(Arc::clone(images).discard(renamed));
                }
            }),
        };
        if let Err(error) = removed {
            tracing::warn!(directory = %directory.display(), %error, "cannot remove a scratch directory");
        }
    }
}

impl HostExecutor {
    pub(crate) fn running_tries(&self) -> Vec<TryKey> {
        let known = self.shared.known();
        known
            .started
            .keys()
            .filter_map(|key| if let ProcessKey::Try(key) = key { Some(*key) } else { None })
            .collect()
    }

    /// Kills the tries whose scratch directory or workspace is `directory`, so that they fail with `reason`. Returns
    /// whether there were any.
    pub(crate) fn evict(&self, directory: &Path, reason: &str) -> bool {
        let mut tries = self.running_tries();
        tries.retain(|key| {
            directory.ends_with(ProcessKey::Try(*key).to_string())
                || directory.ends_with(format!("{WORKSPACE_PREFIX}{}", key.request))
        });
        for key in tries.iter().copied().map(ProcessKey::Try) {
            self.shared.known().evicted.insert(key, reason.into());
            self.shared.client.stop(key, Duration::ZERO);
        }
        !tries.is_empty()
    }
}

/// The room on the file system of a directory; `None` if it cannot be read.
pub(crate) async fn space_at(directory: PathBuf) -> Option<Space> {
    spawn_blocking(move || Space::at(&directory).ok()).await.ok()?
}
