//! `sleep`: waits for `duration` milliseconds. It takes no slot, because a waiting try needs only a timer.

use std::{borrow::Cow, time::Duration};

use capstan_formats::spec::JobSignature;
use capstan_model::requests::{
    build::graph::{CreateError, CreateOutput},
    json::JsonMap,
};
use futures::future::{BoxFuture, FutureExt, ready};
use serde::{Deserialize, Serialize};

use super::{ArgError, Description, JobType, Run, RunInput, quoted, store_as_json, text_arg};

/// The `sleep` job type, which waits for a given time.
#[derive(Debug, Clone, Copy)]
pub struct Sleep;

/// The bytes of the job, in the format of Spin Cycle's sample job.
#[derive(Debug, Serialize, Deserialize)]
struct SleepJob {
    /// In nanoseconds, as Go writes a `time.Duration`.
    duration: u64,
}

impl JobType for Sleep {
    fn describe(&self) -> Description {
        Description { name: Cow::Borrowed("sleep"), idempotent: true }
    }

    fn signature(&self) -> BoxFuture<'static, JobSignature> {
        ready(JobSignature::needing(&["duration"])).boxed()
    }

    fn create(&self, args: JsonMap) -> BoxFuture<'static, Result<CreateOutput, CreateError>> {
        let duration = text_arg(&args, "duration").and_then(|text| parse_millis(&text));
        ready(store_as_json(duration.map(|duration| SleepJob { duration }))).boxed()
    }

    fn run(&self, input: RunInput) -> Run {
        match serde_json::from_slice::<SleepJob>(&input.bytes) {
            Ok(SleepJob { duration }) => {
                Run::Timer { duration: Duration::from_nanos(duration), status: "sleeping" }
            }
            Err(error) => Run::not_started(&error.to_string()),
        }
    }
}

/// Turns milliseconds, with or without a fraction, into nanoseconds.
fn parse_millis(text: &str) -> Result<u64, ArgError> {
    const NANOS_PER_MILLI: u64 = 1_000_000;
    const FRACTION_DIGITS: usize = 6;
    let invalid = |why| {
        ArgError::value("duration", quoted(text), format!("{why}, expected milliseconds such as \"1000\""))
    };
    if text.starts_with('-') {
        return Err(invalid("negative"));
    }
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_number = |digits: &str| !digits.is_empty() && digits.bytes().all(|digit| digit.is_ascii_digit());
    if !is_number(whole) || !is_number(fraction) {
        return Err(invalid("not a number"));
    }

    // The first six digits of the fraction, padded with zeros, are its nanoseconds.
    let fraction_nanos: String =
        fraction.chars().chain(std::iter::repeat('0')).take(FRACTION_DIGITS).collect();
    let nanos = whole.parse::<u64>().ok().and_then(|millis| millis.checked_mul(NANOS_PER_MILLI));
    let nanos =
        nanos.and_then(|nanos| nanos.checked_add(fraction_nanos.parse().expect("six digits are a number")));
    // The longest duration in Go, which may read these bytes, is 292 years.
    nanos.filter(|nanos| i64::try_from(*nanos).is_ok()).ok_or_else(|| invalid("too long"))
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use crate::work::jobs::tests::{args, input};

    fn create(object: &str) -> Result<Bytes, String> {
        Sleep
            .create(args(object))
            .now_or_never()
            .unwrap()
            .map(|created| created.bytes)
            .map_err(|error| error.to_string())
    }

    #[test]
    fn the_bytes_are_upstreams() {
        let bytes = create(r#"{"duration":"300"}"#).unwrap();
        assert_eq!(bytes, &br#"{"duration":300000000}"#[..]);
        let run = Sleep.run(input(&bytes));
        assert_eq!(run, Run::Timer { duration: Duration::from_millis(300), status: "sleeping" });
        assert_eq!(create(r#"{"duration":300}"#), Ok(bytes), "a number counts as text");
    }

    #[test]
    fn durations_are_milliseconds() {
        let cases = [("0", 0), ("1", 1_000_000), ("0.5", 500_000), ("1.0000019", 1_000_001)];
        for (text, nanos) in cases {
            assert_eq!(parse_millis(text), Ok(nanos), "{text}");
        }
        let refused = [
            ("", "not a number"),
            ("abc", "not a number"),
            ("1s", "not a number"),
            ("1.", "not a number"),
            (".5", "not a number"),
            ("+1", "not a number"),
            ("-5", "negative"),
            ("9223372036855", "too long"),
            ("99999999999999999999", "too long"),
        ];
        for (text, why) in refused {
            let error = parse_millis(text).unwrap_err().to_string();
            assert!(error.contains(why) && error.contains(&format!("\"{text}\"")), "{text}: {error}");
        }
    }

    #[test]
    fn errors_name_the_arg_and_the_mistake() {
        assert_eq!(create("{}"), Err("required arg duration is not set".into()));
        assert!(create(r#"{"duration":true}"#).unwrap_err().contains("duration is true"));
        let Run::Done(outcome) = Sleep.run(input(b"{}")) else { panic!("ran without bytes") };
        assert!(outcome.error.starts_with("problem creating job runner: "), "{}", outcome.error);
    }
}
