//! Checks the manifests of LRPs with versions. Each fault names the field, its right form and the bad value.

use std::{ops::RangeInclusive, sync::Arc};

use capstan_types::{self as wire, DesiredLrpCreate, Extras, LrpManifest, Routes, StopRules, UpdateRules};

use super::{
    Faults, ValidDesired, check_lrp,
    faults::{MessageStyle, SHOWN_CHARS_MAX, quote},
    routes::compact,
    sandbox::is_host_name,
};
use crate::{
    processes::lrp::{
        convert::Convert,
        definition::{Definition, MutableFields, Update},
        desired::INSTANCES_MAX,
        endpoints,
        guid::ProcessGuid,
        publish::Publish,
        rollout::{OnFailure, ReplacementOrder, Rules, duration},
        version::Health,
    },
    requests::spec::{Wait, unit_hint},
};

/// The root file system of an LRP whose manifest has no `rootfs`.
const ROOTFS: &str = "preloaded:host";
pub const LABEL_BYTES_MAX: usize = 128;
pub const HEALTH_RETRIES_MAX: u32 = 10_000;
const SECOND: u64 = 1_000;
const HOUR: u64 = 3_600 * SECOND;

/// A manifest in its stored form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidManifest {
    pub process_guid: ProcessGuid,
    pub definition: Definition,
    pub health: Option<Health>,
    /// `instances` is `None` if the manifest leaves it out.
    pub changeable: Update,
    pub rules: Rules,
    /// Empty if the manifest has none.
    pub label: Arc<str>,
}

/// Checks a manifest.
///
/// # Errors
/// All faults.
pub fn manifest(manifest: &LrpManifest) -> Result<ValidManifest, Faults> {
    extended_manifest(manifest, &Extras::default())
}

/// Checks a manifest together with its [`Extras`], and returns its stored form with all defaults, or all faults.
pub fn extended_manifest(manifest: &LrpManifest, extras: &Extras) -> Result<ValidManifest, Faults> {
    let LrpManifest { lrp, own } = manifest;
    let mut lrp = DesiredLrpCreate { instances: own.instances.unwrap_or_default(), ..lrp.clone() };
    if lrp.rootfs.is_empty() {
        lrp.rootfs = ROOTFS.to_owned();
    }
    let mut faults = Faults::new(MessageStyle::Manifest);
    let desired = check_lrp(&lrp, extras, &mut faults);
    faults.names(&lrp.routes);
    let health = own.health.as_ref().and_then(|health| faults.health(health, &lrp));
    faults.must(
        own.health.is_none() || extras.check_definition.is_none(),
        "health",
        "left out with check_definition",
        "set",
    );
    let has_http_check = own.health.as_ref().is_some_and(|health| health.http.is_some());
    faults.health_host(extras, has_http_check);

    let stop = own.stop.clone().unwrap_or_default();
    let update = own.update.clone().unwrap_or_default();
    let mut rules = faults.rules(&stop, &update);
    let bindings = desired.as_ref().and_then(|desired| desired.definition.bindings());
    if extras.overlap {
        faults.must(
            lrp.publish.is_empty(),
            "overlap",
            "left out with publish, because two instances cannot share a fixed port",
            "true",
        );
        faults.must(
            rules.order == ReplacementOrder::StartFirst,
            "update.order",
            "start-first with overlap",
            "\"stop-first\"",
        );
    } else if let Some(bindings) = bindings.filter(|bindings| bindings.is_exclusive()) {
        // Local data may come from a `VOLUME` of the image that the author does not know, so it causes no error.
        let starts_first = update.order.as_deref() == Some("start-first") && !bindings.has_local_data();
        faults.must(!starts_first, "update.order", "stop-first with volumes or publish", "\"start-first\"");
        rules.order = ReplacementOrder::StopFirst;
    }

    let label = own.label.as_deref().unwrap_or_default();
    let is_label = label.len() <= LABEL_BYTES_MAX && !label.contains(char::is_control);
    faults.must(is_label, "label", &format!("one line of at most {LABEL_BYTES_MAX} bytes"), quote(label));
    faults.none()?;

    let ValidDesired { process_guid, definition, changeable } =
        desired.expect("an LRP without faults has a guid");
    let MutableFields { instances, routes, annotation, .. } = changeable;
    let sets_instances = own.instances.is_some() && definition.everywhere.is_none();
    let changeable = Update {
        instances: sets_instances.then_some(instances),
        routes: Some(routes),
        annotation: Some(annotation),
    };
    Ok(ValidManifest { process_guid, definition, health, changeable, rules, label: label.into() })
}

