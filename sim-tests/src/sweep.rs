//! Runs many seeds on several threads. Each run has its own thread, and shares nothing with others.

use std::{
    collections::BTreeMap,
    fs,
    sync::{Arc, Mutex, mpsc},
    thread,
    time::{Duration, Instant},
};

use capstan_invariants::verdicts::Verdicts;
use serde::{Serialize, Serializer};

use crate::{
    coverage::Coverage,
    invariants,
    plan::{self, Area, Plan},
    probes::VerdictCounts,
    run::{Options, Report, run_as},
    tally::Tally,
};

/// A run that takes longer than this in real time hangs.
const HANGS_AFTER: Duration = Duration::from_secs(300);

/// The seeds to run, and how.
#[derive(Debug, Clone)]
pub struct Sweep {
    /// The first seed.
    pub from: u64,
    /// Only the seeds of these areas run. An empty list stands for all.
    pub areas: Vec<Area>,
    /// The most seeds.
    pub count: usize,
    /// The number of seeds at a time.
    pub jobs: usize,
    /// No seed begins after this much real time.
    pub budget: Option<Duration>,
}

/// The result of a sweep.
#[derive(Debug, Clone, Default)]
pub struct Summary {
    /// The number of seeds that ran.
    pub seeds: u64,
    /// In order.
    pub failed: Vec<u64>,
    /// That of all runs.
    pub virtual_time: Duration,
    /// That of all runs.
    pub cpu_time: Duration,
    /// From the first start to the last end.
    pub real_time: Duration,
    /// The calls of all clients.
    pub operations: u64,
    /// The writes with an unknown outcome.
    pub unknown: u64,
    /// The sums over all runs, also of the highest log indexes.
    pub tally: Tally,
    pub coverage: Coverage,
    pub verdicts: VerdictCounts,
}

impl Summary {
    /// Virtual seconds for each second of CPU time.
    pub fn virtual_per_cpu(&self) -> f64 {
        self.virtual_time.as_secs_f64() / self.cpu_time.as_secs_f64().max(f64::EPSILON)
    }

    /// In real time.
    pub fn seeds_per_minute(&self) -> f64 {
        60.0 * self.seeds as f64 / self.real_time.as_secs_f64().max(f64::EPSILON)
    }

    fn add(&mut self, report: &Report, cpu: Duration) {
        self.seeds += 1;
        if !report.violations.is_empty() {
            self.failed.push(report.seed);
            self.failed.sort_unstable();
        }
        self.virtual_time += report.virtual_time;
        self.cpu_time += cpu;
        self.operations += report.operations;
        self.unknown += report.unknown;
        self.tally += report.tally;
        self.coverage.add(&report.counts);
        for (invariant, counted) in &report.verdicts {
            *self.verdicts.entry(invariant).or_default() += *counted;
        }
    }
}

/// For programs: `seeds` and `failed` are numbers, and times are in seconds.
impl Serialize for Summary {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        #[derive(Serialize)]
        struct Written<'a> {
            seeds: u64,
            failed: usize,
            failed_seeds: &'a [u64],
            virtual_per_cpu: f64,
            seeds_per_minute: f64,
            commits_per_seed: f64,
            virtual_secs: f64,
            cpu_secs: f64,
            real_secs: f64,
            calls: u64,
            unknown: u64,
            tally: &'a Tally,
            coverage: &'a Coverage,
            verdicts: &'a VerdictCounts,
        }
        let written = Written {
            seeds: self.seeds,
            failed: self.failed.len(),
            failed_seeds: &self.failed,
            virtual_per_cpu: self.virtual_per_cpu(),
            seeds_per_minute: self.seeds_per_minute(),
            commits_per_seed: self.tally.commits as f64 / self.seeds.max(1) as f64,
            virtual_secs: self.virtual_time.as_secs_f64(),
            cpu_secs: self.cpu_time.as_secs_f64(),
            real_secs: self.real_time.as_secs_f64(),
            calls: self.operations,
            unknown: self.unknown,
            tally: &self.tally,
            coverage: &self.coverage,
            verdicts: &self.verdicts,
        };
        written.serialize(to)
    }
}

/// Runs the seeds, and reports each run to `tell`. Panics if a run hangs, and names its seed. The process
/// should end then, because a thread cannot be stopped.
pub fn sweep(sweep: &Sweep, mut tell: impl FnMut(&Report)) -> Summary {
    let start = Instant::now();
    let seeds = Arc::new(Mutex::new(plan::seeds(&sweep.areas, sweep.from).take(sweep.count)));
    let running: Arc<Mutex<BTreeMap<u64, Instant>>> = Arc::default();
    let (reports, finished) = mpsc::channel();

    // Each thread takes the next seed until the seeds or the time are used up.
    for _ in 0..sweep.jobs.max(1) {
        let seeds = Arc::clone(&seeds);
        let running = Arc::clone(&running);
        let reports = reports.clone();
        let budget = sweep.budget;
        thread::spawn(move || {
            while budget.is_none_or(|budget| start.elapsed() < budget) {
                let Some(seed) = seeds.lock().expect("nothing panics while holding it").next() else {
                    return;
                };
                running.lock().expect("nothing panics while holding it").insert(seed, Instant::now());
                let cpu_before = cpu_time();
                let report = run_as(
                    &Plan::from_seed(seed),
                    &Options { ends_at_violation: true, ..Options::default() },
                );
                let cpu = cpu_time().saturating_sub(cpu_before);
                running.lock().expect("nothing panics while holding it").remove(&seed);
                if reports.send((report, cpu)).is_err() {
                    return;
                }
            }
        });
    }
    // The channel closes once all threads have dropped their senders.
    drop(reports);

    // Every invariant is in the summary, also one that never judges anything.
    let all_invariants = [invariants::of_any_run(), invariants::of_loads(), invariants::of_new_cluster()]
        .into_iter()
        .flatten();
    let verdicts = all_invariants.map(|invariant| (invariant.name(), Verdicts::default())).collect();
    let mut summary = Summary { verdicts, ..Summary::default() };
    loop {
        match finished.recv_timeout(Duration::from_secs(1)) {
            Ok((report, cpu)) => {
                summary.add(&report, cpu);
                summary.real_time = start.elapsed();
                tell(&report);
            }
            Err(mpsc::RecvTimeoutError::Timeout) => {
                let running = running.lock().expect("nothing panics while holding it");
                let hanging = running.iter().find(|(_, since)| since.elapsed() > HANGS_AFTER);
                assert!(hanging.is_none(), "the run of seed {:?} hangs", hanging.map(|(seed, _)| seed));
            }
            Err(mpsc::RecvTimeoutError::Disconnected) => return summary,
        }
    }
}

/// Returns the CPU time of this thread. If Linux does not report it, returns the real time since the first call
/// instead.
fn cpu_time() -> Duration {
    let counted = fs::read_to_string("/proc/thread-self/schedstat").ok();
    let nanos = counted.and_then(|text| text.split_whitespace().next()?.parse().ok());
    nanos.map_or_else(since_first_call, Duration::from_nanos)
}

fn since_first_call() -> Duration {
    thread_local! {
        static FIRST: Instant = Instant::now();
    }
    FIRST.with(Instant::elapsed)
}
