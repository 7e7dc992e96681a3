//! Checks the fields of [`Extras`].

use std::{collections::BTreeSet, net::IpAddr, path::Path};

use capstan_types::{Extras, Image, OneOff, PathOptions};

use super::{
    faults::{Faults, quote},
    sandbox::{MOUNTS_MAX, SandboxFields, is_host_name, is_image},
};
use crate::processes::lrp::{
    action::ActionKind,
    checks::{CHECKS_MAX, PortCall},
    definition::Definition,
    egress::check_short_rules,
    endpoints::is_label,
};

/// The most entries of `networks`.
pub const FURTHER_NETWORKS_MAX: usize = 15;
/// The most entries of `paths`, and of `extra_hosts`.
pub const PATHS_MAX: usize = 2_048;
/// The beginnings of the sysctls that belong to a namespace, as in runc.
const NAMESPACED: [&str; 6] =
    ["net.", "fs.mqueue.", "kernel.msg", "kernel.sem", "kernel.shm", "kernel.domainname"];

impl Faults {
    /// Checks the extra fields of an LRP or a task. Without an image, it only rejects the fields that need one.
    pub(super) fn extras(&mut self, extras: &Extras, sent: &SandboxFields<'_>) {
        if !extras.is_empty() && !is_image(sent.rootfs) {
            for (field, _) in serde_json::json!(extras).as_object().into_iter().flatten() {
                let is_allowed_without_image =
                    matches!(&**field, "overlap" | "sockets" | "health_host" | "check_definition");
                self.must(is_allowed_without_image, field, "left out without an image", "set");
            }
            return;
        }

        self.networks(extras, sent);
        self.short_egress(extras);

        let image_volumes = extras.image_volumes.as_deref().unwrap_or_default();
        for (place, path) in self.entries("image_volumes", image_volumes, MOUNTS_MAX) {
            self.absolute_path(&place, path);
        }
        for (_, (path, options)) in self.entries("paths", &Vec::from_iter(&extras.paths), PATHS_MAX) {
            self.absolute_path("a key of paths", path);
            self.path_options(path, options, extras, sent);
        }

        if let Some(OneOff { unmounted, compare, replace, .. }) = &extras.one_off {
            self.must(extras.like_docker, "one_off", "left out without like_docker", "set");
            for (place, path) in self.entries("one_off.unmounted", unmounted, MOUNTS_MAX) {
                self.absolute_path(&place, path);
            }
            for path in replace.keys().chain(replace.values()) {
                let is_volume =
                    sent.volumes.iter().any(|volume| volume.path == *path && !volume.name.is_empty());
                self.must(
                    *compare && is_volume,
                    "one_off.replace",
                    "the paths of volumes, beside compare",
                    quote(path),
                );
            }
        }

        // This call only checks the length of the list.
        self.entries("the images of paths", &Vec::from_iter(extras.images()), MOUNTS_MAX);
        for (_, (name, value)) in self.entries("sysctls", &Vec::from_iter(&extras.sysctls), MOUNTS_MAX) {
            let is_namespaced = is_host_name(name) && NAMESPACED.iter().any(|start| name.starts_with(start));
            let form = "a parameter of the container's namespaces such as net.ipv4.tcp_syncookies";
            self.must(is_namespaced, "a key of sysctls", form, quote(name));
            self.must(
                !value.is_empty() && !value.contains(['\0', '\n']),
                "a value of sysctls",
                "one line",
                quote(value),
            );
        }
        if extras.cpu_millis != 0 {
            self.number("cpu_millis", extras.cpu_millis, super::CPU_MILLIS);
        }
        for (_, (path, device)) in self.entries("devices", &Vec::from_iter(&extras.devices), MOUNTS_MAX) {
            self.absolute_path("a key of devices", path);
            self.absolute_path("a value of devices", device);
        }
        for (field, words) in [("group_add", &extras.group_add), ("dns_options", &extras.dns_options)] {
            for (place, word) in self.entries(field, words, MOUNTS_MAX) {
                let is_word = !word.is_empty() && word.bytes().all(|byte| byte.is_ascii_graphic());
                self.must(is_word, &place, "one word", quote(word));
            }
        }
    }

