//! Stands for `capstan __launch`, which surrounds the process of a step.

use std::sync::Arc;

use capstan_model::workflow::json::JsonText;
use capstan_node::{
    executor::{StartSpec, TryKey},
    jobs::step::{ARGUMENT, Launch},
};
use serde_json::Map;

use super::program::Course;
use crate::processes::{Given, output_of};

/// The process inside the launcher, and its surroundings. Other processes have none.
pub(super) fn unwrap(spec: &StartSpec) -> (StartSpec, Launch) {
    if spec.args != [ARGUMENT] {
        return (spec.clone(), Launch::default());
    }
    let mut launch: Launch = serde_json::from_slice(&spec.stdin).expect("the node has written it");
    let args = launch.command.split_off(1);
    (StartSpec { args, ..StartSpec::new(spec.key, launch.command.concat()) }, launch)
}

pub(super) fn given(spec: &StartSpec, launch: &Launch) -> Arc<Given> {
    Arc::new(Given {
        args: spec.args.clone(),
        workspace: launch.workspace.clone(),
        secrets: launch.secrets.clone(),
    })
}

/// A step writes the output `out`, and prints up to three lines. It does so even if it fails, as a plugin may.
pub(super) fn surround(key: TryKey, launch: &Launch, mut course: Course) -> Course {
    if let Some(step) = &launch.step {
        let lines = "line\n".repeat((course.runs.as_millis() % 7 % 4) as usize);
        let out = output_of(&(key.request, key.job, key.try_no));
        let data = step.job_data(Map::from_iter([("out".to_owned(), out.into())]), lines.as_bytes());
        let data = data.expect("these outputs are small");
        course.job_data =
            data.iter().map(|(name, value)| (name.as_str().into(), JsonText::from(value))).collect();
    }
    // A careless process prints its secrets.
    course.stdout.extend(launch.secrets.values().map(|value| launch.masks().text(value)));
    course
}
