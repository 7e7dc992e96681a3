//! `capstan backup ls` and `rm`.

use std::time::Duration;

use capstan_client::{
    Client,
    cluster::{BackupEntry, BackupMethod, BackupOverview, BackupSubject, BackupSummary, VolumeCoverage},
    spin_cycle::UtcTime,
    words::{ago, size},
};
use serde_json::json;

use crate::{
    confirm::{self, Consent},
    console::{Console, Shade},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Args)]
pub struct Ls {
    /// List all backups of cluster, stack/NAME or volume/NAME
    subject: Option<BackupSubject>,
    /// List how the next backup takes each volume
    #[arg(long)]
    volumes: bool,
}

#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Id of the backup
    backup: String,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(args: &Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let now = (console.now)();
    match &args.subject {
        subject if args.volumes => {
            let coverage = client.backup_coverage(subject.as_ref()).await?;
            options.output.print_list(&coverage, coverage_table, "no volumes", console)
        }
        Some(subject) => {
            let backups = client.backups_of(subject).await?;
            options.output.print_list(&backups, |backups| catalog_table(backups, now), "no backups", console)
        }
        None => overview(&client, options.output, console).await,
    }
}

pub(super) async fn remove(args: &Rm, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let id = escape::line(&args.backup);
    confirm::ask(&format!("Delete backup {id} for ever?"), args.consent, console)?;
    options.client()?.delete_backup(&args.backup).await?;
    let text =
        format!("removed backup {id}; the next prune deletes its data, or capstan backup prune does now");
    options.output.print(&json!({ "id": args.backup }), text, console)
}

pub(super) async fn overview(client: &Client, output: Output, console: &mut Console) -> Result<(), Failure> {
    let overview = client.backups().await?;
    if output == Output::Json {
        return Ok(console.json(&overview)?);
    }
    if overview.repository.is_none() {
        return Ok(
            console.note("the cluster makes no backups; capstan backup enable REPOSITORY starts them")?
        );
    }
    console.line(subject_table(&overview.subjects, (console.now)()).render(console))?;
    for remark in remarks(&overview) {
        console.note(&escape::line(&remark))?;
    }
    Ok(())
}

/// Returns the notes below the table: that backups are disabled, the unfinished jobs, and each problem with its next
/// step.
fn remarks(overview: &BackupOverview) -> Vec<String> {
    let mut remarks = Vec::new();
    if overview.repository.as_ref().is_some_and(|repository| !repository.enabled) {
        remarks.push("backups are disabled; capstan backup enable starts them again".to_owned());
    }
    for job in &overview.jobs {
        let state = match (&job.waiting, &job.progress) {
            (Some(reason), _) => format!("waits: {reason}"),
            (None, Some(progress)) => format!("has copied {} of {}", size(progress.bytes), progress.part),
            (None, None) => "runs".to_owned(),
        };
        remarks.push(format!(
            "job {}, a {} of {}, {state}",
            job.number,
            job.kind.name(),
            job.subject.described()
        ));
    }
    let of_repository = overview.repository.iter().filter_map(|repository| repository.failure.as_ref());
    let of_subjects = overview.subjects.iter().filter_map(|summary| summary.problem.as_ref());
    for problem in of_repository.chain(of_subjects) {
        remarks.push(format!("problem: {}", problem.message));
        remarks.push(format!("next: {}", problem.next));
    }
    remarks
}

fn subject_table(subjects: &[BackupSummary], now: UtcTime) -> Table {
    let mut table = Table::new(&["SUBJECT", "STATE", "BACKUPS", "NEWEST", "TAKEN", "SIZE", "CHECKED"]);
    for summary in subjects {
        let newest = summary.newest.as_ref();
        let (state, shade) = match newest {
            _ if summary.problem.is_some() => ("problem", Shade::Bad),
            _ if !summary.active => ("inactive", Shade::Dim),
            Some(_) => ("ok", Shade::Good),
            None => ("no backup", Shade::Busy),
        };
        table.row([
            Cell::text(&summary.subject),
            Cell::text(state).shaded(shade),
            Cell::number(summary.count),
            Cell::maybe(newest.map(|backup| &backup.id)),
            Cell::maybe(newest.and_then(|backup| backup.at).map(|at| ago(at, now))),
            Cell::maybe(newest.map(|backup| size(backup.bytes))),
            Cell::maybe(summary.checked_at.map(|at| ago(at, now))),
        ]);
    }
    table
}

fn catalog_table(backups: &[BackupEntry], now: UtcTime) -> Table {
    let mut table = Table::new(&["BACKUP", "TAKEN", "RELEASE", "SIZE", "CHECKED", "NOTE"]);
    for backup in backups {
        let note = match (&backup.damage, &backup.kept_because) {
            (Some(damage), _) => Cell::text(format!("damaged: {damage}")).shaded(Shade::Bad),
            (None, reason) => Cell::maybe(reason.as_ref().map(|reason| format!("kept: {reason}"))),
        };
        table.row([
            Cell::text(&backup.id),
            Cell::maybe(backup.at.map(|at| ago(at, now))),
            Cell::maybe(backup.release),
            Cell::text(size(backup.bytes)),
            Cell::maybe(backup.checked_at.map(|at| ago(at, now))),
            note,
        ]);
    }
    table
}

pub(super) fn coverage_table(volumes: &[VolumeCoverage]) -> Table {
    let mut table = Table::new(&["VOLUME", "SUBJECT", "METHOD", "EVERY", "DETAIL"]);
    for volume in volumes {
        let is_backed_up = volume.method.is_some_and(|method| method != BackupMethod::Off);
        let method = match volume.method {
            Some(method) => Cell::text(method.name()),
            None => Cell::text("none").shaded(Shade::Bad),
        };
        let interval = humantime::format_duration(Duration::from_secs(volume.every_seconds));
        table.row([
            Cell::text(&volume.volume),
            Cell::text(&volume.subject),
            method,
            Cell::maybe(is_backed_up.then_some(interval)),
            Cell::text(&volume.detail).or_dash(),
        ]);
    }
    table
}
