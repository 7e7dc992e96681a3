//! Checks the settings of a node, each one and all together.
//!
//! The module `addresses` checks the addresses of this node and of others, and `worker` the settings of a worker.

mod addresses;
mod worker;

use std::{
    io::{self, IsTerminal},
    net::{IpAddr, SocketAddr},
    path::{self, Path, PathBuf},
    thread,
    time::Duration,
};

use capstan_api::{Access, Credentials};
use capstan_model::{auth::token::TokenId, ids::NodeId};
use url::Url;

use self::addresses::{dial, http_names, listeners, own_host, peer, voters};
use super::{
    Config, Voter,
    advertised::host_of,
    directory::{Directory, JOIN_WANTED},
    home, log_level,
    secret::Secret,
    settings::{BackupSettings, CellSettings, LogSettings, ReceptorSettings, Settings, TelemetrySettings},
    start::{RestoreSource, Start, StartFlags},
};
use crate::config::worker_identity;

/// The default of `jobs.slots` for each core.
const SLOTS_PER_CORE: usize = 16;
/// With a shorter interval, one backup would follow the other without a pause.
const BACKUP_EVERY_MIN: Duration = Duration::from_secs(1);
const BACKUP_EVERY_MAX: Duration = Duration::from_secs(365 * 24 * 3_600);
/// The number of entries that the Raft log keeps behind a snapshot if the backups have a log too. Under load
/// they cover some seconds. The node copies new entries to the log of the backups every second, and needs a
/// new backup after each gap.
const LOG_KEPT_FOR_BACKUPS: u64 = 16 * 1024;

