//! Prepares the next version of an instance while the present one runs.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use capstan_model::{
    placement::assignment::{Assignment, HostReport},
    processes::lrp::{actual::ActualKey, definition::Definition},
};
use tokio::time::sleep;
use tokio_util::sync::{CancellationToken, DropGuard};

use super::{Drivers, ImageUse, report::Reporter};

/// As many as the crashes after which an update fails.
const ATTEMPTS_MAX: u32 = 3;
const TRY_AGAIN: Duration = Duration::from_secs(1);

/// The running preparations, by the guid of the instance and the next version.
#[derive(Default)]
pub(crate) struct Preparations(BTreeMap<(u128, u32), DropGuard>);

/// The preparation of an instance's next version while the present one runs.
#[derive(Debug, Clone)]
pub(crate) struct Preparation {
    id: (u128, u32),
    key: ActualKey,
    definition: Arc<Definition>,
    stop: CancellationToken,
}

impl Preparations {
    /// Cancels the preparations that the assignment no longer asks for, by dropping their guards. Registers and
    /// returns those that must start. Call [`Self::finish`] after each.
    pub(crate) fn begin(&mut self, assignment: &Assignment) -> Vec<Preparation> {
        let instances = &assignment.instances;
        self.0.retain(|(guid, version), _| {
            instances.get(guid).is_some_and(|assigned| assigned.upcoming == Some(*version))
        });

        let mut due = Vec::new();
        for (guid, assigned) in instances {
            let Some(version) = assigned.upcoming else { continue };
            let id = (*guid, version);
            if self.0.contains_key(&id) {
                continue;
            }
            let Some(program) = assignment.programs.get(&(assigned.key.guid.clone(), version)) else {
                continue;
            };
            let definition = Arc::clone(&program.definition);
            let stop = CancellationToken::new();
            self.0.insert(id, stop.clone().drop_guard());
            due.push(Preparation { id, key: assigned.key.clone(), definition, stop });
        }
        due
    }

    /// Removes the entry of a preparation that has ended. If it was cancelled, its entry is already gone, and an
    /// entry with the same id belongs to a newer preparation.
    pub(crate) fn finish(&mut self, ended: &Preparation) {
        if !ended.stop.is_cancelled() {
            self.0.remove(&ended.id);
        }
    }
}

impl Preparation {
    /// Keeps the current images for a rollback, prepares the next version in up to [`ATTEMPTS_MAX`] attempts, and
    /// reports the result unless it is cancelled.
    pub(crate) async fn run(self, drivers: Arc<dyn Drivers>, reporter: Reporter) {
        let Self { id: (instance_guid, version), key, definition, stop } = self;
        drivers.hold_images(&key, instance_guid, ImageUse::Rollback);
        let attempt = || drivers.prepare(&key, version, &definition, stop.clone());
        let mut result = attempt().await;
        for _ in 1..ATTEMPTS_MAX {
            if result.is_ok() {
                break;
            }
            let is_stopped = stop.run_until_cancelled(sleep(TRY_AGAIN)).await.is_none();
            if is_stopped {
                break;
            }
            result = attempt().await;
        }
        let error = result.err().map(|error| error.to_string().into());
        reporter
            .commit(HostReport::Prepared { key, instance_guid, version, error }, || !stop.is_cancelled())
            .await;
    }
}