    /// Checks `sockets`. With them, the program gets all its fixed ports as sockets, and has no network of
    /// its own.
    pub(super) fn sockets(&mut self, extras: &Extras, definition: &Definition) {
        if extras.sockets.is_empty() {
            return;
        }
        for name in extras.sockets.keys() {
            self.must(is_label(name), "a key of sockets", "a name such as web", quote(name));
        }
        // Both lists have the host port, the port of the instance, and whether it is UDP.
        let mut socket_ports = Vec::from_iter(extras.sockets.values().map(|port| (*port, *port, false)));
        let mut published_ports = Vec::from_iter(
            definition.publish.iter().map(|publish| (publish.host_port, publish.port, publish.is_udp)),
        );
        socket_ports.sort_unstable();
        published_ports.sort_unstable();
        let form = "one name for each entry of publish, which has the same TCP port twice";
        self.must(socket_ports == published_ports, "sockets", form, "different");

        let is_one_program = matches!(definition.action.kind(), Some(ActionKind::Run(run))
            if run.is_image_command() || !is_image(&definition.rootfs));
        let excluded_fields = [
            ("action", !is_one_program),
            ("setup", definition.setup.is_some()),
            ("monitor", definition.monitor.is_some()),
            ("network", definition.sandbox.network.is_some()),
            ("extra_hosts", !extras.extra_hosts.is_empty()),
            ("dns", !extras.dns.is_empty()),
            ("dns_search", !extras.dns_search.is_empty()),
            ("dns_options", !extras.dns_options.is_empty()),
            ("internal", extras.internal),
            ("sysctls", !extras.sysctls.is_empty()),
            ("egress", extras.egress.is_some()),
        ];
        for (field, is_set) in excluded_fields {
            self.must(!is_set, field, "left out with sockets", "set");
        }
    }

    /// Checks the short rules in `egress`. An `internal` container must have none.
    fn short_egress(&mut self, extras: &Extras) {
        let Some(rules) = &extras.egress else { return };
        if let Err(error) = check_short_rules(rules) {
            self.messages.push(error.to_string());
        }
        self.must(
            !extras.internal || rules.is_empty(),
            "egress",
            "empty with internal, which allows no call",
            "not",
        );
    }

    /// Validates Diego's `check_definition`, whose health checks must call `ports` of the LRP.
    pub(super) fn check_definition(&mut self, extras: &Extras, ports: &[u16]) {
        let Some(definition) = &extras.check_definition else { return };
        self.must(!definition.checks.is_empty(), "check_definition.checks", "a list of checks", "empty");
        for (place, check) in self.entries("check_definition.checks", &definition.checks, CHECKS_MAX) {
            let Some(call) = PortCall::of(check) else {
                self.messages.push(format!("{place} must have either tcp_check or http_check"));
                continue;
            };
            self.must(ports.contains(&call.port), &format!("the port of {place}"), "one of ports", call.port);
            let is_path = |path: &String| path.bytes().all(|byte| byte.is_ascii_graphic());
            let path = quote(call.path.as_deref().unwrap_or_default());
            self.must(
                call.path.as_ref().is_none_or(is_path),
                &format!("the path of {place}"),
                "such as /health",
                path,
            );
        }
    }

    /// Checks the further networks and the name resolution: `endpoint_mode`, `extra_hosts`, `dns` and `dns_search`.
    fn networks(&mut self, extras: &Extras, sent: &SandboxFields<'_>) {
        let Extras { networks, extra_hosts, dns, dns_search, endpoint_mode: mode, .. } = extras;
        for (field, is_set) in [("networks", !networks.is_empty()), ("endpoint_mode", !mode.is_empty())] {
            self.must(!is_set || sent.network.is_some(), field, "left out without network", "set");
        }
        let mut joined_networks = BTreeSet::from_iter(sent.network.map(|network| &network.name));
        for (place, network) in self.entries("networks", networks, FURTHER_NETWORKS_MAX) {
            self.network(&place, network);
            let is_new = joined_networks.insert(&network.name);
            self.must(is_new, &place, "a further network", format!("{} again", quote(&network.name)));
        }
        self.must(matches!(&**mode, "" | "vip" | "dnsrr"), "endpoint_mode", "vip or dnsrr", quote(mode));

        let is_name = |name: &str| is_host_name(name.strip_suffix('.').unwrap_or(name));
        for (_, (name, addresses)) in self.entries("extra_hosts", &Vec::from_iter(extra_hosts), PATHS_MAX) {
            self.must(is_name(name), "a key of extra_hosts", "a host name such as db", quote(name));
            let field = "a value of extra_hosts";
            let form = "a list of IP addresses or host-gateway";
            self.must(!addresses.is_empty(), field, form, "empty");
            for (_, address) in self.entries(field, addresses, MOUNTS_MAX) {
                self.must(
                    address == "host-gateway" || address.parse::<IpAddr>().is_ok(),
                    field,
                    form,
                    quote(address),
                );
            }
        }
        // This call only checks the length of the list.
        self.entries("dns", dns, MOUNTS_MAX);
        for (place, domain) in self.entries("dns_search", dns_search, MOUNTS_MAX) {
            self.must(
                domain == "." || is_name(domain),
                &place,
                "a domain such as example.org",
                quote(domain),
            );
        }
    }

