//! The keys of one service, as fields of its manifest.

use capstan_client::{
    Container, Extras, Image, Ulimit,
    cluster::{Health, LrpManifest, StopRules},
    receptor::EnvironmentVariable,
};
use capstan_model::requests::spec::did_you_mean;

use super::{
    Converter, Pin, Service,
    build::forbids_pull,
    needs_version_5, no_effect, unsupported,
    values::{Port, duration, mebibytes},
};
use crate::{
    finding::KeyResult,
    load::{Node, Value, Variables},
};

/// Keys that change nothing that the service relies on.
const WITHOUT_EFFECT: &str = "expose labels label_file annotations logging platform develop attach mem_reservation \
    memswap_limit mem_swappiness oom_score_adj oom_kill_disable cpu_shares cpu_count cpu_percent cpu_period cpu_quota \
    cpuset blkio_config cgroup_parent storage_opt mac_address domainname";
/// Keys that only [`Extras`] can express.
const EXTRA_KEYS: [&str; 9] = [
    "extra_hosts",
    "dns",
    "dns_search",
    "dns_opt",
    "sysctls",
    "devices",
    "group_add",
    "links",
    "network_mode",
];
pub(super) const HOST_NAMESPACE: &str = "containers share none of the node's namespaces";
const HOST_PROCESS: &str = "remove it, or run a host process with an LRP";
/// The keys that a misspelled one is compared with.
const SUGGESTED: &str = "image build command entrypoint environment env_file ports volumes depends_on healthcheck \
    restart networks secrets configs container_name working_dir profiles deploy read_only mem_limit";

