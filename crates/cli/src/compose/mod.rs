//! `capstan compose`: the flags and the output of the commands of [`capstan_compose`].

mod config;
mod control;
mod down;
mod images;
mod logs;
mod one_off;
mod plan;
mod ps;
mod releases;
mod reporter;
#[cfg(test)]
mod tests;
mod up;

use std::path::PathBuf;

use capstan_compose::{Selection, files};
use clap::ValueHint;

pub(crate) use self::{reporter::Reporter, up::WaitOptions};
use crate::{console::Console, failure::Failure, options::CallOptions};

/// The flags that select a stack.
#[derive(Debug, clap::Args)]
struct SelectionArgs {
    /// Compose file; each further one overrides the earlier ones [default: compose.yaml and
    /// compose.override.yaml, here or in a parent directory]
    #[arg(short = 'f', long = "file", global = true, value_name = "FILE")]
    files: Vec<PathBuf>,
    /// Name of the stack, which Docker calls a project [default: name in the file, or that of its directory]
    #[arg(short, long, global = true, value_name = "NAME")]
    project_name: Option<String>,
    /// Base directory for relative paths [default: the directory of the first file]
    #[arg(long, global = true, value_name = "DIR", value_hint = ValueHint::DirPath)]
    project_directory: Option<PathBuf>,
    /// File with variables for interpolation; may be repeated [default: .env in the stack's directory]
    #[arg(long = "env-file", global = true, value_name = "FILE")]
    env_files: Vec<PathBuf>,
    /// Include the services of this profile; may be repeated
    #[arg(long = "profile", global = true, value_name = "NAME")]
    profiles: Vec<String>,
}

#[derive(Debug, clap::Args)]
pub struct Compose {
    #[command(flatten)]
    selection: SelectionArgs,
    #[command(subcommand)]
    command: ComposeCommand,
}

#[derive(Debug, clap::Subcommand)]
enum ComposeCommand {
    /// Create or update the services, and wait until they are healthy
    #[command(after_help = crate::EXIT_CODES)]
    Up(up::Up),
    /// Show the effect that `up` would have, and change nothing
    Plan(plan::PlanArgs),
    /// Remove the services; their volumes stay
    #[command(after_help = crate::EXIT_CODES)]
    Down(down::Down),
    /// List the services with their states and addresses
    Ps(ps::Ps),
    /// List the stacks of the cluster
    Ls(releases::Ls),
    /// List the last releases of the stack
    History,
    /// Return all services to an earlier release; changes no data and no secrets
    #[command(after_help = crate::EXIT_CODES)]
    Rollback(releases::Rollback),
    /// Return the stack to a backup: its data, and the release of that time; the data that it replaces is kept
    #[command(after_help = crate::EXIT_CODES)]
    Restore(crate::backup::RestoreChoice),
    /// Wait for the newest release, and fail if it fails
    #[command(after_help = crate::EXIT_CODES)]
    Wait(WaitOptions),
    /// Let the running release start nothing further, and undo it if it is atomic
    #[command(after_help = crate::EXIT_CODES)]
    Cancel(WaitOptions),
    /// Print the address at which a port of a service is open
    Port(ps::Port),
    /// List the images that the services run
    Images(images::List),
    /// Run a command in a new container of a service
    #[command(after_help = crate::exec::EXIT_CODES)]
    Run(one_off::RunOnce),
    /// Run a command in a running container of a service
    #[command(after_help = crate::exec::EXIT_CODES)]
    Exec(one_off::ExecInService),
    /// Restart services without applying changes in the file
    Restart(control::Stop),
    /// Stop services, and keep their manifests and volumes
    Stop(control::Stop),
    /// Start the services that have stopped
    Start(control::Start),
    /// Build and upload the images, for the next `up`
    Build(images::Build),
    /// Resolve the image tags again, for the next `up`
    Pull(images::Pull),
    /// Check the files, and print the merged result; needs no cluster
    Config(config::ShowConfig),
    /// Show the output of services
    Logs(logs::Logs),
    /// Print the manifests of the services; needs no cluster
    Convert,
}

impl Compose {
    pub(crate) fn is_stream(&self) -> bool {
        matches!(self.command, ComposeCommand::Logs(_))
    }
}

impl From<SelectionArgs> for Selection {
    fn from(args: SelectionArgs) -> Self {
        let SelectionArgs { files, project_name, project_directory, env_files, profiles } = args;
        let mut selection = Self::default();
        selection.files = files;
        selection.project_name = project_name;
        selection.project_directory = project_directory;
        selection.env_files = env_files;
        selection.profiles = profiles;
        selection
    }
}

pub(crate) async fn run(
    compose: Compose,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let selection = &Selection::from(compose.selection);
    let name = |console: &mut Console| files::project_name(selection, &mut Reporter::new(console));
    match compose.command {
        ComposeCommand::Up(args) => up::run(args, selection, options, console).await,
        ComposeCommand::Plan(args) => plan::run(args, selection, options, console).await,
        ComposeCommand::Down(args) => down::run(args, selection, options, console).await,
        ComposeCommand::Run(args) => {
            Box::pin(one_off::run(args, selection, options, console)).await.map_err(crate::exec::not_started)
        }
        ComposeCommand::Exec(args) => {
            one_off::exec(&args, &name(console)?, options, console).await.map_err(crate::exec::not_started)
        }
        ComposeCommand::Start(args) => {
            control::run(args.into(), control::Verb::Start, selection, options, console).await
        }
        ComposeCommand::Restart(args) => {
            control::run(args, control::Verb::Restart, selection, options, console).await
        }
        ComposeCommand::Stop(args) => {
            control::run(args, control::Verb::Stop, selection, options, console).await
        }
        ComposeCommand::Build(args) => images::build(args, selection, options, console).await,
        ComposeCommand::Pull(args) => images::pull(&args, selection, options, console).await,
        ComposeCommand::Images(args) => images::list(&args, &name(console)?, options, console).await,
        ComposeCommand::Ps(args) => ps::list(&args, &name(console)?, options, console).await,
        ComposeCommand::Port(args) => ps::port(&args, &name(console)?, options, console).await,
        ComposeCommand::Logs(args) => logs::run(&args, &name(console)?, options, console).await,
        ComposeCommand::Ls(args) => releases::list(&args, options, console).await,
        ComposeCommand::History => releases::history(&name(console)?, options, console).await,
        ComposeCommand::Rollback(args) => releases::rollback(&args, &name(console)?, options, console).await,
        ComposeCommand::Restore(args) => {
            Box::pin(releases::restore(&args, &name(console)?, options, console)).await
        }
        ComposeCommand::Wait(args) => releases::wait(args, &name(console)?, options, console).await,
        ComposeCommand::Cancel(args) => releases::cancel(args, &name(console)?, options, console).await,
        ComposeCommand::Config(args) => config::run(&args, selection, options.output, console),
        ComposeCommand::Convert => {
            let (json, yaml) = files::manifests(selection, &mut Reporter::new(console))?;
            options.output.print(&json, yaml.trim_end(), console)
        }
    }
}
