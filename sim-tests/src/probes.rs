//! Implements the marks in the product: `sometimes!` counts, `buggify!` takes a rarer path, and `failpoint!`
//! lets a fault strike.
//!
//! In a run, a quarter of the `buggify!` places are active. Each of these takes the rarer path with its own
//! probability. Everything follows from one seed.

use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

use capstan_invariants::verdicts::Verdicts;
use capstan_model::probes::{self, FaultHook, Probe};
use capstan_raft_store::runtime;
use rand::{RngExt, SeedableRng, rngs::SmallRng};
use serde::{Deserialize, Serialize};
use tokio::sync::mpsc::{self, UnboundedReceiver, UnboundedSender};
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::net::Place;

/// The probability that a place is active in a run.
const ACTIVE_ODDS: f64 = 0.25;
/// The smallest and the largest probability with which an active place takes the rarer path.
const FIRING_ODDS: (f64, f64) = (0.05, 0.25);

/// The `buggify!` places that are active.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum Buggify {
    Off,
    /// Some, chosen by this seed.
    Seeded(u64),
}

impl Buggify {
    /// Advances the seed until it activates the `buggify!` place with this name. Changes nothing unless the places are
    /// chosen by a seed.
    pub(crate) fn including(self, name: &str) -> Self {
        let Self::Seeded(mut seed) = self else { return self };
        while activate(name, seed).is_none() {
            seed = seed.wrapping_add(1);
        }
        Self::Seeded(seed)
    }
}

/// Decides whether the `buggify!` place `name` is active in this run. If so, returns the probability that it fires, and
/// its random number generator. Each place has its own generator, so that adding a place does not change the others.
fn activate(name: &str, seed: u64) -> Option<(f64, SmallRng)> {
    let mut rng = SmallRng::seed_from_u64(xxh3_64_with_seed(name.as_bytes(), seed));
    let (least, most) = FIRING_ODDS;
    if !rng.random_bool(ACTIVE_ODDS) {
        return None;
    }
    let firing_odds = rng.random_range(least..most);
    Some((firing_odds, rng))
}

/// The number of times that each place was reached or took the rarer path.
pub type Counts = BTreeMap<&'static str, u64>;

/// By the name of each invariant.
pub type VerdictCounts = BTreeMap<&'static str, Verdicts>;

/// A fault that waits at a failpoint for a node.
pub(crate) struct Ambush {
    /// The failpoint.
    pub(crate) name: &'static str,
    /// `None` for the first node that passes.
    pub(crate) node: Option<Place>,
    /// The number of times that nodes pass unharmed before.
    pub(crate) spares: u32,
    /// Called once, with the node.
    pub(crate) blow: Box<dyn FnOnce(Place)>,
}

/// A node has reached a place that `sometimes!` marks.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Visit {
    pub(crate) place: &'static str,
    pub(crate) node: Place,
    /// Whether no node of the run has reached the place before.
    pub(crate) is_first: bool,
}

thread_local! {
    /// The places that nodes have reached in the run on this thread.
    static VISITED: RefCell<BTreeSet<&'static str>> = const { RefCell::new(BTreeSet::new()) };
    /// The faults that wait for visits.
    static WATCHERS: RefCell<Vec<UnboundedSender<Visit>>> = const { RefCell::new(Vec::new()) };
    /// The waiting faults of the run on this thread, by number.
    static AMBUSHES: RefCell<BTreeMap<u64, Ambush>> = const { RefCell::new(BTreeMap::new()) };
    /// The counts of the run on this thread.
    static COUNTS: RefCell<Counts> = const { RefCell::new(BTreeMap::new()) };
    static VERDICTS: RefCell<VerdictCounts> = const { RefCell::new(BTreeMap::new()) };
}

/// The number of times that this run has reached a place so far.
pub(crate) fn times(name: &str) -> u64 {
    COUNTS.with_borrow(|counts| counts.get(name).copied().unwrap_or(0))
}

fn count(name: &'static str) {
    COUNTS.with_borrow_mut(|counts| *counts.entry(name).or_default() += 1);
}

/// Reports all later visits, until the receiver is dropped.
pub(crate) fn watch_visits() -> UnboundedReceiver<Visit> {
    let (sender, visits) = mpsc::unbounded_channel();
    WATCHERS.with_borrow_mut(|watchers| watchers.push(sender));
    visits
}

