//! Takes the volumes of a backup, each in its way.

use std::{collections::BTreeMap, convert::Infallible, sync::Arc, time::Duration};

use capstan_api::ports::{CaptureError, CaptureMode, CaptureRequest, CaptureState};
use capstan_backup::archive_check::{ArchiveCheck, ArchiveFault};
use capstan_model::{
    backups::{
        catalog::{Part, PartKind, VolumeSource},
        command::AttemptReport,
        method::{self, Method, Unsafe},
    },
    ids::NodeId,
    machine::{state::State, versions},
    mutant,
    processes::{
        lrp::{actual::InstanceKey, definition::Definition, guid::ProcessGuid},
        volumes::{self, Volume, VolumeName},
    },
};
use capstan_types::{
    Image,
    cluster::{BackupCommand, BackupMethod, ExecStart},
    words,
};
use futures::future::{join_all, pending};
use tokio::time::{Instant, sleep};

use super::{
    attempt::Attempt,
    failure::JobError,
    parts::PartWriter,
    session::{self, Session, SessionOutput},
};

/// A command or a copy that yields nothing for so long has hung.
const STALL_TIMEOUT: Duration = Duration::from_secs(60 * 60);
const POLL_INTERVAL: Duration = Duration::from_secs(2);
/// The most output that the probe for `PGDATA` may print.
const PROBE_BYTES_MAX: usize = 4_096;
const NODE_REMEDY: &str = "capstan cluster doctor; the next backup tries again";

/// Chooses the backup method of each volume: the configured one, or else one that fits what its node reports about it.
/// Fails if a volume has no safe method and something writes to it.
pub(super) async fn methods(
    attempt: &Attempt,
    state: &State,
    names: &[VolumeName],
) -> Result<BTreeMap<VolumeName, Result<Method, Unsafe>>, JobError> {
    let allows_pauses = state.backups.repository().is_some_and(|repository| repository.allows_pauses);
    let mut methods = BTreeMap::new();
    for name in names {
        let node = volume_record(state, name)?.node;
        if !state.allows_on(node, versions::V7) {
            let message = format!(
                "the volume {name} is on the worker {}, which runs an earlier release",
                state.name(node)
            );
            return Err(JobError::failed(message, "upgrade that worker"));
        }
        let method = match method::configured_method(state, name) {
            Some(method) => method,
            None => {
                let facts = attempt.ports.captures.survey(node, vec![name.clone()]).await;
                let facts =
                    facts.map_err(|error| to_job_error(&error).during(&format!("read the volume {name}")))?;
                method::method_from_facts(
                    state,
                    name,
                    facts.first().copied().unwrap_or_default(),
                    allows_pauses,
                )
            }
        };
        if let Err(reason) = &method
            && has_writer(state, name)
        {
            return Err(JobError::Failed(reason.to_failure(name)));
        }
        methods.insert(name.clone(), method);
    }
    Ok(methods)
}

fn volume_record(state: &State, name: &VolumeName) -> Result<Volume, JobError> {
    state
        .volumes
        .get(name.as_str())
        .copied()
        .ok_or_else(|| JobError::transient(format!("the volume {name} was removed")))
}

fn has_writer(state: &State, name: &VolumeName) -> bool {
    let users = volumes::placed_users(state, name);
    let has_lrp = method::writers(state, name).any(|lrp| users.lrps.contains(&lrp.guid));
    has_lrp || !users.tasks.is_empty() || !users.requests.is_empty()
}

