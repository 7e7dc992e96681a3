//! The rules for forwarding logs to an OpenTelemetry collector (ADR 79): its address, its secret, and the attributes
//! that say where a line comes from. Their names follow the
//! [semantic conventions](https://opentelemetry.io/docs/specs/semconv/) where those have one.

use std::{fmt, str::FromStr, sync::Arc};

use serde::{Deserialize, Serialize};

use crate::{
    auth::projects::ObjectKind,
    ids::{JobId, RequestId, TryNo},
    machine::{
        event::Event,
        rows::{LoadError, RowReader},
        state::State,
    },
    processes::compose::{guid_of, service_of},
    requests::archive,
    secrets::SecretName,
};

/// The secret with the HTTP headers for the collector, one `Name: value` on each line.
pub const HEADERS_SECRET: &str = "capstan-log-headers";
const URL_BYTES_MAX: usize = 256;
const OFF: &str = "off";

pub fn headers_secret() -> SecretName {
    HEADERS_SECRET.parse().expect("it is a valid name")
}

/// The value of the setting `log_collector`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CollectorUrl(Option<Arc<str>>);

/// Why a string is not the address of a collector. No message repeats it, because it may have a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum CollectorUrlError {
    #[error("write off, or a URL of at most {URL_BYTES_MAX} bytes, such as http://10.0.0.5:4318")]
    Invalid,
    #[error(
        "all readers see the settings, so the URL may have no password and no query: put a header into the secret \
         {HEADERS_SECRET}"
    )]
    HasCredentials,
}

impl CollectorUrl {
    pub const OFF: Self = Self(None);

    pub fn get(&self) -> Option<&Arc<str>> {
        self.0.as_ref()
    }
}

impl FromStr for CollectorUrl {
    type Err = CollectorUrlError;

    fn from_str(text: &str) -> Result<Self, CollectorUrlError> {
        if text == OFF {
            return Ok(Self::OFF);
        }
        let rest = text.strip_prefix("http://").or_else(|| text.strip_prefix("https://"));
        let rest = rest.ok_or(CollectorUrlError::Invalid)?;
        if rest.contains(['@', '?']) {
            return Err(CollectorUrlError::HasCredentials);
        }
        let has_only_url_characters =
            rest.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-._~:/[]%".contains(&byte));
        let authority = rest.split('/').next().unwrap_or_default();
        if text.len() > URL_BYTES_MAX || !has_only_url_characters || !is_host_and_port(authority) {
            return Err(CollectorUrlError::Invalid);
        }
        Ok(Self(Some(text.into())))
    }
}

/// Whether `authority` has the form `HOST` or `HOST:PORT`. In `[::1]`, the last colon is part of the host.
fn is_host_and_port(authority: &str) -> bool {
    match authority.rsplit_once(':') {
        Some((host, port)) if !authority.ends_with(']') => {
            !host.is_empty() && port.parse::<u16>().is_ok_and(|port| port > 0)
        }
        _ => !authority.is_empty(),
    }
}

impl fmt::Display for CollectorUrl {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.0.as_deref().unwrap_or(OFF))
    }
}

/// Decides on `AuditForwarded`, which marks the audit records with numbers below `next` as forwarded. The mark never
/// moves back, nor beyond the end of the audit log.
pub(crate) fn advance_audit(state: &State, next: u64) -> Vec<Event> {
    let trail = state.auth.trail();
    let is_progress = trail.first_unforwarded() < next && next <= trail.next();
    if is_progress { vec![Event::AuditForwarded { next }] } else { vec![] }
}

/// The work that has written a line.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum OutputOrigin {
    Instance { guid: String, index: u32, version: Option<u32> },
    Task { guid: String },
    Try { request: RequestId, job: JobId, try_no: TryNo },
}

/// The attributes of an OpenTelemetry resource, as names and values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceAttributes(pub Vec<(String, String)>);

impl ResourceAttributes {
    /// `log` is the kind of the lines, such as `audit`.
    pub fn new(log: &str, service: &str) -> Self {
        let mut attributes = Self::default();
        attributes.add("capstan.log", log);
        attributes.add("service.name", service);
        attributes
    }

    pub fn add(&mut self, name: &str, value: impl ToString) {
        self.0.push((name.to_owned(), value.to_string()));
    }

    fn add_some(&mut self, name: &str, value: Option<impl ToString>) {
        if let Some(value) = value {
            self.add(name, value);
        }
    }

    /// The attributes that instances and tasks share, and the name of the stack, if there is one.
    fn of_process(state: &State, log: &str, kind: ObjectKind, guid: &str) -> (Self, Option<String>) {
        let (stack, service) = stack_and_service(state, guid).unzip();
        let mut attributes = Self::new(log, service.as_deref().unwrap_or(guid));
        attributes.add_some("service.namespace", stack.as_ref());
        attributes.add_some("capstan.stack", stack.as_ref());
        attributes.add_some("capstan.project", state.auth.policy().projects.owner(&kind.named(guid)));
        (attributes, stack)
    }
}

impl OutputOrigin {
    /// Returns the attributes that describe this instance, task or try to the log collector. If the cluster has
    /// forgotten the work, it gets only the attributes that follow from its name.
    pub fn attributes(&self, state: &State, rows: &dyn RowReader) -> Result<ResourceAttributes, LoadError> {
        match self {
            Self::Instance { guid, index, version } => Ok(of_instance(state, guid, *index, *version)),
            Self::Task { guid } => Ok(of_task(state, guid)),
            Self::Try { request, job, try_no } => of_try(state, rows, *request, *job, *try_no),
        }
    }
}

