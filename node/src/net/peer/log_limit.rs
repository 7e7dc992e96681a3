//! Limits repeated log lines: a broken connection would log the same error many times a second.

use std::{
    sync::Mutex,
    time::{Duration, Instant},
};

/// The time after which the same text may be logged again.
const REPEAT_AFTER: Duration = Duration::from_secs(30);

/// Rate-limits a repeated log line.
#[derive(Debug, Default)]
pub(crate) struct LogLimit(Mutex<Option<LastLogLine>>);

/// The last text in the log.
#[derive(Debug)]
struct LastLogLine {
    text: String,
    at: Instant,
    suppressed: u64,
}

impl LogLimit {
    /// Decides whether to log `text`. Returns `None` if it repeats the last logged line within [`REPEAT_AFTER`].
    /// Otherwise returns how many repeats of it were suppressed since it was last logged.
    pub(crate) fn admit(&self, text: &str, now: Instant) -> Option<u64> {
        let mut last = self.0.lock().expect("no code that holds this lock panics");
        if let Some(logged) = last.as_mut()
            && logged.text == text
            && now.duration_since(logged.at) < REPEAT_AFTER
        {
            logged.suppressed += 1;
            return None;
        }
        let same = last.as_ref().filter(|logged| logged.text == text);
        let suppressed = same.map_or(0, |logged| logged.suppressed);
        *last = Some(LastLogLine { text: text.to_owned(), at: now, suppressed: 0 });
        Some(suppressed)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_repeated_text_is_suppressed_and_counted() {
        let limit = LogLimit::default();
        let start = Instant::now();
        assert_eq!(limit.admit("refused", start), Some(0));
        assert_eq!(limit.admit("refused", start), None);
        assert_eq!(limit.admit("refused", start + REPEAT_AFTER / 2), None);
        assert_eq!(limit.admit("refused", start + REPEAT_AFTER), Some(2));
        assert_eq!(limit.admit("cut", start + REPEAT_AFTER), Some(0));
    }
}
