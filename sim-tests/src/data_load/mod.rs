//! Clients that back up, release, stop and restore two stacks, with a repository in memory.
//!
//! `cell` and `sessions` stand in for the helpers of a real cell. The invariants are in `invariants/data_backups/`.

pub(crate) mod archive;
pub(crate) mod cell;
pub(crate) mod files;
mod mishaps;
mod sessions;

use std::{
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::anyhow;
use capstan_client::{
    Client,
    cluster::{BackupJobKind, BackupJobStart, BackupSetup, BackupSubject, RestoreRequest},
    receptor::DesiredLrpUpdate,
};
use capstan_compose::{
    Error,
    control::{self, Targets},
    down::{DownOptions, down},
    plan::UpOptions,
    up::up,
};
use capstan_model::{
    backups::{
        INTERVAL_MIN,
        job::{RepositoryJob, RestoreStage},
        restore,
    },
    machine::{state::State, versions},
};
use capstan_testing::backups::MemoryRepositories;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};
use serde::{Deserialize, Serialize};
use tokio::{
    task::JoinSet,
    time::{sleep, timeout},
};

use self::files::{INDEXER, LARGE_VOLUME, STACK};
use crate::{
    invariants::data_backups,
    stack_load::{User, transport},
    volume_load::manifests,
    world::World,
};

const ADDRESS: &str = "/backups";
const PASSWORD: &str = "not-a-real-password";
const THINK_MAX: Duration = Duration::from_secs(6);
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const PRUNE_TIME: Duration = Duration::from_secs(2);
/// A client waits for so long during the faults.
const PATIENCE: Duration = Duration::from_secs(30);
/// Longer than any job or release of a healthy cluster, with those that come before it.
const JOB_TIME_MAX: Duration = Duration::from_secs(300);

#[derive(Debug, Clone, Copy, Default, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DataLoad {
    pub clients: u64,
}

/// What all servers reach outside the cluster.
#[derive(Default)]
pub(crate) struct Storage {
    pub(crate) repositories: MemoryRepositories,
    /// Whether the mishaps have ended.
    is_calm: AtomicBool,
}

struct DataClient {
    world: World,
    rng: SmallRng,
}

/// Starts the clients. They run for as long as the faults last.
pub(crate) fn operate(operators: &mut JoinSet<()>, world: &World, load: DataLoad, seed: u64) {
    if load.clients == 0 {
        return;
    }
    let repositories = &world.machines.storage.repositories;
    repositories.set_prune_time(PRUNE_TIME);
    for invariant in data_backups::all(repositories) {
        world.machines.oracle.add(invariant);
    }
    operators.spawn_local(DataClient::new(world, !seed).cause_mishaps());
    for number in 0..load.clients {
        operators.spawn_local(DataClient::new(world, seed.wrapping_add(number << 32)).run());
    }
}

/// Demands that every job ends, and that a healthy cluster can back up and restore the stack.
pub(crate) async fn settle(world: &World) {
    let storage = &world.machines.storage;
    storage.is_calm.store(true, Ordering::Relaxed);
    storage.repositories.set_unreachable(false);
    let mut client = DataClient::new(world, 0);
    if client.state().backups.enabled().is_none() {
        return;
    }
    let found = match timeout(4 * JOB_TIME_MAX, Box::pin(client.back_up_and_restore())).await {
        Ok(Ok(())) => return,
        Ok(Err(error)) => format!("{error:#}"),
        Err(_) => {
            format!("these jobs have not ended: {:?}", Vec::from_iter(client.state().backups.open_jobs()))
        }
    };
    world.machines.oracle.violated("a healed cluster backs up and restores a stack", found);
}

impl Storage {
    fn is_calm(&self) -> bool {
        self.is_calm.load(Ordering::Relaxed)
    }
}

impl DataClient {
    fn new(world: &World, seed: u64) -> Self {
        Self { world: world.clone(), rng: SmallRng::seed_from_u64(seed) }
    }

    async fn run(mut self) {
        loop {
            sleep(self.rng.random_range(Duration::ZERO..THINK_MAX)).await;
            if self.state().allows(versions::V7) {
                let result = timeout(PATIENCE, Box::pin(self.act())).await;
                tracing::debug!(?result, "an action has ended");
            }
        }
    }

    /// Runs one random command. It may fail for many good reasons, so only the invariants judge its effects.
    async fn act(&mut self) -> Result<(), Error> {
        let state = self.state();
        let client = &self.client();
        let user = &mut User::default();
        if state.backups.enabled().is_none() {
            return self.enable().await;
        }
        if state.compose.get(STACK).is_none() {
            return self.up().await;
        }
        if state.lrps.desired(INDEXER).is_none() {
            return up(&up_options(), &files::archive(), client, user).await.map(drop);
        }
        let stack = BackupSubject::Stack(STACK.to_owned());
        let targets = &Targets { wait_max: PATIENCE, ..Targets::default() };
        match self.rng.random_range(0..24) {
            0..4 => self.up().await,
            4..9 => self.start_job(BackupJobKind::Backup, stack).await.map(drop),
            9 => self.start_job(BackupJobKind::Check, stack).await.map(drop),
            10..17 => self.restore_stack().await,
            17..20 => self.restore_volume().await,
            20 => control::stop(targets, STACK, client, user).await,
            21..23 => control::start(targets, true, STACK, client, user).await,
            _ => {
                let options = DownOptions { wait_max: PATIENCE, ..DownOptions::default() };
                down(&options, &files::stack(0), client, user).await.map(drop)
            }
        }
    }

    async fn enable(&mut self) -> Result<(), Error> {
        let mut setup = BackupSetup::default();
        setup.repository = Some(ADDRESS.to_owned());
        setup.password = Some(PASSWORD.to_owned());
        setup.every_seconds = Some(INTERVAL_MIN.as_secs());
        setup.allow_pauses = Some(true);
        Ok(self.client().enable_backups(&setup).await.map(drop)?)
    }

