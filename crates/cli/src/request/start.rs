//! `capstan request start NAME [k=v ...]`.

use capstan_client::{
    cluster::ScheduleRequest,
    spin_cycle::{CreateRequest, UtcTime},
};
use serde_json::Value;

use super::{plan, prompt, suggest, wait};
use crate::{console::Console, failure::Failure, options::CallOptions, text::arg};

#[derive(Debug, clap::Args)]
pub struct Start {
    /// Name of the request
    name: String,
    /// Args: NAME=TEXT, or NAME:=JSON for lists and other values; at a terminal, the command asks for missing
    /// ones
    #[arg(value_name = "ARG", value_parser = arg::parse)]
    args: Vec<(String, Value)>,
    /// Wait until the request ends; the exit code is 0 only if it is complete
    #[arg(short, long)]
    wait: bool,
    /// Show the jobs and start nothing; plugins create their jobs as for a start
    #[arg(long, conflicts_with = "wait")]
    dry_run: bool,
    /// Start at this time instead of now: '2026-12-20 02:00' in the zone of this machine, RFC 3339, or +2h
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "dry_run")]
    at: Option<jiff::ZonedDateTime>,
}

/// Completes and checks the args of a request. Then schedules it, plans it or starts it, as the flags say.
pub(super) async fn run(start: Start, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let mut args = arg::by_name(start.args, console)?;
    let offered = client.request_list().await?;
    if let Some(entry) = offered.iter().find(|entry| entry.name == start.name) {
        prompt::complete(entry, &mut args, console)?;
    } else if let Err(error) = client.dry_run(&CreateRequest { kind: start.name.clone(), args: None }).await
        && error.code() == Some("denied")
        && client.projects().await.is_ok_and(|projects| !projects.is_empty())
    {
        // The list leaves out the types of other projects, so report the denial instead of an unknown request.
        return Err(error.into());
    }
    suggest::check(&start.name, &args, &offered)?;

    if let Some(at) = start.at {
        console.note(&format!("the time is {}", at.strftime("%Y-%m-%d %H:%M:%S %Z (%:z)")))?;
        let at = UtcTime::from_unix_nanos(u64::try_from(at.timestamp().as_nanosecond()).unwrap_or_default());
        let request = client.schedule_request(&ScheduleRequest { kind: start.name, args, at }).await?;
        return super::report_started(&client, &request, start.wait, options, console).await;
    }

    let args = if args.is_empty() { None } else { Some(args) };
    let create = CreateRequest { kind: start.name, args };
    if start.dry_run {
        let plan = client.dry_run(&create).await?;
        return plan::print(&plan, options, console);
    }
    let request = client.create_request(&create).await?;
    if start.wait {
        console.note(&format!("started {} request {}", request.kind, request.id))?;
        return wait::until_ended(&client, &request.id, options, console).await;
    }
    options.output.print(&request, format!("started {} request {}", request.kind, request.id), console)?;
    options.output.suggest(&format!("capstan request wait {}", request.id), console)
}

fn parse_time(text: &str) -> Result<jiff::ZonedDateTime, String> {
    let zone = jiff::tz::TimeZone::system();
    let moment = match text.strip_prefix('+') {
        Some(wait) => humantime::parse_duration(wait)
            .ok()
            .and_then(|wait| jiff::Timestamp::now().checked_add(wait).ok()),
        // A time without an offset is in the zone of this machine.
        None => text.parse().ok().or_else(|| zone.to_timestamp(text.parse().ok()?).ok()),
    };
    let moment = moment.ok_or("expected '2026-12-20 02:00', 2026-12-20T02:00:00+01:00 or +2h")?;
    Ok(jiff::ZonedDateTime::new(moment, zone))
}
