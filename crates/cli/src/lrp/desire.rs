//! `capstan lrp desire FILE`.

use std::path::PathBuf;

use capstan_client::{cluster::UnenforcedField, input::search::quoted, receptor::Routes};
use capstan_model::requests::spec::nearest;

use super::wait::{self, Wait};
use crate::{
    console::Console,
    failure::{Failure, suggest_on},
    ingress,
    manifest::Manifest,
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct DesireArgs {
    /// File with the LRP in JSON or YAML, as in Diego's API; `-` reads standard input
    file: PathBuf,
    #[command(flatten)]
    wait: Wait,
}

pub(super) async fn run(
    args: &DesireArgs,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let create = Manifest::open(&args.file, console)?.read_lrp()?;
    note_misspelt_routes(&create.process_guid, &create.routes, console)?;
    let client = options.client()?;
    let guid = &create.process_guid;
    let next = format!(
        "capstan lrp update {guid} {file} to change instances, routes or annotation; capstan lrp apply \
         {file} for any other change",
        file = quoted(&args.file.to_string_lossy())
    );
    let not_enforced = client.desire_lrp(&create).await.map_err(suggest_on(409, next))?;
    note_not_enforced(&not_enforced, console)?;
    ingress::note_routes(&client, guid, &create.routes, console).await?;

    wait_and_show(guid, "desired", args.wait, options, console).await
}

/// Warns of route keys that resemble `names` or `hosts`. They are not errors, because other routers may use any
/// key.
pub(super) fn note_misspelt_routes(
    guid: &str,
    routes: &Routes,
    console: &mut Console,
) -> Result<(), Failure> {
    for known in ["names", "hosts"].into_iter().filter(|known| !routes.contains_key(*known)) {
        let Some(key) = routes.keys().find(|key| nearest(&key.to_lowercase(), [known]).is_some()) else {
            continue;
        };
        console.note(&escape::line(&format!(
            "warning: {guid}: Capstan ignores routes.{key}; did you mean {known}?"
        )))?;
    }
    Ok(())
}

/// Names the fields that the cells do not enforce.
pub(super) fn note_not_enforced(members: &[String], console: &mut Console) -> Result<(), Failure> {
    if !members.is_empty() {
        console.note(&format!("stored, but not enforced by the nodes: {}", members.join(", ")))?;
    }
    if members.iter().any(|field| ["disk_mb", "egress_rules"].contains(&&**field)) {
        console.note("the setting diego_fields enforces disk_mb, and the egress_rules of containers")?;
    }
    Ok(())
}

/// Says why each of these fields of an LRP has no effect.
pub(super) fn explain_not_enforced(
    guid: &str,
    fields: &[UnenforcedField],
    console: &mut Console,
) -> Result<(), Failure> {
    for UnenforcedField { field, reason, .. } in fields {
        console.note(&escape::line(&format!("warning: {field} of {guid} has no effect: {reason}")))?;
    }
    Ok(())
}

/// Waits until a changed LRP runs, unless `--no-wait` was given, and shows the result. `past_verb` names the change,
/// such as `scaled`.
pub(super) async fn wait_and_show(
    guid: &str,
    past_verb: &str,
    wait: Wait,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let rollout =
        if wait.no_wait { None } else { Some(wait::until_running(&client, guid, wait, console).await?) };
    match (options.output, rollout) {
        (Output::Json, _) => {
            let desired = client.desired_lrp(guid).await?;
            let actual = client.instances_of(guid).await?;
            console.json(&serde_json::json!({ "desired": desired, "actual": actual }))?;
        }
        (Output::Table, Some(rollout)) => console.line(format!("{guid}: {rollout}"))?,
        (Output::Table, None) => {
            console.line(format!("{past_verb} {guid}"))?;
            console.note(&format!("next: capstan lrp show {guid}"))?;
        }
    }
    Ok(())
}
