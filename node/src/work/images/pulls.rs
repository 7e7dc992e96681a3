//! The images that a cell is pulling, with the latest progress of each.

use std::{
    collections::BTreeMap,
    sync::{Mutex, MutexGuard},
};

use capstan_client::{cluster::ImagePull, spin_cycle::UtcTime};
use capstan_container::image::RETRY_PREFIX;
use capstan_guardian::protocol::instance::InstanceId;
use capstan_raft_store::ports::Clock;

use crate::os::clock::SystemClock;

/// The image pulls in progress, by instance.
#[derive(Debug, Default)]
pub(crate) struct Pulls(Mutex<BTreeMap<InstanceId, ImagePull>>);

/// Lists a pull until it is dropped.
pub(crate) struct ListedPull<'a> {
    pulls: &'a Pulls,
    instance: InstanceId,
}

impl Pulls {
    pub(crate) fn add(&self, instance: InstanceId, image: String) -> ListedPull<'_> {
        let since = UtcTime::from_unix_nanos(SystemClock.wall().0);
        self.lock().insert(instance, ImagePull { image, since, progress: String::new(), error: None });
        ListedPull { pulls: self, instance }
    }

    /// Returns one pull for each image: preferably one with an error, and otherwise the oldest. Of several
    /// instances with the same image, only one pulls and gets the errors.
    pub(crate) fn all(&self) -> Vec<ImagePull> {
        let mut pulls: Vec<ImagePull> = self.lock().values().cloned().collect();
        pulls.sort_by_cached_key(|pull| (pull.image.clone(), pull.error.is_none(), pull.since));
        pulls.dedup_by(|later, first| later.image == first.image);
        pulls
    }

    fn lock(&self) -> MutexGuard<'_, BTreeMap<InstanceId, ImagePull>> {
        self.0.lock().expect("no holder panics")
    }
}

impl ListedPull<'_> {
    /// Notes a line of the progress of `capstan __image`.
    pub(crate) fn note(&self, line: &str) {
        self.pulls.lock().entry(self.instance).and_modify(|pull| match line.strip_prefix(RETRY_PREFIX) {
            Some(reason) => {
                pull.progress = String::new();
                pull.error = Some(reason.to_owned());
            }
            None => line.clone_into(&mut pull.progress),
        });
    }
}

impl Drop for ListedPull<'_> {
    fn drop(&mut self) {
        self.pulls.lock().remove(&self.instance);
    }
}