/// Saves a group of volumes from [`method::groups`] with the method of its first volume, and returns a part for each.
/// `is_idle` means that the group has no safe method, and had no writer.
pub(super) async fn take(
    attempt: &Attempt,
    group: &[(VolumeName, Method)],
    is_idle: bool,
) -> Result<Vec<Part>, JobError> {
    let names = Vec::from_iter(group.iter().map(|(name, _)| name.clone()));
    let state = attempt.state();
    let pause_limits = group
        .iter()
        .filter_map(|(_, method)| if let Method::Pause(limit) = method { Some(*limit) } else { None });
    let taken = match &group[0] {
        _ if is_idle => capture(attempt, &names, CaptureMode::Idle).await,
        (_, Method::Pause(_)) => {
            let longest_pause = pause_limits.max().unwrap_or_default();
            capture(attempt, &names, CaptureMode::Pause(longest_pause)).await
        }
        (name, Method::Command(_) | Method::Postgres(_)) if !has_writer(&state, name) => {
            capture(attempt, &names, CaptureMode::Idle).await
        }
        (name, Method::Command(command)) => dump(attempt, name, command).await.map(|part| vec![part]),
        (name, Method::Postgres(guid)) => dump_postgres(attempt, name, guid).await.map(|part| vec![part]),
        (_, Method::Live | Method::Off) => capture(attempt, &names, CaptureMode::Live).await,
    };
    let listed = Vec::from_iter(names.iter().map(VolumeName::as_str)).join(" and ");
    taken.map_err(|error| error.during(&format!("save the volume {listed}")))
}

/// Has the node of these volumes archive them together, and uploads one part for each. Unless `mode` is `Live`, fails
/// if a request uses one of them.
async fn capture(attempt: &Attempt, names: &[VolumeName], mode: CaptureMode) -> Result<Vec<Part>, JobError> {
    let state = attempt.confirmed_state().await?;
    let node = volume_record(&state, &names[0])?.node;
    let is_used_by_request =
        names.iter().any(|name| !volumes::placed_users(&state, name).requests.is_empty());
    if is_used_by_request && mode != CaptureMode::Live {
        return Err(to_job_error(&CaptureError::Written));
    }
    let request = CaptureRequest {
        session: attempt.tools.entropy.u128(),
        owner: attempt.author(),
        volumes: names.to_vec(),
        mode,
    };
    let sessions = Vec::from_iter(request.sessions().map(|(number, _)| Session::new(attempt, node, number)));
    let work = async {
        let offset = await_ready(attempt, node, &request).await?;
        let mut parts = Vec::new();
        for (name, session) in names.iter().zip(&sessions) {
            let method = if mode == CaptureMode::Live { BackupMethod::Live } else { BackupMethod::Pause };
            let source = VolumeSource {
                method,
                directory: "".into(),
                is_of_host: false,
                revision: volume_record(&state, name)?.revision,
                is_empty: false,
            };
            let output = session.output(offset, NODE_REMEDY);
            parts.push(tokio::select! {
                biased;
                part = upload(attempt, name, output, source, None) => part?,
                Err(error) = fail_on_write(attempt, node, &request) => return Err(error),
            });
        }
        if mode == CaptureMode::Idle {
            // Something may have written to a volume since the last poll of `fail_on_write`.
            poll(attempt, node, &request).await?;
        }
        Ok(parts)
    };
    tokio::select! {
        biased;
        parts = work => parts,
        _ = join_all(sessions.iter().map(Session::keep_alive)) => unreachable!("each lasts for ever"),
    }
}

/// Begins a capture, and polls it until its archives can be read. Returns the offset at which they begin.
async fn await_ready(attempt: &Attempt, node: NodeId, request: &CaptureRequest) -> Result<u64, JobError> {
    let began_at = Instant::now();
    let mut state =
        attempt.ports.captures.begin(node, request.clone()).await.map_err(|error| to_job_error(&error))?;
    loop {
        match state {
            CaptureState::Ready { offset, pause } => {
                if let Some(pause) = pause {
                    let pause = words::duration(Duration::from_millis(pause.as_millis() as u64));
                    attempt
                        .journal
                        .status(format!("paused the writers of {} for {pause}", request.volumes[0]));
                }
                return Ok(offset);
            }
            CaptureState::Failed(CaptureError::Overrun) => {
                attempt.report(AttemptReport::Overrun(request.volumes.clone())).await?;
                let next = Unsafe::Overrun.to_failure(&request.volumes[0]).next;
                return Err(JobError::failed(
                    format!("{}, so there are no further pauses", CaptureError::Overrun),
                    next,
                ));
            }
            CaptureState::Failed(error) => return Err(to_job_error(&error)),
            CaptureState::Preparing if began_at.elapsed() > STALL_TIMEOUT => return Err(hung()),
            CaptureState::Preparing => {}
        }
        state =
            attempt.ports.captures.poll(node, request.session).await.map_err(|error| to_job_error(&error))?;
    }
}