impl Faults {
    pub(super) fn health_host(&mut self, Extras { health_host: host, .. }: &Extras, has_http_check: bool) {
        if !host.is_empty() {
            self.must(is_host_name(host), "health_host", "a host name such as shop.example.com", quote(host));
            self.must(has_http_check, "health_host", "left out without health.http", "set");
        }
    }

    /// Checks that `routes.names` is a list of names. Only manifests are checked: Diego's clients may have
    /// any value there.
    fn names(&mut self, routes: &Routes) {
        let Some(value) =
            routes.get(endpoints::NAMES).map(|value| value.get()).filter(|value| *value != "null")
        else {
            return;
        };
        let are_names =
            endpoints::names_in(value).is_some_and(|names| names.iter().all(|name| !name.is_empty()));
        let found: String = compact(value).chars().take(SHOWN_CHARS_MAX).collect();
        self.must(are_names, "routes.names", "a list of names such as [\"web\"]", found);
    }

    /// Checks the field `health`, and returns its stored form. That is only valid if no fault was added.
    fn health(&mut self, health: &wire::Health, lrp: &DesiredLrpCreate) -> Option<Health> {
        self.must(lrp.monitor.is_none(), "monitor", "left out with health", "set");
        let ports = &lrp.ports;
        let port_list = ports.iter().map(u16::to_string).collect::<Vec<_>>().join(" ");
        let port_list = if port_list.is_empty() { "none" } else { port_list.as_str() };
        let port_form = format!("one of the ports of the LRP ({port_list})");
        let describe_port = |port: u16| {
            let mut published = lrp.publish.iter().filter_map(|fixed| fixed.parse::<Publish>().ok());
            if published.any(|fixed| fixed.port == port) {
                format!("{port}, which is only in publish; add it to ports too")
            } else {
                port.to_string()
            }
        };

        let has_timing = health.every.is_some() || health.timeout.is_some() || health.retries.is_some();
        if has_timing && health.command.as_ref().is_none_or(Vec::is_empty) {
            self.messages
                .push("health.every, health.timeout and health.retries need a health.command".to_owned());
        }

        match (&health.http, health.tcp, &health.command) {
            (Some(path), None, None) => {
                let is_path =
                    path.starts_with('/') && !path.contains(|c: char| c.is_whitespace() || c.is_control());
                self.must(is_path, "health.http", "a path such as /ready", quote(path));
                let port = health.port.or(ports.first().copied());
                let found = port.map_or_else(|| "missing".to_owned(), describe_port);
                self.must(port.is_some_and(|port| ports.contains(&port)), "health.port", &port_form, found);
                Some(Health::Http { port: port?, path: path.as_str().into() })
            }
            (None, Some(port), None) => {
                self.must(ports.contains(&port), "health.tcp", &port_form, describe_port(port));
                self.must(health.port.is_none(), "health.port", "left out with tcp", "set");
                Some(Health::Tcp { port })
            }
            (None, None, Some(command)) => Some(self.health_command(health, command)),
            _ => {
                self.messages.push("health must have exactly one of http, tcp and command".to_owned());
                None
            }
        }
    }

    /// Checks a health check that runs `command`, and returns its stored form, with defaults for missing values.
    fn health_command(&mut self, health: &wire::Health, command: &[String]) -> Health {
        self.must(health.port.is_none(), "health.port", "left out with command", "set");
        self.words("health.command", command);
        let has_program = command.first().is_none_or(|program| !program.is_empty());
        self.must(has_program, "health.command[0]", "a program", "empty");
        let retries = health.retries.unwrap_or(Health::RETRIES);
        self.number("health.retries", retries, 1..=HEALTH_RETRIES_MAX);
        let mut parse_millis =
            |field, text: &Option<String>| self.time(field, text.as_ref()?, SECOND / 10..=24 * HOUR);
        Health::Command {
            command: command.iter().map(Convert::convert).collect(),
            every_ms: parse_millis("health.every", &health.every).unwrap_or(Health::EVERY_MS),
            timeout_ms: parse_millis("health.timeout", &health.timeout).unwrap_or(Health::TIMEOUT_MS),
            retries,
        }
    }

