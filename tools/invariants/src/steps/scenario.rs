//! What users and programs do during one request, and what they observe.
//!
//! Times count from the start of the request. They are random and fine, so independent events do not coincide.

use std::{collections::BTreeMap, ops::Range, time::Duration};

use xxhash_rust::xxh3::xxh3_64_with_seed;

pub const NEVER: Duration = Duration::from_secs(1 << 32);

/// A seeded source of random numbers.
pub struct Dice(pub u64);

impl Dice {
    pub fn below(&mut self, bound: u32) -> u32 {
        self.0 = xxh3_64_with_seed(&self.0.to_le_bytes(), 0);
        (self.0 % u64::from(bound)).try_into().unwrap()
    }

    pub fn percent(&mut self, chance: u32) -> bool {
        self.below(100) < chance
    }

    /// Returns `None` if there is nothing to pick. It generates a number in either case.
    pub fn pick<T: Clone>(&mut self, all: &[T]) -> Option<T> {
        let index = self.below(u32::MAX) as usize % all.len().max(1);
        all.get(index).cloned()
    }

    pub fn time(&mut self, secs_max: u32) -> Duration {
        Duration::new(self.below(secs_max).into(), self.below(1_000_000_000))
    }
}

#[derive(Debug)]
pub struct Scenario {
    seed: u64,
    failure_percent: u32,
    /// How many tries complete although they get SIGTERM.
    finishing_percent: u32,
    /// Whether a behaviour depends only on the step, its values and its item.
    is_timeless: bool,
    pub pause: Range<Duration>,
    pub stop: Duration,
    pub forced_stop: Duration,
}

/// A try of a process, a job or an approval.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct StartedTry {
    pub at: Duration,
    pub step: String,
    /// The values of its expressions, as JSON.
    pub values: String,
    /// Only of `run`: its variables, and options such as `dir`.
    pub environment: BTreeMap<String, String>,
}

/// What a program does, or the person who decides an approval.
pub struct Behaviour {
    pub takes: Duration,
    pub fails: bool,
    /// The time from SIGTERM to its end.
    pub lingers: Duration,
    /// Whether its result file says `COMPLETE` after SIGTERM.
    pub finishes_anyway: bool,
    /// Its output `v`, which it writes even if it fails.
    pub output: Vec<u32>,
}

#[derive(PartialEq, Eq)]
pub struct Outcome {
    /// Of the dry run or the retry: each row, and whether it is kept. Sorted, as the tries are.
    pub preview: Vec<(String, bool)>,
    pub tries: Vec<StartedTry>,
    /// Those that a user downloads, sorted.
    pub artifacts: Vec<u64>,
    pub state: &'static str,
    pub ended_at: Duration,
}

impl Scenario {
    /// Generates the failure rate, and the times of a pause, a stop and a forced stop. A calm scenario has none of
    /// those three.
    pub fn generate(dice: &mut Dice, is_calm: bool) -> Self {
        let [pause, stop, forced_stop] =
            [45, 35, 10].map(|chance| if !is_calm && dice.percent(chance) { dice.time(200) } else { NEVER });
        let failure_percent = dice.pick(&[5, 20, 40]).unwrap();
        Self {
            seed: dice.0,
            failure_percent,
            // The default timeout of `finally` stops tries of calm files too. Version 4 then counts a list as stopped
            // even if all its items complete.
            finishing_percent: if is_calm { 0 } else { 20 },
            is_timeless: false,
            pause: pause..pause + dice.time(400),
            stop,
            forced_stop,
        }
    }

    /// Returns a scenario whose outcome does not depend on timing, for a cluster with latencies. It has no pause and no
    /// stop, and a try behaves the same whenever it starts.
    pub fn timeless(seed: u64) -> Self {
        Self {
            seed,
            failure_percent: 15,
            finishing_percent: 20,
            is_timeless: true,
            pause: NEVER..NEVER,
            stop: NEVER,
            forced_stop: NEVER,
        }
    }

    /// Returns what a try does. It is derived from a hash of the try, so the same try always behaves the same.
    pub fn behaviour(&self, started: &StartedTry) -> Behaviour {
        let cause = match self.is_timeless {
            true => format!("{:?}", (&started.step, &started.values, started.environment.get("item"))),
            false => format!("{started:?}"),
        };
        let mut dice = Dice(xxh3_64_with_seed(cause.as_bytes(), self.seed));
        // Long tries reach the default timeout of `finally`.
        let is_long = dice.percent(5) && !self.is_timeless;
        let secs_max = if is_long { 1_200 } else { 60 };
        let first_output = dice.below(1_000);
        Behaviour {
            takes: dice.time(secs_max),
            fails: dice.percent(self.failure_percent),
            lingers: dice.time(10),
            finishes_anyway: dice.percent(self.finishing_percent),
            output: (first_output..=first_output + dice.below(2)).collect(),
        }
    }
}

impl Behaviour {
    /// A number that stands for its files.
    pub fn artifact(&self) -> u64 {
        self.takes.subsec_nanos().into()
    }
}

impl Outcome {
    pub fn lines(&self) -> Vec<String> {
        let tries = self.tries.iter().map(|StartedTry { at, step, values, environment }| {
            format!("  {at:.3?} {step} {values} {environment:?}")
        });
        let end = format!("  {:.3?} {} {:?}", self.ended_at, self.state, self.artifacts);
        [format!("  kept: {:?}", self.preview)].into_iter().chain(tries).chain([end]).collect()
    }
}
