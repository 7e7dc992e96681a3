//! Knows the writers of this cell's volumes, and holds new ones back during the pause of a backup.

use std::{collections::BTreeMap, time::Duration};

use capstan_model::{mutant, processes::volumes::VolumeName};
use tokio::{sync::watch, time::Instant};

/// The cell forgets the start of a writer after this time. No backup reads one volume for so long.
const STARTS_KEPT: Duration = Duration::from_secs(7 * 24 * 3_600);

/// Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct Pauses(watch::Sender<PauseState>);

#[derive(Debug, Default)]
struct PauseState {
    /// The volumes that each instance and task writes to, by its guid.
    writers: BTreeMap<u128, Vec<VolumeName>>,
    /// When an instance or a task last began to write to each volume.
    started_at: BTreeMap<VolumeName, Instant>,
    /// The same for steps, which cannot be frozen.
    step_started_at: BTreeMap<VolumeName, Instant>,
    /// The volumes of the present pause.
    paused: Option<Vec<VolumeName>>,
    /// The number of pauses that have begun.
    count: u64,
}

/// An instance or a task counts as a writer until this is dropped.
#[derive(Debug)]
pub(crate) struct WriterGuard {
    pauses: Pauses,
    guid: u128,
}

/// No new writer of its volumes starts until this is dropped.
#[derive(Debug)]
pub(crate) struct PauseGuard(Pauses);

/// The moment before a health check.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct PauseCount(u64);

impl Pauses {
    /// Registers an instance or a task as a writer of these volumes; `None` if there are none. Call it before the
    /// first process, which must then wait for [`Self::await_thaw`].
    pub(crate) fn register(&self, guid: u128, volumes: Vec<VolumeName>) -> Option<WriterGuard> {
        if volumes.is_empty() {
            return None;
        }
        self.0.send_modify(|state| {
            note_starts(&mut state.started_at, &volumes);
            state.writers.insert(guid, volumes);
        });
        Some(WriterGuard { pauses: self.clone(), guid })
    }

    /// Waits until none of these volumes is paused.
    pub(crate) async fn await_thaw(&self, volumes: &[VolumeName]) {
        mutant!("writer-starts-during-a-pause", return);
        // The wait cannot fail, because `self` keeps the channel open.
        drop(self.0.subscribe().wait_for(|state| !state.pauses_any(volumes)).await);
    }

    /// Waits until none of these volumes is paused, and records that a step starts to write to them.
    pub(crate) async fn admit_step(&self, volumes: &[VolumeName]) {
        let admit = |state: &mut PauseState| {
            let is_free = !state.pauses_any(volumes);
            if is_free {
                note_starts(&mut state.step_started_at, volumes);
            }
            is_free
        };
        if volumes.is_empty() {
            return;
        }
        loop {
            let is_admitted = self.0.send_if_modified(admit);
            if is_admitted {
                return;
            }
            self.await_thaw(volumes).await;
        }
    }

    /// Pauses these volumes, after waiting for the end of any other pause. Returns the guard of the pause, and the
    /// guids of the writers that have to be frozen.
    pub(crate) async fn begin(&self, volumes: &[VolumeName]) -> (PauseGuard, Vec<u128>) {
        loop {
            self.await_no_pause().await;
            let mut writers = Vec::new();
            let has_begun = self.0.send_if_modified(|state| {
                if state.paused.is_some() {
                    return false;
                }
                writers = state.writers_of(volumes).collect();
                state.paused = Some(volumes.to_vec());
                state.count += 1;
                true
            });
            if has_begun {
                return (PauseGuard(self.clone()), writers);
            }
        }
    }

    /// Whether an instance or a task may have written to one of these volumes since then.
    pub(crate) fn has_writer_since(&self, volumes: &[VolumeName], since: Instant) -> bool {
        let state = self.0.borrow();
        state.writers_of(volumes).next().is_some() || has_start_since(&state.started_at, volumes, since)
    }

    pub(crate) fn has_step_since(&self, volumes: &[VolumeName], since: Instant) -> bool {
        has_start_since(&self.0.borrow().step_started_at, volumes, since)
    }

    /// Waits until no volume is paused, and returns the number of pauses so far. It considers all volumes, because a
    /// health check can also fail when another service that the instance depends on is paused.
    pub(crate) async fn await_no_pause(&self) -> PauseCount {
        let mut states = self.0.subscribe();
        // The wait cannot fail, because `self` keeps the channel open.
        let count = states.wait_for(|state| state.paused.is_none()).await.map_or(0, |state| state.count);
        PauseCount(count)
    }

    pub(crate) fn has_paused_since(&self, before: PauseCount) -> bool {
        PauseCount(self.0.borrow().count) != before
    }
}

impl PauseState {
    fn pauses_any(&self, volumes: &[VolumeName]) -> bool {
        let Some(paused) = &self.paused else { return false };
        paused.iter().any(|name| volumes.contains(name))
    }

    fn writers_of(&self, volumes: &[VolumeName]) -> impl Iterator<Item = u128> {
        let writers =
            self.writers.iter().filter(|(_, written)| written.iter().any(|name| volumes.contains(name)));
        writers.map(|(guid, _)| *guid)
    }
}

fn note_starts(starts: &mut BTreeMap<VolumeName, Instant>, volumes: &[VolumeName]) {
    starts.retain(|_, at| at.elapsed() < STARTS_KEPT);
    starts.extend(volumes.iter().map(|name| (name.clone(), Instant::now())));
}

fn has_start_since(starts: &BTreeMap<VolumeName, Instant>, volumes: &[VolumeName], since: Instant) -> bool {
    volumes.iter().any(|name| starts.get(name).is_some_and(|at| *at >= since))
}

impl Drop for WriterGuard {
    fn drop(&mut self) {
        self.pauses.0.send_modify(|state| drop(state.writers.remove(&self.guid)));
    }
}

impl Drop for PauseGuard {
    fn drop(&mut self) {
        self.0.0.send_modify(|state| state.paused = None);
    }
}
