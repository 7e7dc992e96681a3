//! The side of a simulated cell in backups and restores. Each process writes to its volumes all the time, unless it is
//! frozen.

use std::{
    ops::Range,
    sync::{Arc, Mutex, MutexGuard},
    time::Duration,
};

use capstan_guardian::protocol::FreezeFailure;
use capstan_model::{
    auth::Author,
    backups::method::VolumeFacts,
    ids::NodeId,
    processes::volumes::transfer::{Transfer, set_aside_name},
    sometimes,
};
use capstan_node::{
    actors::leader::backups::BackupTools,
    rpc::captures::AllCaptures,
    work::{
        cell::{
            CellTools,
            captures::{VolumeReader, VolumeReaders},
            transfers::Transfers,
        },
        instance::driver::DriverError,
    },
};
use capstan_raft_store::{peer::Transport, runtime};
use futures::future::{BoxFuture, FutureExt, ready};
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use tokio::time::{Instant, sleep};

use super::{
    Storage,
    archive::VolumeCopy,
    files::{LARGE_VOLUME, STACK},
    sessions::{Session, SessionTable, SimSessions},
};
use crate::{
    instances::{Instances, UnitId},
    net::Place,
    oracle::Oracle,
    volume_load::{directories::DirectoryChange, transfers::SimTransfers},
    world::Machines,
};

/// A copy looks for writers at this interval.
const WRITE_INTERVAL: Duration = Duration::from_millis(20);
/// Longer than any pause of the load.
const SLOW_COPY: Duration = Duration::from_secs(3);

/// The volumes of one incarnation of a server. Cheap to clone.
#[derive(Clone)]
pub(crate) struct SimVolumes {
    pub(super) node: Place,
    pub(super) sessions: SessionTable,
    transfers: Arc<SimTransfers>,
    instances: Arc<Instances>,
    oracle: Arc<Oracle>,
    storage: Arc<Storage>,
    start: Instant,
    rng: Arc<Mutex<SmallRng>>,
    pause: Arc<Mutex<Option<Pause>>>,
}

#[derive(Clone)]
struct Pause {
    number: u64,
    guids: Vec<u128>,
    ends_at: Instant,
}

/// The session in which a volume is copied during a pause.
struct PausedReader {
    cell: SimVolumes,
    name: String,
    session: Arc<Session>,
}

impl SimVolumes {
    pub(crate) fn new(machines: &Machines, transfers: SimTransfers, seed: u64) -> Self {
        Self {
            node: transfers.node,
            sessions: SessionTable::default(),
            transfers: Arc::new(transfers),
            instances: Arc::clone(&machines.instances),
            oracle: Arc::clone(&machines.oracle),
            storage: Arc::clone(&machines.storage),
            start: machines.start,
            rng: Arc::new(SmallRng::seed_from_u64(seed).into()),
            pause: Arc::default(),
        }
    }

    /// Returns the tools with which this server runs backup jobs while it is the leader.
    pub(crate) fn backup_tools(&self, cell: &CellTools, transport: Arc<dyn Transport>) -> BackupTools {
        let captures =
            AllCaptures { own: Some(cell.clone()), me: NodeId(self.node), transport: Arc::clone(&transport) };
        BackupTools {
            repositories: Arc::new(self.storage.repositories.clone()),
            captures: Arc::new(captures),
            sessions: Arc::new(SimSessions { own: self.clone(), transport }),
        }
    }

    /// Simulates the command that dumps a volume, and returns the number of its exec session. As a fault, the command
    /// sometimes prints only half of the archive.
    pub(super) fn dump(&self) -> u128 {
        let number = self.rng().random();
        let archive = self.begin_copy().to_archive();
        let is_truncated = self.injects_fault(0.2);
        sometimes!("the command of a volume prints a truncated archive", is_truncated);
        let length = if is_truncated { archive.len() / 2 } else { archive.len() };
        self.sessions.open(number).output.send_replace(Some(archive.slice(..length)));
        number
    }

    fn begin_copy(&self) -> VolumeCopy {
        let state = self.oracle.committed_state();
        VolumeCopy {
            began_us: self.start.elapsed().as_micros() as u64,
            is_during_release: state.compose.get(STACK).is_some_and(|stack| stack.run().is_some()),
            ..VolumeCopy::default()
        }
    }

    /// Simulates a copy of the volume that takes this long. The copy is torn if a process could write meanwhile.
    async fn copy(&self, name: &str, time: Duration) -> VolumeCopy {
        let mut copy = self.begin_copy();
        let end = Instant::now() + time;
        while Instant::now() < end {
            copy.is_torn |= self.has_writer(name);
            sleep(WRITE_INTERVAL).await;
        }
        copy
    }

    /// Whether a process on this node mounts the volume, and is not frozen.
    fn has_writer(&self, name: &str) -> bool {
        let pause = self.pause().clone().filter(|pause| Instant::now() < pause.ends_at);
        let is_frozen = |id: UnitId| {
            let Some(pause) = &pause else { return false };
            pause.guids.iter().any(|guid| id == UnitId::Instance(*guid))
        };
        self.instances.running().iter().any(|process| {
            let mut volumes = process.bindings.iter().flat_map(|bindings| &bindings.volumes);
            let mounts_volume = volumes.any(|volume| volume.as_str() == name);
            process.node == self.node && mounts_volume && !is_frozen(process.unit.id())
        })
    }

    fn injects_fault(&self, odds: f64) -> bool {
        !self.storage.is_calm() && self.rng().random_bool(odds)
    }