/// Turns settings into a configuration, or returns a message for each problem. *Doubts* are warnings, which do not
/// keep the node from starting.
pub(super) fn check(mut settings: Settings, flags: &StartFlags) -> Result<Config, Vec<String>> {
    let mut problems = Vec::new();
    check_directories(&mut settings, &mut problems);
    let mut voters = voters(&settings.voter, &mut problems);
    let (start, directory) = choose_start(&settings, &voters, flags, &mut problems);
    let ignored_flag = start.as_ref().and_then(|start| flags.ignored_flag(start));
    let mut doubts = Vec::from_iter(ignored_flag.map(str::to_owned));
    let is_worker = start.as_ref().is_some_and(Start::is_worker);
    if is_worker {
        doubts.extend(worker::drop_server_settings(&mut settings, flags));
        voters.clear();
    }
    for (name, value, least) in settings.numbers() {
        if let Some(value) = value.filter(|value| *value < least) {
            problems.push(format!("{name} = {value}: it must be at least {least}"));
        }
    }
    check_restore(start.as_ref(), &mut problems);

    let me = start.as_ref().and_then(|start| voters.iter().find(|voter| Some(voter.id) == start.node()));
    // Only configured voters need a secret. The cluster recognises all other nodes by their keys.
    let may_be_voter = start.is_none() && !voters.is_empty();
    let is_voter = me.is_some() || may_be_voter;
    let [http_listen, peer_listen] = listeners(&settings, me, is_voter, &mut problems);
    let is_exposed = |address: &SocketAddr| !address.ip().is_loopback() && !flags.insecure;
    if let Some(address) = peer_listen.filter(is_exposed)
        && is_voter
        && settings.peer.secret.is_none()
    {
        problems.push(format!(
            "peer.listen = {address} can be reached from other machines, and nothing shows which of them are \
             voters: set the same peer.secret on every node, listen on loopback, or use --insecure on a \
             network that you trust"
        ));
    }
    peer(&settings.peer, &mut problems);
    check_certificate(&mut settings, &mut problems);
    check_telemetry(&settings.telemetry, &mut problems);

    let own_host = match &settings.cell.address {
        // Only the instances of a worker have an address.
        Some(address) if is_worker => Ok(Some(address.clone())),
        _ => own_host(&settings.peer, start.as_ref(), me, peer_listen, directory.host.as_deref()),
    };
    let own_host = own_host.unwrap_or_else(|problem| {
        problems.push(problem.to_string());
        None
    });
    let unlisted = if me.is_none() { own_host.clone() } else { None };
    let http_names = http_names(&settings.http.names, &voters, unlisted, &mut problems);
    let receptor = check_receptor(&settings.receptor, &mut problems);
    let node = start.as_ref().and_then(Start::node);
    dial(&settings.peer.dial, node, &voters, peer_listen, &mut problems);

    let http_host = http_listen.map(|address| address.ip()).filter(|ip| !ip.is_unspecified());
    let http_host = http_host.map(|ip| ip.to_string()).or_else(|| me.and_then(|me| host_of(&me.http)));
    let cell_address = settings.cell.address.clone().or(http_host).or_else(|| own_host.clone());
    if settings.cell.enabled {
        check_cell(&settings.cell, cell_address.as_deref(), &mut problems);
        check_cell_paths(&settings.cell, settings.node.data.as_deref(), &mut problems);
    }

    let mut timing = settings.timing.timing();
    if settings.backup.log && settings.backup.directory.is_some() {
        timing.log_kept = LOG_KEPT_FOR_BACKUPS;
    }
    if let Err(error) = timing.check() {
        problems.push(format!("timing: {error}"));
    }
    check_backup(&mut settings.backup, &mut problems, &mut doubts);
    if settings.node.data.is_none() {
        problems.push("node.data is missing: set the directory for the data of this node".to_owned());
    }
    if let Some(Err(reason)) = settings.node.name.as_deref().map(capstan_model::cluster::labels::check_name) {
        problems.push(format!("node.name: {reason}"));
    }
    if settings.jobs.token.as_ref().is_some_and(|token| !is_token(token)) {
        problems.push("jobs.token is not ID.SECRET, as capstan token create prints it".to_owned());
    }
    check_log_level(&mut settings.log, &mut problems, &mut doubts);

    let cores = thread::available_parallelism().map_or(1, usize::from);
    let (Some(start), Some(data), Some(http_listen), Some(peer_listen), []) =
        (start, settings.node.data.clone(), http_listen, peer_listen, problems.as_slice())
    else {
        return Err([problems, doubts].concat());
    };

    let invitation = flags.join.clone().or(directory.join);
    // A server ignores a worker token: any worker knows it, and could use it to pose as a server.
    let invitation = invitation.filter(|token| token.is_worker == is_worker);
    let token_addresses = invitation.iter().flat_map(|token| token.addresses.clone());
    let seeds = settings.peer.members.iter().cloned().chain(token_addresses).collect();
    let default_slots = u32::try_from(cores * SLOTS_PER_CORE).unwrap_or(u32::MAX);
    Ok(Config {
        start,
        data,
        seeds,
        invitation,
        host: own_host,
        http_listen,
        http_needs_auth: is_exposed(&http_listen),
        http_names,
        receptor,
        peer_listen,
        voters,
        timing,
        slots: settings.jobs.slots.unwrap_or(default_slots),
        worker_threads: settings.node.worker_threads.unwrap_or(cores),
        cell_address,
        settings,
        doubts,
    })
}

/// Replaces `~` by the home directory. The node makes its data directory; the others must exist.
fn check_directories(settings: &mut Settings, problems: &mut Vec<String>) {
    for (name, directory) in settings.directories() {
        expand_home(name, directory, problems);
        if let Some(directory) = directory.as_ref().filter(|path| name != "node.data" && !path.is_dir()) {
            problems.push(format!("{name} = {}: there is no such directory", directory.display()));
        }
    }
    expand_home("work.directory", &mut settings.work.directory, problems);
    // Make it absolute, because the processes that use it have other working directories.
    settings.work.directory =
        settings.work.directory.take().map(|work| path::absolute(&work).unwrap_or(work));
}

/// Replaces `~` in the setting `name`. If that fails, it unsets the path.
fn expand_home(name: &str, path: &mut Option<PathBuf>, problems: &mut Vec<String>) {
    match path.take().map(home::expand).transpose() {
        Ok(expanded) => *path = expanded,
        Err(problem) => problems.push(format!("{name} = {problem}")),
    }
}

