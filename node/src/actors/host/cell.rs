//! The cell actor: starts the instances and tasks of this cell's assignment, ends all others, and
//! reports their events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use actix::{Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, WrapFuture};
use capstan_api::ports::{RunningUnit, UnitName};
use capstan_model::{
    backups::method,
    failpoint, mutant,
    placement::assignment::{AssignedInstance, Assignment, DesiredState, HostReport},
    processes::{
        lrp::{
            actual::{ActualKey, InstanceKey},
            bindings::Bindings,
            cell::CellNetwork,
            guid::Guid,
            rollout::Rules,
        },
        task::TaskResult,
        volumes::{VolumeName, instance as own_volume},
    },
    secrets::SecretRefs,
    sometimes,
    time::Timestamp,
};
use capstan_raft_store::runtime;
use futures::FutureExt;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::HostTools;
use crate::{
    actors::Alarm,
    net::link::Link,
    work::{
        cell::{
            CellTools,
            healing::Healer,
            plan::{CellAction, Unit, UnitStage, plan},
            preparation::{Preparation, Preparations},
            report::{Reporter, Subject},
            transfers,
            volumes::{self, VolumeWork},
        },
        instance::{
            driver::OpenError,
            pauses::WriterGuard,
            run::{InstanceRun, StartPermission},
            secrets::Secrets,
            stop::StopRules,
            task::TaskRun,
        },
    },
};

/// The wait before another poll while the cell is not announced, or has kept units. Otherwise it needs no timer.
const REPOLL_AFTER: Duration = Duration::from_secs(1);
/// The addresses of a machine change without an event.
const NETWORK_POLL_INTERVAL: Duration = Duration::from_secs(10);

/// A message to the cell actor, which runs this node's instances and tasks.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) enum CellMessage {
    /// The assignment may have changed.
    AssignmentChanged,
    /// Nothing of this unit is left on the cell, and the report of its end is committed or refused.
    Over(Unit),
    /// Nothing is left of a kept unit that the cluster had replaced.
    KeptOver,
    /// An attempt to delete or transfer the directory of this volume has ended.
    VolumeWorkOver(VolumeName),
    PreparationOver(Preparation),
}

/// The actor that runs the instances and tasks of one incarnation (one start) of the node. They end with it, unless the
/// guardian keeps them for the next one.
pub(crate) struct Cell {
    link: Arc<dyn Link>,
    alarm: Alarm,
    cell: CellTools,
    reporter: Reporter,
    held: BTreeMap<Unit, HeldUnit>,
    /// The number of kept units that are ending. Their volumes and ports are unknown.
    kept_stopping: usize,
    volume_work: VolumeWork,
    preparations: Preparations,
    /// Whether a transfer may have left data, also in an earlier incarnation.
    needs_sweep: bool,
    /// The assignment of the last poll.
    assignment: Arc<Assignment>,
    /// What this incarnation has told the cluster, or is telling it.
    reported_network: Option<Arc<CellNetwork>>,
    is_reporting_network: bool,
    has_announced: bool,
    is_announcing: bool,
    has_timer: bool,
}

/// An instance or task that runs here, or whose end is being reported.
struct HeldUnit {
    /// Cancelling it ends the instance or task.
    stop: CancellationToken,
    bindings: Option<Arc<Bindings>>,
    /// `None` if it writes to no volume.
    _writer: Option<WriterGuard>,
}

impl Cell {
    pub(crate) fn new(tools: &HostTools, cell: CellTools) -> Self {
        Self {
            link: Arc::clone(&tools.link),
            alarm: tools.alarm.clone(),
            cell,
            reporter: Reporter::new(Arc::clone(&tools.link)),
            held: BTreeMap::new(),
            kept_stopping: 0,
            volume_work: VolumeWork::default(),
            preparations: Preparations::default(),
            needs_sweep: true,
            assignment: Arc::default(),
            reported_network: None,
            is_reporting_network: false,
            has_announced: false,
            is_announcing: false,
            has_timer: false,
        }
    }

