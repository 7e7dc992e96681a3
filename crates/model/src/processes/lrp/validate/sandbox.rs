//! Checks the fields for containers, volumes, files, fixed ports and labels. Diego has none of them, so all
//! faults have the wording of manifests.

use std::collections::{BTreeMap, BTreeSet};

use capstan_types::{self as wire, Container, DesiredLrpCreate, Extras, Image, TaskCreate};
use serde::Serialize;

use super::faults::{Faults, MessageStyle, quote};
use crate::{
    cluster::labels::Selector,
    machine::encoding,
    processes::{
        lrp::{
            cell::parse_cell_id,
            convert::Convert,
            definition::{Definition, RestartPolicy},
            desired::INSTANCES_MAX,
            endpoints::is_label,
            network::NAMES_MAX,
            publish::Publish,
            sandbox::{Mount, content_of, mode_of},
        },
        volumes::{VOLUME_NAME_BYTES_MAX, VolumeName, instance::OWNER_BYTES_MAX},
    },
};

/// The largest LRP or task with a container, a network, volumes or files, in stored bytes.
pub const MANIFEST_BYTES_MAX: usize = 256 * 1024;
/// The most entries of `volumes`, and of each list in `container` except the command.
pub const MOUNTS_MAX: usize = 64;
pub const FILES_MAX: usize = 1_024;
pub const FIXED_PORTS_MAX: usize = 256;
/// Linux has the same bound.
const PATH_BYTES: usize = 4_095;

/// The fields that LRPs and tasks share.
pub(super) struct SandboxFields<'a> {
    pub(super) rootfs: &'a str,
    has_action: bool,
    pub(super) container: Option<&'a Container>,
    pub(super) network: Option<&'a wire::Network>,
    pub(super) volumes: &'a [wire::Mount],
    pub(super) files: &'a [wire::File],
    pub(super) secret_files: &'a BTreeMap<String, String>,
    cell: &'a str,
}

macro_rules! sent {
    ($manifest:ident) => {
        SandboxFields {
            rootfs: &$manifest.rootfs,
            has_action: $manifest.action.is_some(),
            container: $manifest.container.as_ref(),
            network: $manifest.network.as_ref(),
            volumes: &$manifest.volumes,
            files: &$manifest.files,
            secret_files: &$manifest.secret_files,
            cell: &$manifest.cell,
        }
    };
}

/// Validates the `volumes` of a step, and converts them to their stored form.
///
/// # Errors
/// The mounts break a rule for the mounts of a task.
pub fn mounts(mounts: &[wire::Mount], has_image: bool) -> Result<Vec<Mount>, Faults> {
    let mut found = Faults::new(MessageStyle::Manifest);
    found.mounts(mounts, has_image);
    found.none().map(|()| mounts.iter().map(Convert::convert).collect())
}

impl Faults {
    /// Checks the sandbox fields that LRPs share with tasks, then fixed ports, the restart policy and the placement.
    pub(super) fn sandbox_of_lrp(
        &mut self,
        lrp: &DesiredLrpCreate,
        extras: &Extras,
        definition: &Definition,
    ) {
        let mut faults = self.sandbox(&sent!(lrp), extras, definition);
        faults.publish(&lrp.publish, is_image(&lrp.rootfs));
        faults.sockets(extras, definition);
        faults.needs_action("setup", lrp.setup.is_some(), &sent!(lrp));
        let policy: RestartPolicy = lrp.restart.convert();
        let is_known_policy = policy != RestartPolicy::Always || matches!(&*lrp.restart, "" | "always");
        faults.must(is_known_policy, "restart", "always or on-failure", quote(&lrp.restart));
        let count_suits_volumes = lrp.instances <= 1 || !definition.sandbox.has_volumes();
        faults.must(count_suits_volumes, "instances", "0 or 1 with a volume", lrp.instances);
        faults.placement(lrp, definition);
        if !definition.sandbox.kept_paths().is_empty() {
            let guid = &lrp.process_guid;
            let form = format!(
                "at most {OWNER_BYTES_MAX} characters with a letter or digit first for image_volumes"
            );
            faults.must(
                guid.len() <= OWNER_BYTES_MAX && !guid.starts_with(['_', '-']),
                "process_guid",
                &form,
                quote(guid),
            );
        }
        self.messages.append(&mut faults.messages);
    }

