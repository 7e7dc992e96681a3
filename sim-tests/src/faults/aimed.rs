//! Faults that aim at whatever rare thing a run has reached. Many bugs need a second rare event soon after a first one,
//! and independent faults hardly ever meet.
//!
//! These faults name no place in the code. So they also aim at each new `sometimes!`.

use std::{collections::BTreeSet, time::Duration};

use capstan_model::{
    ingress::PROXY,
    machine::state::State,
    processes::lrp::actual::{ActualKey, Group, InstancePhase},
    requests::{
        job::JobPhase,
        request::{LiveRequest, RequestState},
    },
};
use http::Method;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use strum::{EnumMessage, IntoStaticStr};
use tokio::time::sleep;

use super::{Draw, Fault, Kind, NetworkFault, OperatorFault, ProcessFault, Strike, Target};
use crate::{
    lrps::cleaner,
    probes::{self, Visit},
    restart_load::Mishap,
};

/// A fault strikes at most this often at one place.
const STRIKES_MAX: u32 = 3;
/// An operator makes at most this many calls.
const CALLS_MAX: usize = 6;
/// The longest time from a rare state to the call of the operator.
const REACTION_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, EnumMessage, IntoStaticStr)]
#[strum(prefix = "fault: ", serialize_all = "kebab-case")]
pub enum AimedFault {
    /// Waits until a node does something for the first time in the run. Then another fault strikes, and again when a
    /// node does the same.
    AtRarePlace {
        /// The number of such first times that it lets pass.
        skips: u32,
        delay_ms: u64,
        then: Box<Fault>,
    },
    /// An operator kills instances that are stranded, evacuating or crashed. The number decides which ones, and when.
    KillsInRareStates(u64),
    /// An operator stops requests that are suspended, wait for a retry, or have lost a host. The number decides which
    /// ones, and when.
    StopsInRareStates(u64),
}

pub(super) const KINDS: &[Kind] = &[Kind::new(at_rare_place), Kind::new(kills), Kind::new(stops)];

/// Generates an [`AimedFault::AtRarePlace`], with the fault that then strikes the leader, the visiting node or the
/// network.
pub(super) fn at_rare_place(draw: &mut Draw) -> Fault {
    let then = match draw.rng.random_range(0..8) {
        0 | 1 => Fault::Process(ProcessFault::Kill(Target::Leader)),
        2 => Fault::Process(ProcessFault::Kill(Target::Visitor)),
        3 => Fault::Process(ProcessFault::PowerLoss(Target::Visitor)),
        4 => Fault::Network(NetworkFault::Isolate(Target::Visitor)),
        5 => Fault::Operator(OperatorFault::Drain(Target::Visitor)),
        6 => Fault::Operator(OperatorFault::Restart(Target::Visitor, 500, Mishap::None)),
        _ => Fault::Network(NetworkFault::Replay(1.0)),
    };
    let skips = draw.rng.random_range(0..4);
    let delay_ms = draw.log_uniform(1.0, 2_000.0) as u64;
    Fault::Aimed(AimedFault::AtRarePlace { skips, delay_ms, then: Box::new(then) })
}

pub(super) fn kills(draw: &mut Draw) -> Fault {
    Fault::Aimed(AimedFault::KillsInRareStates(draw.rng.random()))
}

pub(super) fn stops(draw: &mut Draw) -> Fault {
    Fault::Aimed(AimedFault::StopsInRareStates(draw.rng.random()))
}

impl AimedFault {
    /// Carries out the fault. It may wait for its rare state until the run heals all faults.
    pub(super) async fn carry_out(self, strike: Strike) {
        match self {
            Self::AtRarePlace { skips, delay_ms, then } => {
                strike.at_rare_place(skips, Duration::from_millis(delay_ms), &then).await;
            }
            Self::KillsInRareStates(seed) => {
                strike.call_in_rare_states(seed, Method::DELETE, rare_indexes).await;
            }
            Self::StopsInRareStates(seed) => {
                strike.call_in_rare_states(seed, Method::PUT, rare_requests).await;
            }
        }
    }
}

impl Strike {
    /// Waits until a node reaches a place for the first time in the run, and ignores `skips` such events. Carries out
    /// `fault` after `delay`, and again at later visits of the same place.
    async fn at_rare_place(&self, skips: u32, delay: Duration, fault: &Fault) {
        let mut visit = next_visit(skips, |visit| visit.is_first).await;
        for _ in 0..STRIKES_MAX {
            let Visit { place, node, .. } = visit;
            sleep(delay).await;
            self.world
                .machines
                .oracle
                .tell(format!("fault {} strikes, because at node {node} {place}", self.number));
            let aimed = Self { visitor: Some(node), ..self.clone() };
            Box::pin(super::dispatch(aimed, fault.clone())).await;
            // Most faults return at once, and end by themselves.
            sleep(self.lasts).await;
            visit = next_visit(0, |next| next.place == place).await;
        }
    }

    /// Watches the commits for API paths that `list` has not returned before. Calls about half of them, each after a
    /// random delay, and at most `CALLS_MAX`.
    async fn call_in_rare_states(&self, seed: u64, method: Method, list: fn(&State) -> Vec<String>) {
        let oracle = &self.world.machines.oracle;
        let mut rng = SmallRng::seed_from_u64(seed);
        let mut seen = BTreeSet::new();
        let mut calls = 0;
        while calls < CALLS_MAX {
            oracle.next_commit().await;
            let new_path = list(&oracle.committed_state()).into_iter().find(|path| seen.insert(path.clone()));
            let Some(path) = new_path else { continue };
            if !rng.random_bool(0.5) {
                continue;
            }
            sleep(rng.random_range(Duration::ZERO..REACTION_MAX)).await;
            cleaner::call(&self.world, method.clone(), &path).await;
            calls += 1;
        }
    }
}

/// Waits for a visit that `is_wanted` accepts, after it has let `skips` of them pass.
async fn next_visit(mut skips: u32, is_wanted: impl Fn(&Visit) -> bool) -> Visit {
    let mut visits = probes::watch_visits();
    loop {
        let visit = visits.recv().await.expect("the sender stays as long as its receiver");
        if !is_wanted(&visit) {
            continue;
        }
        if skips == 0 {
            return visit;
        }
        skips -= 1;
    }
}

/// The API paths that kill the crashed, evacuating or stranded instances.
fn rare_indexes(state: &State) -> Vec<String> {
    let is_rare = |(key, group): &(&ActualKey, &Group)| {
        let has_crashed =
            group.instance.as_ref().is_some_and(|actual| actual.phase == InstancePhase::Crashed);
        has_crashed || group.evacuating.is_some() || state.lrps.stranded(key).is_some()
    };
    // The ingress invariants assume that no client kills a proxy.
    let rare = state.lrps.groups().filter(is_rare).filter(|(key, _)| key.guid.as_str() != PROXY);
    rare.map(|(key, _)| format!("/v1/actual_lrps/{}/index/{}", key.guid, key.index)).collect()
}

/// The API paths that stop the requests that are suspended, wait for a retry, or have lost a host.
fn rare_requests(state: &State) -> Vec<String> {
    let is_rare = |live: &&LiveRequest| {
        let awaits_retry = live.jobs().any(|(_, job)| matches!(job.phase, JobPhase::RetryWait { .. }));
        let has_lost_host = live.chain().places().any(|job| state.why_detached(live, job).is_some());
        live.state() == RequestState::Suspended || awaits_retry || has_lost_host
    };
    state
        .requests
        .iter()
        .filter(is_rare)
        .map(|live| format!("/api/v1/requests/{}/stop", live.root()))
        .collect()
}