    /// Reads the newest assignment, and starts or stops instances and tasks to match it. Also starts the preparations
    /// and the volume work that are due. A *kept* unit is one that the guardian kept running while the node restarted.
    fn reconcile(&mut self, ctx: &mut Context<Self>) {
        // The assignment may still list a task that the shutdown has stopped. It must not start again.
        if self.cell.shutdown.has_begun() {
            return;
        }
        self.assignment = self.link.assignment();
        self.reporter.lingering.send_replace(self.lingering_indexes());
        let held = self.held.iter().map(|(unit, held_unit)| (unit.clone(), held_unit.view())).collect();
        let kept: BTreeSet<u128> = self.cell.drivers.kept().into_iter().collect();
        let has_adopted_all = kept.is_empty() && self.kept_stopping == 0;
        for step in plan(&self.assignment, self.link.incarnation(), &held, &kept) {
            match step {
                CellAction::Announce => self.announce(ctx),
                CellAction::Start(unit) if self.may_conflict(&unit, has_adopted_all) => {
                    sometimes!("an instance waits for the end of one with its volume or its port");
                }
                CellAction::Start(unit) => {
                    let continues = false;
                    self.start(unit, continues, ctx);
                }
                CellAction::Continue(unit) => {
                    sometimes!("a restarted node continues an instance or a task");
                    let continues = true;
                    self.start(unit, continues, ctx);
                }
                CellAction::Stop(unit) => {
                    sometimes!("a cell stops an instance or a task");
                    tracing::debug!(parent: &unit.span(), "stopping");
                    self.held[&unit].stop.cancel();
                }
                CellAction::Disown(unit) => self.disown(unit, ctx),
                CellAction::EndKept(guid) => self.end_kept(guid, ctx),
            }
        }

        for preparation in self.preparations.begin(&self.assignment) {
            let run = preparation.clone().run(Arc::clone(&self.cell.drivers), self.reporter.clone());
            self.spawn(run, CellMessage::PreparationOver(preparation), ctx);
        }
        if self.reported_network.is_none() {
            self.report_network(ctx);
        }
        if has_adopted_all {
            self.start_volume_work(ctx);
        }

        let must_poll_again = self.is_announcing || !has_adopted_all;
        if must_poll_again && !self.has_timer {
            self.has_timer = true;
            ctx.run_later(REPOLL_AFTER, |cell, ctx| {
                cell.has_timer = false;
                cell.reconcile(ctx);
            });
        }
    }

    /// The indexes with a copy that has lost its record, but still uses a volume. See [`Reporter::lingering`].
    fn lingering_indexes(&self) -> BTreeSet<ActualKey> {
        let with_volumes = self.held.iter().filter(|(_, held_unit)| {
            held_unit.bindings.as_ref().is_some_and(|bindings| !bindings.volumes.is_empty())
        });
        let keys = with_volumes.filter_map(|(unit, _)| match unit {
            Unit::Instance { key, instance }
                if !self.assignment.instances.contains_key(&instance.instance_guid) =>
            {
                Some(key.clone())
            }
            _ => None,
        });
        keys.collect()
    }

    /// Whether the assigned instances, tasks, volumes or status have changed since the last poll. Ignores tries and
    /// networks.
    fn has_assignment_changed(&self) -> bool {
        let known = &self.assignment;
        let current = self.link.assignment();
        let is_same = current.instances.ptr_eq(&known.instances)
            && current.tasks.ptr_eq(&known.tasks)
            && current.volumes.ptr_eq(&known.volumes)
            && current.status == known.status;
        !is_same
    }

    /// Whether another unit on this cell may still have a volume or a fixed port of this one.
    fn may_conflict(&self, unit: &Unit, has_adopted_all: bool) -> bool {
        mutant!("started-before-old-ended", return false);
        let Some(needs) = self.bindings(unit).filter(|needs| needs.is_exclusive()) else { return false };
        // Until all kept units are adopted or have ended, their volumes and ports are unknown.
        if !has_adopted_all {
            return true;
        }
        let mut held_bindings =
            self.held.iter().filter_map(|(other, held_unit)| Some((other, held_unit.bindings.as_deref()?)));
        held_bindings.any(|other| volumes::must_wait_for_end_of((unit, &needs), other))
    }

