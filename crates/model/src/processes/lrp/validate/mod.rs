//! Checks desired LRPs, and reports errors in the words that Diego's clients know.
//!
//! An error lists all faults. Clients may rely on their order: first those that Diego finds at once, then
//! those that it finds only when it stores an LRP.
//!
//! The faults of a [`manifest()`] have a wording of their own, because no client of Diego sends one.

mod action;
mod container;
mod destination;
mod download;
mod egress;
mod extras;
mod faults;
mod manifest;
mod routes;
mod sandbox;
mod secrets;
mod url;
mod variable;

use std::ops::RangeInclusive;

use capstan_types::{DesiredLrpCreate, DesiredLrpUpdate, Extras};

pub(crate) use self::url::{has_scheme, is_request_uri};
pub use self::{
    download::HEADERS_MAX,
    extras::{FURTHER_NETWORKS_MAX, PATHS_MAX},
    faults::Faults,
    manifest::{HEALTH_RETRIES_MAX, LABEL_BYTES_MAX, ValidManifest, extended_manifest, manifest},
    sandbox::{FILES_MAX, FIXED_PORTS_MAX, MANIFEST_BYTES_MAX, MOUNTS_MAX, mounts},
};
use self::{faults::MessageStyle, routes::compacted};
use super::{
    convert::Convert,
    definition::{Definition, MutableFields, Update},
    guid::ProcessGuid,
};

/// The longest annotation, in bytes.
pub const ANNOTATION_BYTES_MAX: usize = 10 * 1024;
/// The most bytes in the values of all routes but `hosts` together, as they were sent.
pub const ROUTES_BYTES_MAX: usize = 4 * 1024;
/// The most bytes of `routes.hosts`. The longest list in `allow` fits, even with IPv6 networks.
pub const HOSTS_BYTES_MAX: usize = 64 * 1024;
/// The largest share of the CPUs.
pub const CPU_WEIGHT_MAX: u32 = 100;
/// The values of `cpu_millis`. The shortest quota of Linux is a hundredth of its period.
pub const CPU_MILLIS: RangeInclusive<u32> = 10..=10_000_000;
/// The largest size in MiB, which Diego keeps as 32 bits with a sign.
const COUNT_MAX: i64 = i32::MAX as i64;

/// A desired LRP in its stored form.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ValidDesired {
    pub process_guid: ProcessGuid,
    pub definition: Definition,
    pub changeable: MutableFields,
}

/// Checks a new LRP.
///
/// # Errors
/// All faults.
pub fn desired(lrp: &DesiredLrpCreate) -> Result<ValidDesired, Faults> {
    extended_desired(lrp, &Extras::default())
}

/// Checks a new LRP together with its [`Extras`], and returns its stored form, or all faults in Diego's wording.
pub fn extended_desired(lrp: &DesiredLrpCreate, extras: &Extras) -> Result<ValidDesired, Faults> {
    let mut faults = Faults::new(MessageStyle::Diego);
    let desired = check_lrp(lrp, extras, &mut faults);
    let has_http_check = false;
    faults.health_host(extras, has_http_check);
    faults.none()?;
    Ok(desired.expect("an LRP without faults has a guid"))
}

/// Checks all fields of an LRP in Diego's order, and returns its stored form, or `None` if its guid is invalid. The
/// result is valid only if no fault was added.
fn check_lrp(lrp: &DesiredLrpCreate, extras: &Extras, faults: &mut Faults) -> Option<ValidDesired> {
    let mut definition: Definition = lrp.convert();
    definition.sandbox.set_extras(extras);
    faults.must(!lrp.domain.is_empty(), "domain", "the name of a group of LRPs", "missing");
    let process_guid = faults.guid("process_guid", &lrp.process_guid);
    faults.rootfs(&lrp.rootfs);
    faults.action("setup", definition.setup.as_ref(), &lrp.rootfs);
    faults.required_action(lrp.action.is_some().then_some(&definition.action), &lrp.rootfs);
    faults.action("monitor", definition.monitor.as_ref(), &lrp.rootfs);
    let instances = faults.instances(lrp.instances);
    faults.cpu_weight(lrp.cpu_weight);
    faults.annotation(&lrp.annotation);
    faults.routes(&lrp.routes);
    faults.egress_rules(&definition.egress_rules);
    faults.count("memory_mb", lrp.memory_mb);
    faults.count("disk_mb", lrp.disk_mb);
    faults.number("start_timeout", lrp.start_timeout_secs, 0..=u32::MAX.into());
    faults.env(&definition.env);
    faults.secrets(&lrp.secrets, &lrp.secret_files);
    faults.sandbox_of_lrp(lrp, extras, &definition);
    faults.check_definition(extras, &definition.ports);
    let Definition { setup, action, monitor, .. } = &definition;
    for (field, action) in
        [("setup", setup.as_ref()), ("action", Some(action)), ("monitor", monitor.as_ref())]
    {
        faults.downloads(field, action, &lrp.secrets);
    }
    let changeable = MutableFields {
        instances,
        routes: compacted(&lrp.routes),
        annotation: lrp.annotation.convert(),
        ..MutableFields::default()
    };
    Some(ValidDesired { process_guid: process_guid?, definition, changeable })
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

#[cfg(test)]
mod tests;
