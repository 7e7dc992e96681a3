//! After a rollback or an undo that has succeeded, the services have the programs of the release that it names, and no
//! other service has instances.

use capstan_client::cluster::{ComposeRelease, ReleaseResult};
use capstan_invariants::verdicts::judged;
use capstan_model::sometimes;

use super::{ended, releases};
use crate::{invariants::Invariant, oracle::Observation, stack_load::STACK};

pub(super) struct RollbacksAreTrue;

impl Invariant for RollbacksAreTrue {
    fn name(&self) -> &'static str {
        "a rollback gives what its release ran"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        if committed.after.compose.is_unchanged(&committed.before.compose) {
            return Ok(());
        }
        let earlier = releases(&committed.before);
        for release in ended(&committed.before, &committed.after) {
            let origin = earlier.iter().find(|it| Some(it.number) == release.rollback_to);
            let Some(origin) = origin.filter(|_| release.result == ReleaseResult::Succeeded) else {
                continue;
            };
            sometimes!("a rollback of a stack succeeds");
            judged();
            if let Some(service) = differing(release, origin).or_else(|| differing(origin, release)) {
                let (index, number, to) = (committed.index, release.number, origin.number);
                return Err(format!(
                    "at {index} {STACK}-{service} differs in release {number} from release {to}"
                ));
            }
        }
        Ok(())
    }
}

/// A service with instances in one release, whose program the other one lacks.
fn differing<'a>(one: &'a ComposeRelease, other: &ComposeRelease) -> Option<&'a String> {
    let mut running = one.services.iter().filter(|(_, service)| service.instances != Some(0));
    let found = running.find(|(name, service)| {
        other
            .services
            .get(*name)
            .is_none_or(|it| (&it.fingerprint, it.instances) != (&service.fingerprint, service.instances))
    });
    found.map(|(name, _)| name)
}
