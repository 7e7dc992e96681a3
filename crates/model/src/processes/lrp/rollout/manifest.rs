//! Manifests that describe the LRPs in State.

use capstan_types::{self as wire, Extended, LrpManifest, OwnMembers, StopRules, UpdateRules};

use super::{OnFailure, ReplacementOrder, Rules};
use crate::{
    machine::state::State,
    processes::lrp::{
        command::Apply,
        convert::Convert,
        definition::{MutableFields, Update},
        desired::DesiredRecord,
        guid::ProcessGuid,
        tag::ModificationTag,
        version::{Health, Program},
    },
};

/// The manifest of a version, with the present values of the fields that do not belong to a version. Fields
/// with their default value are left out. `None` if the version does not exist.
pub fn manifest(state: &State, guid: &ProcessGuid, version: u32) -> Option<Extended<LrpManifest>> {
    let desired = state.lrps.desired(guid.as_str())?;
    let rollout = state.lrps.rollout(guid.as_str());
    let program = state.lrps.program(guid, version)?;
    let rules = rollout.map_or_else(Rules::default, |rollout| rollout.rules);
    Some(build_manifest(desired, &program, &rules, &state.lrps.label(guid, version)))
}

/// The manifest that an LRP would have after a command.
pub fn manifest_after(state: &State, apply: &Apply) -> Extended<LrpManifest> {
    let Apply { guid, definition, health, changeable, rules, label, .. } = apply;
    let before = state.lrps.desired(guid.as_str()).map(|desired| desired.changeable.clone());
    let before = before.unwrap_or_else(|| MutableFields::of_new(definition));
    let program = Program { definition: definition.clone(), health: health.clone() };
    build_manifest(&untagged(guid, &program, before.updated(changeable)), &program, rules, label)
}

/// The manifest that would create an LRP from these parts.
pub(crate) fn manifest_of_new(
    guid: &ProcessGuid,
    program: &Program,
    changeable: &Update,
    rules: &Rules,
    label: &str,
) -> Extended<LrpManifest> {
    let changeable = MutableFields::of_new(&program.definition).updated(changeable);
    build_manifest(&untagged(guid, program, changeable), program, rules, label)
}

fn untagged(guid: &ProcessGuid, program: &Program, changeable: MutableFields) -> DesiredRecord {
    let tag = ModificationTag { epoch: 0, index: 0 };
    DesiredRecord { guid: guid.clone(), definition: program.definition.clone(), changeable, tag }
}

fn build_manifest(
    desired: &DesiredRecord,
    program: &Program,
    rules: &Rules,
    label: &str,
) -> Extended<LrpManifest> {
    let lrp = DesiredRecord { definition: program.definition.clone(), ..desired.clone() }.manifest();
    let own = OwnMembers {
        instances: (!desired.is_system()).then(|| desired.instances().into()),
        health: program.health.as_ref().map(health),
        stop: stop(rules),
        update: update(rules),
        label: unless_default("", label).map(str::to_owned),
    };
    Extended::new(LrpManifest { lrp, own }, program.definition.sandbox.to_extras())
}

fn health(health: &Health) -> wire::Health {
    match health {
        Health::Http { port, path } => {
            wire::Health { http: Some(path.to_string()), port: Some(*port), ..wire::Health::default() }
        }
        Health::Tcp { port } => wire::Health { tcp: Some(*port), ..wire::Health::default() },
        Health::Command { command, every_ms, timeout_ms, retries } => wire::Health {
            command: Some(command.convert()),
            every: unless_default(Health::EVERY_MS, *every_ms).map(duration),
            timeout: unless_default(Health::TIMEOUT_MS, *timeout_ms).map(duration),
            retries: unless_default(Health::RETRIES, *retries),
            ..wire::Health::default()
        },
    }
}

fn stop(rules: &Rules) -> Option<StopRules> {
    let defaults = Rules::default();
    let stop = StopRules {
        after: unless_default(defaults.stop_after_ms, rules.stop_after_ms).map(duration),
        within: unless_default(defaults.stop_within_ms, rules.stop_within_ms).map(duration),
    };
    unless_default(StopRules::default(), stop)
}

fn update(rules: &Rules) -> Option<UpdateRules> {
    let defaults = Rules::default();
    let order = |order| match order {
        ReplacementOrder::StartFirst => "start-first".to_owned(),
        ReplacementOrder::StopFirst => "stop-first".to_owned(),
    };
    let on_failure = |on_failure| match on_failure {
        OnFailure::Revert => "revert".to_owned(),
        OnFailure::Stop => "stop".to_owned(),
    };
    let update = UpdateRules {
        order: unless_default(defaults.order, rules.order).map(order),
        at_once: unless_default(defaults.at_once, rules.at_once),
        healthy_for: unless_default(defaults.healthy_for_ms, rules.healthy_for_ms).map(duration),
        canaries: unless_default(defaults.canaries, rules.canaries),
        promote_after: rules.promote_after_ms.map(duration),
        within: unless_default(defaults.within_ms, rules.within_ms).map(duration),
        on_failure: unless_default(defaults.on_failure, rules.on_failure).map(on_failure),
    };
    unless_default(UpdateRules::default(), update)
}

/// The value, unless it is the default.
fn unless_default<T: PartialEq>(default: T, value: T) -> Option<T> {
    (value != default).then_some(value)
}

/// A duration as manifests have it, such as `1h30m`, `10s` or `500ms`.
pub(in crate::processes::lrp) fn duration(millis: u64) -> String {
    let units = [(3_600_000, "h"), (60_000, "m"), (1_000, "s"), (1, "ms")];
    let mut text = String::new();
    let mut rest = millis;
    for (unit, name) in units {
        if rest >= unit {
            text += &format!("{}{name}", rest / unit);
            rest %= unit;
        }
    }
    if text.is_empty() { "0s".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_read_as_they_were_written() {
        for text in ["0s", "500ms", "10s", "1m30s", "10m", "1h", "720h", "1h1ms"] {
            let read = crate::requests::spec::Wait::try_from(std::sync::Arc::from(text)).unwrap().duration();
            assert_eq!(duration(read.as_millis() as u64), text);
        }
    }
}
