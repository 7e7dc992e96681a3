//! Schedules that are added to other ones, or that combine several.

use std::time::Duration;

use capstan_model::cluster::settings::DEFINITIONS;
use rand::{RngExt, SeedableRng, rngs::SmallRng};

use super::{
    Draw, Fault, Moment, NetworkFault, Planned, ProcessFault, Swarm, Target, aimed, clock, members, operator,
    reads, schedule,
};

/// Before this time nearly everything happens for the first time in the run.
const AIMED_FROM: Duration = Duration::from_secs(6);
/// The probability that a scenario runs with another value of a setting.
const SETTING_ODDS: f64 = 0.3;

/// A few [aimed faults](super::aimed) that all clients tolerate.
pub(crate) fn aimed_faults(swarm: &Swarm) -> Vec<Planned> {
    let mut layer = Layer::new(swarm);
    layer.add_aimed();
    layer.planned
}

/// The faults under which a scenario runs. No model follows its calls, so they may also change any setting, move all
/// clocks, and stop requests.
pub(crate) fn faults_of_scenario(swarm: &Swarm) -> Vec<Planned> {
    let mut layer = Layer::new(swarm);
    // The calls of a scenario build on each other, so enough of them must succeed. It therefore gets
    // only every third and every sixth fault of these schedules.
    layer.planned.extend(schedule(swarm).into_iter().step_by(3));
    layer.planned.extend(Moment::Workers.schedule(swarm).into_iter().step_by(6));
    let outage_count = swarm.time.as_secs() / 30;
    let outage_ms_max = 60_000.0;
    for _ in 0..outage_count {
        layer.add(Duration::ZERO, outage_ms_max, outage);
    }

    for definition in DEFINITIONS {
        if layer.draw.rng.random_bool(SETTING_ODDS) {
            layer.add_early(|draw| operator::set(draw, definition));
        }
    }

    let rare_kinds = [clock::LEAP_KINDS, members::DEMOTION_KINDS, reads::KINDS].into_iter().flatten();
    for kind in rare_kinds {
        if layer.draw.rng.random_bool(0.5) {
            layer.add(AIMED_FROM, 3_000.0, kind.draw);
        }
    }
    layer.add_aimed();
    layer.add_aimed();
    if layer.draw.rng.random_bool(0.5) {
        layer.add_early(aimed::stops);
    }
    layer.planned.sort_by_key(|planned| planned.at);
    layer.planned
}

struct Layer {
    draw: Draw,
    time: Duration,
    planned: Vec<Planned>,
}

impl Layer {
    fn new(swarm: &Swarm) -> Self {
        // The seed is inverted to get other random numbers than the rest of the plan, which uses the seed itself.
        let draw = Draw { rng: SmallRng::seed_from_u64(!swarm.seed), nodes: swarm.nodes };
        Self { draw, time: swarm.time, planned: Vec::new() }
    }

    fn add_aimed(&mut self) {
        for _ in 0..self.draw.rng.random_range(1..=2) {
            self.add(AIMED_FROM, 3_000.0, aimed::at_rare_place);
        }
        if self.draw.rng.random_bool(0.5) {
            self.add_early(aimed::kills);
        }
    }

    /// Adds a fault that begins at any time after `earliest`, and lasts for at least a tenth of `lasts_ms_max`.
    fn add(&mut self, earliest: Duration, lasts_ms_max: f64, kind: impl FnOnce(&mut Draw) -> Fault) {
        let at = Duration::from_millis(self.draw.rng.random_range(earliest..self.time).as_millis() as u64);
        let lasts = Duration::from_millis(self.draw.log_uniform(lasts_ms_max / 10.0, lasts_ms_max) as u64);
        let fault = kind(&mut self.draw);
        self.planned.push(Planned { at, lasts, fault });
    }

    /// Adds a fault that lasts until the healing.
    fn add_early(&mut self, kind: impl FnOnce(&mut Draw) -> Fault) {
        let at = Duration::from_millis(self.draw.rng.random_range(0..10_000));
        let fault = kind(&mut self.draw);
        self.planned.push(Planned { at, lasts: self.time, fault });
    }
}

/// Generates a fault that kills, powers off, pauses or isolates one machine, usually a worker.
fn outage(draw: &mut Draw) -> Fault {
    let is_worker = draw.rng.random_bool(0.7);
    let target = if is_worker { Target::Worker(draw.rng.random_range(0..3)) } else { draw.target() };
    match draw.rng.random_range(0..5) {
        0 => Fault::Process(ProcessFault::Kill(target)),
        1 => Fault::Process(ProcessFault::PowerLoss(target)),
        2 => Fault::Process(ProcessFault::Pause(target)),
        _ => Fault::Network(NetworkFault::Isolate(target)),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use capstan_model::cluster::settings::Setting;
    use capstan_raft_store::timing::Timing;

    use super::*;
    use crate::faults::OperatorFault;

    #[test]
    fn scenarios_run_with_legal_values_of_every_setting() {
        let mut changed = BTreeSet::new();
        for seed in 0..40 {
            let swarm = Swarm { seed, time: Duration::from_secs(100), nodes: 3, timing: Timing::default() };
            for planned in faults_of_scenario(&swarm) {
                if let Fault::Operator(OperatorFault::Set(name, value)) = planned.fault {
                    changed.insert(Setting::parse(&name, &value).expect("a legal value").name());
                }
            }
        }
        assert_eq!(changed, DEFINITIONS.iter().map(|definition| definition.name).collect::<BTreeSet<_>>());
    }
}
