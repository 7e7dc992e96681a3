//! `capstan compose down`.

use std::time::Duration;

use capstan_compose::{
    Selection,
    down::{DownOptions, down},
};

use super::Reporter;
use crate::{
    confirm::Consent,
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
};

#[derive(Debug, clap::Args)]
pub(super) struct Down {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Time to wait for a container to stop; overrides its stop grace period
    #[arg(id = "grace", short = 't', value_name = "SECONDS")]
    timeout: Option<u64>,
    /// Also delete the volumes of the file with all their data, except external ones and local directories
    #[arg(short, long)]
    volumes: bool,
    /// With --volumes, also delete the data in the containers of services that are not in the file
    #[arg(long)]
    remove_orphans: bool,
    #[command(flatten)]
    consent: Consent,
    /// Time limit for the stop of each service
    #[arg(long, value_name = "DURATION", default_value = "5m", value_parser = humantime::parse_duration)]
    wait_max: Duration,
}

pub(super) async fn run(
    args: Down,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let Down { services, timeout, volumes, remove_orphans, consent, wait_max } = args;
    let wanted = DownOptions {
        services,
        volumes,
        remove_orphans,
        timeout: timeout.map(Duration::from_secs),
        wait_max,
        ..DownOptions::default()
    };
    let report =
        down(&wanted, selection, &options.client()?, &mut Reporter::with_consent(console, consent)).await?;
    if options.output == Output::Json {
        return Ok(console.json(&report)?);
    }
    if report.removed.is_empty() {
        console.note(&format!("{} has no services", report.project))?;
    }
    for line in report.lines() {
        console.line(line)?;
    }
    Ok(())
}
