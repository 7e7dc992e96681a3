//! Generates sequences of ordinary actions on two compose stacks, and checks that none loses data (ADR 70).
//!
//! Services append *marks* to the files in their mounts. After each action `oracle` looks for all of them. An [`Engine`]
//! carries the actions out: the planner in the tests of `capstan-compose`, or real programs in `real/`.
//!
//! [`releases`] generates other sequences, which are about deployments and rollbacks.

mod checkout;
mod oracle;
pub mod releases;

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use self::{checkout::Checkout, oracle::Oracle};

/// The volume `db-data` of the first has the same full name as `data` of the second.
pub const PROJECTS: [&str; 2] = ["shop", "shop-db"];
/// The files that get marks. The image has the `VOLUME` `/data`.
pub const PATHS: [&str; 5] = ["/data/f", "/a/f", "/a/g", "/a/sub/f", "/conf"];

/// What the container of a service has.
#[derive(Debug, Clone, Default)]
pub struct View {
    /// The variable `SPEC`: a number that stands for the version of its code, and its mounts.
    pub spec: String,
    pub secret: String,
    pub files: BTreeMap<String, String>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Verb {
    Up {
        yes: bool,
        replace_data: bool,
    },
    /// Appends a line to a file.
    Run {
        service: &'static str,
        path: &'static str,
        line: String,
    },
    Restart,
    Rollback,
    Down {
        volumes: bool,
    },
}

/// A compose command.
#[derive(Debug, Clone)]
pub struct Call {
    pub project: &'static str,
    pub dir: PathBuf,
    /// Whether it activates the profile `extra`.
    pub has_profile: bool,
    pub verb: Verb,
    /// The client is killed after about so many tenths of its work.
    pub killed_at: Option<usize>,
}

#[derive(Debug, Clone)]
pub enum Action {
    /// Commands that run at the same time.
    Compose(Vec<Call>),
    /// Replaces the volume of `./dir` by a plain tar archive of what this service has at `/a`.
    Import(&'static str, String),
    /// Moves the volumes of a project to a machine, with their data.
    Move(&'static str, usize),
    /// Gives the label `tier=on` to this machine alone.
    Label(usize),
    /// Drains a machine, and opens it again.
    Drain(usize),
}

pub trait Engine {
    /// Returns whether it has succeeded, once no instance starts or stops any more.
    fn perform(&mut self, action: &Action) -> io::Result<bool>;
    /// The running services of a project.
    fn views(&mut self, project: &str) -> io::Result<BTreeMap<String, View>>;
    /// Lets a service append a line to each of these paths.
    fn append(&mut self, project: &str, service: &str, lines: &[(&str, String)]) -> io::Result<()>;
    /// Docker asks for no consent, and mounts local files instead of copying them.
    fn is_docker(&self) -> bool {
        false
    }
}

/// Knuth's linear congruential generator, so that a seed keeps its meaning.
struct Dice(u64);

impl Dice {
    fn new(seed: u64) -> Self {
        Self(seed.wrapping_mul(0x9e37_79b9_7f4a_7c15))
    }

    fn below(&mut self, bound: usize) -> usize {
        self.0 = self.0.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (self.0 >> 33) as usize % bound
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.below(all.len())]
    }
}

/// Runs `length` random actions on compose projects in the empty directory `top`. After each action, services append
/// marks to their files, and the oracle checks that no earlier mark is lost. Returns how often it has found a mark.
///
/// # Errors
/// A rule is broken. The message lists the actions.
pub fn run(seed: u64, length: usize, image: &str, top: &Path, engine: &mut dyn Engine) -> io::Result<usize> {
    let mut dice = Dice::new(seed);
    let mut oracle = Oracle::new(engine.is_docker());
    let mut log = Vec::new();
    let mut checkouts = Vec::new();
    for project in PROJECTS {
        let first = Checkout::generate(project, top.join(project), &mut dice);
        // Docker gets no second checkout: it mounts local directories, so that one would have other data.
        let second = (!engine.is_docker()).then(|| first.clone_to(top.join("laptop").join(project)));
        for checkout in [first].into_iter().chain(second) {
            fs::create_dir_all(&checkout.dir)?;
            fs::write(checkout.dir.join("conf"), "first\n")?;
            checkout.save(image)?;
            checkouts.push(checkout);
        }
    }
    for step in 0..length {
        // Favours checkout 0, so that its history gets long.
        let chosen = dice.below(checkouts.len() + 3).saturating_sub(3);
        for _ in 0..dice.below(3) {
            log.push(checkouts[chosen].edit(&mut dice, engine.is_docker())?);
        }
        checkouts[chosen].save(image)?;
        let action = next_action(&checkouts, chosen, step, &oracle, &mut dice);
        log.push(format!("{action:?}"));
        let checked = engine.perform(&action).and_then(|has_succeeded| {
            log.push(format!("  success: {has_succeeded}"));
            oracle.check(&action, has_succeeded, &checkouts, engine)?;
            oracle.write_marks(step, &mut dice, engine)
        });
        log.push(format!("  {}", oracle.summary()));
        checked.map_err(|error| io::Error::other(format!("{}\nseed {seed}: {error}", log.join("\n"))))?;
    }
    Ok(oracle.found)
}

/// Picks a random action for `checkouts[chosen]`. A project that is not deployed gets only `up`, `run` and `down`.
fn next_action(
    checkouts: &[Checkout],
    chosen: usize,
    step: usize,
    oracle: &Oracle,
    dice: &mut Dice,
) -> Action {
    let checkout = &checkouts[chosen];
    let has_profile = dice.below(2) == 0;
    let machine = dice.below(2);
    let call = |checkout: &Checkout, verb| Call {
        project: checkout.project,
        dir: checkout.dir.clone(),
        has_profile,
        verb,
        killed_at: None,
    };
    let up = Verb::Up { yes: dice.below(3) == 0, replace_data: dice.below(4) == 0 };
    let service = dice.pick(&checkout::SERVICES);
    let run = Verb::Run { service, path: checkout.shared_path(service, dice), line: format!("run-{step}") };

    let choice_count = if oracle.is_deployed(checkout.project) { 22 } else { 10 };
    let verb = match dice.below(choice_count) {
        0..=6 => up,
        7 | 10 | 11 => run,
        8 | 12 => Verb::Down { volumes: true },
        9 | 13 => {
            return Action::Compose(vec![Call { killed_at: Some(dice.below(10)), ..call(checkout, up) }]);
        }
        14 => Verb::Down { volumes: false },
        15 => Verb::Restart,
        16 => Verb::Rollback,
        17 => {
            return Action::Compose(vec![
                call(checkout, up.clone()),
                call(&checkouts[dice.below(checkouts.len())], up),
            ]);
        }
        18 => return Action::Move(checkout.project, machine),
        19 => return Action::Label(machine),
        20 => return Action::Drain(machine),
        _ => match oracle.service_with_whole_directory(checkout.project) {
            Some(service) => return Action::Import(checkout.project, service),
            None => up,
        },
    };
    Action::Compose(vec![call(checkout, verb)])
}
