//! Deploys the user's services, updates them, and measures how long each has no healthy instance.
//!
//! An instance counts as healthy while its program serves, the other machines can reach it, and the cluster has not
//! asked it to stop. The cluster's own records would hide an outage that it has not noticed yet.

mod findings;

use std::{
    cell::Cell,
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_model::{
    machine::state::State,
    processes::lrp::{
        actual::{ActualRecord, Group, InstancePhase},
        rollout::RolloutStage,
    },
};
use http::Method;
use serde_json::json;
use tokio::time::sleep;

use super::{
    api::ApiCall,
    fault::FaultInjector,
    input::{Service, Stack},
    seed::{RunContext, RunOutcome},
};
use crate::instances::{Unit, UnitProcess};

/// Also the resolution of an outage.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// The first effects of a short fault may follow its end.
const WATCH_AFTER_FAULT: Duration = Duration::from_secs(10);
/// Without faults, an instance that finds no machine for this long will never start.
const NO_MACHINE_TIME_MAX: Duration = Duration::from_secs(10);

/// The services of a run, whose first manifests were applied.
pub(super) struct ServiceTrial<'a> {
    context: RunContext<'a>,
    stack: &'a Stack,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ServiceHealth {
    /// No instance is healthy.
    Down,
    /// An update runs, or an instance starts or stops.
    Changing,
    Settled,
}

impl<'a> ServiceTrial<'a> {
    /// Applies the first manifests. The error is the message with which the cluster has rejected one.
    pub(super) async fn start(context: RunContext<'a>, stack: &'a Stack) -> Result<Self, String> {
        let trial = Self { context, stack };
        trial.apply(&stack.services).await?;
        Ok(trial)
    }

    /// Watches the services through their update and the fault. Fails if the cluster rejects a manifest of the update.
    pub(super) async fn observe(self) -> Result<RunOutcome, String> {
        tokio::select! {
            biased;
            never = self.promote_canaries() => never,
            outcome = self.deploy_and_disturb() => outcome,
        }
    }

    /// Waits until the first deployment is healthy. Then applies the update, injects the fault, and measures the
    /// outages until the services have settled.
    async fn deploy_and_disturb(&self) -> Result<RunOutcome, String> {
        // The first deployment has no fault to wait for.
        let is_fault_over = Cell::new(true);
        let deployment =
            self.watch(&self.stack.services, &FaultInjector::starting_now(), &is_fault_over).await;
        if deployment.error.is_some() {
            return Ok(RunOutcome { outages: BTreeMap::new(), ..deployment });
        }
        self.context.world.machines.oracle.tell("all services are healthy, and the trial begins".to_owned());
        self.apply(&self.stack.updates).await?;

        let injector = FaultInjector::starting_now();
        let is_faultless = self.context.run.baseline().is_none();
        let is_fault_over = Cell::new(is_faultless);
        let disturbing = async {
            self.context.disturb(&injector).await;
            sleep(WATCH_AFTER_FAULT).await;
            is_fault_over.set(true);
            std::future::pending().await
        };
        let mut outcome = tokio::select! {
            biased;
            never = disturbing => never,
            outcome = self.watch(self.stack.newest(), &injector, &is_fault_over) => outcome,
        };
        // A service that the update adds has no outage before its first start.
        outcome.outages.retain(|name, _| self.stack.services.iter().any(|service| service.name == *name));
        let state = self.context.world.machines.oracle.committed_state();
        outcome.findings.extend(findings::of_outages(
            &state,
            self.stack,
            &outcome,
            self.context.run.baseline(),
        ));
        Ok(outcome)
    }

    async fn apply(&self, services: &[Service]) -> Result<(), String> {
        for service in services {
            let put = ApiCall::new(Method::PUT, format!("/cluster/v1/lrps/{}", service.guid()));
            put.with_body(&json!(service.manifest)).send(self.context.world, 1).await?;
        }
        Ok(())
    }

