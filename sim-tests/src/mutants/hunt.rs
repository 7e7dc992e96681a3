//! Plants one bug at a time, and counts the seeds that catch it.

use std::{
    collections::BTreeMap,
    fs,
    path::Path,
    sync::{
        Arc, Mutex, OnceLock,
        atomic::{AtomicUsize, Ordering},
        mpsc,
    },
    thread,
    time::{Duration, Instant},
};

use serde::Serialize;

use super::{Mutant, plant};
use crate::{
    plan::{self, AreaSeed},
    run::{Options, run_as},
};

/// A run that takes longer than this in real time hangs. Its waits for a CPU do not count.
const HANGS_AFTER: Duration = Duration::from_secs(120);

/// The limits of a hunt.
#[derive(Debug, Clone)]
pub struct Hunt {
    /// The first seed.
    pub from: u64,
    /// The most seeds for each bug.
    pub count: usize,
    /// The hunt for a bug ends once this many seeds have caught it.
    pub until_caught: usize,
    /// The number of bugs hunted at a time.
    pub jobs: usize,
    /// For some bugs, by name, a seed to try before all others.
    pub favourites: BTreeMap<String, AreaSeed>,
}

/// The result of the hunt for one bug.
#[derive(Debug, Clone, Serialize)]
pub struct Hunted {
    pub name: &'static str,
    /// The number of seeds that ran.
    pub tried: usize,
    /// In real time.
    pub seconds: f64,
    pub catches: Vec<Catch>,
    /// The seeds that also fail without the bug.
    pub failing: Vec<AreaSeed>,
}

/// A seed that fails with a bug, and passes without it.
#[derive(Debug, Clone, Serialize)]
pub struct Catch {
    #[serde(flatten)]
    pub seed: AreaSeed,
    /// The number of seeds that ran up to this one.
    pub tried: usize,
    /// The first one that it violates.
    pub invariant: String,
}

/// The progress of a hunt.
#[derive(Debug)]
pub enum News<'a> {
    /// A seed is about to run with a bug.
    Tries { mutant: Mutant, seed: u64 },
    /// The hunt for a bug has ended.
    Done(&'a Hunted),
}