    async fn up(&mut self) -> Result<(), Error> {
        let file = files::stack(self.rng.random_range(0..1_000));
        up(&up_options(), &file, &self.client(), &mut User::default()).await.map(drop)
    }

    /// Restores the stack. Cancels some restores while they stop the services.
    async fn restore_stack(&mut self) -> Result<(), Error> {
        let backup = self.any_backup();
        let names_backup = backup.is_some() && self.rng.random::<bool>();
        let backup = if names_backup { backup } else { None };
        let number = self.begin_restore(BackupSubject::Stack(STACK.to_owned()), backup).await?;
        self.await_job(number, |job| job.stage() != Some(RestoreStage::Staging)).await;
        if self.rng.random_bool(0.25) {
            self.client().cancel_backup_job(number).await?;
        }
        self.await_job_end(number).await;
        Ok(())
    }

    /// Restores the large volume, and races with that: starts a task that uses the volume, or starts its service
    /// again just after the restore has stopped it.
    async fn restore_volume(&mut self) -> Result<(), Error> {
        let number = self.begin_restore(BackupSubject::Volume(LARGE_VOLUME.to_owned()), None).await?;
        let is_staging = |state: &State| !restore::transfers(state, number).is_empty();
        self.await_state(|state| {
            is_staging(state) || state.backups.job(number).is_some_and(|job| job.has_ended)
        })
        .await;
        if self.rng.random() {
            let mut task = manifests::task(&mut self.rng, LARGE_VOLUME);
            task["action"]["run"]["args"][0] = "8000".into();
            let task = serde_json::from_value(task).expect("it is a task");
            return Ok(self.client().create_extended_task(&task).await?);
        }

        // The service runs, so that the restore has to stop it. It is started again once the staging is over.
        self.scale_indexer(1).await?;
        self.await_job(number, |job| job.stage() != Some(RestoreStage::Staging)).await;
        sleep(self.rng.random_range(Duration::ZERO..POLL_INTERVAL)).await;
        self.scale_indexer(1).await?;
        sleep(THINK_MAX).await;
        self.scale_indexer(0).await
    }

    /// Waits for the running restores and releases, deploys the stack, backs it up and restores that backup. Fails if
    /// a step fails.
    async fn back_up_and_restore(&mut self) -> anyhow::Result<()> {
        if self.state().lrps.desired(INDEXER).is_some() {
            self.scale_indexer(0).await?;
        }
        self.await_state(|state| state.backups.open_jobs().all(|job| job.restore.is_none())).await;
        self.await_state(|state| state.compose.runs().next().is_none()).await;
        self.up().await?;
        self.reset_overruns().await?;

        let stack = BackupSubject::Stack(STACK.to_owned());
        let backup_job = self.start_job(BackupJobKind::Backup, stack.clone()).await?;
        self.demand_success(backup_job).await?;
        self.client().disable_backups().await?;
        let backup_id =
            self.state().backups.job(backup_job).and_then(|job| job.backup).map(|id| id.to_string());
        let restore_job = self.begin_restore(stack, backup_id).await?;
        self.demand_success(restore_job).await?;
        self.await_state(|state| state.backups.open_jobs().next().is_none()).await;
        Ok(())
    }

    async fn demand_success(&self, number: u64) -> anyhow::Result<()> {
        self.await_job_end(number).await;
        match self.state().backups.job(number).and_then(|job| job.failure.clone()) {
            Some(failure) => Err(anyhow!("job {number} has failed: {}", failure.message)),
            None => Ok(()),
        }
    }

    async fn start_job(&mut self, kind: BackupJobKind, subject: BackupSubject) -> Result<u64, Error> {
        let mut start = BackupJobStart::default();
        start.kind = kind;
        start.subject = subject;
        Ok(self.client().start_backup_job(&start).await?.number)
    }

    async fn begin_restore(&mut self, subject: BackupSubject, backup: Option<String>) -> Result<u64, Error> {
        let mut request = RestoreRequest::default();
        request.subject = subject;
        request.backup = backup;
        Ok(self.client().start_restore(&request).await?.number)
    }

    async fn scale_indexer(&mut self, count: i64) -> Result<(), Error> {
        let update = DesiredLrpUpdate { instances: Some(count), ..DesiredLrpUpdate::default() };
        Ok(self.client().update_lrp(INDEXER, &update).await?)
    }

    /// Waits until `is_reached` accepts the job, or the job has ended.
    async fn await_job(&self, number: u64, is_reached: impl Fn(&RepositoryJob) -> bool) {
        self.await_state(|state| {
            state.backups.job(number).is_none_or(|job| job.has_ended || is_reached(job))
        })
        .await;
    }

    async fn await_job_end(&self, number: u64) {
        self.await_job(number, |_| false).await;
    }

    async fn await_state(&self, is_reached: impl Fn(&State) -> bool) {
        while !is_reached(&self.state()) {
            sleep(POLL_INTERVAL).await;
        }
    }

    fn any_backup(&mut self) -> Option<String> {
        let state = self.state();
        let backups = Vec::from_iter(state.backups.catalog_of(&BackupSubject::Stack(STACK.to_owned())));
        backups.choose(&mut self.rng).map(|record| record.id.to_string())
    }

    fn client(&mut self) -> Client {
        transport::client(&self.world.machines.net, &mut self.rng)
    }

    fn state(&self) -> State {
        self.world.machines.oracle.committed_state()
    }
}

fn up_options() -> UpOptions {
    UpOptions { wait_max: JOB_TIME_MAX, ..UpOptions::default() }
}
