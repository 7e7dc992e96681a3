//! Stands for `capstan __launch`, which surrounds the process of a step.

use std::sync::Arc;

use capstan_guardian::protocol::End;
use capstan_model::requests::json::JsonText;
use capstan_node::work::{
    executor::{StartSpec, TryKey},
    helper::Subcommand,
    launch::{JobLaunch, LaunchRequest, SecretValues, StagedInput},
};
use serde_json::json;

use super::program::JobBehaviour;
use crate::{
    processes::{Given, output_of},
    steps_load::reference,
};

/// Returns the process inside a launcher, and its launch settings. Without a launcher, these are the defaults.
pub(super) fn unwrap(spec: &StartSpec) -> (StartSpec, JobLaunch) {
    if !spec.args.starts_with(&Subcommand::Launch.args()) {
        return (strip_shell(spec.clone()), JobLaunch::default());
    }
    let Ok(LaunchRequest::Job(mut launch)) = serde_json::from_slice(&spec.stdin) else {
        panic!("the node has sent no job")
    };
    let is_detached = launch.env.iter().all(|(name, _)| name == "TMPDIR") && launch.workspace.is_none();
    assert!(
        !spec.is_trusted || is_detached,
        "a process with the node's token has the surroundings of its step"
    );

    // Simulated programs stand in for compose and for builds.
    if launch.command.ends_with(&Subcommand::Compose.args()) {
        capstan_model::sometimes!("a compose step deploys its files", spec.is_trusted);
        launch.command = ["moody", "800", "0"].map(str::to_owned).into();
    } else if launch.build.is_some() {
        launch.command = ["work", "600", "0"].map(str::to_owned).into();
    }

    let args = launch.command.split_off(1);
    let program = launch.command.concat();
    let inner =
        StartSpec { args, env: spec.env.clone(), limits: spec.limits, ..StartSpec::new(spec.key, program) };
    (strip_shell(inner), *launch)
}

/// Replaces a call of a shell by the command in its script. The script is only split into words.
fn strip_shell(mut spec: StartSpec) -> StartSpec {
    if let ("bash" | "sh", [.., script, _name]) = (&*spec.program, &spec.args.clone()[..]) {
        let mut words = script.split_whitespace().map(str::to_owned);
        spec.program = words.next().unwrap_or_default();
        spec.args = words.collect();
    }
    spec
}

/// Collects all that a process gets, for the invariants to check.
pub(super) fn given(spec: &StartSpec, launch: &JobLaunch) -> Arc<Given> {
    let contents =
        |input: &StagedInput| input.archives.iter().map(|path| path.display().to_string()).collect();
    let mut options =
        Vec::from_iter(launch.container.iter().map(|container| format!("image={}", container.image)));
    options.extend(launch.files.iter().map(|(path, text)| format!("file:{path}={text}")));
    options.extend(secret_files(&launch.secrets));
    let mounts = launch.container.iter().flat_map(|container| &container.mounts).chain(&launch.volumes);
    options.extend(mounts.map(|bind| mount(&bind.path, bind.read_only)));
    if let Some(limits) = spec.limits.resources {
        options.push(format!("memory_mb={} cpu_millis={}", limits.memory_bytes >> 20, limits.cpu_millis));
    }
    Arc::new(Given {
        options,
        inputs: launch.inputs.iter().map(|input| (input.step.clone(), contents(input))).collect(),
        program: spec.program.clone(),
        args: spec.args.clone(),
        dir: launch.dir.clone(),
        env: launch.env.iter().chain(&spec.env).cloned().collect(),
        workspace: launch.workspace.clone(),
        secrets: launch.secrets.variables.clone(),
    })
}

pub(super) fn secret_files(secrets: &SecretValues) -> impl Iterator<Item = String> {
    secrets.files.iter().map(|(name, value)| format!("secret:{name}={}", String::from_utf8_lossy(value)))
}

pub(super) fn mount(path: &str, is_read_only: bool) -> String {
    format!("{}:{path}", if is_read_only { "ro" } else { "rw" })
}

/// Adds the outputs of a step to the behaviour of its process, even if it fails, as a plugin may. A step prints up to
/// three lines, and writes the output `out`, whose value the variable `OUT` can choose. A build writes `image`
/// instead. If the reference interpreter knows the process, it decides the running time, the exit code and the output
/// `v`.
pub(super) fn add_launcher_effects(
    key: TryKey,
    launch: &JobLaunch,
    given: &Given,
    mut course: JobBehaviour,
) -> JobBehaviour {
    let reference_behaviour = reference::observe(given).map(|(_, behaviour)| behaviour);
    if let Some(reference_behaviour) = &reference_behaviour {
        course.runs = reference_behaviour.takes / reference::SPEED;
        course.end = End::Exited(reference_behaviour.fails.into());
    }

    if let Some(step) = &launch.step {
        // The running time stands in for a random number.
        let line_count = (course.runs.as_millis() % 7 % 4) as usize;
        let lines = "line\n".repeat(line_count);
        let (name, value) = match launch.build {
            Some(_) => {
                let (image, _) = super::images::built(key);
                ("image", image.to_string())
            }
            None => {
                let chosen = given.env.get("OUT").cloned();
                ("out", chosen.unwrap_or_else(|| output_of(&(key.request, key.job, key.try_no))))
            }
        };
        let output = match reference_behaviour {
            Some(reference_behaviour) => ("v".into(), JsonText::from(&json!(reference_behaviour.output))),
            None => (name.into(), JsonText::string(&value)),
        };
        let data = step.job_data([output].into(), lines.as_bytes(), &launch.masks());
        course.job_data = data.expect("these outputs are small");
    }
    // A careless process prints its secrets.
    course.stdout.extend(launch.secrets.variables.values().map(|value| launch.masks().text(value)));
    course
}
