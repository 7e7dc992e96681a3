//! `volumes_from`, as copies of the other service's `volumes`.

use super::{Node, Value};
use crate::finding::{Findings, KeyResult};

/// The most mounts that a service takes from others.
const MOUNTS_MAX: usize = 256;

/// Copies the mounts that `volumes_from` refers to into each service's `volumes`, in front of its own.
pub(super) fn resolve(root: &mut Node, findings: &Findings) {
    let services = root.get("services").cloned().unwrap_or_default();
    for service in root.children_of("services").take(crate::convert::SERVICES_MAX) {
        let Some(sources) = service.get("volumes_from") else { continue };
        findings.add(sources.at.note("shares what the file mounts there, but no VOLUME of an image"));
        let Some(mounts) = findings.ok_or_record(mounts_of(sources, &services)) else { continue };
        let mut volumes = sources.with_same_location("volumes", Value::List(mounts));
        volumes.merge(service.remove("volumes").unwrap_or_default());
        service.merge(service.with_same_location("", Value::Mapping(vec![volumes])));
    }
}

/// Returns the mounts of the services that `sources` lists as `SERVICE[:MODE]`. The mode `ro` makes them read-only.
fn mounts_of(sources: &Node, services: &Node) -> KeyResult<Vec<Node>> {
    let mut mounts = Vec::new();
    for item in sources.items()? {
        let (name, mode) = item.text()?.split_once(':').unwrap_or((item.text()?, "rw"));
        let other = match services.get(name) {
            Some(other) if matches!(mode, "ro" | "rw") => other,
            _ => return Err(item.must_be("SERVICE or SERVICE:ro")),
        };
        let cannot_share = || {
            let text = format!("can share only named volumes and paths that {name} itself lists");
            item.at.error(text, "mount the same named volume in both services")
        };
        if other.get("volumes_from").is_some() {
            return Err(cannot_share());
        }
        let listed = other.get("volumes").ok_or_else(cannot_share)?;
        for mut mount in listed.items()?.iter().cloned() {
            let has_source =
                mount.get("source").is_some() || mount.text().is_ok_and(|text| text.contains(':'));
            if !has_source {
                return Err(cannot_share());
            }
            match &mut mount.value {
                _ if mode == "rw" => {}
                // `SOURCE:TARGET:OPTIONS` already has a list of options.
                Value::Text(text) if text.matches(':').count() > 1 => text.push_str(",ro"),
                Value::Text(text) => text.push_str(":ro"),
                Value::Mapping(keys) => {
                    keys.push(item.with_same_location("read_only", Value::Text("true".to_owned())));
                }
                Value::Null | Value::List(_) => {}
            }
            mounts.push(mount);
        }
        if mounts.len() > MOUNTS_MAX {
            return Err(item.at.error(format!("adds more than {MOUNTS_MAX} mounts"), "mount fewer paths"));
        }
    }
    Ok(mounts)
}
