//! `capstan backup enable` and `disable`.

use std::{collections::BTreeMap, env, time::Duration};

use capstan_client::{
    CallError, Client,
    cluster::{BackupJob, BackupJobKind, BackupOverview, BackupRepository, BackupSetup},
};
use capstan_model::backups::RepositoryAccess;
use rand::distr::{Alphanumeric, SampleString};
use tokio::time::sleep;

use super::{jobs, list};
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::escape,
};

const PASSWORD_VARIABLE: &str = "RESTIC_PASSWORD";
/// Letters and digits: 190 bits.
const PASSWORD_CHARS: usize = 32;

#[derive(Debug, clap::Args)]
pub struct Enable {
    /// Repository of restic, such as s3:https://s3.example.com/BUCKET [default: the present one]
    #[allow(
        rustdoc::bare_urls,
        reason = "this is the text of `--help`, which would print the brackets of a link"
    )]
    repository: Option<String>,
    /// Interval of backups [default: 1h, or the present one]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    every: Option<Duration>,
    /// Let a backup freeze the writers of a volume for up to two seconds [default: ask]
    #[arg(long, value_name = "BOOL", num_args = 0..=1, require_equals = true, default_missing_value = "true")]
    allow_pauses: Option<bool>,
    /// Give restic a further variable of your environment, such as AWS_DEFAULT_REGION; may be repeated
    #[arg(long = "env", value_name = "NAME")]
    variables: Vec<String>,
    /// Do not wait for the first backups
    #[arg(long)]
    no_wait: bool,
    #[command(flatten)]
    consent: Consent,
}

/// Enables backups, shows how each volume will be backed up, and waits for the first backups unless `--no-wait`.
pub(super) async fn run(args: &Enable, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let current = client.backups().await?.repository;
    let setup = args.setup(current.as_ref(), console)?;
    let is_new_repository =
        args.repository.as_ref().is_some_and(|address| !is_current_repository(address, current.as_ref()));
    let repository = if is_new_repository && setup.password.is_none() {
        enable_without_password(setup, &client, console).await?
    } else {
        client.enable_backups(&setup).await.map_err(with_next_step)?
    };

    if repository.created && current.is_some() {
        console.note("warning: the repository is new, so the earlier backups are no longer listed")?;
    }
    let interval = humantime::format_duration(Duration::from_secs(repository.every_seconds));
    console.note(&format!("backups go to {}, every {interval}", escape::line(&repository.address)))?;
    let coverage = client.backup_coverage(None).await?;
    if options.output == Output::Table && !coverage.is_empty() {
        console.line(list::coverage_table(&coverage).render(console))?;
    }

    let jobs = if args.no_wait { Vec::new() } else { first_backups(&client, console).await? };
    list::overview(&client, options.output, console).await?;
    jobs::conclude(&jobs, console)
}

/// Makes the first backup of each active subject that has none, and returns the finished jobs. If the schedule has
/// already started such a job, it follows that one.
async fn first_backups(client: &Client, console: &mut Console) -> Result<Vec<BackupJob>, Failure> {
    let subjects = wait_for_scan(client).await?.subjects.into_iter().filter(|summary| summary.active);
    let mut ended = Vec::new();
    for subject in subjects.map(|summary| summary.subject) {
        let overview = client.backups().await?;
        if overview.subjects.iter().any(|summary| summary.subject == subject && summary.count > 0) {
            continue;
        }
        let begun =
            overview.jobs.into_iter().find(|job| job.kind == BackupJobKind::Backup && job.subject == subject);
        let job = match begun {
            Some(job) => job,
            None => client.start_backup_job(&jobs::job_request(BackupJobKind::Backup, subject)).await?,
        };
        ended.push(jobs::follow(job.number, client, console).await?);
    }
    Ok(ended)
}

pub(super) async fn disable(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    client.disable_backups().await?;
    let text = "the cluster makes no more backups; the repository keeps its backups, and restores still work";
    options.output.print(&client.backups().await?.repository, text, console)
}

