//! `capstan server`: runs one node.
//!
//! A server starts in this order, and stops in the reverse one:
//!
//! 1. It reaches its guardian service, or starts a guardian, while the process has one thread.
//! 2. It joins a cluster or restores one, if it should and has not yet.
//! 3. It locks the data directory. So no other process of this node runs.
//! 4. It ends the processes that an earlier incarnation left. A guardian service spares the instances.
//! 5. It connects to its peers, and starts the actors.
//! 6. It completes the bootstrap of its cluster, or waits for the cluster's rules for callers. Then it serves
//!    the HTTP API.
//!
//! * `startup` has these steps, and [`shutdown`] their reverse. `open_node` has the parts that both use.
//! * `worker` starts a worker instead. Both kinds share `work_parts`, `cell`, `actor_thread` and `systemd`.
//! * `http` serves the API. `health`, `machine`, `metrics` and [`specs`] provide data for it.
//! * `admin_token` creates tokens for operators, and `job_api_access` one for jobs, both with `own_token`.
//! * `backups` makes scheduled backups.

mod actor_thread;
mod admin_token;
mod backups;
mod cell;
mod error;
mod health;
mod http;
mod job_api_access;
mod machine;
mod metrics;
mod open_node;
mod own_token;
pub mod shutdown;
pub mod specs;
mod startup;
mod systemd;
mod trends;
mod work_parts;
mod worker;

use std::process;

use tokio::sync::watch;
use tracing::{info, warn};

pub(crate) use self::{admin_token::WANTED as ADMIN_TOKEN_WANTED, startup::data::prepare as prepare_data};
pub use self::{
    error::{EXIT_GUARDIAN, EXIT_STORAGE, ServerError},
    startup::restoring::FilesError,
};
use self::{
    shutdown::{signals::Stop, stopping::STOP_TIMEOUT},
    specs::OwnSpecs,
    startup::{descriptors::Descriptors, preparing::Preparation},
    systemd::Systemd,
    worker::WorkerStart,
};
use crate::{
    config::{Config, ConfigError, Start, directory, telemetry::RecentLines},
    net::{resolver::Resolver, tls::http::OwnCertificate},
    work::jobs::{JobTypes, plugin},
};

/// Whether a parent process supervises the node through its standard input.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Supervision {
    None,
    /// The node stops when standard input ends, as it does when a supervisor is gone.
    Stdin,
}

/// Why a node has stopped, if not by an error.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExitReason {
    /// By a signal or its supervisor, perhaps for a restart.
    Stopped,
    /// The cluster has declared this incarnation lost. Start another with [`crate::server::shutdown::lost::restart`].
    Lost,
    /// The cluster has removed this node. It cannot start again.
    Removed,
}

/// Runs one node until it is stopped, or the cluster declares it lost. Call it while the process has one
/// thread. `log_lines` are those of this process.
pub fn run(
    config: Config,
    supervision: Supervision,
    log_lines: RecentLines,
) -> Result<ExitReason, ServerError> {
    let work = config
        .settings
        .work
        .directory
        .clone()
        .unwrap_or_else(|| format!("{}-work", config.data.display()).into());
    let directories = [config.data.clone(), work];
    run_node(config, supervision, log_lines).map_err(|error| error.or_disk_full(&directories))
}

/// Prepares a server or a worker while the process has one thread, then runs it on a new runtime until it stops.
/// Records in the data directory if the cluster has removed the node.
fn run_node(
    mut config: Config,
    supervision: Supervision,
    log_lines: RecentLines,
) -> Result<ExitReason, ServerError> {
    let resolver = Resolver::of(&config.data);
    startup::addresses::resolve(&mut config, &resolver)?;
    log_start(&config);
    let data = config.data.clone();
    let worker_threads = config.worker_threads;
    let role = if config.start.is_worker() {
        PreparedRole::Worker(Box::new(WorkerStart::begin(config, resolver)?))
    } else {
        PreparedRole::Server(Box::new(Preparation::begin(config, resolver, log_lines)?))
    };

    let descriptors = Descriptors::raise();
    let descriptors = descriptors.map_err(ServerError::system("raise the limit of open files"))?;
    let runtime = tokio::runtime::Builder::new_multi_thread()
        .worker_threads(worker_threads)
        .enable_all()
        .build()
        .map_err(ServerError::system("start a runtime"))?;
    let result = runtime.block_on(run_prepared(role, supervision, &descriptors));

    let was_removed = matches!(
        result,
        Ok(ExitReason::Removed) | Err(ServerError::Removed { .. } | ServerError::Refused { .. })
    );
    if was_removed && let Err(error) = directory::note_removal(&data) {
        warn!(%error, "cannot note that this node was removed");
    }
    // The last task that uses the databases closes them. If the process ended earlier, it would abort in
    // their destructors. The limit is for tasks that do not end.
    runtime.shutdown_timeout(STOP_TIMEOUT);
    result
}

