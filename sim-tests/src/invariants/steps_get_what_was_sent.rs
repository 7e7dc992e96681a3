//! A step gets the grace period and the secrets that its file names. Clients repeat these keys in variables of the
//! step, so a key that the product drops on its way does not drop out of the expectation.

use capstan_invariants::{claims::Claims, verdicts::judged};

use super::Invariant;
use crate::{oracle::Observation, processes::Process};

#[derive(Default)]
pub(crate) struct StepsGetWhatWasSent {
    claims: Claims,
}

impl Invariant for StepsGetWhatWasSent {
    fn name(&self) -> &'static str {
        "a step gets the grace period and the secrets that its file names"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => {
                // Another invariant judges the claims.
                for event in committed.workflow_events() {
                    _ = self.claims.record(committed.index, event);
                }
                Ok(())
            }
            Observation::ProcessStarted { process } => {
                if self.is_on_service(process) {
                    compare(process, "SENT_GRACE", &process.grace.as_secs().to_string())?;
                }
                compare(
                    process,
                    "SENT_SECRETS",
                    &Vec::from_iter(process.given.secrets.keys().cloned()).join(" "),
                )
            }
            _ => Ok(()),
        }
    }
}

impl StepsGetWhatWasSent {
    /// Whether a process runs on a host whose guardian is a service, and so outlives the node.
    /// `steps_get_their_resources.rs` checks that such a host was chosen when needed.
    fn is_on_service(&self, process: &Process) -> bool {
        let key = process.key;
        let host = self
            .claims
            .created(key.request)
            .chain
            .place(key.job)
            .and_then(|job| self.claims.host(key.request, job));
        host.is_some_and(|host| {
            host.survives && (host.incarnation, host.epoch) == (process.incarnation, key.epoch)
        })
    }
}

/// Fails if the value `found` differs from the expected one, which the client has put in the environment variable
/// `variable` of the step. Checks nothing if that variable is not set.
fn compare(process: &Process, variable: &str, found: &str) -> Result<(), String> {
    let Some(sent) = process.given.env.get(variable) else { return Ok(()) };
    judged();
    if sent == found { Ok(()) } else { Err(format!("{variable} is {sent}, but {process} has {found}")) }
}
