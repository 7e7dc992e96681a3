//! Runs restic, which stores, encrypts, deduplicates and prunes the backups.
//!
//! It is a child of the server itself, not of the guardian, so no work shares its user or sees its environment. Only
//! options that restic 0.14 knows are used.

mod failure;
mod process;

use std::{
    env,
    path::{Path, PathBuf},
    process::Stdio,
    sync::Arc,
    time::Duration,
};

use bytes::Bytes;
use capstan_api::ports::{
    NewSnapshot, Repositories, Repository, RepositoryError, RepositoryResult, Snapshot, SnapshotWriter,
};
use capstan_guardian::memory_file;
use capstan_model::backups::{RepositoryAccess, catalog::SnapshotId};
use futures::{
    FutureExt, StreamExt, TryStreamExt,
    future::BoxFuture,
    stream::{self, BoxStream},
};
use serde::{Deserialize, de::DeserializeOwned};
use tokio::{process::Command, time::timeout};

use self::process::Process;

const PROGRAM: &str = "restic";
/// The time limit of opening a repository. Newer versions of restic would try again for a quarter of an hour.
const OPEN_TIME_MAX: Duration = Duration::from_secs(20);
/// The time limit of a command that transfers little, and the longest time for which a transfer may stall.
const STALL_MAX: Duration = Duration::from_secs(5 * 60);
const PRUNE_TIME_MAX: Duration = Duration::from_secs(6 * 3_600);
/// So many ids fit into one command line.
const FORGOTTEN_AT_ONCE: usize = 1_000;
/// The variables of the server that restic gets too.
const INHERITED: [&str; 9] = [
    "PATH",
    "HOME",
    "SSL_CERT_FILE",
    "SSL_CERT_DIR",
    "HTTP_PROXY",
    "HTTPS_PROXY",
    "NO_PROXY",
    "https_proxy",
    "no_proxy",
];

/// The program restic on this machine.
#[derive(Debug, Clone)]
pub(crate) struct Restic {
    /// For its cache of indexes.
    directory: PathBuf,
    /// The name of this server, for messages.
    server: String,
}

#[derive(Clone)]
struct ResticRepository(Arc<(Restic, RepositoryAccess)>);

struct ResticWriter {
    repository: ResticRepository,
    process: Process,
}

#[derive(Deserialize)]
struct Listed {
    id: String,
    #[serde(default)]
    tags: Option<Vec<String>>,
}

impl Restic {
    pub(crate) fn new(data: &Path, server: &str) -> Self {
        Self { directory: data.join("restic"), server: server.to_owned() }
    }
}

impl Repositories for Restic {
    fn is_installed(&self) -> bool {
        env::split_paths(&env::var_os("PATH").unwrap_or_default())
            .any(|directory| directory.join(PROGRAM).is_file())
    }

    fn open(&self, access: RepositoryAccess) -> Arc<dyn Repository> {
        Arc::new(ResticRepository(Arc::new((self.clone(), access))))
    }
}

impl ResticRepository {
    fn start(&self, args: &[&str], input: Stdio) -> Result<Process, RepositoryError> {
        let (restic, access) = &*self.0;
        let mut command = Command::new(PROGRAM);
        command.args(args).current_dir(Path::new("/")).env_clear();
        command.envs(INHERITED.iter().filter_map(|name| Some((name, env::var_os(name)?))));
        command.envs(&access.env);
        command.env("RESTIC_REPOSITORY", &access.address).env("RESTIC_PASSWORD", &access.password);
        command.env("RESTIC_CACHE_DIR", &restic.directory);
        Process::start(command.stdin(input), access.clone(), &restic.server)
    }

    /// Returns the output.
    async fn run(&self, args: &[&str], time_max: Duration) -> Result<Vec<u8>, RepositoryError> {
        self.start(args, Stdio::null())?.finish(time_max).await
    }

    fn run_owned(&self, args: &'static [&'static str], time_max: Duration) -> RepositoryResult<()> {
        let this = self.clone();
        async move { this.run(args, time_max).await.map(drop) }.boxed()
    }

    fn start_backup(&self, snapshot: &NewSnapshot, input: Stdio) -> Result<Process, RepositoryError> {
        let mut args = vec!["backup", "--json", "--quiet", "--force", "--stdin"];
        args.extend(["--stdin-filename", &snapshot.file, "--host", &snapshot.host]);
        args.extend(snapshot.tags.iter().flat_map(|tag| ["--tag", tag]));
        self.start(&args, input)
    }

    /// Reads the id of the new snapshot from the output of a backup. restic 0.14 prints only its first digits, so
    /// this looks up the rest.
    async fn saved_id(&self, output: &[u8]) -> Result<SnapshotId, RepositoryError> {
        #[derive(Deserialize)]
        struct Summary {
            snapshot_id: String,
        }
        let last_line = output.trim_ascii_end().rsplit(|byte| *byte == b'\n').next().unwrap_or_default();
        let Summary { snapshot_id } = parse(last_line)?;
        if let Ok(id) = snapshot_id.parse() {
            return Ok(id);
        }
        let listed = self.snapshots(&[&snapshot_id]).await?;
        let missing = || RepositoryError::Other(format!("it does not list its new snapshot {snapshot_id}"));
        listed.first().map(|snapshot| snapshot.id).ok_or_else(missing)
    }

    async fn snapshots(&self, filter: &[&str]) -> Result<Vec<Snapshot>, RepositoryError> {
        let output = self.run(&[&["snapshots", "--json", "--no-lock"], filter].concat(), STALL_MAX).await?;
        let listed: Option<Vec<Listed>> = parse(&output)?;
        let snapshot =
            |Listed { id, tags }| Some(Snapshot { id: id.parse().ok()?, tags: tags.unwrap_or_default() });
        Ok(listed.into_iter().flatten().filter_map(snapshot).collect())
    }
}