/// For `--check`: reads the files and resolves the names that a start needs, and changes nothing.
///
/// Returns the errors in the specs and the plugins. They keep a node from starting, but version 0.2.0 passed
/// the check with any content in these directories, and scripts rely on its exit code.
///
/// # Errors
/// All other problems at once, also those in spite of which a node starts.
pub fn check(mut config: Config) -> Result<Vec<ServerError>, ConfigError> {
    let settings = config.settings.clone();
    // Remembered addresses would hide a name that does not resolve.
    let address_error = startup::addresses::resolve(&mut config, &Resolver::default()).err();
    let restore_error = match &config.start {
        Start::Restore(restoration) => startup::restoring::check(restoration).err(),
        _ => None,
    };
    let certificate_error = OwnCertificate::of(&config).and_then(|own| own.check().err());

    let mut problems = Vec::new();
    problems.extend(address_error.map(|error| error.to_string()));
    problems.extend(restore_error.map(|error| error.to_string()));
    problems.extend(certificate_error.map(|error| error.to_string()));
    problems.extend(config.doubts);
    if !problems.is_empty() {
        return Err(ConfigError::Wrong(problems));
    }

    let spec_error = OwnSpecs::load(settings.specs.directory).err().map(ServerError::Specs);
    let plugin_error =
        settings.jobs.directory.and_then(|jobs| plugin::find(&jobs, &mut JobTypes::built_in()).err());
    Ok(spec_error.into_iter().chain(plugin_error.map(ServerError::Jobs)).collect())
}

fn log_start(config: &Config) {
    let server_config = (!config.start.is_worker()).then_some(config);
    info!(
        node = config.node().map(|node| node.0),
        version = env!("CARGO_PKG_VERSION"),
        pid = process::id(),
        data = %config.data.display(),
        http = server_config.map(|config| display(config.http_listen)),
        peer = server_config.map(|config| display(config.peer_listen)),
        voters = server_config.map(|config| config.voters.len()),
        slots = config.slots,
        "starting"
    );
    for doubt in &config.doubts {
        warn!("starting despite a problem in the configuration: {doubt}");
    }
}

/// A node whose runtime has not started yet.
enum PreparedRole {
    Server(Box<Preparation>),
    Worker(Box<WorkerStart>),
}

/// Opens the node, runs until it has a reason to stop, and stops it. Returns the reason.
async fn run_prepared(
    role: PreparedRole,
    supervision: Supervision,
    descriptors: &Descriptors,
) -> Result<ExitReason, ServerError> {
    let systemd = Systemd::of_environment();
    let watchdog_targets = watch::Sender::new(None);
    tokio::spawn(systemd.clone().report_progress(watchdog_targets.subscribe()));
    let mut stop = Stop::listen(supervision).map_err(ServerError::system("listen to signals"))?;
    let preparation = match role {
        PreparedRole::Server(preparation) => preparation,
        PreparedRole::Worker(worker) => return worker.run(&systemd, &watchdog_targets, &mut stop).await,
    };
    let shares = descriptors.shares();
    let Some(prepared) = preparation.open(shares, &mut stop).await? else {
        return Ok(ExitReason::Stopped);
    };
    // Stop after a restore from a repository: its password must not stay in the environment of a running server.
    if prepared.node.config.start.is_from_repository() {
        return Ok(ExitReason::Stopped);
    }
    startup::joining::check_unused_token(&prepared.node, &prepared.store_service).await?;
    let mut running = prepared.serve(shares, systemd, &watchdog_targets)?;
    let reason = running.until_stopped(&mut stop).await;
    running.role.node.net.close();
    reason
}
