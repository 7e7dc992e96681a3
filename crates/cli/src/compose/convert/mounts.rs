//! The `volumes` of services. A container runs on another machine, so local paths cannot be mounted: files
//! travel in the manifest, and a writable directory becomes a volume.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::{Path, PathBuf},
};

use base64::{Engine, prelude::BASE64_STANDARD};
use capstan_client::{File, Mount, receptor::DesiredLrpCreate};

use super::{Converter, MANIFEST_BYTES_MAX, Project, Service, Volume, no_effect, unsupported, values};
use crate::compose::{
    finding::{Checked, Finding},
    load::{Entry, Node, Value, joined},
};

/// The default of the setting `cell.folders`.
pub(super) const TIME_ZONE_PATHS: [&str; 3] = ["/etc/localtime", "/etc/timezone", "/usr/share/zoneinfo"];
/// Options that only concern SELinux labels and Docker Desktop's caches.
const IRRELEVANT_OPTIONS: [&str; 6] = ["rw", "z", "Z", "cached", "delegated", "consistent"];
/// What an entry of a directory adds to a manifest, beside its path and content.
const ENTRY_BYTES: usize = 32;

/// One item of `volumes`.
pub(super) struct MountItem<'a> {
    node: &'a Node,
    source: MountSource,
    target: String,
    read_only: bool,
}

enum MountSource {
    Named(String),
    Anonymous,
    /// A path of this machine, and whether it may be missing.
    Local(PathBuf, bool),
    /// A path of the cell.
    Host(PathBuf),
    /// With its options.
    Tmpfs(Vec<String>),
}

