//! `capstan volume export`, `import` and `move`.

use std::{
    collections::BTreeSet,
    fs::File,
    io::{self, Read},
    os::fd::AsFd,
    path::{Path, PathBuf},
};

use capstan_client::{
    Client,
    cluster::{VolumeEntry, VolumeState, VolumeTransferKind, VolumeTransferStart},
};
use capstan_compose::deployed::used_instance_volumes;
use capstan_model::processes::volumes::instance;
use capstan_os::{DraftFile, volume_archive};

use super::{
    find, show,
    transfer::{self, LocalEnd},
    volume_failure,
};
use crate::{
    confirm::{self, Consent},
    console::Console,
    failure::{Exit, Failure},
    options::Output,
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Export {
    /// Name of the volume
    name: String,
    /// File for the uncompressed archive; - is standard output
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Export a volume that is in use; such a copy of a database is not a safe backup
    #[arg(long)]
    live: bool,
}

#[derive(Debug, clap::Args)]
pub struct Import {
    /// Name of the volume
    name: String,
    /// Tar archive, plain or with gzip or zstd; - is standard input
    #[arg(default_value = "-")]
    file: PathBuf,
    /// Machine for a volume that is lost, or does not exist yet
    #[arg(long = "node", visible_alias = "cell", value_name = "NODE")]
    cell: Option<String>,
    /// Give the files of an archive from another program to host processes, instead of containers
    #[arg(long)]
    for_host: bool,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Debug, clap::Args)]
pub struct Move {
    /// Names of the volumes
    #[arg(required = true, value_name = "NAME")]
    names: Vec<String>,
    /// Name or id of the machine
    #[arg(long = "node", visible_alias = "cell", value_name = "NODE")]
    cell: String,
    /// Copy the data, and then delete it on the old node
    #[arg(long)]
    copy: bool,
    /// Recreate the volume of a removed node as an empty volume
    #[arg(long, conflicts_with = "copy")]
    empty: bool,
}

/// Writes the archive of a volume to a file, or to standard output.
pub(super) async fn export(export: Export, client: &Client, console: &mut Console) -> Result<(), Failure> {
    let Export { name, file: path, live } = export;
    // Only a regular file is written as a draft, which replaces it at the end.
    let mut draft = None;
    let file = if is_stdio(&path, console.terminal.out)? {
        io::stdout().as_fd().try_clone_to_owned()?.into()
    } else if path.symlink_metadata().is_ok_and(|metadata| !metadata.is_file()) {
        File::create(&path).map_err(file_failure(&path))?
    } else {
        let new_draft = DraftFile::create(path.with_added_extension("partial"), 0o600, b"")
            .map_err(file_failure(&path))?;
        draft.insert(new_draft).file.try_clone()?
    };
    let kind = if live { VolumeTransferKind::LiveExport } else { VolumeTransferKind::Export };
    transfer::run(client, &name, &start(kind, None), LocalEnd::Output(file), console).await?;
    draft.map_or(Ok(()), |draft| draft.commit(&path)).map_err(file_failure(&path))
}

/// Fills a volume from an archive. Creates a missing volume on `--node`, and asks before it replaces the data of a
/// volume that has been used.
pub(super) async fn import(
    import: Import,
    client: &Client,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let Import { name, file: path, cell, for_host, consent } = import;
    let input: Box<dyn Read + Send> = match is_stdio(&path, console.terminal.input)? {
        true => Box::new(io::stdin()),
        false => Box::new(File::open(&path).map_err(file_failure(&path))?),
    };

    let (kind, cell) = match (find(client, &name).await?, cell) {
        (None, None) => {
            let text = format!("there is no volume {name}");
            return Err(Failure::new(Exit::NotFound, text, "add --node NODE to create it"));
        }
        (None, cell) => (VolumeTransferKind::Create, cell),
        (Some(volume), cell) if volume.state == VolumeState::Lost => (VolumeTransferKind::Import, cell),
        (Some(volume), cell) => {
            if let Some(cell) = cell.filter(|cell| !is_on_cell(&volume, cell)) {
                // The volume exists, so this creates nothing. It fails unless `cell` is another name of its cell.
                client.create_volume(&name, &cell).await.map_err(volume_failure(&name))?;
            }
            if volume.state == VolumeState::Used {
                confirm::ask(
                    &escape::line(&format!("Replace all data of volume {name}?")),
                    consent,
                    console,
                )?;
            }
            (VolumeTransferKind::Import, None)
        }
    };

    let mut start = start(kind, cell);
    start.for_host = for_host;
    let volume = transfer::run(client, &name, &start, LocalEnd::Input(input), console).await?;
    show(&volume, " with the imported data", output, console)
}

