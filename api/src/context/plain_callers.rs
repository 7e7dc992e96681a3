//! The machines that call without encryption although others could read their calls. `capstan cluster doctor`
//! names them, so that an operator can move them to HTTPS and then forbid plain HTTP.

use std::{
    collections::BTreeMap,
    net::IpAddr,
    sync::{Mutex, MutexGuard},
    time::Duration,
};

use metrics::Counter;
use tokio::time::Instant;

use crate::context::metric::Metric;

const CALLS: Metric = Metric::counter(
    "capstan_http_plain_calls_total",
    &[],
    "Calls of other machines to this node without encryption",
);
pub(crate) const METRICS: &[Metric] = &[CALLS];

/// A machine that has made no such call for this long counts as moved to HTTPS.
const REMEMBERED_FOR: Duration = Duration::from_secs(24 * 3_600);
/// The most machines that are remembered.
const CALLERS_MAX: usize = 100;

/// The addresses that call without encryption, each with the time of its last call.
pub(crate) struct PlainCallers {
    calls: Counter,
    last: Mutex<BTreeMap<IpAddr, Instant>>,
}

impl PlainCallers {
    pub(crate) fn new() -> Self {
        Self { calls: CALLS.as_counter(&[]), last: Mutex::default() }
    }

    /// Records an unencrypted call. Once [`CALLERS_MAX`] addresses are known, new ones are counted but not remembered.
    pub(crate) fn note(&self, caller: IpAddr) {
        self.calls.increment(1);
        let caller = caller.to_canonical();
        let mut last = self.last();
        if last.len() < CALLERS_MAX || last.contains_key(&caller) {
            last.insert(caller, Instant::now());
        }
    }

    /// Returns the addresses that called without encryption during the last day, and forgets the others.
    pub(crate) fn recent(&self) -> Vec<IpAddr> {
        let mut last = self.last();
        last.retain(|_, at| at.elapsed() < REMEMBERED_FOR);
        last.keys().copied().collect()
    }

    fn last(&self) -> MutexGuard<'_, BTreeMap<IpAddr, Instant>> {
        self.last.lock().expect("no holder of this lock panics")
    }
}

#[cfg(test)]
mod tests {
    use tokio::time::advance;

    use super::*;

    #[tokio::test(start_paused = true)]
    async fn a_caller_is_named_for_a_day_after_its_last_call() {
        let callers = PlainCallers::new();
        let address = |text: &str| text.parse::<IpAddr>().unwrap();
        callers.note(address("10.0.0.5"));
        callers.note(address("::ffff:10.0.0.6"));
        advance(REMEMBERED_FOR / 2).await;
        callers.note(address("10.0.0.5"));
        assert_eq!(callers.recent(), [address("10.0.0.5"), address("10.0.0.6")]);
        advance(REMEMBERED_FOR / 2).await;
        assert_eq!(callers.recent(), [address("10.0.0.5")]);
    }
}