/// Decides how the node starts. Reads the data directory, unless the configuration alone decides.
fn choose_start(
    settings: &Settings,
    voters: &[Voter],
    flags: &StartFlags,
    problems: &mut Vec<String>,
) -> (Option<Start>, Directory) {
    let id = settings.node.id.map(NodeId);
    let is_voter = voters.iter().any(|voter| Some(voter.id) == id);
    let has_token = flags.join.is_some()
        || settings.node.data.as_ref().is_some_and(|data| data.join(JOIN_WANTED).exists());
    let is_worker = settings.node.data.as_ref().is_some_and(|data| data.join(worker_identity::FILE).exists());
    let is_decided_by_config =
        is_voter && !is_worker && !flags.found && !has_token && flags.restore.is_none();
    let read = match settings.node.data.as_deref() {
        Some(data) if !is_decided_by_config => Directory::read(data).map_err(|error| error.to_string()),
        _ => Ok(Directory::default()),
    };
    let started = read.and_then(|directory| {
        let start = Start::choose(id, voters, &directory, flags).map_err(|error| error.to_string())?;
        Ok((Some(start), directory))
    });
    started.unwrap_or_else(|problem| {
        problems.push(problem);
        (None, Directory::default())
    })
}

/// Checks that the backups of a restore are there.
fn check_restore(start: Option<&Start>, problems: &mut Vec<String>) {
    let Some(Start::Restore(restoration @ RestoreSource { from, until, backup })) = start else { return };
    if restoration.is_repository() {
        return;
    }
    let from_text = from.display();
    if backup.is_some() {
        problems.push(format!("--backup chooses in a repository, and {from_text} is none"));
    } else if restoration.is_stdin() && io::stdin().is_terminal() {
        problems.push("--restore -: standard input is a terminal: pipe a backup into the node".to_owned());
    } else if !restoration.is_stdin() && !from.exists() {
        problems.push(format!("--restore {from_text}: there is no such file or directory"));
    } else if until.is_some() && !from.is_dir() {
        problems.push(format!(
            "--until: {from_text} is a single backup, which has no later changes: name the directory with \
             the backups and their logs"
        ));
    }
}

/// Checks that the files of the certificate exist. The node reads them when it serves callers.
fn check_certificate(settings: &mut Settings, problems: &mut Vec<String>) {
    for (name, file) in settings.files() {
        expand_home(name, file, problems);
        if let Some(file) = file.as_ref().filter(|path| !path.is_file()) {
            problems.push(format!("{name} = {}: there is no such file", file.display()));
        }
    }
    let (missing, given) = match (&settings.http.certificate, &settings.http.key) {
        (Some(_), None) => ("http.key", "http.certificate"),
        (None, Some(_)) => ("http.certificate", "http.key"),
        _ => return,
    };
    problems.push(format!("{missing} is missing: set it together with {given}"));
}

fn check_telemetry(given: &TelemetrySettings, problems: &mut Vec<String>) {
    let Some(otlp) = &given.otlp else { return };
    let is_base = |url: &Url| matches!(url.scheme(), "http" | "https") && url.query().is_none();
    match Url::parse(otlp) {
        // Support bundles contain this setting, so it must have no password.
        Ok(url) if !url.username().is_empty() || url.password().is_some() => {
            problems
                .push("telemetry.otlp has a name or a password: use a collector that needs none".to_owned());
        }
        Ok(url) if is_base(&url) => {}
        _ => problems.push(format!(
            "telemetry.otlp = \"{otlp}\" is not the address of a collector, such as http://127.0.0.1:4318"
        )),
    }
}

/// Checks that the user name and the password of the Receptor API are set together, and returns its access settings.
fn check_receptor(given: &ReceptorSettings, problems: &mut Vec<String>) -> Access {
    let credentials = match (&given.username, &given.password) {
        (None, None) => None,
        (Some(username), _) if username.is_empty() || username.contains(':') => {
            problems
                .push(format!("receptor.username = \"{username}\": it must have a character, and no colon"));
            None
        }
        (Some(username), Some(password)) => {
            Some(Credentials { username: username.clone(), password: password.clone().reveal() })
        }
        (Some(_), None) => {
            problems.push("receptor.password is missing: set it together with receptor.username".to_owned());
            None
        }
        (None, Some(_)) => {
            problems.push("receptor.username is missing: set it together with receptor.password".to_owned());
            None
        }
    };
    Access { credentials, cors: given.cors }
}