    /// Checks the sandbox fields that tasks share with LRPs, and rejects those that only an LRP may have.
    pub(crate) fn sandbox_of_task(
        &mut self,
        task: &TaskCreate,
        extras: &Extras,
        definition: &impl Serialize,
    ) {
        let mut faults = self.sandbox(&sent!(task), extras, definition);
        faults.needs_action("result_file", !task.result_file.is_empty(), &sent!(task));
        let has_names = task.network.as_ref().is_some_and(|network| !network.names.is_empty());
        let lrp_only_fields = [
            ("network.names", has_names),
            ("names in networks", extras.networks.iter().any(|network| !network.names.is_empty())),
            ("endpoint_mode", !extras.endpoint_mode.is_empty()),
            ("image_volumes", extras.image_volumes.is_some()),
            ("max_restarts", extras.max_restarts.is_some()),
            ("overlap", extras.overlap),
            ("sockets", !extras.sockets.is_empty()),
            ("health_host", !extras.health_host.is_empty()),
            ("check_definition", extras.check_definition.is_some()),
        ];
        for (field, is_set) in lrp_only_fields {
            faults.must(!is_set, field, "left out in a task", "set");
        }
        faults.selector("where", &task.selector);
        self.messages.append(&mut faults.messages);
    }

    /// Checks the fields that LRPs and tasks share. Returns their faults, and does not add them to `self`.
    fn sandbox(&self, sent: &SandboxFields<'_>, extras: &Extras, definition: &impl Serialize) -> Self {
        let SandboxFields { rootfs, has_action, container, network, volumes, files, cell, .. } = *sent;
        let mut faults = Self::new(MessageStyle::Manifest);
        let uses_sandbox = container.is_some()
            || network.is_some()
            || !volumes.is_empty()
            || !files.is_empty()
            || !extras.is_empty();
        // Diego's clients may send any URL as `rootfs`, so it must be a valid image only if they use our extensions.
        let is_strict = uses_sandbox || !has_action || self.wording == MessageStyle::Manifest;
        if is_strict && let Some(Err(fault)) = Image::from_rootfs(rootfs) {
            faults.messages.push(format!("rootfs {} is not a valid image: {fault}", quote(rootfs)));
        }

        let has_image = is_image(rootfs);
        for (field, is_set) in [("container", container.is_some()), ("network", network.is_some())] {
            faults.must(has_image || !is_set, field, "left out without an image", "set");
        }
        if let Some(container) = container {
            faults.container(container, has_action);
        }
        if let Some(network) = network {
            faults.network("network", network);
        }
        faults.mounts(volumes, has_image);
        faults.files(files, has_image);
        faults.extras(extras, sent);

        // A subpath may be a file, with its first content in `files`.
        let has_no_subpath =
            |path: &&String| extras.paths.get(*path).is_none_or(|options| options.subpath.is_empty());
        let paths = volumes
            .iter()
            .map(|mount| &mount.path)
            .chain(files.iter().map(|file| &file.path).filter(has_no_subpath));
        let mut seen = BTreeSet::new();
        let mut paths = paths.map(|path| path.trim_end_matches('/')).filter(|path| !path.is_empty());
        if let Some(duplicate) = paths.find(|path| !seen.insert(*path)) {
            faults.messages.push(format!("the path {} occurs twice in volumes and files", quote(duplicate)));
        }
        faults.must(
            cell.is_empty() || parse_cell_id(cell).is_some(),
            "cell",
            "a machine of the cluster",
            quote(cell),
        );

        let bytes = if uses_sandbox { encoding::encode(definition).len() } else { 0 };
        let form = format!("at most {MANIFEST_BYTES_MAX} bytes");
        let size = format!("{bytes} bytes: put large files into the image or a volume");
        faults.must(bytes <= MANIFEST_BYTES_MAX, "the manifest with its files", &form, size);
        faults
    }

    /// Checks `where`, `per_cell` and `everywhere`. The last excludes the other placement fields, and named volumes.
    fn placement(&mut self, lrp: &DesiredLrpCreate, definition: &Definition) {
        self.selector("where", &lrp.selector);
        if let Some(per_cell) = lrp.per_cell {
            self.number("per_cell", per_cell, 1..=INSTANCES_MAX);
        }
        let Some(everywhere) = &lrp.everywhere else { return };
        self.selector("everywhere", everywhere);
        let excluded_fields = [
            ("instances", lrp.instances != 0),
            ("where", !lrp.selector.is_empty()),
            ("per_cell", lrp.per_cell.is_some()),
            ("cell", !lrp.cell.is_empty()),
        ];
        for (field, is_set) in excluded_fields {
            self.must(!is_set, field, "left out with everywhere", "set");
        }
        let has_volumes = definition.sandbox.has_volumes();
        self.must(!has_volumes, "volumes", "a list of host paths with everywhere", "one with a named volume");
    }

    fn selector(&mut self, field: &str, selector: &wire::Selector) {
        if let Err(fault) = Selector::try_from(selector) {
            self.messages.push(format!("{field}: {fault}"));
        }
    }

    /// Refuses `field` if the command of the image runs instead of an action. That command is process 1, so
    /// nothing in its container can run before or after it.
    fn needs_action(&mut self, field: &str, is_set: bool, sent: &SandboxFields<'_>) {
        let is_image_command = is_image(sent.rootfs) && !sent.has_action;
        self.must(!is_set || !is_image_command, field, "left out without an action", "set");
    }

