//! The part of a cell in a backup: it *captures* volumes, and offers the archive of each in an exec session.
//!
//! The replicated state knows nothing of a capture. It lasts while the leader keeps its sessions alive.

use std::{
    collections::BTreeMap,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_api::ports::{CaptureError, CaptureMode, CaptureRequest, CaptureState, UnitName};
use capstan_guardian::protocol::FreezeFailure;
use capstan_model::{
    auth::Author, backups::method::VolumeFacts, mutant, processes::volumes::VolumeName, sometimes,
};
use capstan_raft_store::runtime;
use futures::future::{BoxFuture, join_all, try_join_all};
use tokio::{
    sync::watch,
    time::{Instant, timeout},
};

use super::CellTools;

/// The leader has seen each step that started this long before its call arrived.
const CALL_DELAY_MAX: Duration = Duration::from_secs(5);
/// The longest time for which a poll waits for a change.
const POLL_WAIT: Duration = Duration::from_secs(1);

/// This machine's side of backups.
pub trait VolumeReaders: Send + Sync {
    fn survey<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<VolumeFacts, String>>;

    /// Opens a session whose output is the archive of a volume. With `is_copy`, that needs the steps of the reader first.
    fn open(&self, name: &str, session: u128, owner: Author, is_copy: bool) -> Arc<dyn VolumeReader>;

    /// Freezes instances and tasks. They thaw after `within` at the latest, also if the node is gone by then.
    fn freeze(&self, guids: Vec<u128>, within: Duration) -> BoxFuture<'_, Result<(), FreezeFailure>>;

    /// Returns whether they were frozen until now.
    fn thaw(&self) -> BoxFuture<'_, bool>;
}

/// The session of one volume. The errors are for users.
pub trait VolumeReader: Send + Sync {
    /// Copies what it can while the writers run.
    fn prepare(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Completes the copy.
    fn copy(&self) -> BoxFuture<'_, Result<(), String>>;

    /// Begins the archive. Returns its offset in the output of the session.
    fn release(&self) -> BoxFuture<'_, Result<u64, String>>;

    fn closed(&self) -> BoxFuture<'_, ()>;
}

/// The captures of a cell, by the number of their first session. Cheap to clone.
#[derive(Clone, Default)]
pub struct Captures(Arc<Mutex<BTreeMap<u128, Capture>>>);

#[derive(Clone)]
struct Capture {
    request: Arc<CaptureRequest>,
    began_at: Instant,
    state: watch::Receiver<CaptureState>,
}

impl CellTools {
    pub async fn survey(&self, volumes: &[VolumeName]) -> Result<Vec<VolumeFacts>, CaptureError> {
        let readers = self.readers.as_ref().ok_or(CaptureError::NoCell)?;
        try_join_all(volumes.iter().map(|name| readers.survey(name.as_str())))
            .await
            .map_err(CaptureError::Failed)
    }

    /// Opens a session for each volume, prepares the archives in the background, and returns the state of the
    /// capture. The capture is removed once all its sessions have closed. A repeated request only polls.
    pub async fn begin_capture(&self, request: CaptureRequest) -> Result<CaptureState, CaptureError> {
        let readers = self.readers.clone().ok_or(CaptureError::NoCell)?;
        let number = request.session;
        if !self.captures.all().contains_key(&number) {
            let (sender, state) = watch::channel(CaptureState::Preparing);
            let capture = Capture { request: Arc::new(request), began_at: Instant::now(), state };
            self.captures.all().insert(number, capture.clone());
            let is_copy = matches!(capture.request.mode, CaptureMode::Pause(_));
            let open = |(session, name): (u128, &VolumeName)| {
                readers.open(name.as_str(), session, capture.request.owner.clone(), is_copy)
            };
            let sessions = Vec::from_iter(capture.request.sessions().map(open));

            let cell = self.clone();
            runtime::spawn(async move {
                let state = cell.prepare_archives(&capture, &*readers, &sessions).await;
                sender.send_replace(state.unwrap_or_else(CaptureState::Failed));
                join_all(sessions.iter().map(|session| session.closed())).await;
                cell.captures.all().remove(&number);
            });
        }
        self.poll_capture(number).await
    }

    /// Waits up to [`POLL_WAIT`] for a capture to be prepared, and returns its state. A capture in the mode `Idle`
    /// fails if anything may have written to its volumes since it began.
    pub async fn poll_capture(&self, number: u128) -> Result<CaptureState, CaptureError> {
        let mut capture = self.captures.all().get(&number).cloned().ok_or(CaptureError::Unknown)?;
        drop(timeout(POLL_WAIT, capture.state.wait_for(|state| *state != CaptureState::Preparing)).await);

        let CaptureRequest { mode, volumes, .. } = &*capture.request;
        let has_writer = || {
            !self.knows_all_writers()
                || self.pauses.has_writer_since(volumes, capture.began_at)
                || self.has_recent_step(&capture)
        };
        if *mode == CaptureMode::Idle && has_writer() && !mutant!("idle-volume-read-beside-a-writer") {
            return Ok(CaptureState::Failed(CaptureError::Written));
        }
        Ok(capture.state.borrow().clone())
    }

    /// Prepares the archives of a capture. In the mode `Pause`, that copies the volumes while their writers are frozen.
    async fn prepare_archives(
        &self,
        capture: &Capture,
        readers: &dyn VolumeReaders,
        sessions: &[Arc<dyn VolumeReader>],
    ) -> Result<CaptureState, CaptureError> {
        let CaptureMode::Pause(limit) = capture.request.mode else {
            return Ok(CaptureState::Ready { offset: 0, pause: None });
        };
        try_join_all(sessions.iter().map(|session| session.prepare())).await.map_err(CaptureError::Failed)?;
        let pause = self.copy_in_pause(capture, limit, readers, sessions).await?;
        let offsets = try_join_all(sessions.iter().map(|session| session.release()))
            .await
            .map_err(CaptureError::Failed)?;
        Ok(CaptureState::Ready { offset: offsets.first().copied().unwrap_or_default(), pause })
    }

    /// Copies the volumes while their writers are frozen. Returns the length of the pause; `None` if nothing had to
    /// be frozen.
    async fn copy_in_pause(
        &self,
        capture: &Capture,
        limit: Duration,
        readers: &dyn VolumeReaders,
        sessions: &[Arc<dyn VolumeReader>],
    ) -> Result<Option<Duration>, CaptureError> {
        if !self.knows_all_writers() {
            return Err(CaptureError::Written);
        }
        let (_pause, writers) = self.pauses.begin(&capture.request.volumes).await;
        if self.has_recent_step(capture) {
            return Err(CaptureError::Written);
        }
        let has_writers = !writers.is_empty();
        sometimes!("a backup freezes the writers of a volume", has_writers);

        let began_at = Instant::now();
        let copy = async {
            readers.freeze(writers, limit).await.map_err(|failure| match failure {
                FreezeFailure::Unsupported => CaptureError::CannotFreeze,
                FreezeFailure::TooSlow => CaptureError::Overrun,
            })?;
            try_join_all(sessions.iter().map(|session| session.copy())).await.map_err(CaptureError::Failed)
        };
        // Without writers the limit still counts, because new ones wait.
        let copied = timeout(limit, copy).await;
        let stayed_frozen = readers.thaw().await || mutant!("early-thaw-ignored");

        let timeout_error = if has_writers { CaptureError::Overrun } else { CaptureError::Written };
        let Ok(copied) = copied else { return Err(timeout_error) };
        copied?;
        if !stayed_frozen {
            return Err(timeout_error);
        }
        Ok(has_writers.then(|| began_at.elapsed()))
    }

    /// Whether a step has started with one of the volumes since shortly before the capture began.
    fn has_recent_step(&self, capture: &Capture) -> bool {
        let since = capture.began_at.checked_sub(CALL_DELAY_MAX).unwrap_or(capture.began_at);
        self.pauses.has_step_since(&capture.request.volumes, since)
    }

    /// Whether the cell knows the volumes of all running instances and tasks. A restarted node does not know those of
    /// the ones that its guardian has kept, until it has continued or ended them.
    fn knows_all_writers(&self) -> bool {
        self.running().iter().all(|unit| unit.name != UnitName::Kept)
    }
}

impl Captures {
    fn all(&self) -> MutexGuard<'_, BTreeMap<u128, Capture>> {
        self.0.lock().expect("no holder panics")
    }
}
