//! `capstan compose start`, `restart` and `stop`.

use std::time::Duration;

use capstan_compose::{
    Selection,
    control::{self, Targets},
    files,
};

use super::{Reporter, ps, up::WaitOptions};
use crate::{confirm::Consent, console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Args)]
pub(super) struct Start {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    #[command(flatten)]
    patience: WaitOptions,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub(super) struct Stop {
    #[command(flatten)]
    common: Start,
    /// Time to wait for a container to stop; overrides its stop grace period
    #[arg(id = "grace", short = 't', value_name = "SECONDS")]
    timeout: Option<u64>,
}

/// A compose command that controls deployed services.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verb {
    Start,
    Restart,
    Stop,
}

impl From<Start> for Stop {
    fn from(common: Start) -> Self {
        Self { common, timeout: None }
    }
}

/// Starts, restarts or stops the selected services, and then lists the services of the stack.
pub(super) async fn run(
    args: Stop,
    verb: Verb,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let Stop { common: Start { services, patience, consent }, timeout } = args;
    let reporter = &mut Reporter::with_consent(console, consent);
    let project = files::project_name(selection, reporter)?;
    let client = options.client()?;
    let targets = Targets {
        services,
        profiles: selection.profiles.clone(),
        timeout: timeout.map(Duration::from_secs),
        wait_max: patience.limit(),
    };
    match verb {
        Verb::Stop => control::stop(&targets, &project, &client, reporter).await?,
        Verb::Start | Verb::Restart => {
            let is_restart = verb == Verb::Restart;
            control::start(&targets, is_restart, &project, &client, reporter).await?;
        }
    }
    ps::run(&project, options, console).await
}
