//! `deploy` (compose-spec, `deploy.md`), and the keys of a service that mean the same.

use std::sync::Arc;

use capstan_client::{
    Extended, Selector,
    cluster::{Health, LrpManifest, UpdateRules},
};
use capstan_model::{
    processes::lrp::{desired::INSTANCES_MAX, rollout::Rules, version},
    requests::spec::Wait,
};

use super::{
    Converter, Service, needs_version_5, no_effect, no_effect_before_version_5, unsupported,
    values::{duration, mebibytes},
};
use crate::{finding::KeyResult, load::Node};

const FIXED_PORT_STOPS_FIRST: &str =
    "has no effect; the old instance stops first, because it has a fixed host port";
const VOLUMES_STOP_FIRST: &str =
    "has no effect with volumes; if two instances may share them, add x-capstan: {overlap: true}";

impl Converter<'_> {
    /// Reads the `deploy` key of a service into its manifest.
    pub(super) fn deploy(&self, node: &Node, service: &mut Service) -> KeyResult {
        let manifest = &mut service.manifest;
        self.read_fields(node, |key, field| match key {
            "restart_policy" | "update_config" | "endpoint_mode" if service.is_task => {
                Err(field.at.note("has no effect, because the service runs as a task"))
            }
            "restart_policy" | "endpoint_mode" if self.is_classic => Err(needs_version_5(field)),
            "replicas" => field.number().map(|count| manifest.own.instances = Some(count)),
            "mode" if matches!(field.text()?, "replicated" | "global") => Ok(()),
            "endpoint_mode" => field.string().map(|mode| manifest.extras.endpoint_mode = mode),
            "restart_policy" => self.restart_policy(field, manifest),
            "update_config" => self.update_config(field, manifest.own.update.get_or_insert_default()),
            "placement" => self.placement(field, manifest),
            "labels" | "rollback_config" => Err(no_effect(field)),
            "resources" => self.resources(field, manifest),
            _ => Err(unsupported(field)),
        })?;

        // A global service runs on every machine that its placement constraints select.
        if node.get("mode").is_some_and(|mode| matches!(mode.text(), Ok("global"))) {
            manifest.lrp.everywhere = Some(std::mem::take(&mut manifest.lrp.selector));
            if node.get("replicas").is_none() {
                manifest.own.instances = None;
            }
        }
        Ok(())
    }

    fn placement(&self, node: &Node, manifest: &mut Extended<LrpManifest>) -> KeyResult {
        self.read_fields(node, |key, field| {
            match key {
                "constraints" => {
                    for rule in field.items()? {
                        add_constraint(&mut manifest.lrp.selector, rule)?;
                    }
                }
                "max_replicas_per_node" => manifest.lrp.per_cell = Some(field.number()?),
                "preferences" => return Err(no_effect(field)),
                _ => return Err(unsupported(field)),
            }
            Ok(())
        })
    }

    /// Reads `deploy.resources`. Only limits take effect; reservations get a note.
    fn resources(&self, node: &Node, manifest: &mut Extended<LrpManifest>) -> KeyResult {
        self.read_fields(node, |kind, amounts| match kind {
            "limits" | "reservations" => self.read_fields(amounts, |resource, amount| match resource {
                "memory" | "cpus" | "pids" if kind == "limits" => self.limit(amount, manifest),
                "memory" | "cpus" | "pids" => Err(no_effect(amount)),
                "devices" => {
                    let next = "list the paths in the service's key devices";
                    Err(amount.at.error("nodes have no device drivers", next))
                }
                _ => Err(unsupported(amount)),
            }),
            _ => Err(unsupported(amounts)),
        })
    }

    /// Reads a limit of memory, CPU or processes into the manifest. The key's name says which one it is.
    pub(super) fn limit(&self, amount: &Node, manifest: &mut Extended<LrpManifest>) -> KeyResult {
        match amount.name.as_str() {
            "memory" | "mem_limit" => manifest.lrp.memory_mb = mebibytes(amount)?.into(),
            _ if self.is_classic => return Err(no_effect_before_version_5(amount)),
            "cpus" => {
                let cores = amount.text()?.parse::<f64>().ok().filter(|cores| (0.0..1e6).contains(cores));
                let cores = cores.ok_or_else(|| amount.must_be("a number of cores such as 1.5"))?;
                manifest.extras.cpu_millis = (cores * 1000.0).round() as u32;
            }
            // The remaining keys are `pids` and `pids_limit`. No limit is -1 in a compose file, and 0 in a manifest.
            _ if amount.text()? == "-1" => manifest.extras.pids_limit = 0,
            _ => manifest.extras.pids_limit = amount.number()?,
        }
        Ok(())
    }

    /// Reads the `restart` key of a service. The manifest starts with `on-failure`, and an empty `restart` means
    /// always.
    pub(super) fn restart(&self, field: &Node, manifest: &mut Extended<LrpManifest>) -> KeyResult {
        let wrong = || field.must_be("no, always, on-failure[:RESTARTS] or unless-stopped");
        match field.text()? {
            "always" | "unless-stopped" => manifest.lrp.restart.clear(),
            "on-failure" | "on-failure:0" | "" => {}
            "no" | "false" => manifest.extras.max_restarts = Some(0),
            other => {
                let count = other.strip_prefix("on-failure:").and_then(|count| count.parse().ok());
                manifest.extras.max_restarts = Some(count.ok_or_else(wrong)?);
            }
        }
        if self.is_classic && manifest.extras.max_restarts.is_some() {
            Err(no_effect_before_version_5(field))
        } else {
            Ok(())
        }
    }

    /// Reads `deploy.restart_policy`. The manifest starts with `on-failure`, and an empty `restart` means always.
    fn restart_policy(&self, node: &Node, manifest: &mut Extended<LrpManifest>) -> KeyResult {
        self.read_fields(node, |key, field| match key {
            // Read below, so that `none` overrides `max_attempts`.
            "condition" => Ok(()),
            "max_attempts" => {
                // 0 means no limit.
                field.number().map(|count| manifest.extras.max_restarts = (count > 0).then_some(count))
            }
            "delay" | "window" => Err(field.at.note("has no effect, as in Docker Compose")),
            _ => Err(unsupported(field)),
        })?;
        match node.get("condition").map_or(Ok("any"), Node::text)? {
            "any" | "always" | "unless-stopped" => manifest.lrp.restart.clear(),
            "on-failure" => {}
            "none" | "no" => manifest.extras.max_restarts = Some(0),
            _ => return Err(node.required("condition")?.must_be("none, on-failure or any")),
        }
        Ok(())
    }

    /// Reads the update settings in `x-capstan`: the deadline `healthy_within`, and `overlap`, which lets the old and
    /// the new instance run at once. Adds a note if `start-first` cannot apply. Call it when the service has all its
    /// mounts and rules.
    pub(super) fn update_keys(&self, node: &Node, service: &mut Service) -> KeyResult {
        let extension_key = |key| node.get("x-capstan")?.get(key);
        let order = node.get("deploy").and_then(|deploy| deploy.get("update_config")?.get("order"));
        let start_first_key = order.filter(|order| order.text() == Ok("start-first"));
        let asks_for_other_order = order.is_some() && start_first_key.is_none();
        let has_volumes = service.volumes().next().is_some();
        let manifest = &mut service.manifest;
        let no_effect_on_task =
            |field: &Node| field.at.note("has no effect, because the service runs as a task");
        if service.is_task {
            // 0.5.0 ignored this key of a task, so a wrong value is no error.
            if let Some(field) = extension_key("healthy_within") {
                set_deadline(field, manifest.own.update.get_or_insert_default())
                    .map_err(|_| no_effect_on_task(field))?;
            }
            return extension_key("overlap").map_or(Ok(()), |field| Err(no_effect_on_task(field)));
        }

        if let Some(field) = extension_key("healthy_within") {
            set_deadline(field, manifest.own.update.get_or_insert_default())?;
        } else if let Some(secs) = allowed_start_secs(node, manifest.own.health.as_ref()) {
            manifest.own.update.get_or_insert_default().within = Some(format!("{secs}s"));
        }

        let has_fixed_port = !manifest.lrp.publish.is_empty();
        let has_writable_mount = manifest.lrp.volumes.iter().any(|mount| !mount.read_only);
        let has_image_volumes = manifest.extras.image_volumes.as_ref().is_some_and(|paths| !paths.is_empty());
        let has_data = has_volumes || has_writable_mount || has_image_volumes;
        match (extension_key("overlap"), start_first_key) {
            (Some(field), _) if field.flag()? => {
                if self.is_classic {
                    return Err(needs_version_5(field));
                } else if has_fixed_port {
                    return Err(field.at.error(
                        "two instances cannot share a fixed host port",
                        "replace ports by x-capstan.hosts",
                    ));
                } else if asks_for_other_order {
                    return Err(field
                        .at
                        .error("contradicts deploy.update_config.order", "remove one of them"));
                }
                manifest.extras.overlap = true;
                if let Some(rules) = &mut manifest.own.update {
                    rules.order = None;
                }
                Ok(())
            }
            (_, Some(order)) if has_fixed_port => Err(order.at.note(FIXED_PORT_STOPS_FIRST)),
            (_, Some(order)) if has_data => Err(order.at.note(VOLUMES_STOP_FIRST)),
            _ => Ok(()),
        }
    }

    /// Reads `deploy.update_config` into the update rules. As in the compose specification, the default order is
    /// `stop-first`.
    fn update_config(&self, node: &Node, rules: &mut UpdateRules) -> KeyResult {
        rules.order = Some("stop-first".to_owned());
        self.read_fields(node, |key, field| {
            match (key, field.text()?) {
                // 0 means all instances at once.
                ("parallelism", "0") => rules.at_once = Some(INSTANCES_MAX),
                ("parallelism", _) => rules.at_once = Some(field.number()?),
                ("order", "stop-first") | ("failure_action", "rollback") => {}
                // `None` is the cluster's default: start first, unless the service has volumes or fixed ports.
                ("order", "start-first") => rules.order = None,
                ("order", _) => return Err(field.must_be("stop-first or start-first")),
                ("delay", _) if node.get("monitor").is_some() => {
                    return Err(field.at.note("has no effect; each step of an update waits for monitor"));
                }
                ("delay" | "monitor", _) => rules.healthy_for = Some(duration(field)?),
                ("failure_action", "pause") => rules.on_failure = Some("stop".to_owned()),
                ("failure_action", "continue") | ("max_failure_ratio", _) => {
                    return Err(field.at.note("has no effect; an update ends at its first failure"));
                }
                ("failure_action", _) => return Err(field.must_be("rollback, pause or continue")),
                _ => return Err(unsupported(field)),
            }
            Ok(())
        })
    }
}

