//! Prints the plan of a request, for dry runs and previews.

use std::collections::BTreeMap;

use capstan_client::{
    cluster::{PlannedJob, RequestPlan},
    words::plain,
};
use serde_json::Value;

use crate::{
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
    },
};

/// Prints a plan: a line that counts its jobs, then its args, and a table of the jobs.
pub(super) fn print(plan: &RequestPlan, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    if options.output == Output::Json {
        return Ok(console.json(plan)?);
    }
    let rows = flatten_jobs(&plan.jobs);
    console.line(escape::line(&headline(plan, &rows)))?;
    for arg in &plan.args {
        console.line(format!("  {}={}", escape::line(&arg.name), escape::line(&plain(&arg.value))))?;
    }
    let mut table = Table::new(&["NAME", "TYPE", "ACTION", "TRIES", "TIMEOUT", "ARGS"]);
    // A group only adds something to its steps if it has retries or a timeout of its own.
    let is_shown = |job: &&PlannedJob| job.steps.is_empty() || job.retry > 0 || job.timeout.is_some();
    for job in rows.into_iter().filter(|job| job.kind != "noop").filter(is_shown) {
        table.row(row(job));
    }
    console.line(format!("\n{}", table.render(console)))?;
    Ok(())
}

/// Counts the jobs that are kept, skipped and to be run, and the latter by type. Groups do not count, nor do the jobs
/// that Capstan has added.
fn headline(plan: &RequestPlan, rows: &[&PlannedJob]) -> String {
    let jobs: Vec<&PlannedJob> =
        rows.iter().copied().filter(|job| !job.added && job.steps.is_empty()).collect();
    let mut to_run_by_type = BTreeMap::<&str, usize>::new();
    for job in jobs.iter().filter(|job| !job.kept && !job.skipped) {
        *to_run_by_type.entry(&job.kind).or_default() += 1;
    }
    let total = jobs.len();
    let to_run = to_run_by_type.values().sum::<usize>();
    let kept_count = jobs.iter().filter(|job| job.kept).count();
    let skipped_count = total - kept_count - to_run;

    let kept = if plan.retry_of.is_some() { format!("{kept_count} kept, ") } else { String::new() };
    let skipped = if skipped_count > 0 { format!("{skipped_count} skipped, ") } else { String::new() };
    let types: Vec<String> = to_run_by_type.iter().map(|(kind, count)| format!("{count} {kind}")).collect();
    format!("{}: {total} jobs, {kept}{skipped}{to_run} to run: {}", plan.kind, types.join(", "))
}

/// Each job, followed by those inside it.
fn flatten_jobs(jobs: &[PlannedJob]) -> Vec<&PlannedJob> {
    jobs.iter().flat_map(|job| [job].into_iter().chain(flatten_jobs(&job.steps))).collect()
}

fn row(job: &PlannedJob) -> [Cell; 6] {
    let args: Vec<String> =
        job.args.iter().map(|(name, value): (&String, &Value)| format!("{name}={}", plain(value))).collect();
    let action = match job {
        PlannedJob { kept: true, .. } => Cell::text("keep").shaded(Shade::Dim),
        PlannedJob { skipped: true, .. } => Cell::text("skip").shaded(Shade::Dim),
        _ => Cell::text("run"),
    };
    [
        Cell::text(&job.name),
        Cell::text(&job.kind),
        action,
        Cell::number(job.retry.saturating_add(1)),
        Cell::maybe(job.timeout.as_ref()),
        Cell::text(args.join(" ")),
    ]
}
