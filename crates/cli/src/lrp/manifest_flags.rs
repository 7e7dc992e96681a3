//! The manifests that `capstan lrp apply` and `plan` are given.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

use capstan_client::{CallError, Extended, Image, cluster::LrpManifest, short::HOST_ROOTFS};

use super::{desire::note_misspelt_routes, settle::update_failure};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    manifest::{self, Assignment, Manifest},
};

#[derive(Debug, clap::Args)]
pub(super) struct ManifestFlags {
    /// Files with LRPs in YAML or JSON, or directories with such files; `-` reads standard input
    #[arg(value_name = "FILE", required = true)]
    files: Vec<PathBuf>,
    /// Replace a field in every manifest, such as image=shop/web:1.8 or env.LOG_LEVEL=debug; can be repeated
    #[arg(long, value_name = "PATH=VALUE")]
    set: Vec<Assignment>,
    /// Name of the version in the history and in messages, such as 1.8.2
    #[arg(long)]
    label: Option<String>,
    /// Change nothing unless this is the target version of the LRP
    #[arg(long, value_name = "VERSION")]
    pub(super) if_version: Option<u32>,
}

/// An LRP, and the document that it was read from.
pub(super) struct GivenLrp {
    source: Manifest,
    pub(super) manifest: Extended<LrpManifest>,
}

impl ManifestFlags {
    /// Reads all manifests and applies the flags to them, without calling the cluster. Fails if two name the same LRP.
    pub(super) fn read(&self, console: &mut Console) -> Result<Vec<GivenLrp>, Failure> {
        let sources = manifest::open_all(&self.files, console)?;
        if self.if_version.is_some() && sources.len() > 1 {
            let message = format!("--if-version is for one LRP, but there are {} manifests", sources.len());
            return Err(Failure::new(Exit::Usage, message, "name one manifest, or remove --if-version"));
        }
        if self.set.iter().any(|assignment| assignment.path == "image") {
            check_one_repository(&sources)?;
        }
        let lrps = sources.into_iter().map(|source| self.lrp(source)).collect::<Result<Vec<_>, _>>()?;
        let mut places_by_guid = BTreeMap::new();
        for lrp in &lrps {
            note_misspelt_routes(lrp.guid(), &lrp.manifest.lrp.routes, console)?;
            if let Some(first_place) = places_by_guid.insert(lrp.guid(), lrp.source.place()) {
                let message = format!(
                    "{} is defined twice: in {first_place}, and in {}",
                    lrp.guid(),
                    lrp.source.place()
                );
                return Err(Failure::new(Exit::Usage, message, "remove or rename one of them"));
            }
        }
        Ok(lrps)
    }

    /// Parses the LRP in `source`, with the changes of `--set` and `--label`.
    fn lrp(&self, mut source: Manifest) -> Result<GivenLrp, Failure> {
        for assignment in &self.set {
            source.set(assignment)?;
        }
        let mut manifest = source.read_versioned()?;
        if manifest.lrp.process_guid.is_empty() {
            let message = format!("{}: the LRP has no name", source.place());
            return Err(Failure::new(Exit::Usage, message, "add name, or process_guid"));
        }
        manifest.own.label = self.label.clone().or(manifest.own.label.take());
        Ok(GivenLrp { source, manifest })
    }
}

impl GivenLrp {
    pub(super) fn guid(&self) -> &str {
        &self.manifest.lrp.process_guid
    }

    /// Converts the server's rejection of the manifest to a failure with a next step, and with the positions of the
    /// offending fields in the file.
    pub(super) fn explain_refusal(&self, error: CallError) -> Failure {
        let lrp = &self.manifest.lrp;
        let next = match (error.status(), error.code()) {
            (Some(400), _) if lrp.action.is_none() && lrp.rootfs == HOST_ROOTFS => "add run, or image",
            (Some(400), _) | (_, Some("no_such_cell" | "volume_elsewhere" | "one_instance_only")) => {
                "correct the manifest"
            }
            (_, Some("lrp_kind_changed")) => {
                "keep everywhere as it is, or remove the LRP with capstan lrp rm"
            }
            (_, Some("no_such_image")) => "correct the image, or give the nodes a login for its registry",
            (_, Some("no_such_volume")) => {
                "capstan volume create NAME --node NODE, or correct its name; capstan volume ls lists the volumes"
            }
            _ => return update_failure(error, self.guid()),
        };
        self.source.locate(error.into()).suggesting(next)
    }
}

/// Fails if the manifests have images of different repositories. `--set image=…` on a whole directory must not give
/// the database the image of the application.
fn check_one_repository(sources: &[Manifest]) -> Result<(), Failure> {
    let repository = |source: &Manifest| {
        let image = Image::from_rootfs(&source.read_versioned().ok()?.lrp.rootfs)?.ok()?;
        Some(Image { tag: None, digest: None, ..image }.to_string())
    };
    let repositories: BTreeSet<String> = sources.iter().filter_map(repository).collect();
    if repositories.len() < 2 {
        return Ok(());
    }
    let named = Vec::from_iter(repositories).join(", ");
    let message = format!("--set image would replace different images: {named}");
    Err(Failure::new(Exit::Usage, message, "name only the manifests that get this image"))
}