/// Reads `healthy_within` as the deadline of an update. It must be longer than the time to stay healthy.
fn set_deadline(field: &Node, rules: &mut UpdateRules) -> KeyResult {
    let within = duration(field)?;
    let monitor =
        rules.healthy_for.clone().unwrap_or_else(|| format!("{}s", Rules::default().healthy_for_ms / 1_000));
    if millis(&within) <= millis(&monitor) {
        return Err(field.must_be(&format!("longer than deploy.update_config.monitor ({monitor})")));
    } else if millis(&within).is_none_or(|ms| !Rules::WITHIN_MS.contains(&ms)) {
        return Err(field.must_be("from 1s to 24h"));
    }
    rules.within = Some(within);
    Ok(())
}

/// The time after which Docker would call a starting container unhealthy, if that is longer than the usual deadline.
fn allowed_start_secs(service: &Node, health: Option<&Health>) -> Option<u64> {
    let start_period =
        service.get("healthcheck")?.get("start_period").and_then(|period| millis(period.text().ok()?));
    let check = health.cloned().unwrap_or_default();
    let every = check.every.as_deref().and_then(millis).unwrap_or(version::Health::EVERY_MS);
    let timeout = check.timeout.as_deref().and_then(millis).unwrap_or(version::Health::TIMEOUT_MS);
    let retries = check.retries.unwrap_or(version::Health::RETRIES);
    let checks_ms = every.saturating_add(timeout).saturating_mul(retries.into());
    let allowed_ms = start_period.unwrap_or(0).saturating_add(checks_ms).min(*Rules::WITHIN_MS.end());
    if allowed_ms > Rules::default().within_ms { Some(allowed_ms.div_ceil(1_000)) } else { None }
}

fn millis(text: &str) -> Option<u64> {
    Wait::try_from(Arc::from(text)).ok()?.duration().as_millis().try_into().ok()
}

/// Reads one of Swarm's placement constraints as a label.
fn add_constraint(selector: &mut Selector, rule: &Node) -> KeyResult {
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