fn announce_visit(place: &'static str) {
    let Some(node) = current_node() else { return };
    let is_first = VISITED.with_borrow_mut(|visited| visited.insert(place));
    let visit = Visit { place, node, is_first };
    WATCHERS.with_borrow_mut(|watchers| watchers.retain(|watcher| watcher.send(visit).is_ok()));
}

/// The node whose code runs now. `None` while the simulator itself runs code of the product, outside all nodes.
fn current_node() -> Option<Place> {
    Some(runtime::current()).filter(|node| *node != 0)
}

pub(crate) fn add_verdicts(invariant: &'static str, counted: Verdicts) {
    VERDICTS.with_borrow_mut(|all| *all.entry(invariant).or_default() += counted);
}

/// Counts a case of a check that the oracle does not call.
pub(crate) fn judged(check: &'static str) {
    excused(check, false);
}

/// Like [`judged`], for a case that a fault may exempt. Returns `is_excused`.
pub(crate) fn excused(check: &'static str, is_excused: bool) -> bool {
    add_verdicts(check, Verdicts::one(is_excused));
    is_excused
}

/// Lets a fault wait at a failpoint. Each fault waits at one place at most.
pub(crate) fn lay(fault: u64, ambush: Ambush) {
    AMBUSHES.with_borrow_mut(|ambushes| ambushes.insert(fault, ambush));
}

/// Ends the wait of a fault. Returns whether it was still waiting.
pub(crate) fn remove_ambush(fault: u64) -> bool {
    AMBUSHES.with_borrow_mut(|ambushes| ambushes.remove(&fault).is_some())
}

/// Ends the waits of all faults.
pub(crate) fn remove_all_ambushes() {
    AMBUSHES.take();
}

/// Removes the first fault that waits at this failpoint for the current node, and returns it with that node. `None`
/// also if the fault spares this pass.
fn take_triggered_ambush(name: &'static str) -> Option<(Place, Ambush)> {
    AMBUSHES.with_borrow_mut(|ambushes| {
        if ambushes.is_empty() {
            return None;
        }
        let node = current_node()?;
        let is_waiting_here =
            |ambush: &Ambush| ambush.name == name && ambush.node.is_none_or(|target| target == node);
        let (fault, ambush) = ambushes.iter_mut().find(|(_, ambush)| is_waiting_here(ambush))?;
        if ambush.spares > 0 {
            ambush.spares -= 1;
            return None;
        }
        let fault = *fault;
        Some((node, ambushes.remove(&fault).expect("it was found above")))
    })
}

/// Counts on this thread until [`Self::end`].
pub(crate) struct Counting;

impl Counting {
    /// Installs the probe for a run on this thread, and clears what an earlier run has left in the thread-locals.
    pub(crate) fn start(buggify: Buggify) -> Self {
        COUNTS.take();
        VERDICTS.take();
        VISITED.take();
        WATCHERS.take();
        probes::install(Some(Box::new(RunProbe { buggify, places: BTreeMap::new() })));
        remove_all_ambushes();
        Self
    }

    /// Uninstalls the probe and the pending ambushes, and returns what the run has counted.
    pub(crate) fn end(self) -> (Counts, VerdictCounts) {
        probes::install(None);
        remove_all_ambushes();
        (COUNTS.take(), VERDICTS.take())
    }
}

struct RunProbe {
    buggify: Buggify,
    /// All places so far; active ones with their probability and their random numbers.
    places: BTreeMap<&'static str, Option<(f64, SmallRng)>>,
}

impl Probe for RunProbe {
    fn reached(&mut self, name: &'static str) {
        count(name);
        announce_visit(name);
    }

    fn disturbs(&mut self, name: &'static str) -> bool {
        let Buggify::Seeded(seed) = self.buggify else { return false };
        let place = self.places.entry(name).or_insert_with(|| activate(name, seed));
        let fires = place.as_mut().is_some_and(|(odds, rng)| rng.random_bool(*odds));
        if fires {
            count(name);
        }
        fires
    }

    /// If an ambush waits for a node to pass the failpoint `name`, returns a hook that injects its fault.
    fn passed(&mut self, name: &'static str) -> Option<FaultHook> {
        let (node, ambush) = take_triggered_ambush(name)?;
        count(name);
        Some(Box::new(move || (ambush.blow)(node)))
    }
}
