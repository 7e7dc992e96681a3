//! The cell actor: starts the instances and tasks that the state gives this cell, ends all others, and
//! reports their events.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

use actix::{Actor, ActorFutureExt, Addr, AsyncContext, Context, Handler, Message, WrapFuture};
use capstan_model::{
    command::Command,
    failpoint,
    lrp::{
        actual::{Actual, ActualKey, InstanceKey, NetInfo, Phase},
        bindings::Bindings,
        cell::Announcement,
        command::LrpCommand,
        guid::Guid,
    },
    mutant,
    secrets::SecretRefs,
    sometimes,
    state::State,
    task::Outcome,
    time::Timestamp,
    versions,
    volumes::VolumeName,
};
use capstan_raft_store::{handle::ProposeOptions, runtime};
use futures::FutureExt;
use tokio::sync::mpsc;
use tokio_util::sync::CancellationToken;
use tracing::Instrument;

use super::{Tools, state_changes::StateChanges};
use crate::{
    cell::{
        CellTools,
        counted::Counted,
        plan::{CellAction, Held, Unit, plan},
        report::{Reporter, Subject},
        volumes::{self, Removals},
    },
    instance::{
        driver::OpenError,
        run::{Clearance, InstanceRun},
        secrets::Secrets,
        stop::StopRules,
        task::TaskRun,
    },
};

/// The time between looks without a change of the state: an announcement may have to be repeated.
const LOOK_EVERY: Duration = Duration::from_secs(1);

#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) enum CellMessage {
    /// The state has changed. Losing this message does no harm.
    StateChanged,
    /// Nothing of this unit is left on the cell, and the report of its end is committed or refused.
    Over(Unit),
    /// Nothing is left of a kept unit that the cluster had replaced.
    KeptOver,
    /// An attempt to delete the directory of this volume has ended.
    RemovalOver(VolumeName),
}

/// Has the instances and tasks of one incarnation of the node. They end with it, unless the guardian keeps
/// them for the next one.
pub(crate) struct Cell {
    tools: Tools,
    changes: StateChanges,
    cell: CellTools,
    reporter: Reporter,
    held: BTreeMap<Unit, Holding>,
    /// The number of kept units that are ending. Their volumes and ports are unknown.
    kept_ending: usize,
    removals: Removals,
    is_announcing: bool,
}

/// An instance or task that runs here, or whose end is being reported.
struct Holding {
    /// Cancelling it ends the instance or task.
    stop: CancellationToken,
    bindings: Option<Arc<Bindings>>,
}

impl Cell {
    pub(super) fn new(tools: Tools, changes: StateChanges, cell: CellTools) -> Self {
        let (cluster, entropy) = (tools.cluster.clone(), Arc::clone(&tools.entropy));
        let reporter = Reporter { cluster, entropy, counted: Counted::new() };
        Self {
            tools,
            changes,
            cell,
            reporter,
            held: BTreeMap::new(),
            kept_ending: 0,
            removals: Removals::default(),
            is_announcing: false,
        }
    }

    fn look(&mut self, ctx: &mut Context<Self>) {
        // State may still list a task that the shutdown has stopped. It must not start again.
        if self.cell.shutdown.has_begun() {
            return;
        }
        let view = self.tools.cluster.view();
        let me = self.tools.cluster.incarnation();
        let held = self.held.iter().map(|(unit, holding)| (unit.clone(), holding.view())).collect();
        let kept: BTreeSet<u128> = self.cell.drivers.kept().into_iter().collect();
        let knows_all_units = kept.is_empty() && self.kept_ending == 0;
        for step in plan(view.state(), me, &held, &kept) {
            match step {
                CellAction::Announce => self.announce(view.state(), ctx),
                CellAction::Start(unit) if self.has_to_wait(&unit, view.state(), knows_all_units) => {
                    sometimes!("an instance waits for the end of one with its volume or its port");
                }
                CellAction::Start(unit) => self.start(unit, false, view.state(), ctx),
                CellAction::Continue(unit) => {
                    sometimes!("a restarted node continues an instance or a task");
                    self.start(unit, true, view.state(), ctx);
                }
                CellAction::Stop(unit) => {
                    sometimes!("a cell stops an instance or a task");
                    tracing::debug!(parent: &unit.span(), "stopping");
                    self.held[&unit].stop.cancel();
                }
                CellAction::Disown(unit) => self.disown(unit, view.state(), ctx),
                CellAction::EndKept(guid) => self.end_kept(guid, ctx),
            }
        }
        if knows_all_units {
            self.delete_volumes(view.state(), ctx);
        }
    }