fn check_cell(given: &CellSettings, address: Option<&str>, problems: &mut Vec<String>) {
    if given.zone.trim().is_empty() {
        problems
            .push("cell.zone is empty: name the zone of this machine, or leave the setting out".to_owned());
    }
    let is_unreachable =
        |address: &str| address.is_empty() || address.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified());
    if let Some(address) = address.filter(|address| is_unreachable(address)) {
        problems.push(format!(
            "cell.address = \"{address}\": callers cannot reach instances there; use another one"
        ));
    }
    for name in &given.rootfs {
        let is_legal = |c: char| c.is_ascii_alphanumeric() || matches!(c, '.' | '_' | '-');
        if name.is_empty() || !name.chars().all(is_legal) {
            problems.push(format!(
                "cell.rootfs: \"{name}\" is not a name: use letters, digits, dots, - and _, \
                 without preloaded:"
            ));
        }
    }
}

/// Checks that the paths of a cell are absolute, because processes with other working directories use them. Also checks
/// that the directory of the volumes does not overlap the data directory.
fn check_cell_paths(given: &CellSettings, data: Option<&Path>, problems: &mut Vec<String>) {
    let directories = given.folders.iter().map(|path| ("cell.folders", path));
    let devices = given.devices.iter().map(|path| ("cell.devices", path));
    let volumes = given.volumes.iter().map(|path| ("cell.volumes", path));
    let auth_file = given.auth_file.iter().map(|path| ("cell.auth_file", path));
    for (name, path) in
        directories.chain(devices).chain(volumes).chain(auth_file).filter(|(_, path)| !path.is_absolute())
    {
        problems.push(format!("{name}: \"{}\" is not an absolute path", path.display()));
    }
    let data = data.and_then(|data| path::absolute(data).ok());
    if let Some((volumes, data)) = given.volumes.as_ref().zip(data)
        && (volumes.starts_with(&data) || data.starts_with(volumes))
    {
        problems.push(format!(
            "cell.volumes = {}: it overlaps the data directory, which is emptied before a node joins again; \
             use another directory",
            volumes.display()
        ));
    }
}

/// Checks the backup settings. A missing directory is only a warning, added to `doubts`: its disk may be unavailable
/// for a while, and the node must run without it.
fn check_backup(given: &mut BackupSettings, problems: &mut Vec<String>, doubts: &mut Vec<String>) {
    expand_home("backup.directory", &mut given.directory, problems);
    let Some(directory) = &given.directory else { return };
    if !(BACKUP_EVERY_MIN..=BACKUP_EVERY_MAX).contains(&*given.every) {
        problems.push(format!("backup.every = {}: it must be from 1s to 365days", given.every));
    }
    if !directory.is_dir() {
        doubts.push(format!("backup.directory = {}: there is no such directory", directory.display()));
    }
}

/// Replaces `log.level` with the corresponding log filter, or with the default if it is invalid. An invalid level is an
/// error, unless earlier versions accepted it. Then it is only a warning, added to `doubts`.
fn check_log_level(log: &mut LogSettings, problems: &mut Vec<String>, doubts: &mut Vec<String>) {
    let default = LogSettings::default().level;
    if log.level.trim().is_empty() {
        log.level = default;
        return;
    }
    log.level = log_level::to_filter(&log.level).unwrap_or_else(|problem| {
        let list = if log_level::was_accepted_before(&log.level) { doubts } else { problems };
        list.push(format!("log.level = \"{}\": {problem}", log.level));
        default
    });
}

/// Whether a string is an id and visible characters, separated by a dot.
fn is_token(token: &Secret) -> bool {
    let token = token.clone().reveal();
    let Some((id, secret)) = token.split_once('.') else { return false };
    let is_visible = !secret.is_empty() && secret.bytes().all(|byte| byte.is_ascii_graphic());
    id.parse::<TokenId>().is_ok() && is_visible
}