    /// Starts the due deletions and transfers of volumes, and a sweep of the data that transfers have left.
    fn start_volume_work(&mut self, ctx: &Context<Self>) {
        let held_bindings = || self.held.values().filter_map(|held_unit| held_unit.bindings.as_deref());
        let is_in_use = |name: &VolumeName| held_bindings().any(|bindings| bindings.volumes.contains(name));
        let due_volumes = self.volume_work.begin(&self.assignment, self.link.incarnation().node, is_in_use);
        for (name, volume) in due_volumes {
            let drivers = Arc::clone(&self.cell.drivers);
            let reporter = self.reporter.clone();
            let done_message = CellMessage::VolumeWorkOver(name.clone());
            if volume.is_removing {
                let delete =
                    async move { volumes::delete(name, volume.revision, &*drivers, &reporter).await };
                self.spawn(delete, done_message, ctx);
            } else if let Some(local) = self.cell.transfers.clone() {
                let advance =
                    async move { transfers::advance(name, volume, &*local, &*drivers, &reporter).await };
                self.spawn(advance, done_message, ctx);
            }
        }
        if !self.assignment.status.is_cell || !self.needs_sweep {
            return;
        }
        self.needs_sweep = false;
        if let Some(local) = self.cell.transfers.clone() {
            let link = Arc::clone(&self.link);
            runtime::spawn(async move { transfers::sweep(&*local, &*link).await });
        }
    }

    /// Registers this node as a cell, with its capacity and the units that the guardian has kept. Does nothing while an
    /// announcement is in flight.
    fn announce(&mut self, ctx: &mut Context<Self>) {
        if self.is_announcing {
            return;
        }
        self.is_announcing = true;
        let CellTools { zone, capacity, rootfs, isolation, drivers, .. } = self.cell.clone();
        let mut kept = drivers.kept();
        mutant!("kept-not-announced", kept.clear());
        let network = self.assignment.status.has_private_network.then(|| Arc::new(drivers.network()));
        // If an earlier announcement was committed, the cluster ignores this one and its network. So after a repeat,
        // `None` makes `reconcile` report the network separately.
        self.reported_network = if self.has_announced { None } else { network.clone() };
        self.has_announced = true;
        let announced =
            self.link.report(HostReport::Announce { zone, capacity, rootfs, isolation, kept, network });
        ctx.spawn(announced.into_actor(self).map(|announced, cell, _ctx| {
            match announced.map(|reported| reported.refusal()) {
                Ok(None) => tracing::info!("the cluster knows this node as a cell"),
                Ok(Some(rejection)) => tracing::warn!(%rejection, "the cluster refuses this node as a cell"),
                Err(error) => tracing::debug!(%error, "cannot announce this node as a cell yet"),
            }
            cell.is_announcing = false;
        }));
    }

    /// Reports a network that differs from the announced one. One report at a time keeps their order.
    fn report_network(&mut self, ctx: &mut Context<Self>) {
        let status = self.assignment.status;
        if !status.is_cell || !status.has_private_network || self.is_reporting_network {
            return;
        }
        let network = Arc::new(self.cell.drivers.network());
        let previous = self.reported_network.replace(Arc::clone(&network));
        if previous.as_ref() == Some(&network) {
            return;
        }
        self.is_reporting_network = true;
        let reporter = self.reporter.clone();
        let report = async move { reporter.commit(HostReport::Network(network), || true).await };
        ctx.spawn(report.into_actor(self).map(|(), cell, _ctx| cell.is_reporting_network = false));
    }

    /// Starts an instance or a task. `continues` says whether the guardian has kept it running while the node
    /// restarted.
    fn start(&mut self, unit: Unit, continues: bool, ctx: &mut Context<Self>) {
        failpoint!("instance: given, not started");
        let _span = unit.span().entered();
        tracing::debug!(continues, "starting");
        match unit {
            Unit::Instance { key, instance } => self.start_instance(key, instance, continues, ctx),
            Unit::Task { guid, created_at } => self.start_task(guid, created_at, continues, ctx),
        }
    }

