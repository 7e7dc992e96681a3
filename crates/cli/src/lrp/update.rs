//! `capstan lrp scale NAME N` and `capstan lrp update NAME`.

use std::{
    io,
    path::{Path, PathBuf},
};

use capstan_client::{
    Client,
    input::search::quoted,
    receptor::{DesiredLrpUpdate, Routes},
};
use serde::Serialize;
use serde_json::{Value, value::RawValue};

use super::{
    desire::{note_misspelt_routes, wait_and_show},
    desired_lrp_failure,
    wait::Wait,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    ingress,
    manifest::Manifest,
    options::CallOptions,
};

#[derive(Debug, clap::Args)]
pub struct Scale {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    /// Number of instances
    instances: u32,
    #[command(flatten)]
    wait: Wait,
}

#[derive(Debug, clap::Args)]
#[command(group(clap::ArgGroup::new("change").required(true).multiple(true)))]
pub struct UpdateArgs {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    /// File with the new instances, routes and annotation, or with the whole LRP; `-` reads standard input
    #[arg(group = "change", conflicts_with_all = ["instances", "routes", "no_routes", "annotation"])]
    file: Option<PathBuf>,
    /// Number of instances
    #[arg(long, group = "change", value_name = "N")]
    instances: Option<u32>,
    /// Route with a value in JSON; can be repeated, and replaces all routes
    #[arg(long = "route", group = "change", value_name = "NAME=JSON", value_parser = parse_route)]
    routes: Vec<(String, Box<RawValue>)>,
    /// Remove all routes
    #[arg(long, group = "change", conflicts_with = "routes")]
    no_routes: bool,
    /// New annotation, which may be any string
    #[arg(long, group = "change", value_name = "TEXT")]
    annotation: Option<String>,
    #[command(flatten)]
    wait: Wait,
}

pub(super) async fn scale(
    scale: &Scale,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let update = DesiredLrpUpdate { instances: Some(scale.instances.into()), ..DesiredLrpUpdate::default() };
    options.client()?.update_lrp(&scale.guid, &update).await.map_err(desired_lrp_failure(&scale.guid))?;
    wait_and_show(&scale.guid, "scaled", scale.wait, options, console).await
}

pub(super) async fn update(
    args: &UpdateArgs,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let replaces_routes = args.no_routes || !args.routes.is_empty();
    let update = match &args.file {
        Some(file) => read(file, &args.guid, &client, console).await?,
        None => DesiredLrpUpdate {
            instances: args.instances.map(Into::into),
            routes: replaces_routes.then(|| args.routes.iter().cloned().collect::<Routes>()),
            annotation: args.annotation.clone(),
        },
    };
    if let Some(routes) = &update.routes {
        note_misspelt_routes(&args.guid, routes, console)?;
    }
    client.update_lrp(&args.guid, &update).await.map_err(desired_lrp_failure(&args.guid))?;
    if let Some(routes) = &update.routes {
        ingress::note_routes(&client, &args.guid, routes, console).await?;
    }
    // Routes and annotation do not concern the instances, so there is nothing to wait for.
    let no_wait = args.wait.no_wait || update.instances.is_none();
    wait_and_show(&args.guid, "updated", Wait { no_wait, ..args.wait }, options, console).await
}

/// Reads an update. It may be the whole manifest of the LRP, if it differs from the cluster's only in fields
/// that can change.
async fn read(
    file: &Path,
    guid: &str,
    client: &Client,
    console: &mut Console,
) -> Result<DesiredLrpUpdate, Failure> {
    let mut manifest = Manifest::open(file, console)?;
    let can_change = |field_name: &str| DesiredLrpUpdate::MEMBERS.contains(&field_name);
    if !manifest.members().all(can_change) {
        let wanted = to_json(&manifest.read_lrp()?)?;
        let current = to_json(&client.desired_lrp(guid).await.map_err(desired_lrp_failure(guid))?)?;
        let differs = |field_name: &&str| {
            // The parsed LRP has only the long forms of the fields, so a short form is compared through them.
            let long_forms: &[&str] = match *field_name {
                "name" => &["process_guid"],
                "image" => &["rootfs"],
                "run" | "user" => &["setup", "action", "monitor", "container"],
                _ => std::slice::from_ref(field_name),
            };
            !can_change(field_name)
                && long_forms.iter().any(|field| wanted.get(*field) != current.get(*field))
        };
        let differing: Vec<_> = manifest.members().filter(differs).collect();
        if !differing.is_empty() {
            let message = format!(
                "{} differs from {guid} in {}; only {} can change",
                manifest.name(),
                differing.join(", "),
                DesiredLrpUpdate::MEMBERS.join(", "),
            );
            let next =
                format!("capstan lrp apply {} updates it to a new version", quoted(&file.to_string_lossy()));
            return Err(Failure::new(Exit::Refused, message, next));
        }
        manifest.keep(can_change);
    }
    manifest.read()
}

fn to_json(lrp: &impl Serialize) -> Result<Value, Failure> {
    Ok(serde_json::to_value(lrp).map_err(io::Error::from)?)
}

fn parse_route(text: &str) -> Result<(String, Box<RawValue>), String> {
    let (name, value) = text.split_once('=').ok_or("a route is NAME=JSON")?;
    let value = RawValue::from_string(value.to_owned());
    Ok((name.to_owned(), value.map_err(|error| format!("the value of {name} is not JSON: {error}"))?))
}
