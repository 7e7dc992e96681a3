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
            let Event::Certificate(CertificateEvent::Host { host, now: Some(now) }) = event else { continue };
            let failed = now.attempts.as_ref().filter(|attempts| !attempts.is_open);
            let Some((attempts, asked)) = failed.zip(retry_after_of(host)) else { continue };
            let left = now.issued.as_ref().map(|it| it.expires_at.since(at)).filter(|left| !left.is_zero());
            let (least, most) = match left {
                Some(left) => (asked.max(Duration::from_secs(15)).min(left / 2), left),
                None => (asked, Duration::MAX),
            };
            judged();
            if !(least..=most).contains(&attempts.next_at.since(at)) {
                return Err(format!("at {at} the CA asks {host} to wait for {asked:?}, and it has {now:?}"));
            }
        }
        Ok(())
    }
}
