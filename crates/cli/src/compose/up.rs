//! `capstan compose up`.

use std::time::Duration;

use capstan_compose::{Observer, Selection, certificates, plan::UpOptions, up::up};
use futures::StreamExt;

use super::{Reporter, plan::PlanArgs, ps};
use crate::{
    confirm::Consent,
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
};

const WAIT_MAX: &str = "10m";

#[derive(Debug, clap::Args)]
pub(super) struct Up {
    #[command(flatten)]
    plan: PlanArgs,
    /// Undo the changes if a service fails, or if the command is interrupted or times out
    #[arg(long)]
    atomic: bool,
    /// Describe the release in the history
    #[arg(short, long, value_name = "TEXT")]
    message: Option<String>,
    /// Let local files overwrite what programs have written; keeps a copy of each such volume
    #[arg(long)]
    replace_data: bool,
    #[command(flatten)]
    patience: WaitOptions,
    #[command(flatten)]
    consent: Consent,
    /// Accepted as in Docker; services always run in the background
    #[arg(short = 'd', long = "detach")]
    _detach: bool,
    /// Accepted as in Docker; up always waits
    #[arg(long = "wait")]
    _wait: bool,
}

#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct WaitOptions {
    /// Time to wait for all services; a release continues in the cluster after it
    #[arg(long, value_name = "DURATION", default_value = WAIT_MAX, value_parser = humantime::parse_duration)]
    wait_max: Duration,
    /// Time limit for all services in seconds, as in Docker
    #[arg(long, value_name = "SECONDS", conflicts_with = "wait_max")]
    wait_timeout: Option<u64>,
}

impl Default for WaitOptions {
    fn default() -> Self {
        Self { wait_max: humantime::parse_duration(WAIT_MAX).expect("it is a duration"), wait_timeout: None }
    }
}

impl WaitOptions {
    pub(crate) fn limit(self) -> Duration {
        self.wait_timeout.filter(|seconds| *seconds > 0).map_or(self.wait_max, Duration::from_secs)
    }
}

/// Deploys the stack, waits for the certificates of its sites, and lists its services, even if that wait fails.
pub(super) async fn run(
    args: Up,
    selection: &Selection,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let Up { plan, atomic, message, replace_data, patience, consent, .. } = args;
    let client = options.client()?;
    let wait_max = patience.limit();
    let wanted =
        UpOptions { atomic, replace_data, message: message.unwrap_or_default(), wait_max, ..plan.into() };
    let reporter = &mut Reporter::with_consent(console, consent);
    let deployed = up(&wanted, selection, &client, reporter).await?;
    // `up` has installed signal handlers, so this wait must handle ctrl-C itself.
    let mut signals = reporter.signals();
    let certified = tokio::select! {
        certified = certificates::wait(&deployed.sites, wait_max, &client, reporter) => certified.map_err(Failure::from),
        _ = signals.next() => {
            let text = "the services are deployed, but the wait for their certificates was interrupted";
            Err(Failure::new(Exit::Unknown, text, "capstan ingress ls"))
        }
    };
    certified.and(ps::run(&deployed.project, options, console).await)
}
