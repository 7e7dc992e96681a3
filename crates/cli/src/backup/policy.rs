//! `capstan backup set`: how backups take one volume.

use std::time::Duration;

use capstan_client::cluster::{BackupCommand, BackupMethod, BackupPolicy};

use super::list;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Set {
    /// Name of the volume
    volume: String,
    /// How to take it
    method: Method,
    /// Interval of its backups [default: that of the repository]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    every: Option<Duration>,
    /// For pause: the longest time for which its writers are frozen [default: 2s]
    #[arg(long, value_name = "DURATION", value_parser = humantime::parse_duration)]
    pause_max: Option<Duration>,
    /// For command: the LRP in whose instance it runs
    #[arg(
        long,
        value_name = "LRP",
        required_if_eq("method", "command"),
        requires = "path",
        requires = "command"
    )]
    lrp: Option<String>,
    /// For command: the directory that its archive has, as the instance sees it
    #[arg(long, requires = "lrp")]
    path: Option<String>,
    /// For command: its user [default: that of the instance]
    #[arg(long, requires = "lrp")]
    user: Option<String>,
    /// For command: a program that prints a tar archive, with its arguments
    #[arg(last = true, requires = "lrp")]
    command: Vec<String>,
}

#[derive(Debug, Clone, Copy, clap::ValueEnum)]
enum Method {
    /// Let the cluster choose a safe method
    Auto,
    /// Freeze the writers while the files are copied on their machine
    Pause,
    /// Run a command in an instance
    Command,
    /// Read the files while they change; not for a database
    Live,
    /// Make no backup
    Off,
}

/// Sets the backup policy of a volume, and prints how it will be backed up. Refuses if a compose file declares it.
pub(super) async fn run(args: &Set, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let volume = client.volume(&args.volume).await?.name;
    if client.backup_policy(&volume).await?.declared {
        let text = format!("the compose file of its stack says how to take volume {}", escape::line(&volume));
        return Err(Failure::new(
            Exit::Refused,
            text,
            "change x-capstan.backup there, and run capstan compose up",
        ));
    }
    client.set_backup_policy(&volume, &args.policy()).await?;
    let mut coverage = client.backup_coverage(None).await?;
    coverage.retain(|entry| entry.volume == volume);
    options.output.print_list(&coverage, list::coverage_table, "the volume gets no backups", console)
}

impl Set {
    fn policy(&self) -> BackupPolicy {
        let mut policy = BackupPolicy::default();
        policy.method = match self.method {
            Method::Auto => None,
            Method::Pause => Some(BackupMethod::Pause),
            Method::Command => Some(BackupMethod::Command),
            Method::Live => Some(BackupMethod::Live),
            Method::Off => Some(BackupMethod::Off),
        };
        policy.every_seconds = self.every.map(|every| every.as_secs());
        policy.pause_ms = self.pause_max.map(|pause| pause.as_millis().try_into().unwrap_or(u64::MAX));
        policy.command = self.lrp.clone().zip(self.path.clone()).map(|(lrp, path)| {
            let mut command = BackupCommand::default();
            command.process_guid = lrp;
            command.path = path;
            command.user.clone_from(&self.user);
            command.command.clone_from(&self.command);
            command
        });
        policy
    }
}
