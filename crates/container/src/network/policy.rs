//! Applies the network policy of the cluster to one container, and says in its output what that has denied.

use std::{
    collections::BTreeSet,
    sync::{Mutex, MutexGuard, PoisonError},
    time::{Duration, Instant},
};

use capstan_base::{
    egress::{Call, Filter, Verdict},
    network_policy::{NO_PROJECT, NetworkPolicy, UnitPolicy},
};

use super::replaced_file::ReplacedFile;
use crate::{failure::report, request::Launch};

/// The longest time for which a cached policy allows calls. Before a denial, the file is always checked again.
const FRESH_FOR: Duration = Duration::from_millis(100);
/// The most destinations that the output names as denied or as mapped ports.
const NOTES_MAX: usize = 100;

/// The policy of one container. It follows the node's file.
pub(super) struct Policy(Mutex<State>);

struct State {
    file: Option<ReplacedFile>,
    checked_at: Instant,
    /// `None` for a step.
    guid: Option<String>,
    unit: UnitPolicy,
    filter: Filter,
    refuses_plain_tunnels: bool,
    /// The calls that the output has named, and whether they were allowed.
    logged: BTreeSet<(Call, bool)>,
}

impl Policy {
    pub(super) fn new(launch: &Launch) -> Self {
        let egress = &launch.egress;
        let own_rules = launch.extras.egress.as_deref();
        let mut filter = Filter::new(launch.range.gateway(), own_rules, egress.diego_rules.clone());
        filter.is_internal = launch.extras.internal;
        filter.allows_link_local = launch.link_local;
        let project = egress.project.as_deref().unwrap_or(NO_PROJECT).into();
        let mut state = State {
            file: egress.policy.clone().map(ReplacedFile::new),
            checked_at: Instant::now(),
            // Only a step comes with its project. An LRP or a task is looked up in the policy file by its guid.
            guid: egress.project.is_none().then(|| launch.guid.clone()),
            unit: UnitPolicy { project, ..UnitPolicy::default() },
            filter,
            refuses_plain_tunnels: false,
            logged: BTreeSet::new(),
        };
        state.reload();
        Self(Mutex::new(state))
    }

    pub(super) fn is_restricted(&self) -> bool {
        self.state().filter.is_restricted()
    }

    pub(super) fn refuses_plain_tunnels(&self) -> bool {
        self.state().refuses_plain_tunnels
    }

    /// Whether only the ingress may reach this port of the container.
    pub(super) fn is_port_closed(&self, port: u16) -> bool {
        self.state().unit.closed_ports.contains(&port)
    }

    /// Returns whether the container may make an outgoing call, and logs the verdict where the policy asks for it.
    pub(super) fn allows(&self, call: Call) -> bool {
        let mut state = self.state();
        let mut verdict = state.filter.decide(call);
        // The cached policy may be stale, so check the file before a denial or a log line.
        if verdict != Verdict::Allow && state.reload() {
            verdict = state.filter.decide(call);
        }
        match verdict {
            Verdict::AllowAndLog => report(format_args!("egress: allowed a call to {call}")),
            Verdict::AllowMappedPort if state.should_log(call, true) => {
                report(format_args!("egress: allowed a call to {call}, a mapped port of another project"));
            }
            Verdict::Deny(denial) if denial.is_by_rule() && state.should_log(call, false) => {
                report(format_args!("egress: denied a call to {call}, because {denial}"));
            }
            _ => {}
        }
        !matches!(verdict, Verdict::Deny(_))
    }

    fn state(&self) -> MutexGuard<'_, State> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if state.checked_at.elapsed() > FRESH_FOR {
            state.reload();
        }
        state
    }
}

impl State {
    /// Reloads the policy if the node has replaced its file, and returns whether it did. The file omits a stopping
    /// container, which keeps its last policy.
    fn reload(&mut self) -> bool {
        self.checked_at = Instant::now();
        let replaced = self.file.as_mut().filter(|file| file.is_replaced());
        let Some(mut policy) = replaced.and_then(ReplacedFile::read::<NetworkPolicy>) else { return false };
        self.refuses_plain_tunnels = policy.refuses_plain_tunnels;
        if let Some(unit) = self.guid.as_deref().and_then(|guid| policy.units.remove(guid)) {
            self.unit = unit;
        }
        if let Some(scope) = policy.scopes.remove(&self.unit.project) {
            self.filter.set_policy(scope, policy.cell_ports);
        }
        true
    }

    /// Records a call. Returns whether to log it: only the first time, and only up to [`NOTES_MAX`].
    fn should_log(&mut self, call: Call, is_allowed: bool) -> bool {
        if self.logged.len() > NOTES_MAX || !self.logged.insert((call, is_allowed)) {
            return false;
        }
        // The first call beyond the limit announces the limit instead.
        if self.logged.len() > NOTES_MAX {
            report(format_args!("egress: {NOTES_MAX} destinations were named, so further ones are not"));
            return false;
        }
        true
    }
}