    /// Checks the fields `stop` and `update`, and returns their stored form, with defaults for missing values.
    fn rules(&mut self, stop: &StopRules, update: &UpdateRules) -> Rules {
        let defaults = Rules::default();
        let order = match update.order.as_deref() {
            None | Some("start-first") => ReplacementOrder::StartFirst,
            Some("stop-first") => ReplacementOrder::StopFirst,
            Some(other) => {
                self.reject("update.order", "start-first or stop-first", quote(other));
                defaults.order
            }
        };
        let on_failure = match update.on_failure.as_deref() {
            None | Some("revert") => OnFailure::Revert,
            Some("stop") => OnFailure::Stop,
            Some(other) => {
                self.reject("update.on_failure", "revert or stop", quote(other));
                defaults.on_failure
            }
        };
        let at_once = update.at_once.unwrap_or(defaults.at_once);
        let canaries = update.canaries.unwrap_or(0);
        self.number("update.at_once", at_once, 1..=INSTANCES_MAX);
        self.number("update.canaries", canaries, 0..=INSTANCES_MAX);

        let mut millis_or = |field, text: &Option<String>, default, legal| {
            text.as_ref().and_then(|text| self.time(field, text, legal)).unwrap_or(default)
        };
        let rules = Rules {
            stop_after_ms: millis_or("stop.after", &stop.after, defaults.stop_after_ms, 0..=HOUR),
            stop_within_ms: millis_or("stop.within", &stop.within, defaults.stop_within_ms, 0..=HOUR),
            order,
            at_once,
            healthy_for_ms: millis_or(
                "update.healthy_for",
                &update.healthy_for,
                defaults.healthy_for_ms,
                0..=HOUR,
            ),
            canaries,
            promote_after_ms: update
                .promote_after
                .as_ref()
                .map(|_| millis_or("update.promote_after", &update.promote_after, 0, 0..=30 * 24 * HOUR)),
            within_ms: millis_or("update.within", &update.within, defaults.within_ms, Rules::WITHIN_MS),
            on_failure,
        };
        // Otherwise no index could ever be done in time.
        let is_longer = rules.within_ms > rules.healthy_for_ms;
        let form = format!("longer than update.healthy_for ({})", duration(rules.healthy_for_ms));
        self.must(is_longer, "update.within", &form, duration(rules.within_ms));
        rules
    }

    /// Parses a duration within `legal`, in milliseconds. Otherwise adds a fault, and returns `None`.
    fn time(&mut self, member: &str, text: &str, legal: RangeInclusive<u64>) -> Option<u64> {
        let is_negative = text.starts_with('-');
        let wait = if is_negative { None } else { Wait::try_from(Arc::from(text)).ok() };
        let millis = wait.and_then(|wait| u64::try_from(wait.duration().as_millis()).ok());
        let millis = millis.filter(|millis| legal.contains(millis));
        let form = format!("a duration from {} to {}", duration(*legal.start()), duration(*legal.end()));
        self.must(millis.is_some(), member, &form, quote(text) + unit_hint(text));
        millis
    }
}

#[cfg(test)]
mod tests {
    use capstan_types::{EgressRule, OwnMembers, Run};
    use serde_json::value::RawValue;

    use super::*;

    fn valid() -> LrpManifest {
        let run = Run { path: "/web".into(), user: "web".into(), ..Run::default() };
        let lrp = DesiredLrpCreate {
            process_guid: "web".into(),
            domain: "shop".into(),
            action: Some(wire::Action { run: Some(run), ..wire::Action::default() }),
            ports: vec![8080, 9090],
            ..DesiredLrpCreate::default()
        };
        LrpManifest { lrp, own: OwnMembers::default() }
    }

    fn faults(change: impl FnOnce(&mut LrpManifest)) -> String {
        let mut changed = valid();
        change(&mut changed);
        manifest(&changed).unwrap_err().to_string()
    }

    fn text(text: &str) -> Option<String> {
        Some(text.to_owned())
    }

    #[test]
    fn a_short_manifest_gets_the_usual_rules() {
        let found = manifest(&valid()).unwrap();
        assert_eq!(&*found.definition.rootfs, ROOTFS);
        assert_eq!((found.health, found.rules), (None, Rules::default()));
        assert_eq!((found.changeable.instances, found.changeable.annotation.as_deref()), (None, Some("")));
    }

    #[test]
    fn health_checks_use_ports_of_the_lrp() {
        let with = |health| {
            let mut changed = valid();
            changed.own.health = Some(health);
            manifest(&changed).map(|found| found.health.unwrap()).map_err(|faults| faults.to_string())
        };
        let http = wire::Health { http: text("/ready"), ..wire::Health::default() };
        let tcp = |port| wire::Health { tcp: Some(port), ..wire::Health::default() };
        assert_eq!(with(http.clone()), Ok(Health::Http { port: 8080, path: "/ready".into() }));
        let other = wire::Health { port: Some(9090), ..http.clone() };
        assert_eq!(with(other), Ok(Health::Http { port: 9090, path: "/ready".into() }));
        assert_eq!(with(tcp(9090)), Ok(Health::Tcp { port: 9090 }));
        let wrong = "health.tcp must be one of the ports of the LRP (8080 9090) but is 1";
        assert_eq!(with(tcp(1)), Err(wrong.to_owned()));
        let mut published = valid();
        published.lrp.publish = vec!["15432:5432".to_owned()];
        published.own.health = Some(tcp(5432));
        let faults = manifest(&published).map(drop).unwrap_err().to_string();
        assert!(faults.contains("is 5432, which is only in publish; add it to ports too"), "{faults}");
        assert_eq!(
            with(wire::Health { tcp: Some(8080), ..http }),
            Err("health must have exactly one of http, tcp and command".to_owned())
        );
        assert!(with(wire::Health::default()).is_err());
    }

