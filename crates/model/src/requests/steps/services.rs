//! The services of a step: containers that live as long as one of its tries (ADR 55).

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use serde::{Deserialize, Serialize};

use super::{Expression, JobImage, Scope, StepError, Template};
use crate::{machine::encoding::added, requests::spec::Wait};

const DEFAULT_START_TIMEOUT: Duration = Duration::from_secs(120);

/// A service container that runs beside a step. Stored: never rename a field.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Service {
    /// Its host name.
    pub name: Arc<str>,
    pub image: Template,
    /// Replaces the `CMD` of the image, unless it is empty.
    pub command: Vec<Template>,
    pub env: BTreeMap<Arc<str>, Template>,
    /// It is healthy once each of them has succeeded.
    pub checks: Vec<ServiceCheck>,
    pub start_timeout: Option<Wait>,
    /// Its ports, by those on the step's `localhost` that lead to them. Since version 6.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub localhost_ports: BTreeMap<u16, u16>,
}

/// The health check of a service container that runs beside a step.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ServiceCheck {
    Tcp(u16),
    Http { port: u16, path: String },
    Command(Vec<String>),
}

/// A [`Service`] with the values of its expressions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ServiceRun {
    pub name: String,
    pub image: JobImage,
    pub command: Vec<String>,
    pub env: Vec<(String, String)>,
    pub checks: Vec<ServiceCheck>,
    pub start_timeout: Duration,
    pub localhost_ports: BTreeMap<u16, u16>,
}

impl Service {
    pub(super) fn expressions(&self) -> impl Iterator<Item = &Expression> {
        self.env.values().chain(&self.command).chain([&self.image]).flat_map(Template::expressions)
    }

    /// Evaluates the expressions of the service. Rejects values with NUL, and names the service in the error.
    pub(super) fn render(&self, scope: &Scope) -> Result<ServiceRun, StepError> {
        let text = |template: &Template| match template.render(scope)? {
            text if text.contains('\0') => Err(StepError::Nul),
            text => Ok(text),
        };
        let render = || -> Result<_, StepError> {
            let env = self.env.iter().map(|(name, value)| text(value).map(|value| (name.to_string(), value)));
            Ok(ServiceRun {
                name: self.name.to_string(),
                image: JobImage::new(&text(&self.image)?, None)?,
                command: self.command.iter().map(text).collect::<Result<_, _>>()?,
                env: env.collect::<Result<_, _>>()?,
                checks: self.checks.clone(),
                localhost_ports: self.localhost_ports.clone(),
                start_timeout: self.start_timeout.as_ref().map_or(DEFAULT_START_TIMEOUT, Wait::duration),
            })
        };
        render().map_err(|error| StepError::InService(self.name.clone(), error.into()))
    }
}
