//! The fields that LRPs and tasks have gained since 0.3.0, whose types are frozen.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    ops::{Deref, DerefMut},
    path::Path,
};

use serde::{
    Deserialize, Deserializer, Serialize, Serializer,
    de::{DeserializeOwned, Error as _},
    ser::Error as _,
};
use serde_json::value::{RawValue, to_raw_value};

use crate::{CheckDefinition, Container, Mount, Network, is_default};

/// Reads null as an empty list, not as an absent one. A list in YAML becomes null when it loses its last entry.
fn list_even_if_null<'de, D: Deserializer<'de>>(from: D) -> Result<Option<Vec<String>>, D::Error> {
    Option::deserialize(from).map(|list: Option<Vec<String>>| Some(list.unwrap_or_default()))
}

/// The host paths with the time zone. Cells allow them by default, and no container can write to them.
pub const TIME_ZONE_PATHS: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo"];

/// The container fields that the manifest of an LRP or a task with an image has gained since 0.3.0. They need cluster
/// version 5.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct Extras {
    /// The networks that the container joins beside `network`.
    #[serde(skip_serializing_if = "is_default")]
    pub networks: Vec<Network>,
    /// Further entries of `/etc/hosts`: IP addresses or `host-gateway`, by host name.
    #[serde(skip_serializing_if = "is_default")]
    pub extra_hosts: BTreeMap<String, Vec<String>>,
    /// The DNS servers for names outside the cluster. The default is those of the node.
    #[serde(skip_serializing_if = "is_default")]
    pub dns: Vec<IpAddr>,
    /// The search domains in `/etc/resolv.conf`.
    #[serde(skip_serializing_if = "is_default")]
    pub dns_search: Vec<String>,
    /// The options in `/etc/resolv.conf`, such as `ndots:2`.
    #[serde(skip_serializing_if = "is_default")]
    pub dns_options: Vec<String>,
    /// Whether the container may call only the members of its networks.
    #[serde(skip_serializing_if = "is_default")]
    pub internal: bool,
    /// With `vip`, the default, the LRP's names have one stable address. With `dnsrr` they have those of its
    /// instances.
    #[serde(skip_serializing_if = "is_default")]
    pub endpoint_mode: String,
    /// Selects Docker's behaviour: the node sets no `PORT`, restarts wait only seconds, each `VOLUME` of the image
    /// keeps its data, and an update stops the writer of a host path first.
    #[serde(skip_serializing_if = "is_default")]
    pub like_docker: bool,
    /// The paths that each instance keeps in a volume of its own, unless `volumes` or `container.tmpfs` cover
    /// them. With `like_docker`, the default is each `VOLUME` of the image.
    #[serde(skip_serializing_if = "is_default")]
    pub image_volumes: Option<Vec<String>>,
    /// The most restarts after crashes in a row. With 0 and `restart: on-failure`, an instance runs once.
    #[serde(skip_serializing_if = "is_default")]
    pub max_restarts: Option<u32>,
    /// Options of `volumes`, `files`, `secret_files` and `container.tmpfs`, by path in the container.
    #[serde(skip_serializing_if = "is_default")]
    pub paths: BTreeMap<String, PathOptions>,
    /// Kernel parameters of the container's namespaces, such as `net.ipv4.tcp_syncookies`.
    #[serde(skip_serializing_if = "is_default")]
    pub sysctls: BTreeMap<String, String>,
    /// The limit of CPU time, in thousandths of a core; 0 is unlimited.
    #[serde(skip_serializing_if = "is_default")]
    pub cpu_millis: u32,
    /// The most processes and threads of each user in the container; 0 is unlimited.
    #[serde(skip_serializing_if = "is_default")]
    pub pids_limit: u32,
    /// Devices of the node, by path in the container. The setting `cell.devices` must list them.
    #[serde(skip_serializing_if = "is_default")]
    pub devices: BTreeMap<String, String>,
    /// Further groups of the container's processes, by name or id.
    #[serde(skip_serializing_if = "is_default")]
    pub group_add: Vec<String>,
    /// Marks a container that `capstan compose` runs beside the services. It needs cluster version 6.
    #[serde(skip_serializing_if = "is_default")]
    pub one_off: Option<OneOff>,
    /// Lets an update start the new instance while the old one still uses their volumes. That suits uploads, and destroys
    /// a database. It needs cluster version 6, but no image.
    #[serde(skip_serializing_if = "is_default")]
    pub overlap: bool,
    /// Passes the ports of `publish` to the program as listening sockets with these names, as systemd does. A container
    /// then shares the network of its machine. It needs cluster version 6, but no image.
    #[serde(skip_serializing_if = "is_default")]
    pub sockets: BTreeMap<String, u16>,
    /// The header `Host` of the check `health.http`. It needs cluster version 6, but no image.
    #[serde(skip_serializing_if = "is_default")]
    pub health_host: String,
    /// The only calls that the container may make beside those to the members of its networks, such as
    /// `10.0.0.0/8:5432`. An empty list allows none, and so does the key without a value. It needs cluster version 7.
    #[serde(skip_serializing_if = "is_default", deserialize_with = "list_even_if_null")]
    pub egress: Option<Vec<String>>,
    /// The most processes and threads of all users in the container; 0 is unlimited. It needs cluster version 7.
    #[serde(skip_serializing_if = "is_default")]
    pub max_pids: u32,
    /// Diego's health checks, which replace `monitor`. It needs cluster version 7, but no image.
    #[serde(skip_serializing_if = "is_default")]
    pub check_definition: Option<CheckDefinition>,
}

