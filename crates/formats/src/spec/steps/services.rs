//! Reads the `services` of a step.

use std::collections::BTreeSet;

use capstan_model::requests::steps::{JobImage, Service, ServiceCheck};

use super::{StepsReader, visible::NamesInScope};
use crate::{
    spec::{Rule, decode::SpecReader, words::quote},
    yaml::{Text, Tree, Value},
};

/// The most services of one step.
const SERVICES_MAX: usize = 8;
/// The length of a DNS label.
const NAME_BYTES: usize = 63;

/// The keys of a service.
pub const SERVICE_KEYS: [&str; 6] = ["image", "command", "env", "ports", "health", "start_timeout"];
const UNKNOWN_KEY_HINTS: [(&[&str], &str); 5] = [
    (&["environment", "variables"], "write 'env'"),
    (&["healthcheck", "options"], "write health: {command: [PROGRAM, ARGUMENT]}"),
    (&["args", "cmd", "run"], "write command: [PROGRAM, ARGUMENT]"),
    (&["alias", "name"], "the key of a service is its host name"),
    (&["secrets"], "only its step can reach a service, so put a test password into 'env'"),
];

impl StepsReader<'_> {
    pub(super) fn services(&mut self, tree: &Tree, visible: &NamesInScope) -> Box<[Service]> {
        let entries = self.reader.entries(tree, "services", "{db: {image: \"postgres:16\", ports: [5432]}}");
        if let Some((first_excess, _)) = entries.get(SERVICES_MAX) {
            self.reader.fail(
                Rule::P1,
                first_excess.at,
                format!("a step has at most {SERVICES_MAX} services"),
            );
        }
        let entries = entries.into_iter().take(SERVICES_MAX);
        let mut taken = BTreeSet::new();
        entries.map(|(name, tree)| self.service(name, tree, visible, &mut taken)).collect()
    }

    /// Reads one service. `taken_ports` has the ports on the step's `localhost` so far.
    fn service(
        &mut self,
        name: &Text,
        tree: &Tree,
        visible: &NamesInScope,
        taken_ports: &mut BTreeSet<u16>,
    ) -> Service {
        let description = format!("the service '{}'", quote(&name.value));
        if !is_host_name(&name.value) {
            let rule =
                format!("use up to {NAME_BYTES} of a-z 0-9 and -, begin with a letter, and avoid localhost");
            self.reader.fail(Rule::P2, name.at, format!("{description} needs a host name: {rule}"));
        }

        let failures_before = self.reader.failures;
        let fields = self.reader.fields(tree, &description, &SERVICE_KEYS, &UNKNOWN_KEY_HINTS);
        let image =
            self.validated_field(&fields, "image", visible, |image| JobImage::new(image, None).map(drop));
        let ports = self.reader.non_empty_list(fields.get("ports"), "ports", "[5432]");
        let mappings =
            Vec::from_iter(ports.into_iter().filter_map(|port| self.reader.service_port(port, taken_ports)));
        let localhost_ports = mappings.iter().filter_map(|(local, port)| Some(((*local)?, *port))).collect();
        let ports = Vec::from_iter(mappings.into_iter().map(|(_, port)| port));
        let health = fields.get("health").and_then(|health| self.reader.service_health(health, &ports));
        let mut checks: Vec<_> = ports.into_iter().map(ServiceCheck::Tcp).chain(health).collect();
        checks.dedup();

        let is_incomplete = image.is_none() || checks.is_empty();
        if is_incomplete && self.reader.failures == failures_before {
            let missing = if image.is_none() {
                "an 'image'"
            } else {
                "'ports' or 'health', so that its step can wait for it"
            };
            self.reader.fail(Rule::P1, name.at, format!("{description} needs {missing}"));
        }

        let command =
            self.reader.non_empty_list(fields.get("command"), "command", "[postgres, -c, fsync=off]");
        // Images read names that no shell could, such as `discovery.type`.
        let env = fields.get("env").map(|env| self.reader.entries(env, "env", "{NAME: value}"));
        Service {
            name: name.value.as_str().into(),
            image: image.unwrap_or_default(),
            command: command.into_iter().map(|word| self.template(word, "command", visible)).collect(),
            env: env
                .into_iter()
                .flatten()
                .map(|(name, value)| {
                    (
                        self.reader.label(&name.value, name.at, "a variable"),
                        self.template(value, &name.value, visible),
                    )
                })
                .collect(),
            checks,
            localhost_ports,
            start_timeout: fields
                .get("start_timeout")
                .and_then(|tree| self.reader.duration(tree, "start_timeout")),
        }
    }
}