    /// Creates the driver of an instance, and spawns the task that supervises it and reports its events. Reports a
    /// failure if the driver cannot be created. `continues` means that the guardian has kept the instance running.
    fn start_instance(
        &mut self,
        key: ActualKey,
        instance: InstanceKey,
        continues: bool,
        ctx: &mut Context<Self>,
    ) {
        let unit = Unit::Instance { key: key.clone(), instance };
        let assigned = self.assigned_instance(instance);
        // Without this version of the LRP, its records are gone too, or have to be stopped.
        let Some(program) = self.assignment.programs.get(&assigned.program_key()).cloned() else {
            return self.disown(unit, ctx);
        };
        if !continues {
            self.reporter.counted.starts.increment(1);
        }
        let stop = self.hold(&unit);
        let reporter = self.reporter.clone();

        let definition = match self.own_volume(&assigned) {
            Some(volume) => Ok(own_volume::mounted(&program.definition, volume)),
            None if program.definition.sandbox.kept_paths().is_empty() => Ok(Arc::clone(&program.definition)),
            None => {
                Err("the cluster has too many volumes: remove unused ones with capstan volume rm".to_owned())
            }
        };
        let tracked =
            self.cell.shutdown.track(RunningUnit { guid: instance.instance_guid, name: unit.name() });
        let kept_crash = self.cell.drivers.kept_crash(instance.instance_guid);
        let has_tls = self.assignment.status.has_private_network;
        let created = definition.and_then(|definition| {
            self.cell
                .drivers
                .instance(&key, instance, &definition, has_tls)
                .map_err(|error| error.to_string())
        });
        let driven = match created {
            Ok(driven) => driven,
            Err(reason) => {
                tracing::warn!(reason, "cannot create the instance");
                let reason = format!("failed to initialize container: {reason}");
                let report = async move { reporter.failed(key, instance, &reason).await };
                return self.spawn_unit(unit, report, ctx);
            }
        };
        if assigned.tags_output {
            driven.driver.tag_output(assigned.version);
        }

        let (observations, observed) = mpsc::unbounded_channel();
        let subject = Subject { key, instance, net: driven.net };
        let restarts = assigned.bindings.as_ref().and_then(|bindings| bindings.restarts).unwrap_or_default();
        if restarts.has_run {
            return self.spawn_unit(unit, async move { reporter.idle(&subject).await }, ctx);
        }
        let permission =
            self.start_permission(&unit, Some(subject.clone()), program.definition.secret_refs(), continues);
        let run = InstanceRun {
            definition: program.definition,
            health: program.health,
            // Only a versioned LRP has stop rules, so `stop_ms` shows whether the version counts.
            version: assigned.stop_ms.and(Some(assigned.version)),
            driver: driven.driver,
            continues,
            was_healthy: continues && assigned.net.as_ref() == Some(&subject.net),
            checks: Arc::clone(&self.cell.checks),
            pauses: self.cell.pauses.clone(),
            stop,
            stop_rules: StopRules::from(&*assigned),
            observations,
        };
        let drivers = Arc::clone(&self.cell.drivers);
        let healer =
            Healer { drivers, reporter: reporter.clone(), subject: subject.clone(), restarts, kept_crash };
        let run = tracked.until(healer.supervise(run, permission));
        self.spawn_unit(
            unit,
            async move {
                let (driver, ()) = futures::join!(run, reporter.follow(&subject, observed));
                // The driver must exist until the report: see `Drivers::leave`.
                drop(driver);
            },
            ctx,
        );
    }

    /// Creates the driver of a task, and spawns a future that runs the task and reports its result. A task whose driver
    /// cannot be created fails. `continues` means that the guardian has kept the task running.
    fn start_task(&mut self, guid: Guid, created_at: Timestamp, continues: bool, ctx: &mut Context<Self>) {
        let task = Arc::clone(&self.assignment.tasks[&guid]);
        let unit = Unit::Task { guid: guid.clone(), created_at };
        let stop = self.hold(&unit);
        let reporter = self.reporter.clone();
        if !continues {
            self.reporter.counted.tasks.increment(1);
        }
        let permission = self.start_permission(&unit, None, task.definition.secret_refs(), continues);
        let tracked = self.cell.shutdown.track(RunningUnit { guid: task.instance_guid(), name: unit.name() });
        let driver = self.cell.drivers.task(&task).map_err(|error| error.to_string());
        let definition = Arc::clone(&task.definition);
        let run = driver.clone().map(|driver| TaskRun { definition, driver, continues, stop });
        let ended = tracked.until(async move {
            match run {
                Ok(run) => run.finish(permission).await,
                Err(reason) => Some(failed_task(&reason)),
            }
        });
        let run_and_report = async move {
            if let Some(outcome) = ended.await {
                reporter.task_ended(&guid, created_at, outcome).await;
            }
            // The driver must exist until the report: see `Drivers::leave`.
            drop(driver);
        };
        self.spawn_unit(unit, run_and_report, ctx);
    }

