//! Unpacks the inputs of a step, and packs its artifacts.
//!
//! This runs as the work user, outside any container. The node only copies whole archives, and never looks into them.

use std::{
    fs::File,
    mem,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_container::enter_launcher_namespace;
use capstan_model::requests::steps::{PathPattern, Selection};
use capstan_os::{
    Draft,
    archive::{ArchiveError, Packer, Unpacker},
};
use serde::{Deserialize, Serialize};

use super::JobLaunch;
use crate::work::executor::artifacts::PACKED;

/// The archives of an earlier step, which the node has downloaded.
#[derive(Serialize, Deserialize)]
pub struct StagedInput {
    pub step: Arc<str>,
    pub archives: Vec<PathBuf>,
}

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

/// Packs the artifacts of a try. Each archive replaces the one before.
pub(super) struct ArtifactPacker<'a> {
    launch: &'a JobLaunch,
    top: &'a Path,
    scratch: &'a Path,
    /// The files of containers may be closed to the work user.
    needs_namespace: bool,
}

impl<'a> ArtifactPacker<'a> {
    pub(super) fn new(launch: &'a JobLaunch, top: &'a Path, scratch: &'a Path) -> Self {
        Self { launch, top, scratch, needs_namespace: launch.container.is_some() }
    }

    /// If a pattern matches nothing or a file cannot be kept, the others still are.
    pub(super) fn pack(&mut self) -> Result<(), TransferError> {
        let Self { launch, top, scratch, .. } = *self;
        if launch.artifacts.is_empty() {
            return Ok(());
        }
        if mem::take(&mut self.needs_namespace) {
            enter_launcher_namespace().map_err(ArchiveError::Io)?;
        }
        let mut selection = Selection::new(&launch.artifacts);
        write_archive(&mut selection, top, &scratch.join(PACKED))?;
        lone_link(&launch.artifacts, top).map_or(Ok(()), |link| Err(TransferError::ThroughLink(link)))?;
        selection.unmatched.first().map_or(Ok(()), |pattern| Err(missing(pattern, top, launch.dir.is_some())))
    }
}

fn write_archive(selection: &mut Selection<'_>, top: &Path, to: &Path) -> Result<(), ArchiveError> {
    // The node has another user. No third one can enter the scratch directory.
    let mut draft = Draft::create(to.with_extension("part"), 0o644, &[])?.ignore_umask()?;
    let mut select = |path: &Path| selection.select(&path.to_string_lossy());
    let (entries, skipped) = Packer::pack(top, &mut select, &mut draft.file)?;
    if entries > 0 {
        draft.rename(to)?;
    }
    skipped.map_or(Ok(()), Err)
}

/// A pattern that names a link, whose target no pattern selects.
fn lone_link(patterns: &[PathPattern], top: &Path) -> Option<String> {
    let (mut selection, top) = (Selection::new(patterns), top.canonicalize().ok()?);
    selection.unmatched.clone().iter().map(ToString::to_string).find_map(|text| {
        let link = Some(top.join(text.trim_end_matches('/'))).filter(|path| path.is_symlink())?;
        let target = link.canonicalize().ok()?;
        (selection.select(target.strip_prefix(&top).ok()?.to_str()?) != Some(true)).then_some(text)
    })
}

fn missing(pattern: &PathPattern, top: &Path, has_dir: bool) -> TransferError {
    let text = pattern.to_string();
    if Path::new(&text).ancestors().skip(1).any(|above| top.join(above).is_symlink()) {
        TransferError::ThroughLink(text)
    } else if has_dir {
        TransferError::MissingAboveDir(text)
    } else {
        TransferError::Missing(text)
    }
}
