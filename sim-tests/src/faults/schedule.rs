//! Generates a schedule of faults.

use std::{ops::Range, time::Duration};

use capstan_raft_store::timing::Timing;
use rand::{RngExt, SeedableRng, rngs::SmallRng, seq::IndexedRandom};

use super::{Draw, Kind, Planned, families, guided, staged};

/// The probability that a fault of a crowded schedule is a strike at a failpoint instead.
const STRIKE_ODDS: f64 = 0.3;

/// The basis of a schedule.
#[derive(Debug, Clone)]
pub struct Swarm {
    pub seed: u64,
    /// The time in which faults begin.
    pub time: Duration,
    pub nodes: u64,
    /// The periods of the nodes.
    pub timing: Timing,
}

/// Generates a schedule. It leaves out most kinds of faults. It chooses the thing that breaks before the kind,
/// because a network has many kinds of faults and a clock has few.
pub fn schedule(swarm: &Swarm) -> Vec<Planned> {
    let mut rng = SmallRng::seed_from_u64(swarm.seed);
    let density = Density::draw(&mut rng);

    let kind_odds = density.kind_odds();
    let mut chosen_families: Vec<Vec<&Kind>> = Vec::new();
    for family in families() {
        let kinds: Vec<&Kind> = family.iter().filter(|_| rng.random_bool(kind_odds)).collect();
        if !kinds.is_empty() {
            chosen_families.push(kinds);
        }
    }
    // One preferred kind counts as several families, so that it is chosen more often.
    let (preferred, weight) = density.preferred();
    if let Some(kind) = preferred.choose(&mut rng) {
        chosen_families.extend(std::iter::repeat_n(vec![*kind], weight));
    }

    let gap_ms_max = rng.random_range(density.gap_ms_max());
    let long_odds = density.long_odds();
    let long_ms = 4_000..(2 * swarm.timing.owner_lost_after).as_millis() as u64;
    let mut draw = Draw { rng: SmallRng::seed_from_u64(rng.random()), nodes: swarm.nodes };

    let mut planned = Vec::new();
    let mut at = Duration::from_secs(2);
    while !chosen_families.is_empty() {
        at += Duration::from_millis(rng.random_range(100..=gap_ms_max));
        if at >= swarm.time {
            break;
        }
        let lasts_ms = if rng.random_bool(long_odds) { long_ms.clone() } else { 50..4_000 };
        let lasts = Duration::from_millis(rng.random_range(lasts_ms));
        let family = &chosen_families[rng.random_range(0..chosen_families.len())];
        let kind = &family[rng.random_range(0..family.len())];
        let is_strike = density == Density::Crowded && rng.random_bool(STRIKE_ODDS);
        let fault = if is_strike { guided::somewhere(&mut draw) } else { (kind.draw)(&mut draw) };
        planned.push(Planned { at, lasts, fault });
    }
    planned
}

/// The density of faults.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Density {
    /// Many short faults.
    Crowded,
    /// Few long faults: a leader declares a node lost only after it has listened undisturbed for long enough.
    Calm,
    /// One staged fault, again and again, and few others. It succeeds only if nothing else fails meanwhile.
    Staged,
}

impl Density {
    fn draw(rng: &mut SmallRng) -> Self {
        match rng.random_range(0..10) {
            0..6 => Self::Crowded,
            6 | 7 => Self::Calm,
            _ => Self::Staged,
        }
    }

    /// The probability that the schedule has a kind of fault at all.
    fn kind_odds(self) -> f64 {
        match self {
            Self::Crowded => 0.4,
            Self::Calm => 0.15,
            Self::Staged => 0.03,
        }
    }

    /// Returns the fault kinds of which every schedule of this style includes one, and the weight of the included kind.
    /// Each other family of faults has the weight 1.
    fn preferred(self) -> (Vec<&'static Kind>, usize) {
        match self {
            Self::Crowded => (Vec::new(), 0),
            Self::Calm => (families().into_iter().flatten().filter(|kind| kind.silences).collect(), 3),
            Self::Staged => (staged::KINDS.iter().collect(), 6),
        }
    }

    /// The range from which the longest pause between faults is chosen, in milliseconds.
    fn gap_ms_max(self) -> Range<u64> {
        match self {
            Self::Crowded => 500..6_000,
            Self::Calm => 500..12_000,
            Self::Staged => 12_000..24_000,
        }
    }

    /// The probability of a long fault.
    fn long_odds(self) -> f64 {
        match self {
            Self::Crowded => 0.1,
            Self::Calm => 0.7,
            Self::Staged => 0.2,
        }
    }
}