    /// Provides the address and the volumes of a held unit, and decrypts its secrets.
    fn start_permission(
        &self,
        unit: &Unit,
        instance: Option<Subject>,
        secret_refs: SecretRefs,
        continues: bool,
    ) -> StartPermission {
        let HeldUnit { stop, bindings, .. } = &self.held[unit];
        let pauses = self.cell.pauses.clone();
        // A unit that survived a restart of the node already has its volumes.
        let volumes_to_provide = match bindings {
            Some(bindings) if !continues => bindings.volumes.clone(),
            _ => Vec::new(),
        };
        let stop = stop.clone();
        let drivers = Arc::clone(&self.cell.drivers);
        let reporter = self.reporter.clone();
        async move {
            let cancelled = || OpenError::Failed("cancelled".to_owned());
            if let Some(instance) = instance
                && !continues
                && instance.net.tunnel_port.is_some()
            {
                let attach = reporter.attach(&instance, drivers.address_pool());
                let attached = stop.run_until_cancelled(attach).await.ok_or_else(cancelled)?;
                attached?;
            }
            stop.run_until_cancelled(pauses.await_thaw(&volumes_to_provide)).await.ok_or_else(cancelled)?;
            for name in &volumes_to_provide {
                let provide = volumes::ensure_directory(name, &*drivers, &reporter);
                let provided = stop.run_until_cancelled(provide).await.ok_or_else(cancelled)?;
                provided?;
            }
            Secrets::reveal(&secret_refs, &*reporter.link, continues).await
        }
        .boxed()
    }

    /// Reports that an assigned instance does not run on this cell, after stopping any process of it that survived a
    /// restart. Does nothing for a task, because an incarnation holds each of its tasks from the start.
    fn disown(&mut self, unit: Unit, ctx: &mut Context<Self>) {
        let Unit::Instance { key, instance } = &unit else { return };
        sometimes!("a cell gets work that was stopped before its start");
        let key = key.clone();
        let instance = *instance;
        let reporter = self.reporter.clone();
        // A kept instance that has to stop gets SIGTERM first.
        let StopRules { after, within } = StopRules::from(&*self.assigned_instance(instance));
        let tracked =
            self.cell.shutdown.track(RunningUnit { guid: instance.instance_guid, name: unit.name() });
        let ended = tracked.until(self.cell.drivers.end_kept(instance.instance_guid, after, within));
        self.hold(&unit).cancel();
        let disowned = async move {
            ended.await;
            reporter.disown(key, instance).await;
        };
        self.spawn_unit(unit, disowned, ctx);
    }

    /// Stops a unit that the guardian kept running across a restart, and that the cluster has replaced since.
    fn end_kept(&mut self, guid: u128, ctx: &Context<Self>) {
        sometimes!("a restarted node ends an instance that the cluster has replaced");
        // The cluster no longer has the record with its stop rules. The defaults apply to an instance that an
        // earlier release has started, because that stored no rules with it.
        let after = Duration::from_millis(Rules::default().stop_after_ms);
        let tracked = self.cell.shutdown.track(RunningUnit { guid, name: UnitName::Kept });
        let ended = tracked.until(self.cell.drivers.end_kept(guid, after, StopRules::default().within));
        self.kept_stopping += 1;
        self.spawn(ended, CellMessage::KeptOver, ctx);
    }

    /// Adds a unit to the held ones. Returns the token that stops it.
    fn hold(&mut self, unit: &Unit) -> CancellationToken {
        let stop = self.cell.shutdown.token();
        let bindings = self.bindings(unit);
        let writer = self.register_writer(unit, bindings.as_deref());
        self.held.insert(unit.clone(), HeldUnit { stop: stop.clone(), bindings, _writer: writer });
        stop
    }

