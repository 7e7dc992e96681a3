//! `capstan compose ls`, `history`, `rollback`, `restore`, `wait` and `cancel`.

use capstan_client::{
    cluster::{BackupSubject, ComposeProject, ComposeRelease, ReleaseResult},
    words::ago,
};
use capstan_compose::release::{
    follow,
    rollback::{self, RollbackOptions},
};

use super::{Reporter, ps, up::WaitOptions};
use crate::{
    backup::RestoreChoice,
    confirm::Consent,
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Args)]
pub(super) struct Ls {
    /// Print only the names
    #[arg(short, long)]
    quiet: bool,
    /// Include the stacks of which only the releases are left
    #[arg(short, long)]
    all: bool,
}

#[derive(Debug, clap::Args)]
pub(super) struct Rollback {
    /// Number of the release [default: the last good one before the present one]
    release: Option<u32>,
    /// Let the local files of that release overwrite what programs have written; keeps a copy of each such volume
    #[arg(long)]
    replace_data: bool,
    #[command(flatten)]
    patience: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

/// Lists the stacks, each with the number of its ready services and its newest release.
pub(super) async fn list(args: &Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let projects =
        if args.all { client.all_compose_projects().await? } else { client.compose_projects().await? };
    let mut table = Table::new(&["NAME", "SERVICES", "RELEASE", "RESULT", "DEPLOYED", "BY"]);
    for project in &projects {
        let ComposeProject { name, record, running, unready, stopped, mixed, .. } = project;
        // Services that are scaled to zero count neither as ready nor as not ready.
        let idle = running.values().filter(|service| service.instances == Some(0)).count();
        let active = running.len() - idle;
        let not_ready = (unready.len() + stopped.len()).saturating_sub(idle);
        let services = if running.is_empty() {
            Cell::text("down").shaded(Shade::Dim)
        } else if *mixed {
            Cell::text(format!("{} of {active} ready, mixed", active - not_ready)).shaded(Shade::Bad)
        } else {
            let shade = if not_ready == 0 { Shade::Good } else { Shade::Busy };
            Cell::text(format!("{} of {active} ready", active - not_ready)).shaded(shade)
        };
        let [number, result, at, by] = summary(project, record.releases.last(), console);
        table.row([Cell::text(name), services, number, result, at, by]);
    }
    match options.output {
        Output::Json => console.json(&projects)?,
        Output::Table if args.quiet => {
            projects.iter().try_for_each(|project| console.line(escape::line(&project.name)))?;
        }
        Output::Table if projects.is_empty() => console.note("no stacks")?,
        Output::Table => console.line(table.render(console))?,
    }
    Ok(())
}

/// Lists the releases of a stack. Then names the last failure, the rollbacks that are impossible, and the services that
/// have changed since the newest release.
pub(super) async fn history(name: &str, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let project = options.client()?.compose_project(name).await?;
    if options.output == Output::Json {
        return Ok(console.json(&project)?);
    }
    let Some(newest) = project.record.releases.last() else {
        return Ok(console
            .note(&format!("{name} has no releases; from cluster version 6 on, its next up makes one"))?);
    };

    let mut table = Table::new(&["RELEASE", "RESULT", "DEPLOYED", "BY", "COMMIT", "CHANGED", "MESSAGE"]);
    for release in &project.record.releases {
        let services_and_tasks = &project.record.changed_by(release) | &release.tasks;
        let changed = Vec::from_iter(services_and_tasks).join(", ");
        let [number, result, at, by] = summary(&project, Some(release), console);
        let texts = [format!("{:.12}", release.commit), changed, release.description()];
        let [commit, changed, message] = texts.map(|text| Cell::text(text).or_dash());
        table.row([number, result, at, by, commit, changed, message]);
    }
    console.line(table.render(console))?;

    let last_failure = project
        .record
        .releases
        .iter()
        .rev()
        .find_map(|release| Some((release.number, release.failure.as_ref()?)));
    if let Some((number, failure)) = last_failure {
        console.line(escape::line(&format!("release {number} has failed: {}", failure.headline())))?;
    }
    for plan in project.rollbacks.iter().filter(|plan| !plan.obstacles.is_empty()) {
        console.line(escape::line(&format!("no rollback to {}: {}", plan.to, plan.obstacles.join("; "))))?;
    }
    if !project.differences.is_empty() && project.running_release.is_none() {
        let services = Vec::from_iter(project.differences).join(", ");
        let cause = if newest.failure.is_some() { ", by its undo or otherwise" } else { "" };
        console.line(escape::line(&format!("changed since release {}{cause}: {services}", newest.number)))?;
    }
    Ok(())
}

pub(super) async fn rollback(
    args: &Rollback,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let wanted = RollbackOptions {
        to: args.release,
        replace_data: args.replace_data,
        wait_max: args.patience.limit(),
        request: None,
    };
    rollback::rollback(
        project,
        &wanted,
        &options.client()?,
        &mut Reporter::with_consent(console, args.consent),
    )
    .await?;
    ps::run(project, options, console).await
}

pub(super) async fn restore(
    choice: &RestoreChoice,
    stack: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let job = choice.restore(BackupSubject::Stack(stack.to_owned()), &options.client()?, console).await?;
    ps::run(job.subject.stack().unwrap_or(stack), options, console).await
}

pub(super) async fn wait(
    args: WaitOptions,
    stack: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    follow::wait(stack, args.limit(), &options.client()?, &mut Reporter::new(console)).await?;
    ps::run(stack, options, console).await
}

pub(super) async fn cancel(
    args: WaitOptions,
    stack: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    follow::cancel(stack, args.limit(), &options.client()?, &mut Reporter::new(console)).await?;
    ps::run(stack, options, console).await
}

/// The table cells of a release: its number, its result, its time and its caller.
fn summary(project: &ComposeProject, release: Option<&ComposeRelease>, console: &Console) -> [Cell; 4] {
    let Some(release @ ComposeRelease { number, result, at, by, .. }) = release else {
        return [None::<&str>; 4].map(Cell::maybe);
    };
    let shade = match result {
        ReleaseResult::Succeeded => Shade::Good,
        ReleaseResult::Failed => Shade::Bad,
        _ => Shade::Busy,
    };
    [
        Cell::text(number.to_string()),
        Cell::text(project.result_name(release)).shaded(shade),
        Cell::maybe(at.map(|at| ago(at, (console.now)()))),
        Cell::text(by).or_dash(),
    ]
}