impl<'a> Converter<'a> {
    /// A later item replaces an earlier one with the same target.
    pub(super) fn mount_items(&self, service: &'a Node) -> Vec<MountItem<'a>> {
        let mut items = BTreeMap::new();
        self.each(self.items_of(service, "volumes"), |node| {
            let mut item =
                if let Value::Text(text) = &node.value { self.short(node, text) } else { self.long(node) }?;
            if !item.target.starts_with('/') {
                return Err(node
                    .at
                    .error("the path in the container must be absolute", "write SOURCE:/PATH"));
            }
            item.target = joined(Path::new("/"), Path::new(&item.target)).display().to_string();
            items.insert(item.target.clone(), item);
            Ok(())
        });
        items.into_values().collect()
    }

    fn short(&self, node: &'a Node, text: &str) -> Checked<MountItem<'a>> {
        let (source, target, options) = match text.split(':').collect::<Vec<_>>()[..] {
            [target] => (None, target, ""),
            [source, target] if !source.is_empty() => (Some(source), target, ""),
            [source, target, options] if !source.is_empty() => (Some(source), target, options),
            _ => return Err(node.must_be("[SOURCE:]PATH[:ro]")),
        };
        let mut options =
            options.split(',').filter(|option| !option.is_empty() && !IRRELEVANT_OPTIONS.contains(option));
        if let Some(option) = options.clone().find(|option| *option != "ro") {
            return Err(node.at.error(format!("Capstan does not support the option {option}"), "remove it"));
        }
        let source = match source {
            None => MountSource::Anonymous,
            Some(path) if path.starts_with(['.', '/', '~']) => self.bind(path, true),
            Some(name) => MountSource::Named(name.to_owned()),
        };
        Ok(MountItem { node, source, target: target.to_owned(), read_only: options.next().is_some() })
    }

    fn long(&self, node: &'a Node) -> Checked<MountItem<'a>> {
        let (mut read_only, mut may_be_missing, mut options) = (false, false, Vec::new());
        self.fields(node, |key, field| match key {
            "type" | "source" | "target" | "consistency" => Ok(()),
            "read_only" => field.flag().map(|flag| read_only = flag),
            "bind" | "tmpfs" | "volume" => self.fields(field, |option, value| {
                match (key, option) {
                    ("bind", "create_host_path") => may_be_missing = value.flag()?,
                    ("bind", "selinux") => {}
                    ("tmpfs", "size") => options.push(format!("size={}m", values::mebibytes(value)?)),
                    ("tmpfs", "mode") => options.push(format!("mode={:o}", values::mode(value)?)),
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
            ("tmpfs", None) => MountSource::Tmpfs(options),
            _ => return Err(kind.must_be("volume, bind, or tmpfs without a source")),
        };
        Ok(MountItem { node, source, target: node.required("target")?.string()?, read_only })
    }

    /// An absolute path within the project, as from `${PWD}`, is local too.
    fn bind(&self, written: &str, may_be_missing: bool) -> MountSource {
        let (path, dir) = (self.loader.path(written), &self.loader.dir);
        let is_in_project = path.starts_with(dir) && dir.parent().is_some();
        if self.is_listed(&path) || (written.starts_with('/') && !is_in_project) {
            MountSource::Host(path)
        } else {
            MountSource::Local(path, may_be_missing)
        }
    }

    fn is_listed(&self, path: &Path) -> bool {
        self.folders.iter().any(|folder| path.starts_with(folder))
    }

    /// The local directories that some service may write to. All services that mount one share its volume.
    pub(super) fn writable_dirs(&self, items: &[Vec<MountItem<'_>>]) -> BTreeSet<PathBuf> {
        let writable = items.iter().flatten().filter_map(|item| match &item.source {
            MountSource::Local(path, _) if !item.read_only && !self.loader.is_file(path) => {
                Some(path.clone())
            }
            _ => None,
        });
        writable.collect()
    }

    pub(super) fn mount(
        &self,
        item: &MountItem<'_>,
        writable: &BTreeSet<PathBuf>,
        service: &mut Service,
        project: &mut Project,
    ) -> Checked {
        let MountItem { node, source, target, read_only } = item;
        let lrp = &mut service.manifest.lrp;
        let mount = Mount { path: target.clone(), read_only: *read_only, ..Mount::default() };
        let mut volume = Volume { source: String::new(), is_external: false, at: node.at.clone() };
        let name = match source {
            MountSource::Tmpfs(options) => {
                let options =
                    [&options[..], &["ro".to_owned()][..usize::from(*read_only)]].concat().join(",");
                add_tmpfs(lrp, format!("{target}:{options}").trim_end_matches(':'));
                return Ok(());
            }
            MountSource::Host(path) if self.is_listed(path) => {
                lrp.volumes.push(Mount { host: path.display().to_string(), ..mount });
                return Ok(());
            }
            MountSource::Host(path) => return Err(unlisted(node, path)),
            MountSource::Named(key) => self.named_volume(key, node, &mut volume)?,
            MountSource::Anonymous => {
                volume.source = node.at.key.to_string();
                format!("{}-{}", lrp.process_guid, slug(target))
            }
            MountSource::Local(path, may_be_missing) => {
                let (shown, is_volume) = (self.loader.shown(path), writable.contains(path));
                if *may_be_missing
                    && self.loader.disk.entry(path).is_err_and(|e| e.kind() == io::ErrorKind::NotFound)
                {
                    if !is_volume {
                        self.add(node.at.note(format!("{shown} does not exist, so the directory is empty")));
                    }
                } else {
                    self.copy(node, path, target, &mut lrp.files, &mut { MANIFEST_BYTES_MAX })?;
                }
                if let Some(outer) = writable.iter().find(|outer| *outer != path && path.starts_with(outer)) {
                    self.add(
                        node.at.note(format!("is separate from the volume of {}", self.loader.shown(outer))),
                    );
                }
                if self.loader.is_file(path) {
                    let text =
                        format!("is a copy of {shown}, and each start discards changes to it; add :ro");
                    return if *read_only { Ok(()) } else { Err(node.at.note(text)) };
                } else if !is_volume {
                    // A mount hides the files that the image has there.
                    add_tmpfs(lrp, &format!("{target}:mode=755,exec"));
                    return Ok(());
                }
                let home = self.loader.variables.get("HOME").and_then(|home| path.strip_prefix(home).ok());
                let short = path.strip_prefix(&self.loader.dir).ok().or(home).unwrap_or(path);
                let name = format!("{}-dir-{}", self.name, slug(&short.to_string_lossy()));
                let name = name.trim_end_matches('-').to_owned();
                self.add(node.at.note(format!("{shown} becomes the volume {name}; nothing is copied back")));
                volume.source = shown;
                name
            }
        };
        let known = project.volumes.entry(name.clone()).or_insert_with(|| volume.clone());
        if known.source != volume.source {
            let text = format!("would share the volume {name} with {}", known.source);
            return Err(node.at.error(text, "use a named volume with another name"));
        }
        lrp.volumes.push(Mount { name, ..mount });
        Ok(())
    }

    /// Returns the name of the volume in the cluster.
    fn named_volume(&self, key: &str, node: &Node, volume: &mut Volume) -> Checked<String> {
        let declared = self.declared("volumes", key, node)?;
        self.fields(declared, |key, field| match key {
            "name" | "external" => Ok(()),
            "driver" if field.text()? == "local" => Ok(()),
            "labels" => Err(no_effect(field)),
            "driver" | "driver_opts" => {
                Err(field.at.error("a volume is a directory of one cell", "remove it"))
            }
            _ => Err(unsupported(field)),
        })?;
        let (name, is_external) = self.given_name(declared)?;
        *volume = Volume { source: declared.at.key.to_string(), is_external, at: declared.at.clone() };
        Ok(name.unwrap_or_else(|| format!("{}-{key}", self.name)))
    }

    /// Adds a local file, or all files below a local directory.
    fn copy(
        &self,
        node: &Node,
        path: &Path,
        target: &str,
        files: &mut Vec<File>,
        left: &mut usize,
    ) -> Checked {
        let (disk, shown) = (self.loader.disk, self.loader.shown(path));
        let too_large = || {
            let next =
                "put the files into the image, or use a named volume and fill it with capstan exec and tar";
            node.at.error(format!("{shown} does not fit into the 256 KiB of a manifest"), next)
        };
        let unreadable = |error: io::Error| match error.kind() {
            io::ErrorKind::FileTooLarge => too_large(),
            _ => node.at.error(format!("cannot read {shown}: {error}"), "create it, or correct its path"),
        };
        *left = left.checked_sub(target.len() + ENTRY_BYTES).ok_or_else(too_large)?;
        match disk.entry(path).map_err(unreadable)? {
            Entry::File { mode } => {
                let bytes = disk.read(path).map_err(unreadable)?;
                *left = left.checked_sub(bytes.len()).ok_or_else(too_large)?;
                if mode & 0o044 == 0 {
                    self.add(
                        node.at.note(format!("{shown} is private, but the role read shows it; use secrets")),
                    );
                }
                // As in git, so that the umask of a checkout changes no service.
                files.push(file(target, bytes, (mode & 0o100 != 0).then_some(0o755)));
            }
            Entry::Directory => {
                for child in disk.list(path).map_err(unreadable)? {
                    let name = child.file_name().and_then(|name| name.to_str());
                    let name =
                        name.ok_or_else(|| unreadable(io::Error::other("a name in it is not UTF-8")))?;
                    self.copy(node, &child, &format!("{target}/{name}"), files, left)?;
                }
            }
            Entry::Special => return Err(unreadable(io::Error::other("it is not a file or a directory"))),
        }
        Ok(())
    }
}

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

fn unlisted(node: &Node, path: &Path) -> Finding {
    if path.ends_with("docker.sock") {
        return node.at.error(
            "cells have no Docker socket",
            "remove it; docs/guides/endpoints.md shows how proxies find services",
        );
    }
    let next = "use a named volume, or list the path in the setting cell.folders and in x-capstan.folders";
    node.at.error(format!("{} is a path of the cell", path.display()), next)
}

/// A path as a part of a name.
fn slug(path: &str) -> String {
    let words = path.split(|c: char| !c.is_ascii_alphanumeric() && c != '_');
    words.filter(|word| !word.is_empty()).collect::<Vec<_>>().join("-")
}