/// A container that copies its `files` only into volumes that no program has written to.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct OneOff {
    /// Paths below a mount that show the files of the image instead. Changes to them end with the container.
    pub unmounted: Vec<String>,
    /// Runs no program and copies nothing, but prints a line of JSON that compares each volume with the `files`.
    pub compare: bool,
    /// With `compare`: lets the next start with the same `files` overwrite the changes of programs. By the path of
    /// a volume, it has the path of an empty one, which first gets a copy.
    pub replace: BTreeMap<String, String>,
}

/// A line of the output of [`OneOff::compare`].
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
#[non_exhaustive]
pub struct VolumeComparison {
    /// The path of the mount.
    pub path: String,
    /// Whether it has anything but unchanged copies of `files`.
    pub is_written: bool,
    /// The first files that both the manifest and a program have changed or created, by path in the container.
    pub conflicts: Vec<String>,
    /// The first files that the manifest no longer has, and that stay.
    pub surplus: Vec<String>,
}

impl VolumeComparison {
    /// Begins the line in the standard error of an instance that has started without its new `files`.
    pub const NOT_COPIED: &str = "warning: copied no local files";
}

/// The options of one path in a container.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct PathOptions {
    /// For a volume: the file or directory in it to mount. A missing directory is created.
    #[serde(skip_serializing_if = "is_default")]
    pub subpath: String,
    /// For a volume: whether it never gets the files of the image.
    #[serde(skip_serializing_if = "is_default")]
    pub nocopy: bool,
    /// For a file: `ro` or `rw` mounts it, so that it changes no volume. For a tmpfs: `ro` makes it a read-only
    /// directory with the `files` below it.
    #[serde(skip_serializing_if = "is_default")]
    pub mount: String,
    /// Creates a directory here, in a volume or a read-only tmpfs. For a host path: creates it if it is missing.
    #[serde(skip_serializing_if = "is_default")]
    pub directory: bool,
    /// Puts the file with this key of `secret_files` here, instead of into `/run/secrets`.
    #[serde(skip_serializing_if = "is_default")]
    pub secret: String,
    /// For a secret, a directory or a new volume: the permissions in octal, such as `"0400"`.
    #[serde(skip_serializing_if = "is_default")]
    pub mode: String,
    /// For these and a mounted file: the owner. The default is the container's user.
    #[serde(skip_serializing_if = "is_default")]
    pub uid: Option<u16>,
    /// The group, likewise.
    #[serde(skip_serializing_if = "is_default")]
    pub gid: Option<u16>,
    /// For a volume, or with `mount`: an image in the cluster's store, with one layer. Its file or directory `/files`
    /// counts as `files` at this path. What root owns there gets the container's user.
    #[serde(skip_serializing_if = "is_default")]
    pub image: String,
}