/// Moves volumes to another node: with their data (`--copy`), as empty volumes (`--empty`), or else without copying.
pub(super) async fn relocate(
    options: Move,
    client: &Client,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let Move { mut names, cell, copy, empty } = options;
    if copy {
        names.extend(per_instance_volumes(client, &names).await?);
    }
    let start = |kind| start(kind, Some(cell.clone()));
    for name in &names {
        if !copy && !empty {
            move_without_data(name, &cell, client, output, console).await?;
            continue;
        }
        let volume = client.volume(name).await.map_err(volume_failure(name))?;
        if copy && is_on_cell(&volume, &cell) {
            show(&volume, " already", output, console)?;
            continue;
        }

        let (kind, local_end, remark) = if copy {
            (VolumeTransferKind::Move, LocalEnd::None, " with its data")
        } else {
            let archive = Box::new(io::Cursor::new(volume_archive::empty()));
            (VolumeTransferKind::Import, LocalEnd::Input(archive), ", and empty")
        };
        let moved = transfer::run(client, name, &start(kind), local_end, console).await?;
        show(&moved, remark, output, console)?;
        if empty {
            console.note(&escape::line(&format!(
                "if that node already had a directory of this volume, it is now .{name}.before-NUMBER beside the new one"
            )))?;
        }
        warn_of_other_cells(&moved, client, console).await?;
    }
    Ok(())
}

/// Assigns a volume to `cell` without copying anything, and warns if the volume has data.
async fn move_without_data(
    name: &str,
    cell: &str,
    client: &Client,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    // A failed read is ignored, because the move itself needs no permission to read the volume.
    let was_lost = client.volume(name).await.is_ok_and(|volume| volume.state == VolumeState::Lost);
    let moved = client.move_volume(name, cell).await.map_err(volume_failure(name))?;
    show(&moved, "", output, console)?;
    warn_of_other_cells(&moved, client, console).await?;
    if moved.state == VolumeState::Used {
        console
            .note("no data was copied; nothing starts with the volume unless that node has its directory")?;
        if !was_lost {
            console.note("to take the data along, move the volume back, and then again with --copy")?;
        }
    }
    Ok(())
}

/// Lists the per-instance volumes of the LRPs that mount these volumes. Those instances have to follow the move,
/// and would otherwise leave their data behind.
async fn per_instance_volumes(client: &Client, names: &[String]) -> Result<Vec<String>, Failure> {
    let volumes = client.volumes().await?;
    let shared_volumes = volumes
        .iter()
        .filter(|volume| names.contains(&volume.name) && instance::owner(&volume.name).is_none());
    let mut companions = BTreeSet::new();
    for guid in shared_volumes.flat_map(|volume| &volume.lrps) {
        let lrp = client.desired_lrp(guid).await?;
        let instance_volumes = used_instance_volumes(&lrp.manifest, &lrp.extras, &volumes);
        companions.extend(instance_volumes.into_iter().map(|volume| volume.name.clone()));
    }
    Ok(companions.into_iter().filter(|name| !names.contains(name)).collect())
}

/// Warns of the LRPs that cannot start after their volume has moved, because they are pinned to another cell.
async fn warn_of_other_cells(volume: &VolumeEntry, client: &Client, console: &mut Console) -> io::Result<()> {
    for guid in &volume.lrps {
        // A failed read is ignored: the move has succeeded, and the caller may lack the permission to read LRPs.
        let Ok(lrp) = client.desired_lrp(guid).await.map(|lrp| lrp.manifest) else { continue };
        if !lrp.cell.is_empty() && lrp.cell != volume.cell {
            console.note(&escape::line(&format!(
                "warning: {guid} cannot start, because it requires {}: change its node, and deploy it again",
                lrp.cell
            )))?;
        }
    }
    Ok(())
}

fn is_on_cell(volume: &VolumeEntry, cell: &str) -> bool {
    let has_cell = volume.cell == cell || volume.cell_name.as_deref() == Some(cell);
    has_cell && volume.state != VolumeState::Lost
}

fn start(kind: VolumeTransferKind, cell: Option<String>) -> VolumeTransferStart {
    VolumeTransferStart::new(kind, cell, rand::random())
}

/// Whether `path` is `-`, which stands for standard input or output. Fails if that stream is a terminal.
fn is_stdio(path: &Path, is_terminal: bool) -> Result<bool, Failure> {
    match path.as_os_str() == "-" {
        true if is_terminal => {
            Err(Failure::new(Exit::Usage, "a terminal cannot carry an archive", "name a file, or use a pipe"))
        }
        is_dash => Ok(is_dash),
    }
}

fn file_failure(path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| Failure::new(Exit::Refused, format!("{}: {error}", path.display()), "check the path")
}
