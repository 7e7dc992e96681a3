//! What a cell sets up around an instance or a task: its container, network, volumes and files.
//!
//! These types occur only in [added fields](crate::machine::encoding::added), so the names of their fields are stored.

use std::sync::Arc;

use base64::{Engine, prelude::BASE64_STANDARD};
use bytes::Bytes;
use capstan_types::{self as wire, Container, Extras};
use serde::{Deserialize, Serialize};

use super::{
    cell::{cell_id, parse_cell_id},
    convert::{Convert, both_ways},
};
use crate::{
    cluster::labels::Selector,
    ids::NodeId,
    machine::{
        encoding::added,
        schema::{self, Root},
        versions,
    },
    processes::volumes::VolumeName,
};

/// The mode of a file whose manifest has none.
const FILE_MODE: u32 = 0o644;

/// The container, network, volume and placement settings of a process.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Sandbox {
    /// Only with an image. It is stored as it was sent, because only the launcher interprets it.
    pub container: Option<Arc<Container>>,
    /// Only with an image.
    pub network: Option<Network>,
    pub volumes: Vec<Mount>,
    pub files: Vec<File>,
    /// The only cell that may run it. Volumes pin it too: see [`crate::processes::volumes::pin`].
    pub cell: Option<NodeId>,
    /// The field `where`.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub selector: Selector,
    /// Never empty. Needs [`crate::machine::versions::V5`], also of the worker that runs it.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub extras: Option<Arc<Extras>>,
}

/// Membership in a [network](super::network).
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    pub name: Arc<str>,
    /// Host names of the LRP beside its guid.
    pub names: Vec<Arc<str>>,
}

/// A volume or a host path that is mounted into an instance or a task.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Mount {
    pub source: MountOrigin,
    /// Absolute in a container, and relative to the working directory of a host process. It has no `..`.
    pub path: Arc<str>,
    pub read_only: bool,
}

/// The source of a mount.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum MountOrigin {
    Volume(VolumeName),
    /// An absolute path without `..`. The cell checks it against its setting `cell.folders`.
    Host(Arc<str>),
}

/// A file that the cell writes before each start.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct File {
    /// As [`Mount::path`].
    pub path: Arc<str>,
    pub content: Bytes,
    /// At most `0o777`.
    pub mode: u32,
}

impl Sandbox {
    pub fn set_extras(&mut self, extras: &Extras) {
        self.extras = if extras.is_empty() { None } else { Some(Arc::new(extras.clone())) };
    }

    /// Returns the lowest version of the cluster and of a worker that knows all fields that are set in `extras`.
    pub(crate) fn since(&self) -> u32 {
        if self.extras.is_none() {
            return versions::FIRST;
        }
        schema::since(Root::Sandbox, &Self { extras: self.extras.clone(), ..Self::default() })
    }

    pub fn to_extras(&self) -> Extras {
        self.extras.as_deref().cloned().unwrap_or_default()
    }

    /// The paths that each instance keeps in [its own volume](crate::processes::volumes::instance), with writable files.
    pub fn kept_paths(&self) -> Vec<&str> {
        let Some(extras) = &self.extras else { return Vec::new() };
        let mounts: Vec<wire::Mount> = self.volumes.convert();
        let mut kept = extras.kept_paths(&mounts, self.container.as_deref());
        // A mounted file replaces a `VOLUME` at its path.
        kept.retain(|path| !self.files.iter().any(|file| *file.path == **path));
        kept.retain(|path| extras.paths.get(*path).is_none_or(|options| options.image.is_empty()));
        if extras.image_volumes.is_some() {
            let writable = extras.paths.iter().filter(|(_, options)| options.mount == "rw");
            kept.extend(writable.map(|(path, _)| &**path));
        }
        kept
    }

    /// The volumes that it mounts, without paths of the host.
    pub fn volume_names(&self) -> impl Iterator<Item = &VolumeName> {
        self.volumes.iter().filter_map(|mount| match &mount.source {
            MountOrigin::Volume(name) => Some(name),
            MountOrigin::Host(_) => None,
        })
    }

    pub fn mounts(&self, volume: &VolumeName) -> bool {
        self.volume_names().any(|name| name == volume)
    }

    pub fn has_volumes(&self) -> bool {
        self.volume_names().next().is_some()
    }
}

/// Returns the content of a file, or `None` unless exactly one of `text` and `base64` is set, and is valid.
pub(super) fn content_of(file: &wire::File) -> Option<Vec<u8>> {
    match (&file.text, &file.base64) {
        (Some(text), None) => Some(text.clone().into_bytes()),
        (None, Some(encoded)) => BASE64_STANDARD.decode(encoded).ok(),
        _ => None,
    }
}

/// Returns the permission bits of a file, or the default if `mode` is empty. Returns `None` if `mode` is not an octal
/// number up to `0777`.
pub(super) fn mode_of(file: &wire::File) -> Option<u32> {
    match file.mode.as_str() {
        "" => Some(FILE_MODE),
        mode => u32::from_str_radix(mode, 8).ok().filter(|mode| *mode <= 0o777),
    }
}

both_ways! {
    Sandbox = DesiredLrpCreate { container, network, volumes, files, cell, selector; - extras; ..Default::default() }
    Sandbox = TaskCreate { container, network, volumes, files, cell, selector; - extras; ..Default::default() }
    Network = Network { name, names }
}

// Validation refuses invalid values, so what these conversions make of them is never stored.

impl Convert<Mount> for wire::Mount {
    fn convert(&self) -> Mount {
        let source =
            self.name.parse().map_or_else(|_| MountOrigin::Host(self.host.convert()), MountOrigin::Volume);
        Mount { source, path: self.path.convert(), read_only: self.read_only }
    }
}

impl Convert<wire::Mount> for Mount {
    fn convert(&self) -> wire::Mount {
        let (name, host) = match &self.source {
            MountOrigin::Volume(name) => (name.to_string(), String::new()),
            MountOrigin::Host(path) => (String::new(), path.to_string()),
        };
        wire::Mount { name, host, path: self.path.convert(), read_only: self.read_only }
    }
}

impl Convert<File> for wire::File {
    fn convert(&self) -> File {
        let content = content_of(self).unwrap_or_default().into();
        File { path: self.path.convert(), content, mode: mode_of(self).unwrap_or(FILE_MODE) }
    }
}

impl Convert<wire::File> for File {
    fn convert(&self) -> wire::File {
        let text = str::from_utf8(&self.content).ok().filter(|text| !text.contains('\0'));
        wire::File {
            path: self.path.convert(),
            text: text.map(str::to_owned),
            base64: text.is_none().then(|| BASE64_STANDARD.encode(&self.content)),
            mode: if self.mode == FILE_MODE { String::new() } else { format!("{:04o}", self.mode) },
        }
    }
}

impl Convert<Arc<Container>> for Container {
    fn convert(&self) -> Arc<Container> {
        Arc::new(self.clone())
    }
}

impl Convert<Container> for Arc<Container> {
    fn convert(&self) -> Container {
        Container::clone(self)
    }
}

impl Convert<Option<NodeId>> for String {
    fn convert(&self) -> Option<NodeId> {
        parse_cell_id(self)
    }
}

impl Convert<String> for Option<NodeId> {
    fn convert(&self) -> String {
        self.map(cell_id).unwrap_or_default()
    }
}

impl Convert<Selector> for wire::Selector {
    fn convert(&self) -> Selector {
        Selector::try_from(self).unwrap_or_default()
    }
}

impl Convert<wire::Selector> for Selector {
    fn convert(&self) -> wire::Selector {
        self.into()
    }
}