    /// Registers the volumes that a unit can write to, so that a backup can pause it. `None` if there are none.
    fn register_writer(&self, unit: &Unit, bindings: Option<&Bindings>) -> Option<WriterGuard> {
        let mounted = &bindings?.volumes;
        let (guid, sandbox) = match unit {
            Unit::Instance { instance, .. } => {
                let program = self.assignment.programs.get(&self.assigned_instance(*instance).program_key());
                (instance.instance_guid, program.map(|program| &program.definition.sandbox))
            }
            Unit::Task { guid, .. } => {
                let task = &self.assignment.tasks[guid];
                (task.instance_guid(), Some(&task.definition.sandbox))
            }
        };
        // An instance that has to stop comes without its program.
        let written = sandbox
            .map_or_else(|| mounted.clone(), |sandbox| method::writable_volumes(sandbox).cloned().collect());
        self.cell.pauses.register(guid, written)
    }

    /// An instance that the plan has found in the assignment.
    fn assigned_instance(&self, instance: InstanceKey) -> Arc<AssignedInstance> {
        Arc::clone(&self.assignment.instances[&instance.instance_guid])
    }

    /// Returns the volume on this node that belongs to the index of an instance. If the instance should be running,
    /// returns the volume only if it is attached.
    fn own_volume(&self, assigned: &AssignedInstance) -> Option<&VolumeName> {
        if !assigned.bindings.as_ref()?.has_own_volume {
            return None;
        }
        let local =
            self.assignment.volumes.iter().filter(|(_, volume)| volume.node == self.link.incarnation().node);
        let (name, volume) = own_volume::in_use(local, &assigned.key)?;
        let is_usable = volume.is_attached || assigned.desired != DesiredState::Run;
        is_usable.then_some(name)
    }

    /// The volumes and ports that a unit needs. Those of an instance include the volume of its index.
    fn bindings(&self, unit: &Unit) -> Option<Arc<Bindings>> {
        match unit {
            Unit::Instance { instance, .. } => {
                let assigned = self.assigned_instance(*instance);
                let mut bindings = assigned.bindings.clone()?;
                if let Some(volume) = self.own_volume(&assigned) {
                    Arc::make_mut(&mut bindings).volumes.push(volume.clone());
                }
                Some(bindings)
            }
            Unit::Task { guid, .. } => self.assignment.tasks[guid].definition.bindings(),
        }
    }

    fn spawn_unit(&self, unit: Unit, run: impl Future<Output = ()> + Send + 'static, ctx: &Context<Self>) {
        self.spawn(run.instrument(unit.span()), CellMessage::Over(unit), ctx);
    }

    /// Runs `work`, and then sends `over` to this actor. It uses the runtime of the node, not the thread of the actors,
    /// so that instances do not delay them.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static, over: CellMessage, ctx: &Context<Self>) {
        let actor: Addr<Self> = ctx.address();
        let alarm = self.alarm.clone();
        runtime::spawn(async move {
            let _alarm = alarm;
            work.await;
            // If the actor has stopped, its node has ended.
            let _ = actor.send(over).await;
        });
    }
}

fn failed_task(reason: &str) -> TaskResult {
    let failure_reason = format!("failed to initialize container: {reason}").into();
    TaskResult { failed: true, failure_reason, result: "".into() }
}

impl HeldUnit {
    fn view(&self) -> UnitStage {
        if self.stop.is_cancelled() { UnitStage::Stopping } else { UnitStage::Active }
    }
}

impl Actor for Cell {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Context<Self>) {
        ctx.run_interval(NETWORK_POLL_INTERVAL, Self::report_network);
    }
}

impl Handler<CellMessage> for Cell {
    type Result = ();

    fn handle(&mut self, message: CellMessage, ctx: &mut Self::Context) {
        match message {
            CellMessage::AssignmentChanged if !self.has_assignment_changed() => return,
            CellMessage::AssignmentChanged => {}
            CellMessage::Over(unit) => {
                self.held.remove(&unit);
            }
            CellMessage::PreparationOver(preparation) => self.preparations.finish(&preparation),
            CellMessage::KeptOver => self.kept_stopping -= 1,
            CellMessage::VolumeWorkOver(name) => {
                self.volume_work.finish(&name);
                self.needs_sweep = true;
            }
        }
        self.reconcile(ctx);
    }
}