impl SpecReader {
    /// Reads `health`, which has one of `tcp`, `http` and `command`. Without `port`, an HTTP check uses the first of
    /// `ports`.
    fn service_health(&mut self, tree: &Tree, ports: &[u16]) -> Option<ServiceCheck> {
        let hints: [(&[&str], &str); 2] = [
            (
                &["every", "interval", "retries", "timeout"],
                "the check repeats until the service's 'start_timeout'",
            ),
            (&["test"], "write command: [PROGRAM, ARGUMENT]"),
        ];
        let keys = ["tcp", "http", "port", "command"];
        let fields = self.fields(tree, "health", &keys, &hints);
        match keys.map(|key| fields.get(key)) {
            [Some(port), None, None, None] => self.port(port, "tcp").map(ServiceCheck::Tcp),
            [None, Some(page), port, None] if port.is_some() || !ports.is_empty() => {
                let path = self.literal(page, "http")?.to_string();
                if !path.starts_with('/') || !path.bytes().all(|byte| byte.is_ascii_graphic()) {
                    self.unexpected(page, "http", "a path such as /ready");
                }
                let port = port.map_or(ports.first().copied(), |port| self.port(port, "port"))?;
                Some(ServiceCheck::Http { port, path })
            }
            [None, None, None, command @ Some(_)] => {
                let words = self.non_empty_list(command, "command", "[redis-cli, ping]");
                let words = words.into_iter().filter_map(|word| self.literal(word, "command"));
                Some(ServiceCheck::Command(words.map(|word| word.to_string()).collect()))
            }
            // The unknown key was reported already.
            _ if fields.has_unknown => None,
            _ => {
                let message =
                    "'health' is one of {tcp: PORT}, {http: PATH, port: PORT} and {command: [PROGRAM]}";
                self.fail(Rule::P1, tree.at, message);
                None
            }
        }
    }

    /// The elements of an optional list. Reports a list that is present but empty.
    fn non_empty_list<'t>(&mut self, tree: Option<&'t Tree>, field: &str, example: &str) -> Vec<&'t Tree> {
        let Some(tree) = tree else { return Vec::new() };
        match &tree.value {
            Value::List(list) if !list.is_empty() => list.iter().collect(),
            _ => {
                self.unexpected(tree, field, &format!("a list with elements, such as {example}"));
                Vec::new()
            }
        }
    }

    /// Reads `PORT` or `LOCAL:PORT`. Returns the port on the step's `localhost`, if any, and the port of the service.
    /// `taken` collects the local ports, so that a duplicate is reported.
    fn service_port(&mut self, tree: &Tree, taken: &mut BTreeSet<u16>) -> Option<(Option<u16>, u16)> {
        let Some((local, port)) = tree.literal().and_then(|text| text.split_once(':')) else {
            return Some((None, self.port(tree, "ports")?));
        };
        let [Ok(local @ 1..), Ok(port @ 1..)] = [local, port].map(str::parse::<u16>) else {
            self.unexpected(tree, "ports", "5432, or \"5432:5432\" for a port on the step's localhost too");
            return None;
        };
        if !taken.insert(local) {
            let message = format!("port {local} of the step's localhost is taken; choose another");
            self.fail(Rule::P1, tree.at, message);
        }
        Some((Some(local), port))
    }

    fn port(&mut self, tree: &Tree, field: &str) -> Option<u16> {
        self.count(tree, field, 1, u16::MAX.into())?.try_into().ok()
    }
}

fn is_host_name(name: &str) -> bool {
    name.starts_with(|c: char| c.is_ascii_lowercase())
        && name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'))
        && name.len() <= NAME_BYTES
        && name != "localhost"
}