/// Returns the OpenTelemetry attributes for the output of an LRP instance. `service.version` is the release of its
/// stack if that is known, and else the version of the LRP.
fn of_instance(state: &State, guid: &str, index: u32, version: Option<u32>) -> ResourceAttributes {
    let (mut attributes, stack) = ResourceAttributes::of_process(state, "instance", ObjectKind::Lrp, guid);
    let release = stack.zip(version).and_then(|(stack, version)| release_of(state, &stack, guid, version));
    attributes.add("capstan.lrp.name", guid);
    attributes.add("service.instance.id", format!("{guid}/{index}"));
    attributes.add_some("service.version", release.or(version));
    attributes.add_some("capstan.release", release);
    attributes.add_some("capstan.lrp.version", version);
    attributes
}

/// Returns the log attributes of a task. For a task of a compose stack, the version is the stack's latest release.
fn of_task(state: &State, guid: &str) -> ResourceAttributes {
    let (mut attributes, stack) = ResourceAttributes::of_process(state, "task", ObjectKind::Task, guid);
    let stack = stack.and_then(|stack| state.compose.get(&stack));
    let release = stack.and_then(|stack| Some(stack.entries().last()?.number));
    attributes.add("capstan.task.name", guid);
    attributes.add_some("service.version", release);
    attributes.add_some("capstan.release", release);
    attributes
}

/// Returns the OpenTelemetry attributes for the output of one try of a job. The pipeline is its root request. A request
/// that the archive no longer has gets only its id.
fn of_try(
    state: &State,
    rows: &dyn RowReader,
    request: RequestId,
    job: JobId,
    try_no: TryNo,
) -> Result<ResourceAttributes, LoadError> {
    let Some(detail) = archive::request(state, rows, request)? else {
        let mut attributes = ResourceAttributes::new("step", "unknown_service");
        attributes.add("cicd.pipeline.run.id", request);
        return Ok(attributes);
    };

    let policy = archive::policy(state, rows, request)?;
    let root = policy.parent.map_or(request, |parent| parent.root);
    let pipeline = match archive::request(state, rows, root)? {
        Some(root) => root.summary.request_type,
        None => detail.summary.request_type,
    };
    let step = detail.created.chain.jobs().iter().find(|spec| spec.id == job);

    let mut attributes = ResourceAttributes::new("step", &pipeline);
    attributes.add("cicd.pipeline.name", &pipeline);
    attributes.add("cicd.pipeline.run.id", root);
    attributes.add_some("cicd.pipeline.task.name", step.map(|spec| &spec.name));
    attributes.add("cicd.pipeline.task.run.id", format!("{request}/{job}/{try_no}"));
    attributes.add_some("capstan.project", policy.project.as_ref());
    Ok(attributes)
}

/// The stack of an LRP or a task, and the name of its service there.
fn stack_and_service(state: &State, guid: &str) -> Option<(String, String)> {
    if let Some(lrp) = state.lrps.desired(guid) {
        return Some((lrp.definition.domain.to_string(), service_of(lrp)?));
    }
    // The guid of a service begins with the name of its stack. Both names may have dashes, so try each prefix.
    guid.rmatch_indices('-').find_map(|(end, _)| {
        let stack_name = &guid[..end];
        let stack = state.compose.get(stack_name)?;
        let released =
            stack.entries().into_iter().flat_map(|release| release.services.keys().chain(&release.tasks));
        let planned = stack.run().into_iter().flat_map(|run| &run.plan.steps).map(|step| &step.service);
        let service = planned.chain(released).find(|service| guid_of(stack_name, service) == guid)?;
        Some((stack_name.to_owned(), service.clone()))
    })
}

/// Finds the release that has deployed a version of a service: the last one that began before the version was created.
/// If the LRP no longer has that version, it is the first release that lists it.
fn release_of(state: &State, stack: &str, guid: &str, version: u32) -> Option<u32> {
    let mut releases = state.compose.get(stack)?.entries().into_iter();
    let created_at = state.lrps.desired(guid).and_then(|lrp| {
        let (_, stored) = state.lrps.versions_of(&lrp.guid).find(|(number, _)| *number == version)?;
        Some(stored.at)
    });
    let release = match created_at {
        Some(created_at) => {
            let created_nanos = i128::from(created_at.0);
            releases.rfind(|release| release.at.is_some_and(|at| at.unix_nanos() <= created_nanos))
        }
        None => releases.find(|release| {
            release
                .services
                .values()
                .any(|service| service.process_guid == guid && service.version == version)
        }),
    };
    release.map(|release| release.number)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_collector_is_off_or_a_url_without_credentials() {
        for text in
            ["off", "http://10.0.0.5:4318", "https://logs.example/otlp/", "http://[::1]", "http://[::1]:80"]
        {
            assert_eq!(text.parse::<CollectorUrl>().unwrap().to_string(), text);
        }
        let too_long = format!("http://{}", "a".repeat(URL_BYTES_MAX));
        for text in [
            "",
            "on",
            "10.0.0.5:4318",
            "grpc://a",
            "http://",
            "http://:1",
            "http://a:99999",
            "http://a b",
            &too_long,
        ] {
            assert_eq!(text.parse::<CollectorUrl>(), Err(CollectorUrlError::Invalid), "{text}");
        }
        for text in ["https://ann:pw@a", "https://a/?key=1"] {
            assert_eq!(text.parse::<CollectorUrl>(), Err(CollectorUrlError::HasCredentials));
        }
    }
}
