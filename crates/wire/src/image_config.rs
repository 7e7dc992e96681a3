//! The configuration of an image (OCI image specification, `config.md`), with Docker's `Healthcheck`.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, de::IgnoredAny};

use crate::{cluster::ImageDefaults, null_is_empty};

/// The defaults of an image for its containers. What the image does not set is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
#[non_exhaustive]
pub struct ImageConfig {
    /// Its `ENTRYPOINT`.
    #[serde(deserialize_with = "null_is_empty")]
    pub entrypoint: Vec<String>,
    /// Its `CMD`.
    #[serde(deserialize_with = "null_is_empty")]
    pub cmd: Vec<String>,
    /// Each is `NAME=VALUE`.
    #[serde(deserialize_with = "null_is_empty")]
    pub env: Vec<String>,
    /// `USER` or `USER:GROUP`, by name or id.
    #[serde(deserialize_with = "null_is_empty")]
    pub user: String,
    /// Its `WORKDIR`.
    #[serde(deserialize_with = "null_is_empty")]
    pub working_dir: String,
    /// A name such as `SIGINT` or `INT`, or a number.
    #[serde(deserialize_with = "null_is_empty")]
    pub stop_signal: String,
    /// The paths of `VOLUME`.
    #[serde(deserialize_with = "keys")]
    pub volumes: Vec<String>,
    /// Each is `PORT` or `PORT/PROTOCOL`.
    #[serde(deserialize_with = "keys")]
    exposed_ports: Vec<String>,
    healthcheck: Option<Healthcheck>,
}

/// Durations are in nanoseconds. 0 stands for Docker's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Healthcheck {
    #[serde(deserialize_with = "null_is_empty")]
    test: Vec<String>,
    interval: u64,
    timeout: u64,
    retries: u32,
    start_period: u64,
}

/// The `HEALTHCHECK` of an image.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ImageHealth {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// Its `--interval`.
    pub every_ms: u64,
    /// Its `--timeout`.
    pub timeout_ms: u64,
    /// Its `--retries`.
    pub retries: u32,
}

#[derive(Deserialize)]
struct ConfigBlob {
    config: Option<ImageConfig>,
}

impl ImageDefaults {
    /// Reads the configuration blob of the image with this digest.
    ///
    /// # Errors
    /// It is not JSON, or a field has the wrong type.
    pub fn read(digest: String, blob: &[u8]) -> serde_json::Result<Self> {
        let ConfigBlob { config } = serde_json::from_slice(blob)?;
        Ok(config.unwrap_or_default().defaults(digest))
    }
}

impl ImageConfig {
    /// Returns the defaults that a manifest inherits from this image, whose digest is `digest`.
    pub fn defaults(&self, digest: String) -> ImageDefaults {
        let volumes: BTreeSet<String> = self.volumes.iter().filter_map(|path| absolute(path)).collect();
        let ports = self.exposed_ports.iter().filter_map(|port| port.trim_end_matches("/tcp").parse().ok());
        ImageDefaults {
            digest,
            entrypoint: self.entrypoint.clone(),
            cmd: self.cmd.clone(),
            volumes: Vec::from_iter(volumes),
            ports: ports.collect(),
            has_healthcheck: self.health().is_some(),
        }
    }

    /// The image's `HEALTHCHECK`, unless that is `NONE`.
    pub fn health(&self) -> Option<ImageHealth> {
        let check = self.healthcheck.as_ref()?;
        let command = match check.test.split_first()? {
            (_, []) => return None,
            (kind, command) if kind == "CMD" => command.to_vec(),
            (kind, script) if kind == "CMD-SHELL" => vec!["/bin/sh".into(), "-c".into(), script.join(" ")],
            _ => return None,
        };
        // Zero selects Docker's default: 30 seconds for the interval and the timeout, and 3 retries.
        let ms = |ns: u64| if ns == 0 { 30_000 } else { ns.div_ceil(1_000_000) };
        let retries = if check.retries == 0 { 3 } else { check.retries };
        Some(ImageHealth { command, every_ms: ms(check.interval), timeout_ms: ms(check.timeout), retries })
    }

    /// Whether its `HEALTHCHECK` has a `--start-period`, which [`Self::health`] leaves out.
    pub fn has_start_period(&self) -> bool {
        self.health().is_some() && self.healthcheck.as_ref().is_some_and(|check| check.start_period > 0)
    }
}

/// Cleans a path as Docker does. `None` for the root.
fn absolute(path: &str) -> Option<String> {
    let mut names = Vec::new();
    for name in path.split('/') {
        match name {
            "" | "." => {}
            ".." => _ = names.pop(),
            name => names.push(name),
        }
    }
    (!names.is_empty()).then(|| format!("/{}", names.join("/")))
}

fn keys<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<String>, D::Error> {
    null_is_empty(json).map(|map: BTreeMap<String, IgnoredAny>| map.into_keys().collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn defaults_have_clean_paths_and_only_tcp_ports() {
        let blob = br#"{"config": {"Volumes": {"/": {}, "/a/../b/": {}, "b": {}},
            "ExposedPorts": {"53/udp": {}, "80/tcp": {}, "81": {}}}}"#;
        let defaults = ImageDefaults::read(String::new(), blob).unwrap();
        assert_eq!((defaults.volumes, defaults.ports), (vec!["/b".to_owned()], vec![80, 81]));
    }

    #[test]
    fn a_health_check_gets_dockers_defaults() {
        let health = |check| {
            let config = json!({"Cmd": null, "Volumes": null, "Healthcheck": check});
            let health = serde_json::from_value::<ImageConfig>(config).unwrap().health()?;
            Some((health.command.join("|"), health.every_ms, health.timeout_ms, health.retries))
        };
        assert_eq!(health(json!({"Test": ["CMD", "a", "b"]})), Some(("a|b".into(), 30_000, 30_000, 3)));
        let shell =
            json!({"Test": ["CMD-SHELL", "a b"], "Interval": 2_000_000_000, "Timeout": 1, "Retries": 7});
        assert_eq!(health(shell), Some(("/bin/sh|-c|a b".into(), 2000, 1, 7)));
        for check in [json!(null), json!({"Test": null}), json!({"Test": ["NONE"]}), json!({"Test": ["CMD"]})]
        {
            assert_eq!(health(check), None);
        }
    }

    #[test]
    fn only_a_check_that_runs_has_a_start_period() {
        for (kind, period, expected) in [("CMD", 1, true), ("CMD", 0, false), ("NONE", 1, false)] {
            let config = json!({"Healthcheck": {"Test": [kind, "a"], "StartPeriod": period}});
            assert_eq!(serde_json::from_value::<ImageConfig>(config).unwrap().has_start_period(), expected);
        }
    }
}
