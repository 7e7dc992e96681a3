//! The tasks and steps in networks whose launchers an older binary may have started. They call other containers without
//! TLS, and no record in the cluster says so.
//!
//! At its first start, this binary takes all that run for such guests. A file lists them until they have ended. Older
//! binaries delete that file, so the same happens after a rollback.

use std::{collections::BTreeSet, fs, io, path::PathBuf};

use capstan_model::placement::assignment::Assignment;
use capstan_os::DraftFile;

/// The list of such guests on one node.
#[derive(Debug)]
pub(super) struct PlainGuests {
    file: PathBuf,
    /// `None` until the node knows which guests it has kept.
    listed: Option<BTreeSet<String>>,
    is_stored: bool,
}

impl PlainGuests {
    /// `is_new_node`: whether no binary has run containers here before.
    pub(super) fn open(file: PathBuf, is_new_node: bool) -> Self {
        let stored = fs::read(&file).ok().and_then(|json| serde_json::from_slice(&json).ok());
        Self { file, is_stored: stored.is_some(), listed: stored.or(is_new_node.then(BTreeSet::new)) }
    }

    pub(super) fn may_exist(&self) -> bool {
        self.listed.as_ref().is_none_or(|guests| !guests.is_empty())
    }

    /// Updates and stores the list of plain guests: the tasks and steps in networks that an older binary may have
    /// started, and that therefore use no TLS. Guests that have ended are dropped. If there is no list yet, all
    /// running guests are listed. `assignment` must include all work that the node has kept across its restart.
    pub(super) fn update(&mut self, assignment: &Assignment) -> io::Result<()> {
        let tasks = assignment.tasks.values().filter(|task| task.definition.sandbox.network.is_some());
        let tries =
            assignment.tries.values().filter(|given| given.job.network.is_some()).map(|given| given.id);
        let task_names = tasks.map(|task| format!("{:032x}", task.instance_guid()));
        let try_names = tries.map(|id| format!("{}/{}/{}", id.request, id.job, id.try_no));
        let mut running: BTreeSet<String> = task_names.chain(try_names).collect();
        if let Some(listed) = &self.listed {
            running.retain(|guest| listed.contains(guest));
        }
        if !self.is_stored || self.listed.as_ref() != Some(&running) {
            let draft =
                DraftFile::create(self.file.with_file_name(".new"), 0o600, &serde_json::to_vec(&running)?)?;
            draft.rename(&self.file)?;
            self.listed = Some(running);
            self.is_stored = true;
        }
        Ok(())
    }
}