    /// Refuses options that would have no effect at their path.
    fn path_options(&mut self, path: &str, options: &PathOptions, extras: &Extras, sent: &SandboxFields<'_>) {
        let PathOptions { subpath, nocopy, mount, directory, secret, mode, uid, gid, image, .. } = options;
        let tmpfs_paths = || {
            let mounts = sent.container.iter().flat_map(|container| &container.tmpfs);
            mounts.filter_map(|tmpfs| tmpfs.split(':').next())
        };
        let is_tmpfs = tmpfs_paths().any(|tmpfs_path| tmpfs_path == path);
        let is_volume = sent
            .volumes
            .iter()
            .any(|volume| volume.path.trim_end_matches('/') == path && !volume.name.is_empty());
        let is_from_image = !image.is_empty() && !is_tmpfs;
        let is_file = is_from_image || sent.files.iter().any(|file| file.path == path);
        let has_valid_mount = match mount.as_str() {
            "rw" => is_file,
            "ro" => is_file || is_tmpfs,
            _ => false,
        };

        let is_below = |parent: &str| Path::new(path).starts_with(parent);
        let is_read_only =
            |parent: &str| extras.paths.get(parent).is_some_and(|options| options.mount == "ro");
        let is_in_volume = sent
            .volumes
            .iter()
            .any(|volume| volume.path == path || (volume.host.is_empty() && is_below(&volume.path)));
        let is_in_read_only_tmpfs = tmpfs_paths().any(|parent| is_below(parent) && is_read_only(parent));
        let has_parent = is_in_volume || is_in_read_only_tmpfs;

        let is_mounted_tmpfs = has_valid_mount && !is_file;
        let accepts_mode = is_volume || *directory || !secret.is_empty() || is_mounted_tmpfs;
        let is_plain_subpath =
            subpath.split('/').all(|part| !matches!(part, "" | "." | "..") && !part.contains('\0'));
        let is_stored_image =
            image.parse().is_ok_and(|image: Image| image.is_stored() && image.digest.is_some());
        // Each rule has an option, whether its value is acceptable, and what the option needs.
        let rules = [
            (
                "image",
                image.is_empty() || (is_stored_image && (is_volume || has_valid_mount)),
                "the form images.capstan/NAME@sha256:…, and mount or a named volume there",
            ),
            (
                "subpath",
                subpath.is_empty() || (is_volume && is_plain_subpath),
                "a named volume there, and a relative path without . and ..",
            ),
            ("nocopy", !nocopy || is_volume, "a named volume there"),
            ("mount", mount.is_empty() || has_valid_mount, "ro or rw for a file there, or ro for a tmpfs"),
            (
                "directory",
                !directory || has_parent,
                "a host path there, or a volume or a read-only tmpfs above",
            ),
            ("secret", secret.is_empty() || sent.secret_files.contains_key(secret), "a key of secret_files"),
            (
                "mode",
                mode.is_empty() || (accepts_mode && options.permissions().is_some()),
                "an octal number, for a secret, a directory or a volume",
            ),
            (
                "uid or gid",
                uid.or(*gid).is_none() || accepts_mode || is_file,
                "a file, a secret, a directory or a volume there",
            ),
        ];
        for (field, _, needed) in rules.into_iter().filter(|(_, holds, _)| !holds) {
            self.messages.push(format!("{field} of {} in paths needs {needed}", quote(path)));
        }
    }
}
