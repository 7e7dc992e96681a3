//! The `volumes` of services.

mod local;

use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
pub(super) use capstan_client::TIME_ZONE_PATHS;
use capstan_client::{File, Mount, PathOptions, receptor::DesiredLrpCreate};
use capstan_model::processes::lrp::validate::MOUNTS_MAX;

pub(crate) use self::local::LocalEntry;
use self::local::{LocalMount, LocalVolumes};
use super::{Converter, Project, Service, Volume, VolumeKind, no_effect, unsupported, values};
use crate::{
    finding::KeyResult,
    load::{Node, Value, join_normalized},
};

/// Docker would show later mounts of the host in the container.
const SLAVE_OPTIONS: [&str; 2] = ["slave", "rslave"];
/// Defaults, and options that only concern SELinux labels and Docker Desktop's caches.
const IRRELEVANT_OPTIONS: [&str; 8] =
    ["rw", "private", "rprivate", "z", "Z", "cached", "delegated", "consistent"];

/// One item of `volumes`.
pub(super) struct MountItem<'a> {
    node: &'a Node,
    source: MountSource,
    target: String,
    read_only: bool,
    options: PathOptions,
    /// The targets of the service's other items below this one.
    hidden: Vec<String>,
}

enum MountSource {
    Named(String),
    Anonymous,
    /// A path of this machine, and whether it may be missing.
    Local(PathBuf, bool),
    /// A path of the cell, likewise.
    Host(PathBuf, bool),
    /// With its options.
    Tmpfs(Vec<String>),
}

