//! `capstan backup restore` and `capstan compose restore`.

use std::fmt::Write;

use capstan_client::{
    Client,
    cluster::{
        BackupJob, BackupSubject, BackupSummary, RestorePlan, RestoreRequest, VolumeEntry, VolumeState,
    },
    words::{ago, size},
};
use capstan_compose::{Observer, release::follow};
use futures::StreamExt;

use super::{enable::wait_for_scan, jobs};
use crate::{
    compose::{Reporter, WaitOptions},
    confirm::{self, Consent},
    console::Console,
    failure::{self, Exit, Failure},
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Restore {
    /// stack/NAME or volume/NAME; cluster brings back the stored images that are lost
    #[arg(required_unless_present = "lost")]
    subject: Option<BackupSubject>,
    #[command(flatten)]
    choice: RestoreChoice,
    /// Restore all that was on removed nodes, each from its newest backup
    #[arg(long, conflicts_with_all = ["subject", "backup", "copy"])]
    lost: bool,
}

/// The arguments of all restores.
#[derive(Debug, clap::Args)]
pub(crate) struct RestoreChoice {
    /// Id of the backup, as `capstan backup ls SUBJECT` shows it [default: the newest]
    backup: Option<String>,
    /// Restore to a new name, and change nothing else; such a stack is cut off from the outside
    #[arg(long = "as", value_name = "NAME")]
    copy: Option<String>,
    /// Name or id of the machine for lost and new volumes [default: the one with the most free memory]
    #[arg(long = "node", visible_alias = "cell", value_name = "NODE")]
    cell: Option<String>,
    #[command(flatten)]
    patience: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn run(args: Restore, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let jobs = match args.subject {
        Some(subject) => vec![args.choice.restore(subject, &client, console).await?],
        None => args.choice.restore_lost(&client, console).await?,
    };
    if options.output == Output::Json {
        console.json(&jobs)?;
    }
    Ok(())
}

impl RestoreChoice {
    /// The newest backups, on any machine.
    pub(crate) fn newest(consent: Consent) -> Self {
        Self { backup: None, copy: None, cell: None, patience: WaitOptions::default(), consent }
    }

    /// Restores one subject after a confirmation. Returns when its services run again.
    pub(crate) async fn restore(
        &self,
        subject: BackupSubject,
        client: &Client,
        console: &mut Console,
    ) -> Result<BackupJob, Failure> {
        wait_for_scan(client).await?;
        let confirmed = self.confirm(self.request(subject), client, console).await?;
        self.execute(&confirmed, client, console).await
    }

    /// Restores the stored images, and each subject with a lost volume. A failure of one does not stop the others.
    pub(crate) async fn restore_lost(
        &self,
        client: &Client,
        console: &mut Console,
    ) -> Result<Vec<BackupJob>, Failure> {
        let subjects = wait_for_scan(client).await?.subjects;
        let has_images =
            |summary: &BackupSummary| summary.subject == BackupSubject::Cluster && summary.count > 0;
        let needs_restore = |summary: &BackupSummary| has_images(summary) || !summary.lost_volumes.is_empty();
        let mut lost = Vec::from_iter(subjects.into_iter().filter(needs_restore));
        if lost.is_empty() {
            console.note("nothing is lost")?;
        }
        // Stacks come last: a stack may mount a volume that is not its own, and needs its images.
        lost.sort_by_key(|summary| summary.subject.stack().is_some());

        let mut jobs = Vec::new();
        let mut outcome = Ok(());
        for summary in lost {
            let mut request = self.request(summary.subject);
            request.only_lost = true;
            let restored = match self.confirm(request, client, console).await {
                Ok(confirmed) => self.execute(&confirmed, client, console).await,
                Err(failure) => Err(failure),
            };
            match restored {
                Ok(job) => jobs.push(job),
                Err(failure) => {
                    // Print the failure at once, and keep its exit code for the end.
                    let exit = failure::conclude(Err(failure), console);
                    outcome = Err(Failure::Shown(exit));
                }
            }
        }
        outcome?;
        check_still_lost(client, console).await?;
        Ok(jobs)
    }

    fn request(&self, subject: BackupSubject) -> RestoreRequest {
        let mut request = RestoreRequest::default();
        request.subject = subject;
        request.backup.clone_from(&self.backup);
        request.copy.clone_from(&self.copy);
        request.node.clone_from(&self.cell);
        request
    }

    /// Shows the plan, and asks for confirmation if the restore replaces or stops something, or has warnings. A restore
    /// into a copy needs none. Returns the request pinned to the backup that was shown, because a newer one may appear
    /// meanwhile.
    async fn confirm(
        &self,
        mut request: RestoreRequest,
        client: &Client,
        console: &mut Console,
    ) -> Result<RestoreRequest, Failure> {
        let plan = client.plan_restore(&request).await?;
        for line in plan_lines(&plan, console) {
            console.note(&escape::line(&line))?;
        }
        let changes_nothing =
            plan.replaces.is_empty() && plan.lost_volumes.is_empty() && plan.stops.is_empty();
        let is_harmless = changes_nothing && plan.warnings.is_empty();
        if request.copy.is_none() && !is_harmless {
            confirm::ask(
                &format!("Restore {}?", escape::line(&plan.target.described())),
                self.consent,
                console,
            )?;
        }
        request.backup = Some(plan.backup.id);
        Ok(request)
    }

    /// Starts a restore and follows its job. If the job has started a release of a stack, also waits for that.
    async fn execute(
        &self,
        request: &RestoreRequest,
        client: &Client,
        console: &mut Console,
    ) -> Result<BackupJob, Failure> {
        let started = client.start_restore(request).await?;
        let job = jobs::follow(started.number, client, console).await?;
        if let Some(failure) = jobs::failure_of(&job) {
            return Err(failure);
        }

        if job.release.is_none() {
            return Ok(job);
        }
        let Some(stack) = job.subject.stack() else { return Ok(job) };
        let reporter = &mut Reporter::new(console);
        // `jobs::follow` has installed signal handlers, so this wait must handle ctrl-C itself.
        let mut signals = reporter.signals();
        tokio::select! {
            released = Box::pin(follow::wait(stack, self.patience.limit(), client, reporter)) => released?,
            _ = signals.next() => {
                let text = "the data is restored, but the wait for the services was interrupted";
                return Err(Failure::new(Exit::Unknown, text, format!("capstan compose -p {stack} wait")));
            }
        }
        Ok(job)
    }
}

/// Names the lost volumes that have no backups. Fails if a service needs one.
async fn check_still_lost(client: &Client, console: &mut Console) -> Result<(), Failure> {
    let lost = client.volumes().await?.into_iter().filter(|volume| volume.state == VolumeState::Lost);
    let (unused, needed): (Vec<_>, Vec<_>) = lost.partition(|volume| volume.lrps.is_empty());
    let names = |volumes: &[VolumeEntry]| {
        escape::line(&Vec::from_iter(volumes.iter().map(|volume| &*volume.name)).join(", "))
    };
    if !unused.is_empty() {
        console.note(&format!(
            "these unused volumes stay lost, until you run capstan volume rm: {}",
            names(&unused)
        ))?;
    }
    let Some(first) = needed.first().map(|volume| escape::line(&volume.name)) else { return Ok(()) };
    let text =
        format!("some services stay down, because these lost volumes get no backups: {}", names(&needed));
    let next = format!(
        "capstan backup restore volume/{first}, if it has an older one; or capstan volume move {first} --node NODE --empty"
    );
    Err(Failure::new(Exit::Refused, text, next))
}

/// Describes a restore plan: a headline with the backup, then the affected volumes and services, then the warnings.
fn plan_lines(plan: &RestorePlan, console: &Console) -> Vec<String> {
    let backup = &plan.backup;
    let mut headline = match &plan.target {
        BackupSubject::Cluster => format!("any stored image that is lost comes from backup {}", backup.id),
        target => format!("{} gets backup {}, of {}", target.described(), backup.id, size(backup.bytes)),
    };
    if let Some(at) = backup.at {
        let _ = write!(headline, ", taken {}", ago(at, (console.now)()));
    }
    if let Some(release) = backup.release {
        let _ = write!(headline, ", with release {release}");
    }

    let lists = [
        ("lost volumes", &plan.lost_volumes),
        ("volumes whose present data is kept under another name", &plan.replaces),
        ("stopped while the data is exchanged", &plan.stops),
    ];
    let lists = lists.into_iter().filter(|(_, names)| !names.is_empty());
    let mut lines = vec![headline];
    lines.extend(lists.map(|(title, names)| format!("  {title}: {}", names.join(", "))));
    lines.extend(plan.warnings.iter().map(|warning| format!("warning: {warning}")));
    lines
}
