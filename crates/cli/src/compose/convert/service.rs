//! The keys of one service, as fields of its manifest.

use capstan_client::{
    Container, Image, Selector, Ulimit,
    cluster::{Health, LrpManifest, StopRules},
    receptor::EnvironmentVariable,
};
use capstan_model::spec::did_you_mean;

use super::{
    Converter, Pin, Service, no_effect, unsupported,
    values::{Port, duration, mebibytes},
};
use crate::compose::{
    finding::{Checked, Finding},
    load::{Node, Value, Variables},
};

/// Keys that change nothing that the service relies on.
const WITHOUT_EFFECT: [&str; 6] = ["expose", "labels", "logging", "pids_limit", "cpus", "platform"];
/// Keys that Capstan cannot honour, with the reason and the remedy.
const REFUSED: [(&str, &str, &str); 6] = [
    (
        "privileged",
        "containers have no privileges on the cell",
        "remove it, or run a host process with an LRP",
    ),
    ("devices", "containers get no devices of the cell", "remove it, or run a host process with an LRP"),
    (
        "network_mode",
        "each container has its own network",
        "remove it, and list the service's ports in ports",
    ),
    ("extends", "Capstan does not read extends", "use a YAML anchor, or merge several files with -f"),
    ("links", "Capstan does not read links", "use depends_on for the order, and aliases for further names"),
    ("volumes_from", "Capstan does not read volumes_from", "mount the same named volume in both services"),
];
/// The keys that a misspelled one is compared with.
const SUGGESTED: &str = "image command entrypoint environment env_file ports volumes depends_on healthcheck \
    restart networks secrets configs container_name working_dir profiles deploy read_only mem_limit";