/// A manifest of an LRP or a task, with the fields that were added after 0.3.0. In JSON, all are in one object.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(rename = "{T}WithExtras"))]
#[non_exhaustive]
pub struct Extended<T> {
    /// The fields of 0.3.0.
    #[cfg_attr(feature = "schemas", schemars(flatten))]
    pub base: T,
    /// The later ones.
    #[cfg_attr(feature = "schemas", schemars(flatten))]
    pub extras: Extras,
}

impl Extras {
    /// Whether no field is set.
    pub fn is_empty(&self) -> bool {
        is_default(self)
    }

    /// The images that `paths` names.
    pub fn images(&self) -> impl Iterator<Item = &str> {
        self.paths.values().map(|options| &*options.image).filter(|image| !image.is_empty())
    }

    /// Returns the paths of `image_volumes` that need a volume of their own: those that are neither inside one of
    /// `volumes` nor a tmpfs of `container`.
    pub fn kept_paths(&self, volumes: &[Mount], container: Option<&Container>) -> Vec<&str> {
        let is_covered = |path: &Path| {
            let tmpfs = container.iter().flat_map(|container| &container.tmpfs);
            // An entry is `PATH` or `PATH:OPTIONS`.
            let mut tmpfs_paths = tmpfs.filter_map(|entry| entry.split(':').next());
            let is_tmpfs = tmpfs_paths.any(|tmpfs| path == Path::new(tmpfs));
            let is_in_volume = volumes.iter().any(|mount| path.starts_with(&mount.path));
            is_in_volume || is_tmpfs
        };
        let paths = self.image_volumes.iter().flatten().map(String::as_str);
        paths.filter(|path| !is_covered(Path::new(path))).collect()
    }
}

impl PathOptions {
    /// The only entry at the top of the layer of `image`.
    pub const IMAGE_ENTRY: &str = "files";

    /// The value of `mode`; `None` if it is empty or invalid.
    pub fn permissions(&self) -> Option<u32> {
        u32::from_str_radix(&self.mode, 8).ok().filter(|mode| *mode <= 0o7777)
    }
}

impl<T> Extended<T> {
    /// Joins the two parts.
    pub fn new(base: T, extras: Extras) -> Self {
        Self { base, extras }
    }
}

impl<T> From<T> for Extended<T> {
    fn from(base: T) -> Self {
        Self::new(base, Extras::default())
    }
}

impl<T> Deref for Extended<T> {
    type Target = T;

    fn deref(&self) -> &T {
        &self.base
    }
}

impl<T> DerefMut for Extended<T> {
    fn deref_mut(&mut self) -> &mut T {
        &mut self.base
    }
}

impl<T: Serialize> Serialize for Extended<T> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if self.extras.is_empty() {
            return self.base.serialize(serializer);
        }
        let mut all = fields(&self.base).map_err(S::Error::custom)?;
        all.extend(fields(&self.extras).map_err(S::Error::custom)?);
        all.serialize(serializer)
    }
}

/// The fields of an object, with the text of `routes` as it was sent.
pub(crate) fn fields(object: &impl Serialize) -> serde_json::Result<BTreeMap<String, Box<RawValue>>> {
    serde_json::from_str(to_raw_value(object)?.get())
}

/// Written by hand, because serde loses the text of `routes` in a flattened field.
impl<'de, T: DeserializeOwned> Deserialize<'de> for Extended<T> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Box::<RawValue>::deserialize(deserializer)?;
        let base = serde_json::from_str(text.get()).map_err(D::Error::custom)?;
        Ok(Self { base, extras: serde_json::from_str(text.get()).map_err(D::Error::custom)? })
    }
}