    /// Whether another unit on this cell may still have a volume or a fixed port of this one.
    fn has_to_wait(&self, unit: &Unit, state: &State, knows_all_units: bool) -> bool {
        let Some(needs) = bindings(state, unit).filter(|needs| needs.is_exclusive()) else { return false };
        let mut bound =
            self.held.iter().filter_map(|(other, holding)| Some((other, holding.bindings.as_deref()?)));
        let waits = !knows_all_units || bound.any(|other| volumes::collides((unit, &needs), other));
        waits && !mutant!("started-before-old-ended")
    }

    fn delete_volumes(&mut self, state: &State, ctx: &Context<Self>) {
        let bound = || self.held.values().filter_map(|holding| holding.bindings.as_deref());
        let is_in_use = |name: &VolumeName| bound().any(|bindings| bindings.volumes.contains(name));
        for (name, revision) in self.removals.begin(state, self.tools.cluster.incarnation(), is_in_use) {
            let (drivers, reporter) = (Arc::clone(&self.cell.drivers), self.reporter.clone());
            let over = CellMessage::RemovalOver(name.clone());
            self.spawn(async move { volumes::delete(name, revision, &*drivers, &reporter).await }, over, ctx);
        }
    }

    fn announce(&mut self, state: &State, ctx: &mut Context<Self>) {
        if std::mem::replace(&mut self.is_announcing, true) {
            return;
        }
        let CellTools { zone, capacity, rootfs, isolation, .. } = &self.cell;
        let announcement = Box::new(Announcement {
            incarnation: self.tools.cluster.incarnation(),
            zone: zone.clone(),
            capacity: *capacity,
            rootfs: rootfs.clone(),
            isolation: isolation.clone(),
        });
        let command = Command::Lrp(if state.allows(versions::UPDATES) {
            let kept = if mutant!("kept-not-announced") { vec![] } else { self.cell.drivers.kept() };
            LrpCommand::AnnounceKept { announcement, kept }
        } else {
            LrpCommand::AnnounceCell(announcement)
        });
        let cluster = self.tools.cluster.clone();
        let announced = async move { cluster.propose(command, ProposeOptions::progress()).await };
        ctx.spawn(announced.into_actor(self).map(|announced, cell, _ctx| {
            match announced.map(|committed| committed.reply) {
                Ok(Ok(_)) => tracing::info!("the cluster knows this node as a cell"),
                Ok(Err(rejection)) => tracing::warn!(%rejection, "the cluster refuses this node as a cell"),
                Err(error) => tracing::debug!(%error, "cannot announce this node as a cell yet"),
            }
            cell.is_announcing = false;
        }));
    }

    /// `continues`: whether the guardian has kept the unit while the node restarted.
    fn start(&mut self, unit: Unit, continues: bool, state: &State, ctx: &mut Context<Self>) {
        failpoint!("instance: given, not started");
        let _span = unit.span().entered();
        tracing::debug!(continues, "starting");
        match unit {
            Unit::Instance { key, instance } => self.start_instance(key, instance, continues, state, ctx),
            Unit::Task { guid, created_at } => self.start_task(guid, created_at, continues, state, ctx),
        }
    }