impl<'a> Converter<'a> {
    /// Reads the `volumes` of a service. A later item replaces an earlier one with the same target.
    pub(super) fn mount_items(&self, service: &'a Node) -> Vec<MountItem<'a>> {
        let mut items = BTreeMap::new();
        self.read_each(self.items_of(service, "volumes"), |node| {
            let mut item =
                if let Value::Text(text) = &node.value { self.short(node, text) } else { self.long(node) }?;
            if !item.target.starts_with('/') {
                return Err(node
                    .at
                    .error("the path in the container must be absolute", "write SOURCE:/PATH"));
            }
            item.target = join_normalized(Path::new("/"), Path::new(&item.target)).display().to_string();
            items.insert(item.target.clone(), item);
            Ok(())
        });
        if self.is_classic {
            return items.into_values().collect();
        }

        // Note for each item which other items are mounted below it. The cap bounds this quadratic search.
        let targets: Vec<String> = items.keys().take(2 * MOUNTS_MAX).cloned().collect();
        for item in items.values_mut() {
            let below = format!("{}/", item.target);
            item.hidden = targets.iter().filter(|target| target.starts_with(&below)).cloned().collect();
        }
        items.into_values().collect()
    }

    /// Reads a mount in the short syntax, `[SOURCE:]PATH[:OPTIONS]`.
    fn short(&self, node: &'a Node, text: &str) -> KeyResult<MountItem<'a>> {
        let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
            [target] => (None, target, ""),
            [source, target] if !source.is_empty() => (Some(source), target, ""),
            [source, target, options] if !source.is_empty() => (Some(source), target, options),
            _ => return Err(node.must_be("[SOURCE:]PATH[:ro]")),
        };
        let mut flags =
            options.split(',').filter(|option| !option.is_empty() && !IRRELEVANT_OPTIONS.contains(option));
        for option in flags.clone().filter(|flag| !matches!(*flag, "ro" | "nocopy")) {
            if !SLAVE_OPTIONS.contains(&option) {
                return Err(node
                    .at
                    .error(format!("Capstan does not support the option {option}"), "remove it"));
            }
            self.add(node.at.note(format!("the option {option} has no effect")));
        }
        let may_be_missing = true;
        let source = match source {
            None => MountSource::Anonymous,
            Some(path) if path.starts_with(['.', '/', '~']) => self.bind(path, may_be_missing),
            Some(name) => MountSource::Named(name.to_owned()),
        };
        let mut options = PathOptions::default();
        options.nocopy = flags.clone().any(|flag| flag == "nocopy");
        let read_only = flags.any(|flag| flag == "ro");
        Ok(MountItem { node, source, target: target.to_owned(), read_only, options, hidden: Vec::new() })
    }

    /// Reads a mount in the long syntax, which is a mapping.
    fn long(&self, node: &'a Node) -> KeyResult<MountItem<'a>> {
        let mut read_only = false;
        let mut may_be_missing = false;
        let mut tmpfs_options = Vec::new();
        let mut volume_options = PathOptions::default();
        self.read_fields(node, |key, field| match key {
            "type" | "source" | "target" | "consistency" => Ok(()),
            "read_only" => field.flag().map(|flag| read_only = flag),
            "bind" | "tmpfs" | "volume" => self.read_fields(field, |option, value| {
                match (key, option) {
                    ("bind", "create_host_path") => may_be_missing = value.flag()?,
                    ("bind", "selinux") => {}
                    ("bind", "propagation") if IRRELEVANT_OPTIONS.contains(&value.text()?) => {}
                    ("bind", "propagation") if SLAVE_OPTIONS.contains(&value.text()?) => {
                        return Err(no_effect(value));
                    }
                    ("volume", "nocopy") => volume_options.nocopy = value.flag()?,
                    ("volume", "subpath") => value
                        .text()?
                        .trim_start_matches("./")
                        .trim_end_matches('/')
                        .clone_into(&mut volume_options.subpath),
                    ("tmpfs", "size") => tmpfs_options.push(format!("size={}m", values::mebibytes(value)?)),
                    ("tmpfs", "mode") => tmpfs_options.push(format!("mode={:o}", values::mode(value)?)),
                    _ => return Err(unsupported(value)),
                }
                Ok(())
            }),
            _ => Err(unsupported(field)),
        })?;
        let kind = node.required("type")?;
        let source = match (kind.text()?, node.get("source")) {
            ("volume", None) => MountSource::Anonymous,
            ("volume", Some(name)) => MountSource::Named(name.string()?),
            ("bind", _) => self.bind(node.required("source")?.text()?, may_be_missing),
            ("tmpfs", None) => MountSource::Tmpfs(tmpfs_options),
            _ => return Err(kind.must_be("volume, bind, or tmpfs without a source")),
        };
        Ok(MountItem {
            node,
            source,
            target: node.required("target")?.string()?,
            read_only,
            options: volume_options,
            hidden: Vec::new(),
        })
    }

    /// Decides whether the source of a bind mount is a path of the cell or a local one. An absolute path within the
    /// stack's directory, as from `${PWD}`, is local too.
    fn bind(&self, written: &str, may_be_missing: bool) -> MountSource {
        let path = self.loader.path(written);
        let dir = &self.loader.dir;
        let is_in_project = path.starts_with(dir) && dir.parent().is_some();
        if self.is_declared_host_path(&path) || (written.starts_with('/') && !is_in_project) {
            MountSource::Host(path, may_be_missing)
        } else {
            MountSource::Local(path, may_be_missing)
        }
    }

    fn is_declared_host_path(&self, path: &Path) -> bool {
        self.directories.iter().any(|directory| path.starts_with(directory))
    }

    /// Collects the local paths that the services mount, and assigns volumes to the writable directories among them.
    pub(super) fn assign_local_volumes(&self, items: &[Vec<MountItem<'_>>]) -> LocalVolumes {
        let mut writable = BTreeSet::new();
        let mut mounted = BTreeSet::new();
        for item in items.iter().flatten() {
            let MountSource::Local(path, _) = &item.source else { continue };
            let is_writable_directory = !item.read_only && !self.loader.is_file(path);
            if is_writable_directory {
                writable.insert(path.clone());
            }
            mounted.insert(path.clone());
        }
        self.local_volumes(&writable, &mounted)
    }

    /// Adds one item of `volumes` to the service's manifest. If the item needs a volume, it adds that to `project`.
    pub(super) fn mount(
        &self,
        item: &MountItem<'_>,
        local: &LocalVolumes,
        service: &mut Service,
        project: &mut Project,
    ) -> KeyResult {
        let MountItem { node, source, target, read_only, options, .. } = item;
        let mount = Mount { path: target.clone(), read_only: *read_only, ..Mount::default() };
        let mut volume =
            Volume { source: String::new(), kind: VolumeKind::Anonymous, at: node.at.clone(), backup: None };
        if *options != PathOptions::default() {
            if self.is_classic {
                return Err(super::needs_version_5(node));
            }
            *service.options(target) = options.clone();
        }
        let lrp = &mut service.manifest.base.lrp;

        // Named and anonymous volumes yield the volume's name. The other kinds are complete within their arm.
        let name = match source {
            MountSource::Tmpfs(options) => {
                let mut options = options.clone();
                if *read_only {
                    options.push("ro".to_owned());
                }
                add_tmpfs(lrp, format!("{target}:{}", options.join(",")).trim_end_matches(':'));
                return Ok(());
            }
            MountSource::Host(path, _)
                if path.ends_with("docker.sock") && !self.is_declared_host_path(path) =>
            {
                let next = "remove it; docs/guides/endpoints.md shows how proxies find services";
                return Err(node.at.error("nodes have no Docker socket", next));
            }
            MountSource::Host(path, may_be_missing) => {
                lrp.volumes.push(Mount { host: path.display().to_string(), ..mount });
                if *may_be_missing && !TIME_ZONE_PATHS.iter().any(|zone| path.starts_with(zone)) {
                    service.options(target).directory = true;
                }
                let text = format!(
                    "{} is a path of the node, whose setting cell.folders must allow it",
                    path.display()
                );
                return if self.is_declared_host_path(path) { Ok(()) } else { Err(node.at.note(text)) };
            }
            MountSource::Named(key) => self.named_volume(key, node, &mut volume)?,
            MountSource::Anonymous => {
                volume.source = node.at.key.to_string();
                format!("{}-{}", lrp.process_guid, slug(target))
            }
            MountSource::Local(path, may_be_missing) => {
                let writable = &local.usable_by(service, target, self.loader);
                let mut local_mount = LocalMount { converter: self, item, writable, service, project };
                return local_mount.add(path, *may_be_missing);
            }
        };
        add_volume(Mount { name, ..mount }, &volume, node, lrp, project)
    }

    /// Reports generated volume names that another stack has claimed. For example, `app-data` of the stack `my` has the
    /// same name as `data` of `my-app`.
    pub(super) fn check_volume_names(&self, project: &Project) {
        for (name, claimants) in &self.loader.existing.claims {
            if let Some(volume) = project.volumes.get(name)
                && let Some(other) = claimants.first()
                && !matches!(volume.kind, VolumeKind::Named | VolumeKind::External)
                && !claimants.contains(&project.name)
            {
                let text = format!("would share the volume {name} with the stack {other}");
                self.add(volume.at.error(text, "declare a volume with a name of its own"));
            }
        }
    }

    /// Fills `volume` from the top-level declaration `key`. Returns the name of the volume in the cluster.
    fn named_volume(&self, key: &str, node: &Node, volume: &mut Volume) -> KeyResult<String> {
        let declared = self.declaration("volumes", key, node)?;
        self.read_fields(declared, |key, field| match key {
            "name" | "external" => Ok(()),
            "x-capstan" => self.reject_other_keys(field, &["backup"]),
            "driver" if field.text()? == "local" => Ok(()),
            "labels" => Err(no_effect(field)),
            "driver" | "driver_opts" => {
                Err(field.at.error("a volume is a directory of one node", "remove it"))
            }
            _ => Err(unsupported(field)),
        })?;
        let (name, is_external) = self.name_and_external_flag(declared)?;
        let kind = match name {
            _ if is_external => VolumeKind::External,
            Some(_) => VolumeKind::Named,
            None => VolumeKind::Declared,
        };
        let policy = self.backup_policy(declared)?;
        // An external volume keeps its backup policy, unless the file declares one.
        let backup = if policy.declared || !is_external { Some(policy) } else { None };
        *volume = Volume { source: declared.at.key.to_string(), kind, at: declared.at.clone(), backup };
        Ok(name.unwrap_or_else(|| format!("{}-{key}", self.name)))
    }
}

impl Service {
    fn options(&mut self, path: &str) -> &mut PathOptions {
        self.manifest.extras.paths.entry(path.to_owned()).or_default()
    }
}

/// Adds a mount to the LRP, and its volume to the project. Fails if another source has that volume name already.
fn add_volume(
    mount: Mount,
    volume: &Volume,
    node: &Node,
    lrp: &mut DesiredLrpCreate,
    project: &mut Project,
) -> KeyResult {
    let known = project.volumes.entry(mount.name.clone()).or_insert_with(|| volume.clone());
    if known.source != volume.source {
        let text = format!("would share the volume {} with {}", mount.name, known.source);
        return Err(node.at.error(text, "use a named volume with another name"));
    }
    lrp.volumes.push(mount);
    Ok(())
}

/// Builds a file of a manifest. Content that is not UTF-8, or has a NUL byte, is encoded in base64.
pub(super) fn file(path: &str, bytes: Vec<u8>, mode: Option<u32>) -> File {
    let (text, base64) = match String::from_utf8(bytes) {
        Ok(text) if !text.contains('\0') => (Some(text), None),
        Ok(text) => (None, Some(BASE64_STANDARD.encode(text))),
        Err(binary) => (None, Some(BASE64_STANDARD.encode(binary.as_bytes()))),
    };
    File {
        path: path.to_owned(),
        text,
        base64,
        mode: mode.map(|mode| format!("{mode:04o}")).unwrap_or_default(),
    }
}

fn add_tmpfs(lrp: &mut DesiredLrpCreate, tmpfs: &str) {
    lrp.container.get_or_insert_default().tmpfs.push(tmpfs.to_owned());
}

/// A path as a part of a name.
fn slug(path: &str) -> String {
    let words = path.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}
