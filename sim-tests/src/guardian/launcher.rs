//! Stands for `capstan __launch`, which surrounds the process of a step.

use std::sync::Arc;

use capstan_guardian::protocol::End;
use capstan_model::requests::json::JsonText;
use capstan_node::work::{
    executor::{StartSpec, TryKey},
    helper::Subcommand,
    launch::{JobLaunch, LaunchRequest, StagedInput},
};
use serde_json::json;

use super::program::Course;
use crate::{
    processes::{Given, output_of},
    steps_load::reference,
};

/// The process inside the launcher, and its surroundings. Other processes have none.
pub(super) fn unwrap(spec: &StartSpec) -> (StartSpec, JobLaunch) {
    if !spec.args.starts_with(&Subcommand::Launch.args()) {
        return (spec.clone(), JobLaunch::default());
    }
    let Ok(LaunchRequest::Job(mut launch)) = serde_json::from_slice(&spec.stdin) else {
        panic!("the node has sent no job")
    };
    let is_detached = launch.env.iter().all(|(name, _)| name == "TMPDIR") && launch.workspace.is_none();
    assert!(
        !spec.is_trusted || is_detached,
        "a process with the node's token has the surroundings of its step"
    );
    if launch.command.ends_with(&Subcommand::Compose.args()) {
        capstan_model::sometimes!("a compose step deploys its files", spec.is_trusted);
        launch.command = ["moody", "800", "0"].map(str::to_owned).into();
    } else if launch.build.is_some() {
        launch.command = ["work", "600", "0"].map(str::to_owned).into();
    }
    let args = launch.command.split_off(1);
    (StartSpec { args, ..StartSpec::new(spec.key, launch.command.concat()) }, *launch)
}

pub(super) fn given(spec: &StartSpec, launch: &JobLaunch) -> Arc<Given> {
    let contents =
        |input: &StagedInput| input.archives.iter().map(|path| path.display().to_string()).collect();
    Arc::new(Given {
        inputs: launch.inputs.iter().map(|input| (input.step.clone(), contents(input))).collect(),
        program: spec.program.clone(),
        args: spec.args.clone(),
        dir: launch.dir.clone(),
        env: launch.env.iter().chain(&spec.env).cloned().collect(),
        workspace: launch.workspace.clone(),
        secrets: launch.secrets.variables.clone(),
    })
}

/// A step writes the output `out`, and prints up to three lines. It does so even if it fails, as a plugin may.
pub(super) fn surround(key: TryKey, launch: &JobLaunch, given: &Given, mut course: Course) -> Course {
    let behaviour = reference::observe(given).map(|(_, behaviour)| behaviour);
    if let Some(behaviour) = &behaviour {
        (course.runs, course.end) = (behaviour.takes / reference::SPEED, End::Exited(behaviour.fails.into()));
    }
    if let Some(step) = &launch.step {
        let lines = "line\n".repeat((course.runs.as_millis() % 7 % 4) as usize);
        let (name, out) = match launch.build {
            Some(_) => ("image", super::images::built(key).0.to_string()),
            None => ("out", output_of(&(key.request, key.job, key.try_no))),
        };
        let output = match behaviour {
            Some(behaviour) => ("v".into(), JsonText::from(&json!(behaviour.output))),
            None => (name.into(), JsonText::string(&out)),
        };
        let data = step.job_data([output].into(), lines.as_bytes(), &launch.masks());
        course.job_data = data.expect("these outputs are small");
    }
    // A careless process prints its secrets.
    course.stdout.extend(launch.secrets.variables.values().map(|value| launch.masks().text(value)));
    course
}
