//! The processes of a [trial](crate::trial). They stand in for a user's programs, whatever their commands are.

use std::time::Duration;

use capstan_guardian::protocol::End;
use capstan_model::requests::json::{JsonMap, JsonText};
use capstan_node::work::{
    executor::TryKey,
    instance::driver::{Process, ProcessEnd},
    launch::JobLaunch,
};
use rand::rngs::SmallRng;

use super::{
    images,
    program::{AT_ONCE, FOR_EVER, JobBehaviour, UnitBehaviour},
};
use crate::{instances::Unit, oracle::Oracle, trial::StandIns};

/// The exit code of a stand-in that fails by itself. No signal leads to it.
pub(crate) const EXIT_FAILED: i32 = 1;
/// The running time of a command that prepares an instance.
const SETUP_TIME: Duration = Duration::from_secs(1);

/// Decides in advance what the process of a step does, from the stand-in with the name of its job, or else the
/// default one.
pub(super) fn step_course(
    stand_ins: &StandIns,
    oracle: &Oracle,
    key: TryKey,
    launch: &JobLaunch,
    rng: &mut SmallRng,
) -> JobBehaviour {
    let state = oracle.committed_state();
    // A partitioned node may start a try whose request has ended.
    let job = state.requests.get(&key.request).and_then(|live| live.job(key.job));
    let stand_in = job.and_then(|(spec, _)| stand_ins.programs.steps.get(&spec.name));
    let stand_in = stand_in.cloned().unwrap_or_default();
    let fails = stand_ins.fails(stand_in.failure_rate, rng);
    JobBehaviour {
        runs: stand_in.takes,
        end: End::Exited(if fails { EXIT_FAILED } else { 0 }),
        ignores_sigterm: false,
        stdout: String::new(),
        flooded: 0,
        lingers: Duration::ZERO,
        job_data: if fails { JsonMap::new() } else { job_data(key, launch, stand_in.outputs) },
    }
}

/// Returns the outputs that other steps read, each named `STEP.NAME`. An output that the stand-in lacks stays
/// missing, even `stdout`, so that no expression continues with an empty value.
fn job_data(key: TryKey, launch: &JobLaunch, mut outputs: JsonMap) -> JsonMap {
    let Some(step) = &launch.step else { return JsonMap::new() };
    if launch.build.is_some() {
        let (image, _) = images::built(key);
        outputs.insert("image".into(), JsonText::string(&image.to_string()));
    }
    outputs.retain(|name, _| step.names.contains(name));
    outputs.into_iter().map(|(name, value)| (format!("{}.{name}", step.step).into(), value)).collect()
}

/// Decides in advance what a process of a service does. `is_serving` says whether its instance accepts connections now.
pub(super) fn unit_course(
    stand_ins: &StandIns,
    unit: &Unit,
    process: &Process,
    is_serving: bool,
    rng: &mut SmallRng,
) -> UnitBehaviour {
    let stand_in = stand_ins.programs.services.get(unit.guid().as_str()).cloned().unwrap_or_default();
    let ending = |runs, status| UnitBehaviour {
        runs,
        end: ProcessEnd::Exited { status, out_of_memory: false, held: Vec::new() },
        ignores_sigterm: false,
        is_check: false,
        listens: None,
    };
    let is_check = process.step.is_none();
    if is_check {
        return UnitBehaviour { is_check, ..ending(AT_ONCE, if is_serving { 0 } else { EXIT_FAILED }) };
    }
    if stand_in.setup_commands.contains(&(process.path.clone(), process.args.clone())) {
        return ending(SETUP_TIME, 0);
    }
    if stand_ins.fails(stand_in.failure_rate, rng) {
        return ending(stand_in.starts_in, EXIT_FAILED);
    }
    UnitBehaviour { listens: Some(stand_in.starts_in..FOR_EVER), ..ending(FOR_EVER, 0) }
}
