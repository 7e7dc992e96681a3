//! `capstan request download ID [NAME…]`, and the artifacts in `capstan request show`.

use std::{
    fs::{self, File},
    io::Write,
    path::{Path, PathBuf},
};

use capstan_client::{Client, ReadOptions, cluster::ArtifactEntry, words::size};
use capstan_os::{
    DraftFile,
    archive::{ArchiveError, Unpacker},
};
use clap::ValueHint;
use serde_json::json;

use super::request_failure;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::{
        escape, quoted,
        table::{Cell, Table},
    },
};

const DIRECTORY: &str = "artifacts";
/// The most artifacts that `show` lists without `--all`.
const ROWS_MAX: usize = 20;

#[derive(Debug, clap::Args)]
pub struct Download {
    /// Id of the request
    id: String,
    /// Steps or artifacts; by default the last try of each step
    #[arg(value_name = "NAME")]
    names: Vec<String>,
    /// Directory that gets a new subdirectory for each artifact
    #[arg(long, value_name = "DIR", default_value = DIRECTORY, value_hint = ValueHint::DirPath)]
    dir: PathBuf,
}

pub(super) async fn run(
    download: Download,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let id = &download.id;
    let all = client.artifacts(id, ReadOptions::default()).await.map_err(request_failure(id))?;
    let chosen = download.choose(&all)?;
    // Check all target directories before the first download.
    let targets = chosen.iter().map(|artifact| download.target(artifact)).collect::<Result<Vec<_>, _>>()?;
    let mut saved = Vec::new();
    for (artifact, target) in chosen.into_iter().zip(targets) {
        download.save(&client, artifact, &target).await?;
        let path = target.display().to_string();
        if options.output == Output::Table {
            console.line(format!("saved {} ({})", escape::line(&path), size(artifact.bytes)))?;
        }
        saved.push(json!({ "name": artifact.name, "path": path }));
    }
    if options.output == Output::Json {
        console.json(&saved)?;
    }
    Ok(())
}

/// Saves the newest artifacts of a request, before a temporary node ends and deletes them.
pub(super) async fn save_all(client: &Client, id: &str, console: &mut Console) -> Result<(), Failure> {
    let download = Download { id: id.to_owned(), names: Vec::new(), dir: Path::new(DIRECTORY).join(id) };
    for artifact in list(client, id).await?.iter().filter(|artifact| !artifact.superseded) {
        let target = download.target(artifact)?;
        download.save(client, artifact, &target).await?;
        console.note(&format!("saved {} ({})", target.display(), size(artifact.bytes)))?;
    }
    Ok(())
}

impl Download {
    /// Selects the artifacts that the command line names, directly or by their step; by default, all that are not
    /// superseded. Fails if a name matches nothing, or if there are no artifacts.
    fn choose<'a>(&self, all: &'a [ArtifactEntry]) -> Result<Vec<&'a ArtifactEntry>, Failure> {
        let matches_name = |artifact: &ArtifactEntry, name: &str| {
            let is_latest_of_step = artifact.step == name && !artifact.superseded;
            artifact.name == name || is_latest_of_step
        };
        let is_wanted = |artifact: &&ArtifactEntry| {
            if self.names.is_empty() {
                return !artifact.superseded;
            }
            self.names.iter().any(|name| matches_name(artifact, name))
        };
        let chosen: Vec<_> = all.iter().filter(is_wanted).collect();
        let exists = |name: &str| all.iter().any(|artifact| matches_name(artifact, name));
        let message = match self.names.iter().find(|name| !exists(name)) {
            Some(name) => format!("request {} has no artifact {}", self.id, quoted(name)),
            None if chosen.is_empty() => format!("request {} has no artifacts", self.id),
            None => return Ok(chosen),
        };
        let next = format!("capstan request show {} lists its steps and artifacts", quoted(&self.id));
        Err(Failure::new(Exit::Refused, message, next))
    }

    /// Returns the directory for an artifact. Fails if it exists, so that no step can replace a file of the caller.
    fn target(&self, artifact: &ArtifactEntry) -> Result<PathBuf, Failure> {
        let target = self.dir.join(artifact.name.replace('/', "_"));
        if target.symlink_metadata().is_ok() {
            let message = format!("{} already exists", target.display());
            return Err(Failure::new(
                Exit::Refused,
                message,
                "remove it, or name another directory with --dir",
            ));
        }
        Ok(target)
    }

    /// Downloads the archive of an artifact into a temporary file beside `target`, and unpacks it into `target`.
    async fn save(&self, client: &Client, artifact: &ArtifactEntry, target: &Path) -> Result<(), Failure> {
        let save_failure = |error: ArchiveError| {
            let message = escape::line(&format!("cannot save {}: {error}", target.display()));
            Failure::new(Exit::Refused, message, "make room, or name another directory with --dir")
        };
        let mut stream = client.artifact(&self.id, &artifact.name).await?;
        let archive_path = target.with_added_extension("tar.gz.part");
        let draft =
            fs::create_dir_all(&self.dir).and_then(|()| DraftFile::create(archive_path.clone(), 0o600, &[]));
        let mut draft = draft.map_err(|error| save_failure(error.into()))?;
        while let Some(chunk) = stream.next().await? {
            draft.file.write_all(&chunk).map_err(|error| save_failure(error.into()))?;
        }
        unpack(&archive_path, target).map_err(save_failure)
    }
}

fn unpack(archive: &Path, target: &Path) -> Result<(), ArchiveError> {
    fs::create_dir(target)?;
    let unpacked = Unpacker::new(target)?.unpack(&mut File::open(archive)?);
    if unpacked.is_err() {
        // A part of the files must not look like all of them.
        let _ = fs::remove_dir_all(target);
    }
    unpacked
}

/// Lists the artifacts of a request. The list is empty if the node is of release 0.3.0, which lacks the route.
pub(super) async fn list(client: &Client, id: &str) -> Result<Vec<ArtifactEntry>, Failure> {
    match client.artifacts(id, ReadOptions::default()).await {
        Err(error) if error.is_not_found() => Ok(Vec::new()),
        listed => Ok(listed?),
    }
}

/// Prints the first [`ROWS_MAX`] artifacts of the request `id` as a table, or all of them with `shows_all`.
pub(super) fn show(
    artifacts: &[ArtifactEntry],
    id: &str,
    shows_all: bool,
    console: &mut Console,
) -> Result<(), Failure> {
    if artifacts.is_empty() {
        return Ok(());
    }
    let shown_count = if shows_all { artifacts.len() } else { artifacts.len().min(ROWS_MAX) };
    let (shown, hidden) = artifacts.split_at(shown_count);
    let mut table = Table::new(&["ARTIFACT", "SIZE", "NOTE"]);
    for artifact in shown {
        table.row([
            Cell::text(&artifact.name),
            Cell::text(size(artifact.bytes)),
            Cell::text(artifact.remark(id)),
        ]);
    }
    console.line(format!("\n{}", table.render(console)))?;
    if !hidden.is_empty() {
        console.note(&format!("{} artifacts not shown; use --all to show all", hidden.len()))?;
    }
    if artifacts.iter().any(|artifact| artifact.available) {
        console.note(&format!("next: capstan request download {}", quoted(id)))?;
    }
    Ok(())
}