impl Converter<'_> {
    /// Reads all keys but those that concern other services too.
    pub(super) fn read_service(&self, node: &Node, service: &mut Service) -> Checked {
        let mut container = Container::default();
        self.fields(node, |key, field| {
            let LrpManifest { lrp, own } = &mut service.manifest;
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
                "build" => return Err(build(node, field)),
                "pull_policy" => return Err(field.at.note("has no effect; up --pull reads the tags again")),
                "ports" => self.each(field.items()?, |item| {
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
                    "always" | "unless-stopped" => lrp.restart.clear(),
                    "on-failure" | "" => {}
                    limited if matches!(limited, "no" | "false") || limited.starts_with("on-failure:") => {
                        return Err(field.at.note("Capstan restarts a service after each failure"));
                    }
                    _ => return Err(field.must_be("no, always, on-failure or unless-stopped")),
                },
                "stop_grace_period" => {
                    own.stop = Some(StopRules { within: Some(duration(field)?), after: None });
                }
                "mem_limit" => lrp.memory_mb = mebibytes(field)?.into(),
                "scale" => own.instances = Some(field.number()?),
                "deploy" => self.deploy(field, &mut service.manifest)?,
                "container_name" => service.add_name(field.text()?),
                "x-capstan" => self.fields(field, |key, field| {
                    service.pin = match key {
                        "cell" if field.text()? == "any" => Pin::Any,
                        "cell" => Pin::Cell(field.string()?),
                        _ => return Err(unsupported(field)),
                    };
                    Ok(())
                })?,
                // Other functions read these.
                "environment" | "env_file" | "volumes" | "secrets" | "configs" | "networks"
                | "depends_on" | "profiles" => {}
                _ => self.container_key(field, &mut container)?,
            }
            Ok(())
        })?;
        if !container.hostname.is_empty() {
            service.add_name(&container.hostname);
        }
        service.manifest.lrp.container =
            Some(container).filter(|container| *container != Container::default());
        service.manifest.lrp.env = self.environment(node);
        if node.get("build").is_none() {
            node.required("image")?;
        }
        Ok(())
    }

    fn container_key(&self, field: &Node, container: &mut Container) -> Checked {
        match field.name.as_str() {
            "command" => container.args = Some(self.command(field)?),
            "entrypoint" => container.entrypoint = Some(self.command(field)?),
            "user" => container.user = field.string()?,
            "working_dir" => container.dir = field.string()?,
            "hostname" => container.hostname = field.string()?,
            "init" => container.init = field.flag()?,
            "read_only" => container.read_only = field.flag()?,
            "tmpfs" => field.strings()?.into_iter().for_each(|path| push_new(&mut container.tmpfs, path)),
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
            "ulimits" => self.each(field.entries()?, |limit| {
                container.ulimits.insert(limit.name.clone(), self.ulimit(limit)?);
                Ok(())
            }),
            "security_opt" => self.each(field.items()?, |option| {
                container.no_new_privileges = match option.text()?.replace('=', ":").as_str() {
                    "no-new-privileges" | "no-new-privileges:true" => true,
                    "no-new-privileges:false" => false,
                    _ => return Err(option.at.error("Capstan supports only no-new-privileges", "remove it")),
                };
                Ok(())
            }),
            key if WITHOUT_EFFECT.contains(&key) => return Err(no_effect(field)),
            key => {
                return Err(match REFUSED.iter().find(|(refused, ..)| *refused == key) {
                    Some((_, reason, remedy)) => field.at.error(*reason, *remedy),
                    None => super::unsupported_with(field, &did_you_mean(key, SUGGESTED.split(' '))),
                });
            }
        }
        Ok(())
    }

    fn ulimit(&self, limit: &Node) -> Checked<Ulimit> {
        if let Value::Text(_) = limit.value {
            return limit.number().map(|both| Ulimit { soft: both, hard: both });
        }
        self.only(limit, &["soft", "hard"])?;
        Ok(Ulimit { soft: limit.required("soft")?.number()?, hard: limit.required("hard")?.number()? })
    }

    /// `environment` overrides `env_file`. A name without a value takes that of the project, or is unset.
    fn environment(&self, service: &Node) -> Vec<EnvironmentVariable> {
        let mut variables = Variables::new();
        self.each(self.items_of(service, "env_file"), |item| {
            let (mut path, mut is_required, mut raw) = (item, true, false);
            if let Value::Mapping(_) = item.value {
                self.only(item, &["path", "required", "format"])?;
                path = item.required("path")?;
                is_required = item.get("required").map_or(Ok(true), Node::flag)?;
                if let Some(format) = item.get("format") {
                    if format.text()? != "raw" {
                        return Err(format.must_be("raw"));
                    }
                    raw = true;
                }
            }
            let path = self.loader.path(path.text()?);
            if is_required || self.loader.is_file(&path) {
                self.loader.read_variables(&path, &item.at, raw, &mut variables)?;
            }
            Ok(())
        });
        self.each(self.entries_of(service, "environment"), |entry| {
            if entry.name.is_empty() {
                return Err(entry.at.error("must be NAME=VALUE or NAME", "quote the item if it has a colon"));
            }
            let inherited = self.loader.variables.get(&entry.name).cloned();
            match if entry.is_null() { inherited } else { Some(entry.string()?) } {
                Some(value) => variables.insert(entry.name.clone(), value),
                None => variables.remove(&entry.name),
            };
            Ok(())
        });
        variables.into_iter().map(|(name, value)| EnvironmentVariable { name, value }).collect()
    }

    /// `None` leaves the check of the image.
    fn health(&self, node: &Node) -> Checked<Option<Health>> {
        // The default of compose files. Those of `timeout` and `retries` equal Capstan's.
        let (mut health, mut is_off) = (Health { every: Some("30s".to_owned()), ..Health::default() }, false);
        self.fields(node, |key, field| {
            match key {
                "disable" => is_off |= field.flag()?,
                "test" => health.command = Some(health_command(field)?),
                "interval" | "timeout" | "retries" if node.get("test").is_none() => {
                    return Err(field.at.note("has no effect without test"));
                }
                "interval" => health.every = Some(duration(field)?),
                "timeout" => health.timeout = Some(duration(field)?),
                "retries" => health.retries = Some(field.number()?),
                "start_period" => {
                    duration(field)?;
                    return Err(field
                        .at
                        .note("has no effect; failed checks count only after the first success"));
                }
                "start_interval" => return Err(no_effect(field)),
                _ => return Err(unsupported(field)),
            }
            Ok(())
        })?;
        if is_off || health.command.as_ref().is_some_and(Vec::is_empty) {
            return Ok(Some(Health { command: Some(Vec::new()), ..Health::default() }));
        }
        Ok(Some(health).filter(|health| health.command.is_some()))
    }

    fn deploy(&self, node: &Node, manifest: &mut LrpManifest) -> Checked {
        self.fields(node, |key, field| {
            match key {
                "replicas" => manifest.own.instances = Some(field.number()?),
                "mode" if matches!(field.text()?, "replicated" | "global") => {}
                "placement" => self.fields(field, |key, rules| match key {
                    "constraints" => rules
                        .items()?
                        .iter()
                        .try_for_each(|rule| add_constraint(&mut manifest.lrp.selector, rule)),
                    "max_replicas_per_node" => {
                        rules.number().map(|count| manifest.lrp.per_cell = Some(count))
                    }
                    _ => Err(unsupported(rules)),
                })?,
                "labels" => return Err(no_effect(field)),
                "resources" => self.fields(field, |kind, amounts| match kind {
                    "limits" | "reservations" => self.fields(amounts, |resource, amount| {
                        match (kind, resource) {
                            ("limits", "memory") => manifest.lrp.memory_mb = mebibytes(amount)?.into(),
                            (_, "memory" | "cpus" | "pids") => return Err(no_effect(amount)),
                            _ => return Err(unsupported(amount)),
                        }
                        Ok(())
                    }),
                    _ => Err(unsupported(amounts)),
                })?,
                _ => return Err(unsupported(field)),
            }
            Ok(())
        })?;
        if node.get("mode").is_some_and(|mode| matches!(mode.text(), Ok("global"))) {
            manifest.lrp.everywhere = Some(std::mem::take(&mut manifest.lrp.selector));
            manifest.own.instances = manifest.own.instances.filter(|_| node.get("replicas").is_some());
        }
        Ok(())
    }
}

