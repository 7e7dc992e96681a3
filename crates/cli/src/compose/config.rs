//! `capstan compose config`: the files of a stack as one, with the values of their variables.

use std::collections::BTreeSet;

use capstan_client::short::yaml;
use capstan_compose::{Selection, files};

use super::Reporter;
use crate::{console::Console, failure::Failure, options::Output};

#[derive(Debug, clap::Args)]
#[group(multiple = false)]
pub(super) struct ShowConfig {
    /// Only check the files
    #[arg(short, long)]
    quiet: bool,
    /// Print the names of the services
    #[arg(long)]
    services: bool,
    /// Print the names of the volumes
    #[arg(long)]
    volumes: bool,
    /// Print the images
    #[arg(long)]
    images: bool,
    /// Format of the file
    #[arg(long, value_parser = ["yaml", "json"])]
    format: Option<String>,
}

/// Prints the merged compose file or, with a flag, only its services, volumes or images. `--quiet` only checks it.
pub(super) fn run(
    config: &ShowConfig,
    selection: &Selection,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let file = files::merged(selection, &mut Reporter::new(console))?;
    let entries = |key: &str| file[key].as_object().into_iter().flatten();
    let names: BTreeSet<&str> = match config {
        ShowConfig { quiet: true, .. } => return Ok(()),
        ShowConfig { services: true, .. } => entries("services").map(|(name, _)| &**name).collect(),
        ShowConfig { volumes: true, .. } => entries("volumes").map(|(name, _)| &**name).collect(),
        ShowConfig { images: true, .. } => {
            entries("services").filter_map(|(_, service)| service["image"].as_str()).collect()
        }
        _ if output == Output::Json || config.format.as_deref() == Some("json") => {
            return Ok(console.json(&file)?);
        }
        _ => return Ok(console.line(yaml::of_value(&file).trim_end())?),
    };
    match output {
        Output::Json => console.json(&names)?,
        Output::Table => names.iter().try_for_each(|name| console.line(name))?,
    }
    Ok(())
}