    /// Polls the services, and adds up their outages, until the fault is over and all have settled. Gives up at the
    /// time limit of the run, or if an instance finds no machine although there is no fault.
    async fn watch(
        &self,
        services: &[Service],
        injector: &FaultInjector,
        is_fault_over: &Cell<bool>,
    ) -> RunOutcome {
        let is_faultless = self.context.run.baseline().is_none();
        let mut outages: BTreeMap<String, Duration> = BTreeMap::new();
        let mut crashed = BTreeSet::new();
        let mut all_placed_at = Duration::ZERO;
        loop {
            sleep(POLL_INTERVAL).await;
            let state = self.context.world.machines.oracle.committed_state();
            let mut first_unsettled = None;
            for service in services {
                let health = self.health(&state, service, injector);
                let outage = outages.entry(service.name.clone()).or_default();
                if health == ServiceHealth::Down {
                    *outage += POLL_INTERVAL;
                }
                if health != ServiceHealth::Settled {
                    first_unsettled.get_or_insert(service);
                }
                if self.may_crash(service) && records(&state, service).any(|record| record.crash_count > 0) {
                    crashed.insert(service.name.as_str());
                }
            }

            if state.lrps.unplaced().next().is_none() {
                all_placed_at = injector.elapsed();
            }
            let is_hopeless = is_faultless && injector.elapsed() > all_placed_at + NO_MACHINE_TIME_MAX;
            let gives_up = is_hopeless || injector.elapsed() > self.context.run.time_max();
            let has_settled = first_unsettled.is_none() && is_fault_over.get();
            if has_settled || gives_up {
                let outcome = findings::outcome(&state, services, first_unsettled, &crashed);
                return RunOutcome {
                    fault: injector.injected(),
                    duration: injector.elapsed(),
                    outages,
                    ..outcome
                };
            }
        }
    }

    fn health(&self, state: &State, service: &Service, injector: &FaultInjector) -> ServiceHealth {
        let mut processes = self.context.world.machines.instances.running();
        processes.retain(|process| process.unit.guid().as_str() == service.guid());
        let healthy = processes.iter().filter(|process| self.is_healthy(state, process, injector)).count();
        let is_wanted = state.lrps.desired(service.guid()).is_some_and(|desired| desired.instances() > 0);
        // Without a health check, an update may be complete before its new instances serve.
        let has_unhealthy = healthy < processes.len();
        // Between a crash and its record, or between a placement and its start, an instance has no process.
        let lacks_process = healthy < records(state, service).filter(|record| has_machine(record)).count();
        let backs_off = records(state, service).any(|record| record.phase == InstancePhase::Crashed);
        if is_wanted && healthy == 0 {
            ServiceHealth::Down
        } else if has_unhealthy || lacks_process || backs_off || is_updating(state, service) {
            ServiceHealth::Changing
        } else {
            ServiceHealth::Settled
        }
    }

    fn may_crash(&self, service: &Service) -> bool {
        let stand_in = self.context.run.stand_ins.programs.services.get(service.guid());
        stand_in.is_some_and(|stand_in| stand_in.failure_rate > 0.0)
    }

    /// Whether the process is an instance that serves, that the cluster has not asked to stop, and whose machine is
    /// reachable.
    fn is_healthy(&self, state: &State, process: &UnitProcess, injector: &FaultInjector) -> bool {
        let Unit::Instance { key, instance } = &process.unit else { return false };
        let Some(stand_in) = self.context.run.stand_ins.programs.services.get(key.guid.as_str()) else {
            return false;
        };
        let age = Duration::from_micros(self.context.trace.now_us() - process.started_us);
        let serves = process.listens && age >= stand_in.starts_in;

        let is_record_of_process = |record: &ActualRecord| {
            record.instance().is_some_and(|recorded| recorded.instance_guid == instance.instance_guid)
        };
        let mut records = state.lrps.group(key).into_iter().flat_map(Group::records);
        let has_to_stop =
            records.any(|(_, record)| is_record_of_process(record) && record.stopping().is_some());
        serves && !has_to_stop && !injector.is_unreachable(process.node)
    }

    /// Promotes each update whose canaries would otherwise wait for a person.
    async fn promote_canaries<T>(&self) -> T {
        let world = self.context.world;
        loop {
            let state = world.machines.oracle.committed_state();
            for (guid, rollout) in state.lrps.rollouts() {
                if rollout.waits_since.is_some() && rollout.rules.promote_after_ms.is_none() {
                    ApiCall::new(Method::POST, format!("/cluster/v1/lrps/{guid}/promote"))
                        .send_to_leader(world)
                        .await;
                }
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

/// The records of its instances, without their old copies.
fn records<'a>(state: &'a State, service: &Service) -> impl Iterator<Item = &'a ActualRecord> {
    let desired = state.lrps.desired(service.guid());
    let groups = desired.into_iter().flat_map(|desired| state.lrps.groups_of(&desired.guid));
    groups.filter_map(|(_, group)| group.instance.as_deref())
}

/// Whether it is placed, or is about to be.
fn has_machine(record: &ActualRecord) -> bool {
    !matches!(&record.phase, InstancePhase::Unclaimed { placement_error } if !placement_error.is_empty())
}

fn is_updating(state: &State, service: &Service) -> bool {
    let stage = state.lrps.rollout(service.guid()).map(|rollout| rollout.stage);
    matches!(stage, Some(RolloutStage::Canaries | RolloutStage::Rolling))
}
