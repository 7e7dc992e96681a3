//! Unpacks the inputs of a step, and packs its artifacts.
//!
//! This runs as the work user, outside any container. The node only copies whole archives, and never looks into them.

use std::{
    fs::File,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_container::{enter_launcher_namespace, request::WORK};
use capstan_model::requests::steps::{PathPattern, Selection};
use capstan_os::{
    DraftFile,
    archive::{ArchiveError, Packer, Unpacker},
};
use serde::{Deserialize, Serialize};

use super::JobLaunch;
use crate::work::executor::artifacts::PACKED;

/// The archives of an earlier step, which the node has downloaded.
#[derive(Clone, Serialize, Deserialize)]
pub struct StagedInput {
    pub step: Arc<str>,
    pub archives: Vec<PathBuf>,
}

/// Why the inputs of a step cannot be unpacked, or its artifacts cannot be packed.
#[derive(Debug, thiserror::Error)]
pub(super) enum TransferError {
    #[error("inputs: cannot unpack the artifacts of step {0}: {1}")]
    Unpack(Arc<str>, ArchiveError),
    #[error("artifacts: {0}")]
    Pack(#[from] ArchiveError),
    #[error("artifacts: no file matches '{0}'")]
    Missing(String),
    #[error("artifacts: no file matches '{0}'; paths begin at the top directory, not at 'dir'")]
    MissingAboveDir(String),
    #[error("artifacts: '{0}' leads through a link; name its target, or copy the files")]
    ThroughLink(String),
}

pub(super) fn unpack(inputs: &[StagedInput], top: &Path) -> Result<(), TransferError> {
    for StagedInput { step, archives } in inputs {
        let unpack_all = || {
            let mut unpacker = Unpacker::new(top)?;
            archives.iter().try_for_each(|path| unpacker.unpack(&mut File::open(path)?))
        };
        unpack_all().map_err(|error| TransferError::Unpack(step.clone(), error))?;
    }
    Ok(())
}

/// Packs the artifacts of a try into one archive in `scratch`, which replaces any earlier one. A pattern without a
/// match, a symlink without its target, or a skipped file is an error, but the other files are still packed.
pub(super) fn pack(launch: &JobLaunch, scratch: &Path, top: &Path) -> Result<(), TransferError> {
    if launch.artifacts.is_empty() {
        return Ok(());
    }
    if launch.container.is_some() {
        // Outside this namespace, the work user may be unable to read the files of containers.
        enter_launcher_namespace().map_err(ArchiveError::Io)?;
    }

    let mut selection = Selection::new(&launch.artifacts);
    let mut link_without_target = None;
    // A second selection checks links, so that this does not mark any pattern of the first as matched.
    let mut link_selection = Selection::new(&launch.artifacts);
    let top = &top.canonicalize().map_err(ArchiveError::Io)?;
    let mut select = |path: &Path| {
        let is_selected = selection.select(&path.to_string_lossy());
        if is_selected == Some(true)
            && link_without_target.is_none()
            && is_link_without_target(&mut link_selection, top, path)
        {
            link_without_target = Some(path.display().to_string());
        }
        is_selected
    };
    write_archive(&mut select, top, &scratch.join(PACKED))?;

    if let Some(link) = link_without_target {
        return Err(TransferError::ThroughLink(link));
    }
    if let Some(pattern) = selection.unmatched.first() {
        return Err(missing(pattern, top, launch.dir.is_some()));
    }
    Ok(())
}

/// Packs the selected files into `to`, unless there are none. A skipped file is an error, but the archive is still
/// written.
fn write_archive(
    select: &mut dyn FnMut(&Path) -> Option<bool>,
    top: &Path,
    to: &Path,
) -> Result<(), ArchiveError> {
    // Readable by all, because the node runs as another user. No third user can enter the scratch directory.
    let mut draft = DraftFile::create(to.with_extension("part"), 0o644, &[])?.ignore_umask()?;
    let (entries, skipped) = Packer::pack(top, &[top, Path::new(WORK)], select, &mut draft.file)?;
    if entries > 0 {
        draft.rename(to)?;
    }
    skipped.map_or(Ok(()), Err)
}

/// Whether the selected `path` is a symlink that would dangle in the archive: its target is below `top`, but is not
/// selected. A symlink in a directory that is selected as a whole does not count.
fn is_link_without_target(selection: &mut Selection<'_>, top: &Path, path: &Path) -> bool {
    let mut is_selected = |path: &Path| selection.select(&path.to_string_lossy()) == Some(true);
    let link = top.join(path);
    if path.parent().is_some_and(&mut is_selected) || !link.is_symlink() {
        return false;
    }
    let Ok(target) = link.canonicalize() else { return false };
    target.strip_prefix(top).is_ok_and(|relative_target| !is_selected(relative_target))
}

/// Builds the error for a pattern that matches no file, with a hint at the likely cause.
fn missing(pattern: &PathPattern, top: &Path, has_dir: bool) -> TransferError {
    let text = pattern.to_string();
    let leads_through_link = Path::new(&text).ancestors().skip(1).any(|parent| top.join(parent).is_symlink());
    if leads_through_link {
        TransferError::ThroughLink(text)
    } else if has_dir {
        TransferError::MissingAboveDir(text)
    } else {
        TransferError::Missing(text)
    }
}