    #[test]
    fn a_health_check_replaces_the_monitor() {
        let run = Run { path: "/check".into(), user: "web".into(), ..Run::default() };
        let found = faults(|manifest| {
            manifest.lrp.monitor = Some(wire::Action { run: Some(run), ..wire::Action::default() });
            manifest.own.health = Some(wire::Health { tcp: Some(8080), ..wire::Health::default() });
        });
        assert_eq!(found, "monitor must be left out with health but is set");
    }

    #[test]
    fn the_names_of_an_lrp_are_a_list_of_texts() {
        let with = |value: &str| {
            let mut changed = valid();
            changed.lrp.routes.insert("names".into(), RawValue::from_string(value.into()).unwrap());
            manifest(&changed).map(|_| ()).map_err(|faults| faults.to_string())
        };
        assert_eq!((with("[]"), with(r#"["web", "a.b"]"#)), (Ok(()), Ok(())));
        for (value, found) in
            [("\"web\"", "\"web\""), ("[\"web\", 1.50]", "[\"web\",1.50]"), ("[\"\"]", "[\"\"]")]
        {
            let expected = format!("routes.names must be a list of names such as [\"web\"] but is {found}");
            assert_eq!(with(value), Err(expected), "{value}");
        }
    }

    #[test]
    fn all_faults_are_named_with_their_place_and_their_right_form() {
        let found = faults(|manifest| {
            manifest.lrp.process_guid = "a b".into();
            manifest.lrp.memory_mb = -1;
            let run = Run { path: "/web".into(), ..Run::default() };
            let run = wire::Action { run: Some(run), ..wire::Action::default() };
            let serial = wire::List { actions: vec![None, Some(run)], ..wire::List::default() };
            manifest.lrp.action = Some(wire::Action { serial: Some(serial), ..wire::Action::default() });
            manifest.lrp.egress_rules = vec![EgressRule {
                protocol: "tcp".into(),
                destinations: vec!["::1".into()],
                ..EgressRule::default()
            }];
            manifest.lrp.routes.insert("names".into(), RawValue::from_string("null".into()).unwrap());
            manifest.own.instances = Some(5_001);
            manifest.own.stop = Some(StopRules { after: text("5"), within: text("-1s") });
            manifest.own.update = Some(UpdateRules {
                order: text("slowly"),
                at_once: Some(0),
                healthy_for: text("20m"),
                on_failure: text("cry"),
                ..UpdateRules::default()
            });
        });
        let expected = [
            "process_guid must be 1 to 255 characters of A-Z a-z 0-9 _ - but is \"a b\"",
            "action.serial.actions[0] must be an action but is null",
            "action.serial.actions[1].run.user is missing",
            "instances must be a number from 0 to 5000 but is 5001",
            "routes.names must be any value except null but is null",
            "egress_rules[0] must have either ports or port_range",
            "memory_mb must be a number from 0 to 2147483647 but is -1",
            "update.order must be start-first or stop-first but is \"slowly\"",
            "update.on_failure must be revert or stop but is \"cry\"",
            "update.at_once must be a number from 1 to 5000 but is 0",
            "stop.after must be a duration from 0s to 1h but is \"5\"",
            "stop.within must be a duration from 0s to 1h but is \"-1s\"",
            "update.within must be longer than update.healthy_for (20m) but is 10m",
        ];
        assert_eq!(found, expected.join(", "));
    }

    #[test]
    fn a_duration_in_days_is_refused_for_its_unit() {
        let rules = UpdateRules { within: Some("1d".to_owned()), ..UpdateRules::default() };
        let found = faults(|manifest| manifest.own.update = Some(rules));
        assert!(found.ends_with("but is \"1d\"; the largest unit is h, so write a day as 24h"), "{found}");
    }

    #[test]
    fn an_empty_manifest_names_what_it_lacks() {
        let found = faults(|manifest| *manifest = LrpManifest::default());
        assert!(found.contains("domain must be the name of a group of LRPs but is missing"), "{found}");
        assert!(found.contains("action must be an action such as run but is missing"), "{found}");
    }
}
