//! A host keeps its certificate for as long as the ingress routes it, whatever happens to its renewals.

use capstan_invariants::verdicts::excused;
use capstan_model::{
    certificates::{CertificateCommand, CertificateEvent, plan},
    machine::{command::Command, event::Event},
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

#[derive(Default)]
pub(crate) struct CertificatesAreKept;

impl Invariant for CertificatesAreKept {
    fn name(&self) -> &'static str {
        "only another certificate replaces that of a routed host"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(Committed { before, after, events, commands, index, .. }) = observation
        else {
            return Ok(());
        };
        for event in events {
            let Event::Certificate(CertificateEvent::Host { host, .. }) = event else { continue };
            let stays_routed = [before, after]
                .iter()
                .all(|state| state.certificates.config().is_some() && plan::hosts(state).contains(host));
            // A certificate may be dropped if the entry reports lost keys.
            if stays_routed
                && before.certificates.issued(host).is_some()
                && !excused(commands.iter().any(|(command, _)| reports_lost_keys(command)))
                && after.certificates.issued(host).is_none()
            {
                return Err(format!("at {index} {host} loses its certificate"));
            }
        }
        Ok(())
    }
}

fn reports_lost_keys(command: &Command) -> bool {
    let Command::Certificates(command) = command else { return false };
    matches!(&**command, CertificateCommand::Configure { lost_keys, .. } if !lost_keys.is_empty())
}
