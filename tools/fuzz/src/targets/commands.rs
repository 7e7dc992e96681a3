//! Applies a log of commands to a small cluster that runs requests.

use capstan_model::{
    ids::NodeId,
    machine::command::{Command, EncodedCommand, Entry, Idempotency, SettledMark},
    time::Timestamp,
};
use serde::{Deserialize, Serialize};

use super::world::{World, commands, sample_idempotency};
use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "commands", run, seeds };

const STEPS_MAX: usize = 24;

/// One entry of the log.
#[derive(Serialize, Deserialize)]
enum Step {
    Commands {
        /// Log time since the previous entry.
        after_ms: u32,
        /// Node 1 has received the replies to its commands below this number.
        settled_below: Option<u64>,
        /// Each command has the node that proposes it.
        commands: Vec<(u8, Option<Idempotency>, Command)>,
    },
    /// An entry without commands, which opens a term that is higher by `terms`.
    Blank { terms: u8 },
}

/// An input is a sequence of steps in postcard.
fn run(input: &[u8]) -> Verdict {
    let mut world = World::small();
    let mut rest = input;
    let mut step_count = 0;
    while step_count < STEPS_MAX
        && let Ok((step, remaining)) = postcard::take_from_bytes::<Step>(rest)
    {
        rest = remaining;
        step_count += 1;
        apply_step(&mut world, step);
    }
    world.check();
    Verdict::of(step_count > 0)
}

/// Turns a step into a log entry and applies it. Commands that cannot be encoded are left out.
fn apply_step(world: &mut World, step: Step) {
    match step {
        Step::Commands { after_ms, settled_below, commands } => {
            let after_nanos = u64::from(after_ms) * 1_000_000;
            let time = Timestamp(world.state.log_time().0.saturating_add(after_nanos));
            let incarnation = world.state.nodes.get(&NodeId(1)).map(|node| node.incarnation);
            let settled = settled_below.zip(incarnation);
            let settled = settled.map(|(below, incarnation)| SettledMark { incarnation, below });
            let commands = commands.into_iter().filter_map(|(node, idempotency, command)| {
                let id = world.next_id(u64::from(node));
                EncodedCommand::new(id, idempotency, command).ok()
            });
            let commands = commands.collect();
            world.apply(&Entry::V1 { time, settled: settled.into_iter().collect(), commands });
        }
        Step::Blank { terms } => world.apply_blank(world.state.term() + u64::from(terms)),
    }
}

/// Returns a seed for each sample command, one with all of them in consecutive entries, and one with all in one entry.
fn seeds() -> Vec<Seed> {
    let step = |commands| Step::Commands { after_ms: 4_000, settled_below: Some(3), commands };
    let encoded = |step: &Step| postcard::to_stdvec(step).expect("steps are serialisable");
    let samples = commands();
    let mut all = encoded(&Step::Blank { terms: 1 });
    for (_, command) in &samples {
        all.extend(encoded(&step(vec![(1, None, command.clone())])));
    }
    let together =
        samples.iter().map(|(_, command)| (2, Some(sample_idempotency()), command.clone())).collect();
    let together = Seed::new("together", encoded(&step(together)));
    let singly = samples
        .iter()
        .map(|(name, command)| Seed::new(name, encoded(&step(vec![(1, None, command.clone())]))));
    singly.chain([Seed::new("all", all), together]).collect()
}
