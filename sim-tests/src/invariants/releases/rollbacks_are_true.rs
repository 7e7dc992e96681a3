//! After a rollback, the services have the programs and the replicas of its release, and no other service has instances.
//! After an undo, the same holds for what ran before the failed release.

use std::collections::BTreeMap;

use capstan_client::cluster::{ReleaseResult, ReleaseStage, ReleasedService};
use capstan_invariants::verdicts::judged;
use capstan_model::{processes::compose::Stack, sometimes};

use super::{ended, releases};
use crate::{invariants::Invariant, oracle::Observation, stack_load::STACK};

type Services = BTreeMap<String, ReleasedService>;

pub(super) struct RollbacksAreTrue;

impl Invariant for RollbacksAreTrue {
    fn name(&self) -> &'static str {
        "a rollback gives what its release ran"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let Some(run) = committed.before.compose.get(STACK).and_then(Stack::run) else { return Ok(()) };
        let earlier = releases(&committed.before);
        for release in ended(&committed.before, &committed.after) {
            let target = earlier.iter().find(|it| Some(it.number) == release.rollback_to);
            let Some(target) = target else { continue };
            if release.result != ReleaseResult::Succeeded {
                continue;
            }
            // An undo restores what ran before the failed release, and a rollback what its target ran.
            let wanted = if run.stage == ReleaseStage::Undoing { &*run.before } else { &target.services };
            sometimes!("a rollback of a stack succeeds");
            judged();
            if let Some(service) =
                differing(&release.services, wanted).or_else(|| differing(wanted, &release.services))
            {
                let found = release.services.get(service);
                let wanted = wanted.get(service);
                return Err(format!(
                    "at {} release {} leaves {STACK}-{service} as {found:?}, and not {wanted:?}",
                    committed.index, release.number
                ));
            }
        }
        Ok(())
    }
}

/// Returns the name of a service in `one` that `other` lacks, or has with another fingerprint or instance count.
/// Ignores services that are scaled to zero.
fn differing<'a>(one: &'a Services, other: &Services) -> Option<&'a String> {
    let is_equal = |(name, service): &(&String, &ReleasedService)| {
        other.get(*name).is_some_and(|counterpart| {
            counterpart.fingerprint == service.fingerprint && counterpart.instances == service.instances
        })
    };
    let mut running = one.iter().filter(|(_, service)| service.instances != Some(0));
    running.find(|service| !is_equal(service)).map(|(name, _)| name)
}