async fn poll(attempt: &Attempt, node: NodeId, request: &CaptureRequest) -> Result<(), JobError> {
    match attempt.ports.captures.poll(node, request.session).await {
        Ok(CaptureState::Failed(error)) | Err(error) => Err(to_job_error(&error)),
        Ok(_) => Ok(()),
    }
}

/// Polls a capture that assumes that its volumes are idle, and fails as soon as something writes to them. Never returns
/// for other capture modes.
async fn fail_on_write(
    attempt: &Attempt,
    node: NodeId,
    request: &CaptureRequest,
) -> Result<Infallible, JobError> {
    if request.mode != CaptureMode::Idle {
        return pending().await;
    }
    loop {
        sleep(POLL_INTERVAL).await;
        poll(attempt, node, request).await?;
    }
}

fn to_job_error(error: &CaptureError) -> JobError {
    match error {
        CaptureError::Unreachable(_) | CaptureError::Unknown | CaptureError::Written => {
            JobError::transient(error.to_string())
        }
        CaptureError::CannotFreeze => JobError::failed(
            error.to_string(),
            "restart the services that write to it; if that does not help, run the node with the supplied units, or choose another method",
        ),
        _ => JobError::failed(error.to_string(), NODE_REMEDY),
    }
}

fn hung() -> JobError {
    JobError::failed("it has yielded nothing for an hour", NODE_REMEDY)
}

/// Streams a volume's archive into the repository, and checks it on the way. If a command prints the archive,
/// `dumped_directory` is the directory whose content it must have.
async fn upload(
    attempt: &Attempt,
    name: &VolumeName,
    mut output: SessionOutput<'_>,
    mut source: VolumeSource,
    dumped_directory: Option<&str>,
) -> Result<Part, JobError> {
    let unusable = |fault: ArchiveFault| {
        JobError::failed(fault.to_string(), "make its command print a whole tar archive, and nothing else")
    };
    let mut writer = PartWriter::begin(attempt, PartKind::Volume, name.as_str()).await?;
    let mut check = ArchiveCheck::default();
    let mut last_output_at = Instant::now();
    while let Some(piece) = output.next().await? {
        if piece.is_empty() {
            if last_output_at.elapsed() > STALL_TIMEOUT {
                return Err(hung());
            }
            continue;
        }
        check.update(&piece).map_err(unusable)?;
        if let Some(path) = dumped_directory.filter(|path| check.first_path() == Some(path.trim_matches('/')))
        {
            let message = format!(
                "its archive has the directory {path} itself, which a restore would put below {path}"
            );
            return Err(JobError::failed(
                message,
                format!("make its command print the content, as tar -C {path} -c . does"),
            ));
        }
        writer.write(piece).await?;
        last_output_at = Instant::now();
    }
    let file_count = check.finish();
    mutant!(
        "truncated-dump-saved",
        return writer.finish().await.map(|part| Part { source: Some(source), ..part })
    );
    source.is_empty = file_count.map_err(unusable)? == 0;
    Ok(Part { source: Some(source), ..writer.finish().await? })
}