    fn start_instance(
        &mut self,
        key: ActualKey,
        instance: InstanceKey,
        continues: bool,
        state: &State,
        ctx: &mut Context<Self>,
    ) {
        let unit = Unit::Instance { key: key.clone(), instance };
        let record = record(state, &key, instance).expect("the plan found it in this state");
        // Without this version of the LRP, its records are gone too, or have to be stopped.
        let Some(program) = state.lrps.program(&key.guid, record.version) else {
            return self.disown(unit, state, ctx);
        };
        if !continues {
            self.reporter.counted.starts.increment(1);
        }
        let (stop, reporter) = (self.hold(&unit, state), self.reporter.clone());
        let driven = match self.cell.drivers.instance(&key, instance, &program.definition) {
            Ok(driven) => driven,
            Err(reason) => {
                tracing::warn!(reason, "cannot create the instance");
                let reason = format!("failed to initialize container: {reason}");
                let report = async move { reporter.failed(key, instance, &reason).await };
                return self.run_to_its_end(unit, report, ctx);
            }
        };
        let (observations, seen) = mpsc::unbounded_channel();
        let clearance = self.clearance(&unit, program.definition.secret_refs(), continues);
        let run = InstanceRun {
            definition: program.definition,
            health: program.health,
            driver: Arc::clone(&driven.driver),
            continues,
            was_healthy: continues && is_known_as_healthy(record, &driven.net),
            checks: Arc::clone(&self.cell.checks),
            stop,
            stop_rules: stop_rules(state, &key),
            observations,
        };
        let run = self.cell.shutdown.waits_for(run.finish(clearance));
        let (driver, subject) = (driven.driver, Subject { key, instance, net: driven.net });
        self.run_to_its_end(
            unit,
            async move {
                futures::join!(run, reporter.follow(&subject, seen));
                // The driver must exist until the report: see `Drivers::leave`.
                drop(driver);
            },
            ctx,
        );
    }

    fn start_task(
        &mut self,
        guid: Guid,
        created_at: Timestamp,
        continues: bool,
        state: &State,
        ctx: &mut Context<Self>,
    ) {
        let task = state.tasks.get(guid.as_str()).expect("the plan found it in this state");
        let unit = Unit::Task { guid: guid.clone(), created_at };
        let (stop, reporter) = (self.hold(&unit, state), self.reporter.clone());
        if !continues {
            self.reporter.counted.tasks.increment(1);
        }
        let clearance = self.clearance(&unit, task.definition.secret_refs(), continues);
        let driver = self.cell.drivers.task(task);
        let definition = Arc::clone(&task.definition);
        let run = driver.clone().map(|driver| TaskRun { definition, driver, continues, stop });
        let ended = self.cell.shutdown.waits_for(async move {
            match run {
                Ok(run) => run.finish(clearance).await,
                Err(reason) => Some(failed_task(&reason)),
            }
        });
        let run = async move {
            if let Some(outcome) = ended.await {
                reporter.task_ended(&guid, created_at, outcome).await;
            }
            // The driver must exist until the report: see `Drivers::leave`.
            drop(driver);
        };
        self.run_to_its_end(unit, run, ctx);
    }

    /// Provides the volumes of a held unit, and decrypts its secrets.
    fn clearance(&self, unit: &Unit, refs: SecretRefs, continues: bool) -> Clearance {
        let Holding { stop, bindings } = &self.held[unit];
        // A kept unit has got its volumes before it was opened.
        let names = bindings.iter().filter(|_| !continues).flat_map(|bindings| bindings.volumes.clone());
        let (names, stop): (Vec<_>, _) = (names.collect(), stop.clone());
        let (tools, drivers, reporter) =
            (self.tools.clone(), Arc::clone(&self.cell.drivers), self.reporter.clone());
        async move {
            for name in &names {
                let provided = stop.run_until_cancelled(volumes::provide(name, &*drivers, &reporter)).await;
                provided.unwrap_or_else(|| Err("cancelled".to_owned())).map_err(OpenError::Failed)?;
            }
            Secrets::reveal(&refs, &tools, continues).await
        }
        .boxed()
    }