/// Reads one of Swarm's placement constraints as a label.
fn add_constraint(selector: &mut Selector, rule: &Node) -> Checked {
    let sides = rule.text()?.split_once("==").map(|(key, value)| (key.trim(), value.trim()));
    let label = sides.and_then(|sides| match sides {
        ("node.hostname", name) => Some(("name", name)),
        ("node.role", "manager") => Some(("kind", "server")),
        ("node.role", role) => Some(("kind", role)),
        (key, value) => Some((key.strip_prefix("node.labels.")?, value)),
    });
    let (key, value) =
        label.ok_or_else(|| rule.must_be("node.labels.KEY, node.hostname or node.role == VALUE"))?;
    match selector.0.insert(key.to_owned(), vec![value.to_owned()]) {
        Some(other) if other != [value] => {
            Err(rule.at.error("contradicts an earlier constraint", "remove one"))
        }
        _ => Ok(()),
    }
}

fn image(node: &Node) -> Checked<Image> {
    let text = node.text()?;
    text.parse()
        .map_err(|reason| node.at.error(format!("\"{text}\": {reason}"), "name an image such as postgres:16"))
}

fn build(service: &Node, build: &Node) -> Finding {
    let policy = service.get("pull_policy").and_then(|policy| policy.text().ok());
    if service.get("image").is_some() && !matches!(policy, Some("build" | "never")) {
        return build.at.note("has no effect; the cells pull the image");
    }
    let policy = if policy.is_some() { ", without pull_policy" } else { "" };
    let next = format!("push the image to a registry, and name it in {}.image{policy}", service.at.key);
    build.at.error("Capstan does not build images", next)
}

/// An empty command turns the check off.
fn health_command(test: &Node) -> Checked<Vec<String>> {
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

/// An override file may repeat an item.
pub(super) fn push_new<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
