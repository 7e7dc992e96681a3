//! The next attempt at a certificate waits for as long as the CA has asked, but never beyond the expiry of the one in use.
//! If the expiry shortens a wait, half of the remaining time is left of it.

use std::time::Duration;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    certificates::{CertificateCommand, CertificateEvent},
    machine::{command::Command, event::Event, versions::V6},
};

use super::Invariant;
use crate::oracle::Observation;

#[derive(Default)]
pub(crate) struct OrdersAreTimely;

impl Invariant for OrdersAreTimely {
    fn name(&self) -> &'static str {
        "an order waits for the CA, but not beyond the expiry"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let at = committed.after.log_time();
        let retry_after_of = |failed_host: &str| {
            committed.commands.iter().find_map(|(command, _)| match command {
                Command::Certificates(command) => match &**command {
                    CertificateCommand::Fail { host, retry_after, .. } if host == failed_host => {
                        Some(*retry_after)
                    }
                    _ => None,
                },
                _ => None,
            })
        };
        if !committed.before.allows(V6) {
            return Ok(());
        }
        for event in &committed.events {
            let Event::Certificate(CertificateEvent::Host { host, new_value: Some(new_value) }) = event
            else {
                continue;
            };
            let failed = new_value.attempts.as_ref().filter(|attempts| !attempts.is_open);
            let Some((attempts, retry_after)) = failed.zip(retry_after_of(host)) else { continue };
            let until_expiry =
                new_value.issued.as_ref().map(|it| it.expires_at.since(at)).filter(|left| !left.is_zero());
            let (wait_min, wait_max) = match until_expiry {
                // The expiry may shorten the wait, but not below half of the remaining time.
                Some(until_expiry) => {
                    (retry_after.max(Duration::from_secs(15)).min(until_expiry / 2), until_expiry)
                }
                None => (retry_after, Duration::MAX),
            };
            judged();
            if !(wait_min..=wait_max).contains(&attempts.next_at.since(at)) {
                return Err(format!(
                    "at {at} the CA asks {host} to wait for {retry_after:?}, and it has {new_value:?}"
                ));
            }
        }
        Ok(())
    }
}
