//! `capstan compose plan`, and the flags that it shares with `up`.

use std::collections::{BTreeMap, BTreeSet};

use capstan_compose::{
    Selection, ServiceAction,
    plan::{PlannedService, Preview, UpOptions, preview},
};
use serde_json::{Value, json};

use super::{Reporter, images::BuildArgs};
use crate::{
    console::Console,
    failure::Failure,
    lrp::apply::show_plan,
    options::{CallOptions, Output},
};

#[derive(Debug, clap::Args)]
pub(super) struct PlanArgs {
    /// Only these services, and those that they depend on
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Leave out the services that they depend on
    #[arg(long)]
    no_deps: bool,
    /// Restart the services even if nothing has changed
    #[arg(long)]
    force_recreate: bool,
    /// Leave deployed services and their secrets as they are
    #[arg(long, conflicts_with = "force_recreate")]
    no_recreate: bool,
    /// Resolve the image tags again; without it, each service keeps its digest
    #[arg(long, value_name = "POLICY", value_parser = ["always", "missing"])]
    #[arg(num_args = 0..=1, require_equals = true, default_missing_value = "always")]
    pull: Option<String>,
    /// Remove the services that are no longer in the file
    #[arg(long)]
    remove_orphans: bool,
    /// Number of instances of a service; may be repeated
    #[arg(long, value_name = "SERVICE=N", value_parser = parse_scale)]
    scale: Vec<(String, u32)>,
    #[command(flatten)]
    images: BuildArgs,
}

fn parse_scale(text: &str) -> Result<(String, u32), &'static str> {
    let parsed = text.split_once('=').and_then(|(name, count)| Some((name.to_owned(), count.parse().ok()?)));
    parsed.ok_or("write SERVICE=N, such as web=3")
}

impl From<PlanArgs> for UpOptions {
    fn from(args: PlanArgs) -> Self {
        let PlanArgs {
            mut services,
            no_deps,
            force_recreate,
            no_recreate,
            pull,
            remove_orphans,
            scale,
            images,
        } = args;
        let pull = pull.is_some_and(|policy| policy == "always");
        if pull {
            // Docker's `--pull always` has no `=`, so clap takes `always` for a service.
            services.retain(|name| name != "always");
        }
        Self {
            services,
            no_deps,
            force_recreate,
            no_recreate,
            pull,
            remove_orphans,
            scale,
            images: images.into(),
            ..Self::default()
        }
    }
}

/// Prints what `up` would do to volumes, secrets, services and orphans, without changing anything.
pub(super) async fn run(
    args: PlanArgs,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let wanted = UpOptions::from(args);
    let plan = preview(&wanted, selection, &client, &mut Reporter::new(console)).await?;
    if options.output == Output::Json {
        return Ok(console.json(&as_json(&plan))?);
    }

    for (volume, (_, machine)) in &plan.new_volumes {
        console.line(format!("{volume}: a new volume on {machine}"))?;
    }
    for secret in &plan.secrets {
        let effect = "if it differs, up sets it, restarts its services, and runs their tasks again";
        console.line(format!("{secret}: a plan does not compare the value of a secret; {effect}"))?;
    }
    for PlannedService { guid, effect, action, .. } in &plan.services {
        if let Some(effect) = effect {
            show_plan(effect, &client, console).await?;
        }
        // Only tasks have no `effect`.
        match action {
            ServiceAction::Keep if effect.is_none() => {
                console.line(format!("{guid}: no change; the task has run"))?;
            }
            ServiceAction::Renew if effect.is_none() => {
                console.line(format!("{guid}: the task would run"))?;
            }
            ServiceAction::Restart(reason) => console.line(format!("  it would restart {reason}"))?,
            ServiceAction::Start => console.line("  it would start again")?,
            ServiceAction::Keep | ServiceAction::Renew => {}
        }
    }
    if wanted.remove_orphans {
        for orphan in &plan.orphans {
            console.line(format!("{orphan}: would be removed"))?;
        }
    }
    Ok(())
}

/// Converts a plan to JSON: the effect on each service, the tasks that would run, and the services that would start
/// or restart.
fn as_json(plan: &Preview) -> Value {
    let mut services = BTreeMap::new();
    let mut tasks = BTreeSet::new();
    let mut restarts = BTreeSet::new();
    for PlannedService { name, effect, action, .. } in &plan.services {
        if let Some(effect) = effect {
            services.insert(name, effect);
        } else if *action == ServiceAction::Renew {
            tasks.insert(name);
        }
        if matches!(action, ServiceAction::Start | ServiceAction::Restart(_)) {
            restarts.insert(name);
        }
    }
    let new_volumes = BTreeMap::from_iter(plan.new_volumes.iter().map(|(name, (cell, _))| (name, cell)));
    json!({
        "project": plan.project, "new_volumes": new_volumes, "secrets": plan.secrets,
        "services": services, "tasks": tasks, "restarts": restarts, "orphans": plan.orphans,
    })
}