    fn random_millis(&self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.rng().random_range(range))
    }

    fn rng(&self) -> MutexGuard<'_, SmallRng> {
        self.rng.lock().expect("nothing panics while holding it")
    }

    fn pause(&self) -> MutexGuard<'_, Option<Pause>> {
        self.pause.lock().expect("nothing panics while holding it")
    }
}

impl VolumeReaders for SimVolumes {
    fn survey<'a>(&'a self, name: &'a str) -> BoxFuture<'a, Result<VolumeFacts, String>> {
        let facts =
            VolumeFacts { is_small: name != LARGE_VOLUME, room_bytes: 1 << 30, ..VolumeFacts::default() };
        ready(Ok(facts)).boxed()
    }

    /// Opens a session that reads the volume. With `is_copy`, the caller makes the copy later through the reader.
    /// Otherwise a background task starts to copy at once.
    fn open(&self, name: &str, number: u128, _: Author, is_copy: bool) -> Arc<dyn VolumeReader> {
        let session = self.sessions.open(number);
        let reader = Arc::new(PausedReader { cell: self.clone(), name: name.to_owned(), session });
        if !is_copy {
            let time = self.random_millis(if name == LARGE_VOLUME { 1_000..6_000 } else { 100..1_000 });
            let reader = Arc::clone(&reader);
            runtime::spawn(async move {
                let copy = reader.cell.copy(&reader.name, time).await;
                reader.session.output.send_replace(Some(copy.to_archive()));
            });
        }
        reader
    }

    /// Pauses these instances. Sometimes the pause ends early, as it does when the guardian ends.
    fn freeze(&self, guids: Vec<u128>, within: Duration) -> BoxFuture<'_, Result<(), FreezeFailure>> {
        let lasts = if self.injects_fault(0.15) { WRITE_INTERVAL } else { within };
        let number = self.rng().random();
        *self.pause() = Some(Pause { number, guids, ends_at: Instant::now() + lasts });
        ready(Ok(())).boxed()
    }

    fn thaw(&self) -> BoxFuture<'_, bool> {
        let pause = self.pause().take();
        let was_still_frozen = pause.is_some_and(|pause| Instant::now() < pause.ends_at);
        ready(was_still_frozen).boxed()
    }
}

impl VolumeReader for PausedReader {
    fn prepare(&self) -> BoxFuture<'_, Result<(), String>> {
        sleep(self.cell.random_millis(0..500)).map(Ok).boxed()
    }

    fn copy(&self) -> BoxFuture<'_, Result<(), String>> {
        async {
            let time =
                if self.cell.injects_fault(0.04) { SLOW_COPY } else { self.cell.random_millis(100..1_700) };
            let pause = self.cell.pause().as_ref().map(|pause| pause.number);
            let copy = VolumeCopy { pause, ..self.cell.copy(&self.name, time).await };
            self.session.output.send_replace(Some(copy.to_archive()));
            Ok(())
        }
        .boxed()
    }

    fn release(&self) -> BoxFuture<'_, Result<u64, String>> {
        ready(Ok(0)).boxed()
    }

    fn closed(&self) -> BoxFuture<'_, ()> {
        self.session.closed.cancelled().boxed()
    }
}

/// The load has no other transfers than restores.
impl Transfers for SimVolumes {
    fn send<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, ()> {
        self.transfers.send(name, transfer)
    }

    /// Stages an archive once its input has ended, even a damaged one, as a real cell does. Returns `false` if the
    /// session closes first.
    fn receive<'a>(&'a self, _: &'a str, transfer: Transfer) -> BoxFuture<'a, bool> {
        let session = self.sessions.open(transfer.number());
        async move {
            let mut input = session.input.subscribe();
            let whole_input = async {
                let ended = input.wait_for(|(_, has_ended)| *has_ended).await.ok()?;
                let (bytes, _) = &*ended;
                Some(bytes.clone())
            };
            let received = session.closed.run_until_cancelled(whole_input).await;
            let Some(bytes) = received.flatten() else { return false };
            sleep(self.random_millis(0..1_500)).await;

            // The archive follows the first line of the input.
            let archive = bytes.splitn(2, |byte| *byte == b'\n').nth(1).unwrap_or_default();
            let is_whole = VolumeCopy::from_archive(archive).is_none_or(|copy| !copy.is_damaged);
            self.transfers.directories.staged().insert((self.node, transfer.number()), is_whole);
            session.output.send_replace(Some(Vec::new().into()));
            true
        }
        .boxed()
    }

    /// Replaces the volume with the staged archive, if there is one, and sets the old directory aside. Reports a
    /// violation if a process uses the volume.
    fn install<'a>(&'a self, name: &'a str, transfer: Transfer) -> BoxFuture<'a, Result<(), DriverError>> {
        async move {
            sleep(self.random_millis(0..3_000)).await;
            let directories = &self.transfers.directories;
            let Some(is_whole) = directories.staged().remove(&(self.node, transfer.number())) else {
                return Ok(());
            };
            if self.has_writer(name) {
                self.oracle.violated(
                    "a restore replaces no volume that is in use",
                    format!("{name} on node {}", self.node),
                );
            }
            if directories.has(self.node, name) {
                let set_aside = set_aside_name(&name.parse().expect("it is a volume"), transfer.revision);
                directories.change(self.node, set_aside.as_str(), DirectoryChange::Copied);
            }
            directories.change(
                self.node,
                name,
                DirectoryChange::Installed { revision: transfer.revision, is_whole },
            );
            Ok(())
        }
        .boxed()
    }

    fn sweep<'a>(
        &'a self,
        is_over: &'a (dyn Fn(u128) -> bool + Sync),
    ) -> BoxFuture<'a, Result<(), DriverError>> {
        self.transfers.sweep(is_over)
    }
}