impl Repository for ResticRepository {
    fn id(&self) -> RepositoryResult<String> {
        let this = self.clone();
        async move {
            let config = this.run(&["cat", "config", "--no-lock"], OPEN_TIME_MAX).await?;
            Ok(parse::<Listed>(&config)?.id)
        }
        .boxed()
    }

    fn create(&self) -> RepositoryResult<()> {
        self.run_owned(&["init"], OPEN_TIME_MAX)
    }

    fn save(&self, snapshot: NewSnapshot) -> RepositoryResult<Box<dyn SnapshotWriter>> {
        let repository = self.clone();
        async move {
            let process = repository.start_backup(&snapshot, Stdio::piped())?;
            Ok(Box::new(ResticWriter { repository, process }) as Box<dyn SnapshotWriter>)
        }
        .boxed()
    }

    fn save_whole(&self, snapshot: NewSnapshot, content: Vec<u8>) -> RepositoryResult<SnapshotId> {
        let this = self.clone();
        async move {
            // Pass a file rather than a pipe. If this process died, restic would save the truncated content of a
            // pipe.
            let file =
                memory_file::with(&content).map_err(|error| RepositoryError::Other(error.to_string()))?;
            let output = this.start_backup(&snapshot, file.into())?.finish(STALL_MAX).await?;
            this.saved_id(&output).await
        }
        .boxed()
    }

    /// Streams a file of a snapshot with `restic dump`. At the end of the output, a failure of restic becomes an error.
    fn read(&self, snapshot: SnapshotId, file: &str) -> BoxStream<'static, Result<Bytes, RepositoryError>> {
        let this = self.clone();
        let path = format!("/{file}");
        let started =
            async move { this.start(&["dump", "--no-lock", &snapshot.to_string(), &path], Stdio::null()) };
        let pieces = |process: Process| {
            stream::try_unfold(process, |mut process| async move {
                match timeout(STALL_MAX, process.read()).await {
                    Ok(Some(piece)) => Ok(Some((piece, process))),
                    Ok(None) => process.finish(STALL_MAX).await.map(|_| None),
                    Err(_) => Err(process.stalled(STALL_MAX)),
                }
            })
        };
        stream::once(started).map_ok(pieces).try_flatten().boxed()
    }

    fn list(&self, tag: &str) -> RepositoryResult<Vec<Snapshot>> {
        let this = self.clone();
        let tag = tag.to_owned();
        async move { this.snapshots(&["--tag", &tag]).await }.boxed()
    }

    fn unlock(&self) -> RepositoryResult<()> {
        self.run_owned(&["unlock"], STALL_MAX)
    }

    fn forget(&self, snapshots: Vec<SnapshotId>) -> RepositoryResult<()> {
        let this = self.clone();
        async move {
            for chunk in snapshots.chunks(FORGOTTEN_AT_ONCE) {
                let ids = Vec::from_iter(chunk.iter().map(ToString::to_string));
                let args =
                    Vec::from_iter(["forget", "--quiet"].into_iter().chain(ids.iter().map(String::as_str)));
                this.run(&args, STALL_MAX).await?;
            }
            Ok(())
        }
        .boxed()
    }

    fn prune(&self) -> RepositoryResult<()> {
        self.run_owned(&["prune", "--quiet"], PRUNE_TIME_MAX)
    }
}

impl SnapshotWriter for ResticWriter {
    fn write(&mut self, bytes: Bytes) -> BoxFuture<'_, Result<(), RepositoryError>> {
        async move { self.process.write(&bytes, STALL_MAX).await }.boxed()
    }

    fn finish(mut self: Box<Self>) -> RepositoryResult<SnapshotId> {
        async move {
            let output = self.process.finish(STALL_MAX).await?;
            self.repository.saved_id(&output).await
        }
        .boxed()
    }
}

fn parse<T: DeserializeOwned>(output: &[u8]) -> Result<T, RepositoryError> {
    serde_json::from_slice(output)
        .map_err(|error| RepositoryError::Other(format!("its output is unexpected: {error}")))
}
