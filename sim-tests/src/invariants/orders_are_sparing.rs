//! CAs limit failures and duplicates. So whatever leaders do, a host has at most five failed attempts in an hour, and
//! three in two minutes, unless an operator intervenes or its certificate expires within an hour. No renewal is early,
//! and the keys never change.

use std::{collections::BTreeMap, time::Duration};

use capstan_invariants::verdicts::judged;
use capstan_model::{
    certificates::{CertificateEvent, IssuedCertificate},
    machine::{event::Event, versions::V6},
    time::Timestamp,
};

use super::Invariant;
use crate::oracle::Observation;

const MINUTE: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(crate) struct OrdersAreSparing {
    /// The attempts of each host in a row.
    begun: BTreeMap<String, Vec<Timestamp>>,
}

impl Invariant for OrdersAreSparing {
    fn name(&self) -> &'static str {
        "certificates are ordered only when they are due, and with one account"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        let keys = committed.before.certificates.keys();
        let at = committed.after.log_time();
        if keys.is_some() && keys != committed.after.certificates.keys() {
            return Err(format!("index {} replaces {keys:?}", committed.index));
        }
        for event in &committed.events {
            let Event::Certificate(CertificateEvent::Host { host, new_value: Some(new_value) }) = event
            else {
                continue;
            };

            // After a second failure, a host waits for at least a minute, unless its certificate is about to expire.
            let expires_soon =
                |it: &IssuedCertificate| at < it.expires_at && it.expires_at.since(at) <= 60 * MINUTE;
            let is_urgent =
                committed.before.allows(V6) && new_value.issued.as_ref().is_some_and(expires_soon);
            // Few runs last long enough to show the attempts that would follow.
            let retries_soon = new_value.attempts.as_ref().is_some_and(|attempts| {
                !attempts.is_open && attempts.count > 1 && attempts.next_at.since(at) < MINUTE
            });
            if !is_urgent && retries_soon {
                return Err(format!("{host} does not back off at {at}: {new_value:?}"));
            }

            // A new attempt must keep the rate limits, and must not renew a certificate early.
            let Some(attempts) = new_value.attempts.as_ref().filter(|attempts| attempts.is_open) else {
                continue;
            };
            let start_times = self.begun.entry(host.clone()).or_default();
            if attempts.count == 1 {
                start_times.clear();
            }
            // Urgent retries do not count here. Each waits for half of the time until the expiry, which
            // `orders_are_timely.rs` checks.
            if !is_urgent || attempts.count == 1 {
                start_times.push(at);
            }
            let attempts_within =
                |time: Duration| start_times.iter().filter(|start| at.since(**start) < time).count();
            let needs_no_renewal = |old: &IssuedCertificate| {
                old.source == attempts.source && old.renew_at.is_none_or(|due| at < due)
            };
            judged();
            let is_too_often = attempts_within(2 * MINUTE) > 3 || attempts_within(60 * MINUTE) > 5;
            if is_too_often || new_value.issued.as_ref().is_some_and(needs_no_renewal) {
                return Err(format!("{host} is ordered at {start_times:?}, and has {new_value:?}"));
            }
        }
        Ok(())
    }
}