    /// Reports that an instance is not on this cell. Tasks need no such report: this incarnation has each of
    /// its tasks from the start.
    fn disown(&mut self, unit: Unit, state: &State, ctx: &mut Context<Self>) {
        let Unit::Instance { key, instance } = &unit else { return };
        sometimes!("a cell gets work that was stopped before its start");
        let (key, instance, reporter) = (key.clone(), *instance, self.reporter.clone());
        // A kept instance that has to stop gets SIGTERM first.
        let ended = self.cell.drivers.end_kept(instance.instance_guid, stop_rules(state, &key).within);
        let ended = self.cell.shutdown.waits_for(ended);
        self.hold(&unit, state).cancel();
        let disowned = async move {
            ended.await;
            reporter.disown(key, instance).await;
        };
        self.run_to_its_end(unit, disowned, ctx);
    }

    fn end_kept(&mut self, guid: u128, ctx: &Context<Self>) {
        sometimes!("a restarted node ends an instance that the cluster has replaced");
        // The cluster no longer has its record, which named the LRP and so the rules.
        let ended = self.cell.drivers.end_kept(guid, StopRules::default().within);
        self.kept_ending += 1;
        self.spawn(ended, CellMessage::KeptOver, ctx);
    }

    fn hold(&mut self, unit: &Unit, state: &State) -> CancellationToken {
        let stop = self.cell.shutdown.token();
        self.held.insert(unit.clone(), Holding { stop: stop.clone(), bindings: bindings(state, unit) });
        stop
    }

    fn run_to_its_end(
        &self,
        unit: Unit,
        run: impl Future<Output = ()> + Send + 'static,
        ctx: &Context<Self>,
    ) {
        self.spawn(run.instrument(unit.span()), CellMessage::Over(unit), ctx);
    }

    /// Uses the runtime of the node, not the thread of the actors, so that instances do not delay them.
    fn spawn(&self, work: impl Future<Output = ()> + Send + 'static, over: CellMessage, ctx: &Context<Self>) {
        let (actor, alarm): (Addr<Self>, _) = (ctx.address(), self.tools.alarm.clone());
        runtime::spawn(async move {
            let _alarm = alarm;
            work.await;
            // If the actor has stopped, its node has ended.
            let _ = actor.send(over).await;
        });
    }
}

fn bindings(state: &State, unit: &Unit) -> Option<Arc<Bindings>> {
    match unit {
        Unit::Instance { key, instance } => record(state, key, *instance)?.bindings.clone(),
        Unit::Task { guid, .. } => state.tasks.get(guid.as_str())?.definition.bindings(),
    }
}

/// The record of an instance; `None` if the instance is not current.
fn record<'a>(state: &'a State, key: &ActualKey, instance: InstanceKey) -> Option<&'a Actual> {
    let group = state.lrps.group(key)?;
    group.get(group.presence_of(instance)?).map(|record| &**record)
}

fn stop_rules(state: &State, key: &ActualKey) -> StopRules {
    let rollout = state.lrps.rollout(key.guid.as_str());
    rollout.map_or_else(StopRules::default, |rollout| StopRules::from(&rollout.rules))
}

/// Whether the cluster already lists the instance as running at this address.
fn is_known_as_healthy(record: &Actual, now: &NetInfo) -> bool {
    matches!(&record.phase, Phase::Running { net, .. } if **net == *now)
}

fn failed_task(reason: &str) -> Outcome {
    let failure_reason = format!("failed to initialize container: {reason}").into();
    Outcome { failed: true, failure_reason, result: "".into() }
}

impl Holding {
    fn view(&self) -> Held {
        if self.stop.is_cancelled() { Held::Stopping } else { Held::Active }
    }
}

impl Actor for Cell {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.changes.wake(ctx.address(), || CellMessage::StateChanged);
        self.look(ctx);
        ctx.run_interval(LOOK_EVERY, Self::look);
    }
}

impl Handler<CellMessage> for Cell {
    type Result = ();

    fn handle(&mut self, message: CellMessage, ctx: &mut Self::Context) {
        match message {
            CellMessage::StateChanged => {}
            CellMessage::Over(unit) => {
                self.held.remove(&unit);
            }
            CellMessage::KeptOver => self.kept_ending -= 1,
            CellMessage::RemovalOver(name) => self.removals.finish(&name),
        }
        self.look(ctx);
    }
}
