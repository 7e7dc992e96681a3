//! Reads `memory_mb`, `cpu_millis` and `volumes`, which steps share with manifests.

use std::{ops::RangeInclusive, path::Path, sync::Arc};

use capstan_model::{
    processes::lrp::{
        sandbox::{Mount, MountOrigin},
        validate::{self, CPU_MILLIS},
    },
    requests::steps::{MEMORY_MB, StepResources},
};

use crate::{
    spec::{Rule, decode::SpecReader, strict::Fields, words::quote},
    yaml::{Tree, Value},
};

/// The container of a step has its own files there.
const RESERVED: [&str; 2] = ["/capstan", "/run/secrets"];

/// Reads `memory_mb`, `cpu_millis` and `volumes` of a step; a missing limit is 0. Returns `None` if the step has none
/// of them.
pub(super) fn read(
    reader: &mut SpecReader,
    fields: &Fields<'_>,
    has_image: bool,
) -> Option<Arc<StepResources>> {
    let mut limit = |key: &str, range: RangeInclusive<u32>| {
        fields.get(key).and_then(|tree| reader.count(tree, key, *range.start(), *range.end())).unwrap_or(0)
    };
    let memory_mb = limit("memory_mb", MEMORY_MB);
    let cpu_millis = limit("cpu_millis", CPU_MILLIS);
    let volumes = fields.get("volumes").and_then(|tree| volumes(reader, tree, has_image)).unwrap_or_default();
    let has_named_volume = volumes.iter().any(|mount| matches!(mount.source, MountOrigin::Volume(_)));
    if has_named_volume && let Some(tree) = fields.get("everywhere") {
        let message = "only one machine has a named volume; remove 'everywhere', or mount a 'host' path";
        reader.fail(Rule::P1, tree.at, message);
    }
    let resources = StepResources { memory_mb, cpu_millis, volumes };
    (resources != StepResources::default()).then(|| Arc::new(resources))
}

/// Reads and validates `volumes`. Reports a mount that overlaps a reserved path or an earlier mount.
fn volumes(reader: &mut SpecReader, tree: &Tree, has_image: bool) -> Option<Vec<Mount>> {
    let Value::List(entries) = &tree.value else {
        reader.unexpected(tree, "volumes", "a list such as [{name: uploads, path: /data}]");
        return None;
    };
    let failures_before = reader.failures;
    let written: Vec<_> = entries.iter().map(|entry| mount(reader, entry)).collect();
    if reader.failures > failures_before {
        return None;
    }
    let mounts = validate::mounts(&written, has_image)
        .inspect_err(|faults| reader.fail(Rule::P1, tree.at, faults))
        .ok()?;
    let mut used_paths = RESERVED.to_vec();
    for (Mount { path, .. }, entry) in mounts.iter().zip(entries) {
        let overlaps =
            |other: &&str| Path::new(other).starts_with(&**path) || Path::new(&**path).starts_with(other);
        if let Some(other) = used_paths.iter().copied().find(overlaps) {
            let message = format!("the path '{}' overlaps '{}'; choose another", quote(path), quote(other));
            reader.fail(Rule::P1, entry.at, message);
        }
        used_paths.push(path);
    }
    Some(mounts)
}

fn mount(reader: &mut SpecReader, tree: &Tree) -> capstan_types::Mount {
    let fields = reader.fields(tree, "the volume", &["name", "host", "path", "read_only"], &[]);
    let [name, host, path] = ["name", "host", "path"].map(|key| {
        fields.get(key).and_then(|tree| reader.literal(tree, key)).unwrap_or_default().to_string()
    });
    capstan_types::Mount { name, host, path, read_only: reader.flag(fields.get("read_only"), "read_only") }
}
