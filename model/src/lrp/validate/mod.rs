//! Checks desired LRPs, and answers in the words that Diego's clients know.
//!
//! An error lists all faults. Clients may rely on their order: first those that Diego finds at once, then
//! those that it finds only when it stores an LRP.
//!
//! The faults of a [`manifest()`] have words of their own, because no client of Diego sends one.

mod action;
mod destination;
mod egress;
mod manifest;
mod routes;
mod url;
mod variable;

use std::fmt;

use capstan_types::{DesiredLrpCreate, DesiredLrpUpdate, Routes};

use self::routes::compacted;
use super::{
    action::{Action, EnvVar},
    convert::Convert,
    definition::{Changeable, Definition, Update},
    desired::INSTANCES_MAX,
    egress::EgressRule,
    guid::{Guid, ProcessGuid},
};
use crate::workflow::json;

pub use self::manifest::{ValidManifest, manifest};
pub(crate) use self::url::{has_scheme, is_request_uri};

/// The longest annotation, in bytes.
pub const ANNOTATION_BYTES_MAX: usize = 10 * 1024;
/// The most bytes in the values of all routes together, as they were sent.
pub const ROUTES_BYTES_MAX: usize = 4 * 1024;
/// The largest share of the processors.
pub const CPU_WEIGHT_MAX: u32 = 100;
/// The largest size in MiB, which Diego keeps as 32 bits with a sign.
const COUNT_MAX: i64 = i32::MAX as i64;

/// The faults of an LRP, a task or an update, in order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Faults(Vec<String>);

/// A desired LRP in its stored form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidDesired {
    pub process_guid: ProcessGuid,
    pub definition: Definition,
    pub changeable: Changeable,
}

/// Checks a new LRP.
///
/// # Errors
/// All faults.
pub fn desired(lrp: &DesiredLrpCreate) -> Result<ValidDesired, Faults> {
    let definition: Definition = lrp.convert();
    let mut faults = Faults::default();
    faults.field_unless("domain", !lrp.domain.is_empty());
    let process_guid = faults.guid("process_guid", &lrp.process_guid);
    // An empty rootfs breaks two of Diego's rules, so it is named twice.
    faults.field_unless("rootfs", !lrp.rootfs.is_empty());
    faults.field_unless("rootfs", has_scheme(&lrp.rootfs));
    faults.action("setup", definition.setup.as_ref());
    faults.required_action(lrp.action.is_some().then_some(&definition.action));
    faults.action("monitor", definition.monitor.as_ref());
    let instances = faults.instances(lrp.instances);
    faults.cpu_weight(lrp.cpu_weight);
    faults.annotation(&lrp.annotation);
    faults.routes(&lrp.routes);
    for rule in &definition.egress_rules {
        faults.egress_rule(rule);
    }
    faults.count("memory_mb", lrp.memory_mb);
    faults.count("disk_mb", lrp.disk_mb);
    faults.field_unless("start_timeout", u32::try_from(lrp.start_timeout_secs).is_ok());
    faults.env(&definition.env);
    faults.none()?;
    Ok(ValidDesired {
        process_guid: process_guid.expect("a text that is not a guid is a fault"),
        definition,
        changeable: Changeable {
            instances,
            routes: compacted(&lrp.routes),
            annotation: lrp.annotation.convert(),
        },
    })
}

/// Checks a change of an LRP.
///
/// # Errors
/// All faults.
pub fn update(update: &DesiredLrpUpdate) -> Result<Update, Faults> {
    let mut faults = Faults::default();
    let instances = update.instances.map(|instances| faults.instances(instances));
    if let Some(annotation) = &update.annotation {
        faults.annotation(annotation);
    }
    if let Some(routes) = &update.routes {
        faults.routes(routes);
    }
    faults.none()?;
    let routes = update.routes.as_ref().map(compacted);
    Ok(Update { instances, routes, annotation: update.annotation.convert() })
}

impl Faults {
    /// A single fault with this text.
    pub(crate) fn only(text: String) -> Self {
        Self(vec![text])
    }

    /// Fails if there are any.
    pub(crate) fn none(self) -> Result<(), Self> {
        if self.0.is_empty() { Ok(()) } else { Err(self) }
    }

    pub(crate) fn field(&mut self, name: &str) {
        self.0.push(format!("Invalid field: {name}"));
    }

    pub(crate) fn field_unless(&mut self, name: &str, holds: bool) {
        if !holds {
            self.field(name);
        }
    }

    pub(crate) fn guid(&mut self, name: &str, text: &str) -> Option<Guid> {
        let guid = text.parse().ok();
        self.field_unless(name, guid.is_some());
        guid
    }

    /// Names a field, and then the faults inside it.
    fn holding(&mut self, name: &str, mut inner: Self) {
        if !inner.0.is_empty() {
            self.field(name);
            self.0.append(&mut inner.0);
        }
    }

    fn action(&mut self, name: &str, action: Option<&Action>) {
        if let Some(action) = action {
            self.holding(name, action::faults(action));
        }
    }

    pub(crate) fn required_action(&mut self, action: Option<&Action>) {
        match action {
            Some(_) => self.action("action", action),
            None => self.0.push("invalid action type".to_owned()),
        }
    }

    pub(crate) fn cpu_weight(&mut self, weight: u64) {
        self.field_unless("cpu_weight", weight <= u64::from(CPU_WEIGHT_MAX));
    }

    pub(crate) fn annotation(&mut self, annotation: &str) {
        self.field_unless("annotation", annotation.len() <= ANNOTATION_BYTES_MAX);
    }

    fn routes(&mut self, routes: &Routes) {
        self.field_unless("routes", routes::are_legal(routes));
        if routes.values().any(|value| json::depth(value.get()) > json::DEPTH_MAX) {
            self.0.push(format!("routes may be nested at most {} deep", json::DEPTH_MAX));
        }
    }

    fn egress_rule(&mut self, rule: &EgressRule) {
        self.holding("egress_rules", egress::faults(rule));
    }

    /// Names only the field, since Diego gives no details for the rules of a task.
    pub(crate) fn egress_rule_of_task(&mut self, rule: &EgressRule) {
        self.field_unless("egress_rules", egress::faults(rule).0.is_empty());
    }

    /// Too many instances are a fault of the caller, not a refusal by the cluster: sending the call again
    /// later would not help.
    fn instances(&mut self, given: i64) -> u32 {
        let instances = u32::try_from(given).ok().filter(|instances| *instances <= INSTANCES_MAX);
        self.field_unless("instances", instances.is_some());
        instances.unwrap_or_default()
    }

    /// Checks a size in MiB.
    pub(crate) fn count(&mut self, name: &str, count: i64) {
        self.field_unless(name, (0..=COUNT_MAX).contains(&count));
    }

    pub(crate) fn env(&mut self, env: &[EnvVar]) {
        self.0.extend(env.iter().filter_map(variable::fault));
    }
}

impl fmt::Display for Faults {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0.join(", "))
    }
}

impl std::error::Error for Faults {}

#[cfg(test)]
mod tests;
