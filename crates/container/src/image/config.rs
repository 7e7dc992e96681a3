//! The configuration of an image (OCI image specification, `config.md`), with Docker's `Healthcheck`.

use std::collections::BTreeMap;

use serde::{Deserialize, Deserializer, de::IgnoredAny};

use crate::request::ImageHealth;

/// The defaults of an image for its containers. What the image does not set is empty.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
pub struct ImageConfig {
    #[serde(deserialize_with = "or_default")]
    pub entrypoint: Vec<String>,
    #[serde(deserialize_with = "or_default")]
    pub cmd: Vec<String>,
    /// Each is `NAME=VALUE`.
    #[serde(deserialize_with = "or_default")]
    pub env: Vec<String>,
    /// `USER` or `USER:GROUP`, by name or id.
    #[serde(deserialize_with = "or_default")]
    pub user: String,
    #[serde(deserialize_with = "or_default")]
    pub working_dir: String,
    /// A name such as `SIGINT` or `INT`, or a number.
    #[serde(deserialize_with = "or_default")]
    pub stop_signal: String,
    /// The paths of `VOLUME`.
    #[serde(deserialize_with = "keys")]
    pub volumes: Vec<String>,
    /// Each is `PORT` or `PORT/PROTOCOL`.
    #[serde(deserialize_with = "keys")]
    pub exposed_ports: Vec<String>,
    healthcheck: Option<Healthcheck>,
}

/// Durations are in nanoseconds. 0 stands for Docker's default.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[serde(default, rename_all = "PascalCase")]
struct Healthcheck {
    #[serde(deserialize_with = "or_default")]
    test: Vec<String>,
    interval: u64,
    timeout: u64,
    retries: u32,
    start_period: u64,
}

impl ImageConfig {
    /// The image's `HEALTHCHECK`, unless that is `NONE`.
    pub fn health(&self) -> Option<ImageHealth> {
        let check = self.healthcheck.as_ref()?;
        let command = match check.test.split_first()? {
            (_, []) => return None,
            (kind, command) if kind == "CMD" => command.to_vec(),
            (kind, script) if kind == "CMD-SHELL" => vec!["/bin/sh".into(), "-c".into(), script.join(" ")],
            _ => return None,
        };
        let ms = |ns: u64| if ns == 0 { 30_000 } else { ns.div_ceil(1_000_000) };
        let retries = if check.retries == 0 { 3 } else { check.retries };
        Some(ImageHealth { command, every_ms: ms(check.interval), timeout_ms: ms(check.timeout), retries })
    }

    /// Whether its `HEALTHCHECK` has a `--start-period`, which [`Self::health`] leaves out.
    pub(crate) fn has_start_period(&self) -> bool {
        self.health().is_some() && self.healthcheck.as_ref().is_some_and(|check| check.start_period > 0)
    }
}

/// Go writes an empty list or map as `null`.
fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(json: D) -> Result<T, D::Error> {
    Option::deserialize(json).map(Option::unwrap_or_default)
}

fn keys<'de, D: Deserializer<'de>>(json: D) -> Result<Vec<String>, D::Error> {
    or_default(json).map(|map: BTreeMap<String, IgnoredAny>| map.into_keys().collect())
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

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