impl Converter<'_> {
    /// Reads the keys of one service into `service`. Skips those that also concern other services, such as volumes and
    /// networks.
    pub(super) fn read_service(&self, node: &Node, service: &mut Service) -> KeyResult {
        let mut container = Container::default();
        self.read_fields(node, |key, field| {
            let LrpManifest { lrp, own } = &mut service.manifest.base;
            match key {
                "ports" if service.is_task => {
                    return Err(field
                        .at
                        .error("a service that runs to completion has no ports", "remove them"));
                }
                "healthcheck" | "stop_grace_period" | "container_name" if service.is_task => {
                    return Err(field.at.note("has no effect, because the service runs as a task"));
                }
                "image" => lrp.rootfs = image(field)?.rootfs(),
                "build" | "platform" if node.get("build").is_some() => {}
                "pull_policy" if node.get("build").is_some() && forbids_pull(node) => {}
                "pull_policy" => return Err(field.at.note("has no effect; up --pull reads the tags again")),
                "ports" => self.read_each(field.items()?, |item| {
                    for port in self.ports(item)? {
                        match port {
                            Port::Fixed(port) => push_new(&mut lrp.publish, port),
                            Port::Dynamic(port) => push_new(&mut lrp.ports, port),
                        }
                    }
                    Ok(())
                }),
                "healthcheck" => own.health = self.health(field)?,
                "restart" => match field.text()? {
                    "no" | "false" if service.is_task => {}
                    _ if service.is_task => {
                        return Err(field.at.note("has no effect; only up repeats a task"));
                    }
                    _ if node.get("deploy").is_some_and(|deploy| deploy.get("restart_policy").is_some()) => {
                        return Err(field.at.note("has no effect beside deploy.restart_policy"));
                    }
                    _ => self.restart(field, &mut service.manifest)?,
                },
                "stop_grace_period" => {
                    own.stop = Some(StopRules { within: Some(duration(field)?), after: None });
                }
                "mem_limit" | "cpus" | "pids_limit" => self.limit(field, &mut service.manifest)?,
                "scale" => own.instances = Some(field.number()?),
                "deploy" => self.deploy(field, service)?,
                "container_name" => service.add_name(field.text()?),
                "x-capstan" => self.service_extension(field, service)?,
                // Other functions read these.
                "expose" if super::hosts::hosts_of(node).is_some() => {}
                "environment" | "env_file" | "volumes" | "secrets" | "configs" | "networks"
                | "depends_on" | "profiles" | "volumes_from" => {}
                _ if EXTRA_KEYS.contains(&key) => self.extra_key(field, &mut service.manifest.extras)?,
                _ => self.container_key(field, &mut container)?,
            }
            Ok(())
        })?;
        if service.manifest.extras.max_restarts == Some(0) && !self.is_classic {
            // The service must never restart, so a failed update must not revert: that would run the old version again.
            service.manifest.own.update.get_or_insert_default().on_failure = Some("stop".to_owned());
        }
        if !container.hostname.is_empty() {
            service.add_name(&container.hostname);
        }
        service.manifest.lrp.container =
            if container == Container::default() { None } else { Some(container) };
        service.manifest.lrp.env = self.environment(node);
        match node.get("build") {
            Some(keys) => self.build(node, keys, service),
            None => node.required("image").map(drop),
        }
    }

    /// Reads the `x-capstan` of a service.
    fn service_extension(&self, extension: &Node, service: &mut Service) -> KeyResult {
        super::check_one_pin(extension)?;
        self.read_fields(extension, |key, field| {
            match key {
                "node" | "cell" if field.text()? == "any" => service.pin = Pin::Any,
                "node" | "cell" => service.pin = Pin::Cell(field.string()?),
                // Other functions read these.
                "hosts" | "port" | "tcp" | "egress" | "overlap" | "healthy_within" => {}
                _ => return Err(unsupported(field)),
            }
            Ok(())
        })
    }

    /// Reads one of [`EXTRA_KEYS`], which need cluster version 5.
    fn extra_key(&self, field: &Node, extras: &mut Extras) -> KeyResult {
        match field.name.as_str() {
            _ if self.is_classic => return Err(needs_version_5(field)),
            "extra_hosts" => self.read_each(field.items()?, |item| {
                let (name, address) =
                    item.text()?.split_once(['=', ':']).ok_or_else(|| item.must_be("NAME=ADDRESS"))?;
                let addresses = extras.extra_hosts.entry(name.trim().to_lowercase()).or_default();
                push_new(addresses, address.trim_matches(['[', ']', ' ']).to_owned());
                Ok(())
            }),
            "dns" => self.read_each(field.items()?.iter().filter(|item| item.text() != Ok("")), |item| {
                push_new(&mut extras.dns, item.text()?.parse().map_err(|_| item.must_be("an IP address"))?);
                Ok(())
            }),
            "dns_search" => extras.dns_search = field.strings()?,
            "dns_opt" => extras.dns_options = field.strings()?,
            "group_add" => extras.group_add = field.strings()?,
            "sysctls" => self.read_each(field.entries()?, |entry| {
                extras.sysctls.insert(entry.name.clone(), entry.string()?);
                Ok(())
            }),
            "devices" => self.read_each(field.items()?, |item| self.device(item, extras)),
            // `networks` reads the others.
            _ => {}
        }
        Ok(())
    }

    /// Reads an item of `devices`, in the short form `DEVICE[:PATH][:rwm]` or as a mapping. Restricted permissions have
    /// no effect, and get a note.
    fn device(&self, item: &Node, extras: &mut Extras) -> KeyResult {
        let parts: Vec<&str> = if let Value::Text(text) = &item.value {
            text.split(':').collect()
        } else {
            let keys = ["source", "target", "permissions"];
            self.reject_other_keys(item, &keys)?;
            item.required("source")?;
            keys.iter().filter_map(|key| item.get(key)).map(Node::text).collect::<KeyResult<_>>()?
        };
        let (source, target, access) = match parts[..] {
            [source] => (source, source, "rw"),
            [source, target] if target.starts_with('/') => (source, target, "rw"),
            [source, access] => (source, source, access),
            [source, target, access] => (source, target, access),
            _ => return Err(item.must_be("DEVICE[:PATH][:rwm]")),
        };
        extras.devices.insert(target.to_owned(), source.to_owned());
        if access.contains("rw") {
            Ok(())
        } else {
            Err(item.at.note("has the permissions of the node's device"))
        }
    }

    /// Reads a key of a service that configures its container. This is the fallback for all keys, so it also reports
    /// those that have no effect or are unknown.
    fn container_key(&self, field: &Node, container: &mut Container) -> KeyResult {
        match field.name.as_str() {
            "command" => container.args = Some(self.command(field)?),
            "entrypoint" => container.entrypoint = Some(self.command(field)?),
            "user" => container.user = field.string()?,
            "working_dir" => container.dir = field.string()?,
            "hostname" => container.hostname = field.string()?,
            "init" => container.init = field.flag()?,
            "read_only" => container.read_only = field.flag()?,
            "tmpfs" => {
                for path in field.strings()? {
                    push_new(&mut container.tmpfs, path);
                }
            }
            "shm_size" => container.shm_mb = Some(mebibytes(field)?),
            "cap_add" => container.cap_add = field.strings()?,
            "cap_drop" => container.cap_drop = field.strings()?,
            "stop_signal" => container.stop_signal = field.string()?,
            "stdin_open" => container.stdin |= field.flag()?,
            "tty" if field.flag()? => {
                container.stdin = true;
                return Err(field.at.note("keeps standard input open; only capstan exec gives a terminal"));
            }
            "tty" => {}
            "privileged" if !field.flag()? => {}
            "privileged" => {
                return Err(field.at.error("containers have no privileges on the node", HOST_PROCESS));
            }
            "pid" | "ipc" | "uts" | "cgroup" | "userns_mode" if field.text()? == "host" => {
                return Err(field.at.error(HOST_NAMESPACE, HOST_PROCESS));
            }
            "ipc" | "cgroup" | "runtime"
                if matches!(field.text()?, "private" | "shareable" | "runc" | "crun") => {}
            "ulimits" => self.read_each(field.entries()?, |limit| {
                container.ulimits.insert(limit.name.clone(), self.ulimit(limit)?);
                Ok(())
            }),
            "security_opt" => self.read_each(field.items()?, |option| {
                container.no_new_privileges = match option.text()?.replace('=', ":").as_str() {
                    "no-new-privileges" | "no-new-privileges:true" => true,
                    "no-new-privileges:false" => false,
                    other if other.ends_with(":unconfined") || other == "label:disable" => {
                        return Err(option.at.note("has no effect; the node's profiles apply"));
                    }
                    _ => return Err(option.at.error("Capstan supports only no-new-privileges", "remove it")),
                };
                Ok(())
            }),
            key if WITHOUT_EFFECT.split(' ').any(|known| known == key) => return Err(no_effect(field)),
            "egress" | "hosts" | "tcp" => {
                return Err(field
                    .at
                    .error("this is a key of Capstan", "move it into x-capstan of the service"));
            }
            key => return Err(super::unsupported_with(field, &did_you_mean(key, SUGGESTED.split(' ')))),
        }
        Ok(())
    }

    pub(super) fn ulimit(&self, limit: &Node) -> KeyResult<Ulimit> {
        if let Value::Text(_) = limit.value {
            return limit.number().map(|both| Ulimit { soft: both, hard: both });
        }
        self.reject_other_keys(limit, &["soft", "hard"])?;
        Ok(Ulimit { soft: limit.required("soft")?.number()?, hard: limit.required("hard")?.number()? })
    }

    /// Collects the variables of a service. `environment` overrides `env_file`. A name without a value takes that of
    /// the stack, or is unset.
    fn environment(&self, service: &Node) -> Vec<EnvironmentVariable> {
        let mut variables = Variables::new();
        self.read_each(self.items_of(service, "env_file"), |item| {
            let mut path = item;
            let mut is_required = true;
            let mut is_raw = false;
            if let Value::Mapping(_) = item.value {
                self.reject_other_keys(item, &["path", "required", "format"])?;
                path = item.required("path")?;
                is_required = item.get("required").map_or(Ok(true), Node::flag)?;
                if let Some(format) = item.get("format") {
                    if format.text()? != "raw" {
                        return Err(format.must_be("raw"));
                    }
                    is_raw = true;
                }
            }
            let path = self.loader.path(path.text()?);
            if is_required || self.loader.is_file(&path) {
                self.loader.read_variables(&path, &item.at, is_raw, &mut variables)?;
            }
            Ok(())
        });
        self.read_each(self.entries_of(service, "environment"), |entry| {
            if entry.name.is_empty() {
                return Err(entry.at.error("must be NAME=VALUE or NAME", "quote the item if it has a colon"));
            }
            let inherited = self.loader.variables_at(&entry.at).get(&entry.name).cloned();
            let value = if entry.is_null() { inherited } else { Some(entry.string()?) };
            match value {
                Some(value) => variables.insert(entry.name.clone(), value),
                None => variables.remove(&entry.name),
            };
            Ok(())
        });
        variables.into_iter().map(|(name, value)| EnvironmentVariable { name, value }).collect()
    }

    /// Reads `healthcheck`. Returns `None` if the check of the image stays in effect.
    fn health(&self, node: &Node) -> KeyResult<Option<Health>> {
        // 30s is the default interval of compose files. Their defaults for `timeout` and `retries` equal Capstan's.
        let mut health = Health { every: Some("30s".to_owned()), ..Health::default() };
        let mut is_off = false;
        self.read_fields(node, |key, field| {
            match key {
                "disable" => is_off |= field.flag()?,
                "test" => health.command = Some(health_command(field)?),
                "interval" | "timeout" | "retries" if node.get("test").is_none() => {
                    return Err(field.at.note("has no effect without test"));
                }
                "interval" => health.every = Some(duration(field)?),
                "timeout" => health.timeout = Some(duration(field)?),
                "retries" => health.retries = Some(field.number()?),
                // Only validated here. `update_keys` adds it to the deadline of an update.
                "start_period" => drop(duration(field)?),
                "start_interval" => return Err(no_effect(field)),
                _ => return Err(unsupported(field)),
            }
            Ok(())
        })?;
        // An empty command turns off the check of the image too.
        if is_off || health.command.as_ref().is_some_and(Vec::is_empty) {
            return Ok(Some(Health { command: Some(Vec::new()), ..Health::default() }));
        }
        Ok(if health.command.is_some() { Some(health) } else { None })
    }
}

fn image(node: &Node) -> KeyResult<Image> {
    let text = node.text()?;
    text.parse()
        .map_err(|reason| node.at.error(format!("\"{text}\": {reason}"), "name an image such as postgres:16"))
}

/// Reads the `test` of a health check. An empty command turns the check off.
fn health_command(test: &Node) -> KeyResult<Vec<String>> {
    let shell = |script: &str| ["/bin/sh", "-c", script].map(str::to_owned).to_vec();
    if let Value::Text(script) = &test.value {
        return Ok(shell(script));
    }
    match test.strings()?.split_first() {
        Some((form, _)) if form == "NONE" => Ok(Vec::new()),
        Some((form, command @ [_, ..])) if form == "CMD" => Ok(command.to_vec()),
        Some((form, [script, args @ ..])) if form == "CMD-SHELL" => {
            Ok([shell(script), args.to_vec()].concat())
        }
        _ => Err(test.must_be("a string, or a list that begins with CMD, CMD-SHELL or NONE")),
    }
}

/// Appends an item unless the list has it already. An override file may repeat an item.
pub(super) fn push_new<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
