//! Bounds on the rates at which callers make one server write to the log, or call a provider.

use std::{collections::BTreeMap, sync::Mutex, time::Duration};

use tokio::time::Instant;

/// The audit records of denied calls in a burst. Then a server adds one in each minute.
const DENIALS_MAX: u32 = 30;
/// The sign-ins of one caller in a burst, and the codes that a server redeems. Then it takes ten in each second.
const SIGN_INS_MAX: u32 = 200;

/// The rate limiters for denials, sign-ins and redemptions of codes.
pub(crate) struct Rates {
    pub(crate) denials: Rate,
    /// By caller.
    pub(crate) sign_ins: Rate,
    pub(crate) redemptions: Rate,
}

/// A token bucket for each key, as the time at which it is full again (the generic cell rate algorithm).
pub(crate) struct Rate {
    burst: u32,
    interval: Duration,
    full_at: Mutex<BTreeMap<String, Instant>>,
}

impl Default for Rates {
    fn default() -> Self {
        let rate = |burst, millis| Rate {
            burst,
            interval: Duration::from_millis(millis),
            full_at: Mutex::default(),
        };
        Self {
            denials: rate(DENIALS_MAX, 60_000),
            sign_ins: rate(SIGN_INS_MAX, 100),
            redemptions: rate(SIGN_INS_MAX, 100),
        }
    }
}

impl Rate {
    /// Takes a token from the bucket of `key`. Returns false if the bucket is empty.
    pub(crate) fn try_acquire(&self, key: &str, now: Instant) -> bool {
        let mut full_at = self.full_at.lock().expect("no holder panics");
        full_at.retain(|_, at| *at > now);
        let next_full_at = *full_at.get(key).unwrap_or(&now) + self.interval;
        let is_admitted = next_full_at <= now + self.interval * self.burst;
        if is_admitted {
            full_at.insert(key.to_owned(), next_full_at);
        }
        is_admitted
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn after_a_burst_each_key_gets_one_call_in_each_interval() {
        let rate = Rates::default().denials;
        let start = Instant::now();
        let admitted = |(key, after): (&str, u32)| {
            (0..100).map(|_| u32::from(rate.try_acquire(key, start + rate.interval * after))).sum::<u32>()
        };
        let calls = [("a", 0), ("a", 0), ("b", 0), ("a", 2), ("a", 1_000)];
        assert_eq!(calls.map(admitted), [DENIALS_MAX, 0, DENIALS_MAX, 2, DENIALS_MAX]);
    }
}