/// Hunts several bugs at a time, and reports the progress to `tell`.
pub fn hunt(hunt: &Hunt, mutants: &[Mutant], mut tell: impl FnMut(News<'_>)) -> Vec<Hunted> {
    let next = AtomicUsize::new(0);
    let controls = Controls::default();
    let (sender, progress) = mpsc::channel();
    let mut done = BTreeMap::new();
    thread::scope(|scope| {
        for _ in 0..hunt.jobs.max(1) {
            let sender = sender.clone();
            let next = &next;
            let controls = &controls;
            scope.spawn(move || {
                let say = |step| sender.send(step).expect("who hears of it outlives the scope");
                loop {
                    let place = next.fetch_add(1, Ordering::Relaxed);
                    let Some(mutant) = mutants.get(place) else { return };
                    let hunted = hunt_one(hunt, *mutant, controls, |seed| say(Step::Tries(*mutant, seed)));
                    say(Step::Done(place, hunted));
                }
            });
        }
        drop(sender);
        for step in progress {
            match step {
                Step::Tries(mutant, seed) => tell(News::Tries { mutant, seed }),
                Step::Done(place, hunted) => tell(News::Done(done.entry(place).or_insert(hunted))),
            }
        }
    });
    done.into_values().collect()
}

/// A message of a hunting thread.
enum Step {
    Tries(Mutant, u64),
    Done(usize, Hunted),
}

/// Runs seeds with a planted bug, its favourite first, until enough have caught it or the limit is reached. A seed that
/// also fails without the bug is no catch. Calls `tell` before each seed.
fn hunt_one(hunt: &Hunt, mutant: Mutant, controls: &Controls, tell: impl Fn(u64)) -> Hunted {
    let start = Instant::now();
    let mut tried = 0;
    let mut catches = Vec::new();
    let mut failing = Vec::new();
    let favourite = hunt.favourites.get(mutant.name).copied();
    let others = plan::seeds(mutant.areas, hunt.from).map(AreaSeed::of);
    for seed in favourite.into_iter().chain(others).take(hunt.count) {
        if catches.len() >= hunt.until_caught.max(1) {
            break;
        }
        tell(seed.seed);
        tried += 1;
        match violated(Some(mutant), seed) {
            Some(_) if controls.violated(seed).is_some() => failing.push(seed),
            Some(invariant) => catches.push(Catch { seed, tried, invariant }),
            None => {}
        }
    }
    Hunted { name: mutant.name, tried, seconds: start.elapsed().as_secs_f64(), catches, failing }
}

/// Runs a seed, and returns the first property that it violates, if any. A panic and a hang count as violations. The
/// run has its own thread, which is abandoned if it hangs.
pub fn violated(mutant: Option<Mutant>, seed: AreaSeed) -> Option<String> {
    let (sender, done) = mpsc::channel();
    // The thread sends the path of its scheduler statistics, so that its waits for a CPU extend the time limit.
    let (path_sender, path_receiver) = mpsc::channel();
    thread::spawn(move || {
        drop(path_sender.send(fs::canonicalize("/proc/thread-self/schedstat").unwrap_or_default()));
        plant(mutant);
        let options = Options { ends_at_violation: true, ..Options::default() };
        let first = run_as(&seed.plan(), &options).violations.into_iter().next();
        // The receiver may have given up.
        drop(sender.send(first.map(|violation| violation.invariant)));
    });
    let begun = Instant::now();
    let schedstat = path_receiver.recv().unwrap_or_default();
    while begun.elapsed() < HANGS_AFTER + waited_for_cpu(&schedstat).unwrap_or_default() {
        match done.recv_timeout(Duration::from_secs(1)) {
            Ok(first) => return first,
            Err(mpsc::RecvTimeoutError::Timeout) => {}
            Err(mpsc::RecvTimeoutError::Disconnected) => return Some("nothing panics".to_owned()),
        }
    }
    // The statistics vanish when the thread ends, which shortens the limit. So the result may have just arrived.
    done.try_recv().unwrap_or_else(|_| Some("a run ends".to_owned()))
}

/// The time that a thread has spent on a run queue: the second field of its `schedstat`.
fn waited_for_cpu(schedstat: &Path) -> Option<Duration> {
    let fields = fs::read_to_string(schedstat).ok()?;
    let nanos = fields.split(' ').nth(1)?.parse().ok()?;
    Some(Duration::from_nanos(nanos))
}

/// The results of seeds without any planted bug. Each runs only once.
#[derive(Default)]
pub struct Controls(Mutex<BTreeMap<AreaSeed, Arc<OnceLock<Option<String>>>>>);

impl Controls {
    /// The first property that the seed violates, if any.
    pub fn violated(&self, seed: AreaSeed) -> Option<String> {
        let result =
            Arc::clone(self.0.lock().expect("nothing panics while holding it").entry(seed).or_default());
        result.get_or_init(|| violated(None, seed)).clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mutants;

    #[test]
    fn a_hunt_ends_when_enough_seeds_have_caught_the_bug() {
        let mutants: Vec<Mutant> = ["any-parent-suffices", "membership-not-stored"]
            .into_iter()
            .map(|name| mutants::find(name).expect("it is in the table"))
            .collect();
        let limits = Hunt { from: 1, count: 30, until_caught: 2, jobs: 2, favourites: BTreeMap::new() };
        let hunted = hunt(&limits, &mutants, |_| {});
        assert_eq!(
            hunted.iter().map(|one| one.name).collect::<Vec<_>>(),
            mutants.iter().map(|m| m.name).collect::<Vec<_>>()
        );
        for one in hunted {
            assert_eq!(one.catches.len(), 2, "{one:?}");
            assert_eq!(one.tried, one.catches[1].tried, "none is tried behind the last: {one:?}");
        }
    }
}