    pub(super) fn network(&mut self, field: &str, network: &wire::Network) {
        // Cells use the network's name as a file name.
        self.directory_name(&format!("{field}.name"), &network.name);
        // One less than the limit, because the guid counts as a name too.
        for (place, name) in self.entries(&format!("{field}.names"), &network.names, NAMES_MAX - 1) {
            self.must(is_host_name(name), &place, "a host name such as db", quote(name));
        }
    }

    /// Checks the field `volumes`. Each entry has either the name of a volume or a path of the host.
    fn mounts(&mut self, mounts: &[wire::Mount], has_image: bool) {
        for (place, mount) in self.entries("volumes", mounts, MOUNTS_MAX) {
            match (mount.name.as_str(), mount.host.as_str()) {
                ("", "") => self.messages.push(format!("{place} must have either name or host")),
                (name, "") => self.directory_name(&format!("{place}.name"), name),
                // The host's root may be mounted, although `absolute_path` rejects it.
                ("", "/") => {}
                ("", host) => self.absolute_path(&format!("{place}.host"), host),
                _ => self.messages.push(format!("{place} must have either name or host but has both")),
            }
            self.path(&format!("{place}.path"), &mount.path, has_image);
            let field = format!("{place}.read_only");
            self.must(has_image || !mount.read_only, &field, "left out without an image", "set");
        }
    }

    fn files(&mut self, files: &[wire::File], has_image: bool) {
        for (place, file) in self.entries("files", files, FILES_MAX) {
            self.path(&format!("{place}.path"), &file.path, has_image);
            if content_of(file).is_none() {
                self.messages.push(format!("{place} must have either text or valid base64"));
            }
            let form = "an octal number up to \"0777\"";
            self.must(mode_of(file).is_some(), &format!("{place}.mode"), form, quote(&file.mode));
        }
    }

    fn publish(&mut self, publish: &[String], has_image: bool) {
        let mut earlier: Vec<Publish> = vec![];
        for (place, text) in self.entries("publish", publish, FIXED_PORTS_MAX) {
            let Ok(port) = text.parse::<Publish>() else {
                self.reject(&place, "[ADDRESS:]HOST_PORT:PORT[/udp] such as \"8080:80\"", quote(text));
                continue;
            };
            // A host process binds the port itself.
            let form = "the same port twice without an image";
            self.must(has_image || port.host_port == port.port, &place, form, quote(text));
            if earlier.iter().any(|other| other.collides_with(&port)) {
                self.messages.push(format!("{place} repeats the host port {}", port.host_side()));
            }
            earlier.push(port);
        }
    }

    /// Checks that a list has at most `len_max` entries. Returns the first `len_max` of them, each with its field
    /// path for messages, such as `files[0]`.
    pub(super) fn entries<'a, T>(
        &mut self,
        field: &str,
        list: &'a [T],
        len_max: usize,
    ) -> Vec<(String, &'a T)> {
        self.must(
            list.len() <= len_max,
            field,
            &format!("a list of at most {len_max} entries"),
            format!("one of {}", list.len()),
        );
        list.iter()
            .take(len_max)
            .enumerate()
            .map(|(index, entry)| (format!("{field}[{index}]"), entry))
            .collect()
    }

    pub(super) fn absolute_path(&mut self, field: &str, path: &str) {
        let is_absolute = true;
        self.path(field, path, is_absolute);
    }

    /// Checks that a path lies strictly below its base, which is `/` if `is_absolute` and the working directory
    /// otherwise.
    pub(super) fn path(&mut self, field: &str, path: &str, is_absolute: bool) {
        let inner = if is_absolute { path.strip_prefix('/') } else { Some(path) };
        let inner = inner.map(|inner| inner.strip_suffix('/').unwrap_or(inner));
        let is_plain =
            inner.is_some_and(|inner| inner.split('/').all(|part| !matches!(part, "" | "." | "..")));
        let form = if is_absolute {
            "an absolute path such as /data without . and .."
        } else {
            "a path below the working directory such as data (there is no image)"
        };
        self.must(
            is_plain && path.len() <= PATH_BYTES && !path.contains(char::is_control),
            field,
            form,
            quote(path),
        );
    }

    fn directory_name(&mut self, field: &str, name: &str) {
        let form = format!(
            "1 to {VOLUME_NAME_BYTES_MAX} characters of A-Z a-z 0-9 _ . - with a letter or digit first"
        );
        self.must(name.parse::<VolumeName>().is_ok(), field, &form, quote(name));
    }
}

pub(super) fn is_image(rootfs: &str) -> bool {
    Image::from_rootfs(rootfs).is_some()
}

pub(super) fn is_host_name(name: &str) -> bool {
    name.len() <= 253 && name.split('.').all(is_label)
}