impl Enable {
    /// Builds the settings to send from the flags and the environment. For the first repository, asks whether
    /// backups may pause services, unless a flag decides that.
    fn setup(
        &self,
        current: Option<&BackupRepository>,
        console: &mut Console,
    ) -> Result<BackupSetup, Failure> {
        let mut setup = BackupSetup::default();
        setup.repository.clone_from(&self.repository);
        setup.every_seconds = self.every.map(|every| every.as_secs());
        setup.allow_pauses = self.allow_pauses;
        if let Some(address) = &self.repository {
            setup.password = env::var(PASSWORD_VARIABLE).ok();
            setup.env = Some(self.environment(address, console)?);
        } else if !self.variables.is_empty() {
            let next = "name the repository too, so that all its variables are set together";
            return Err(Failure::new(Exit::Usage, "--env needs the repository", next));
        }
        let is_first_repository = current.is_none() && self.repository.is_some();
        if is_first_repository && setup.allow_pauses.is_none() {
            let question = "A consistent copy of most databases needs a pause: each backup freezes the service \
                            for up to two seconds. Allow that?";
            let is_confirmed = confirm::ask(question, self.consent, console).is_ok();
            setup.allow_pauses = Some(is_confirmed);
        }
        Ok(setup)
    }

    /// Collects the environment variables for the repository: the credentials that its kind of `address` needs, and the
    /// variables that the user has named.
    fn environment(&self, address: &str, console: &mut Console) -> Result<BTreeMap<String, String>, Failure> {
        let credentials = RepositoryAccess::credentials_of(address).iter().copied();
        let names = credentials.chain(self.variables.iter().map(String::as_str));
        names.map(|name| Ok((name.to_owned(), read_secret(name, console)?))).collect()
    }
}

fn is_current_repository(address: &str, current: Option<&BackupRepository>) -> bool {
    let access = RepositoryAccess { address: address.to_owned(), ..RepositoryAccess::default() };
    current.is_some_and(|current| current.address == access.public_address())
}

/// Creates the repository with a new password. If it exists, asks for the password that it has.
async fn enable_without_password(
    mut setup: BackupSetup,
    client: &Client,
    console: &mut Console,
) -> Result<BackupRepository, Failure> {
    let password = Alphanumeric.sample_string(&mut rand::rng(), PASSWORD_CHARS);
    setup.password = Some(password.clone());
    match client.enable_backups(&setup).await {
        Ok(repository) => {
            console.note(&format!("the password of the repository is {password}"))?;
            console
                .note("keep it outside this cluster: it is shown only now, and no backup opens without it")?;
            Ok(repository)
        }
        Err(error) if error.code() == Some("wrong_password") => {
            console.note("the repository exists")?;
            setup.password = Some(read_secret(PASSWORD_VARIABLE, console)?);
            client.enable_backups(&setup).await.map_err(with_next_step)
        }
        Err(error) if error.status() == Some(400) => Err(with_next_step(error)),
        // The server creates the repository first, so even a refused call may have done that.
        Err(error) => {
            console.note(&format!("if the repository was created, its password is {password}"))?;
            Err(with_next_step(error))
        }
    }
}

/// Reads a secret from the environment, or else from the terminal.
fn read_secret(name: &str, console: &mut Console) -> Result<String, Failure> {
    if let Ok(value) = env::var(name) {
        return Ok(value);
    }
    let name = escape::line(name);
    let next = format!("set {name} in the environment of this command");
    if !(console.terminal.input && console.terminal.err) {
        return Err(Failure::new(Exit::Usage, format!("the repository needs {name}"), next));
    }
    confirm::ask_hidden(&name, console)?.map_err(|reason| Failure::new(Exit::Usage, reason, next))
}

/// Converts an error to a failure with a next step. If the server's message ends with a `next:` line, that line
/// moves out of the message and becomes the next step.
fn with_next_step(mut error: CallError) -> Failure {
    if let CallError::Refused { message, .. } = &mut error
        && let Some((cause, next)) = message.clone().rsplit_once("\nnext: ")
    {
        cause.clone_into(message);
        return Failure::from(error).suggesting(escape::line(next));
    }
    let is_wrong_password = error.code() == Some("wrong_password");
    let next = format!("set {PASSWORD_VARIABLE} to its password, or name another repository");
    Failure::from(error).suggesting_if(is_wrong_password, next)
}

/// Waits until the cluster has read the list of the backups that the repository already has.
pub(super) async fn wait_for_scan(client: &Client) -> Result<BackupOverview, Failure> {
    loop {
        let overview = client.backups().await?;
        let unscanned = overview.repository.as_ref().filter(|repository| !repository.scanned);
        match unscanned {
            None => return Ok(overview),
            Some(BackupRepository { failure: Some(failure), .. }) => {
                let text = format!("cannot list the backups of the repository: {}", failure.message);
                return Err(Failure::new(Exit::Refused, escape::line(&text), escape::line(&failure.next)));
            }
            Some(_) => sleep(jobs::POLL_INTERVAL).await,
        }
    }
}