/// The running instance of an LRP, with its definition.
fn instance_of(state: &State, guid: &str) -> Result<(InstanceKey, Arc<Definition>), JobError> {
    let found = guid.parse::<ProcessGuid>().ok().and_then(|guid| {
        let mut records = state.lrps.groups_of(&guid).flat_map(|(_, group)| group.records());
        let (_, actual) = records.find(|(_, actual)| actual.is_running() && actual.stopping().is_none())?;
        Some((actual.instance()?, state.lrps.program(&guid, actual.version)?.definition))
    });
    found.ok_or_else(|| JobError::transient(format!("{guid} has no healthy instance for its command")))
}

/// Starts a command inside an instance, closes its standard input, and returns its session.
async fn start_exec(
    attempt: &Attempt,
    instance: InstanceKey,
    command: &[String],
    user: Option<String>,
) -> Result<Session, JobError> {
    let start = ExecStart { command: command.to_vec(), user, ..ExecStart::default() };
    let node = instance.cell.node;
    let number = attempt
        .ports
        .sessions
        .create(node, attempt.author(), instance.instance_guid, start)
        .await
        .map_err(session::lost)?;
    let session = Session::new(attempt, node, number);
    session.end_input(0).await?;
    Ok(session)
}

/// Saves a volume by running its backup command in an instance, and uploading the tar archive that it prints.
async fn dump(attempt: &Attempt, name: &VolumeName, command: &BackupCommand) -> Result<Part, JobError> {
    let BackupCommand { process_guid, path, .. } = command;
    let state = attempt.state();
    let (instance, definition) = instance_of(&state, process_guid)?;
    let remedy =
        format!("correct the command in x-capstan.backup of the volume, or with capstan backup set {name}");
    let directory = method::directory_in(&definition.sandbox, name, path);
    let directory = directory
        .ok_or_else(|| JobError::failed(format!("{process_guid} does not see it at {path}"), &remedy))?;
    let source = VolumeSource {
        method: BackupMethod::Command,
        directory: directory.into(),
        is_of_host: Image::from_rootfs(&definition.rootfs).is_none(),
        revision: volume_record(&state, name)?.revision,
        is_empty: false,
    };
    let session = start_exec(attempt, instance, &command.command, command.user.clone()).await?;
    tokio::select! {
        biased;
        part = upload(attempt, name, session.output(0, &remedy), source, Some(path)) => part,
        never = session.keep_alive() => match never {},
    }
}

/// Saves a volume with `pg_basebackup`. It first asks the instance for `PGDATA`, which may come from its image.
async fn dump_postgres(attempt: &Attempt, name: &VolumeName, guid: &ProcessGuid) -> Result<Part, JobError> {
    let (instance, definition) = instance_of(&attempt.state(), guid.as_str())?;
    let mount = method::mount_path(&definition.sandbox, name);
    let mount = mount.ok_or_else(|| JobError::transient(format!("{guid} does not mount it yet")))?;
    let probe = ["sh", "-c", method::POSTGRES_PROBE, mount].map(str::to_owned);
    let session = start_exec(attempt, instance, &probe, None).await?;
    let remedy =
        format!("choose a method with x-capstan.backup of the volume, or with capstan backup set {name}");
    let mut output = session.output(0, &remedy);
    let mut printed = Vec::new();
    let began_at = Instant::now();
    while let Some(piece) = output.next().await? {
        printed.extend_from_slice(&piece);
        if printed.len() > PROBE_BYTES_MAX || began_at.elapsed() > STALL_TIMEOUT {
            return Err(hung());
        }
    }

    // The probe prints the data directory, and then any file of the volume that is outside it.
    let printed = String::from_utf8_lossy(&printed);
    let mut lines = printed.lines();
    let directory = lines.next().unwrap_or_default();
    if let Some(file) = lines.next() {
        let message = format!("pg_basebackup saves only {directory}, and would omit {}", file.escape_debug());
        return Err(JobError::failed(message, format!("move such files to another volume, or {remedy}")));
    }
    dump(attempt, name, &method::pg_basebackup(guid, directory)).await
}
