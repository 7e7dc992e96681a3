//! Moments, durations, sizes and values in words; [`events`] has the sentences about events, and
//! [`differences`] compares manifests.

pub use crate::legacy::copied;
pub mod differences;
pub mod escape;
pub mod events;
pub mod service_output;
pub mod version;

use std::{collections::BTreeMap, fmt::Display, time::Duration};

use serde_json::Value;

use crate::{Image, cluster::ImagePull, spin_cycle::UtcTime};

/// The start of the line that a cell adds to the output when a process has exited, as those of Diego do.
pub const EXIT_LINE: &str = "Exit status ";

/// The start of the launcher's warnings about a host path, which `compose up` repeats. They have no event, because the
/// launcher writes to the standard error of its container.
pub const HOST_PATH_WARNING: &str = "warning: the host path";

/// The next step when an instance finds no cell beside its old copy.
pub const MORE_ROOM: &str = "set order: stop-first under update, which needs no extra room, or add a node";
/// The same for an instance without an old copy.
pub const ROOM: &str = "capstan cell ls shows the room of the nodes";
/// The same if no cell has the labels.
pub const LABELS: &str = "capstan node ls shows the labels of the machines";
/// The same for a system LRP.
pub const AWAITS_MACHINE: &str =
    "capstan node ls shows the labels of the machines; an instance starts as soon as a node matches";
/// The next step after a wait for the end of processes has failed.
pub const AFTER_UNCONFIRMED_STOP: &str =
    "capstan node ls shows the state of the node; the stop continues, so do not reboot the machine yet";

/// The name of a machine, or else its node id or cell id. Commands accept the result.
pub fn machine(id: impl Display, name: Option<&str>) -> String {
    // A name such as `cell-3` could be taken for the cell of another machine.
    name.filter(|name| cell_node(name).is_none()).map_or_else(|| id.to_string(), str::to_owned)
}

/// The node id in a cell id such as `cell-2`.
pub fn cell_node(cell: &str) -> Option<u64> {
    cell.strip_prefix("cell-")?.parse().ok()
}

/// A number with commas, such as `48,211`.
pub fn number(value: u64) -> String {
    if value < 1_000 { value.to_string() } else { format!("{},{:03}", number(value / 1_000), value % 1_000) }
}

/// A count with a regular noun: `1 request`, `1,200 entries`.
pub fn count(count: u64, noun: &str) -> String {
    let (stem, ending) = match noun.strip_suffix('y') {
        _ if count == 1 => (noun, ""),
        Some(stem) if !stem.ends_with(['a', 'e', 'o', 'u']) => (stem, "ies"),
        _ if noun.ends_with(['s', 'x']) || noun.ends_with("sh") => (noun, "es"),
        _ => (noun, "s"),
    };
    format!("{} {stem}{ending}", number(count))
}

/// The failure of a system LRP without a machine.
pub fn runs_nowhere(guid: &str, reason: &str) -> String {
    format!("{guid} is stored, but runs nowhere: {reason}")
}

/// As in `version 8 (1.8.2)`.
pub fn version(number: u32, label: Option<&str>) -> String {
    let label = label.map(|label| format!(" ({})", escape::line(label))).unwrap_or_default();
    format!("version {number}{label}")
}

/// The crashes of an instance, as in `web/0 has crashed 3 times in a row: Exited with status 1`.
pub fn crashes(guid: &str, index: u32, count: u32, reason: &str) -> String {
    let reason = if reason.is_empty() { "without an error" } else { reason };
    match count {
        1 => format!("{guid}/{index} has failed: {reason}"),
        count => format!("{guid}/{index} has crashed {count} times in a row: {reason}"),
    }
}

/// The labels of a machine: `gpu=a100,rack=r7 (reserved)`.
pub fn labels(labels: &BTreeMap<String, String>, is_reserved: bool) -> String {
    let pairs: Vec<String> = labels.iter().map(|(key, value)| format!("{key}={value}")).collect();
    let reserved = if is_reserved { " (reserved)" } else { "" };
    format!("{}{reserved}", pairs.join(",")).trim_start().to_owned()
}

/// A moment and how long ago it was: `2026-11-20 14:16:50 UTC (3 min ago)`.
pub fn when(moment: UtcTime, now: UtcTime) -> String {
    format!("{} ({})", whole_seconds(moment), ago(moment, now))
}

/// How long ago a moment was. It may be in the future, because clocks differ.
pub fn ago(moment: UtcTime, now: UtcTime) -> String {
    match between(moment, now) {
        Some(age) if age < Duration::from_secs(1) => "just now".to_owned(),
        Some(age) => format!("{} ago", in_largest_unit(age)),
        None => format!("in {}", in_largest_unit(between(now, moment).unwrap_or_default())),
    }
}

/// The time from `start` to `end`; `None` if `end` is before `start`.
pub fn between(start: UtcTime, end: UtcTime) -> Option<Duration> {
    let nanos = u64::try_from(end.unix_nanos() - start.unix_nanos()).ok()?;
    Some(Duration::from_nanos(nanos))
}

/// A duration in at most two units: `312 ms`, `4.2 s`, `3 min 5 s`, `2 h 4 min`, `3 d 4 h`.
pub fn duration(duration: Duration) -> String {
    let secs = duration.as_secs();
    match secs {
        0 => format!("{} ms", duration.as_millis()),
        1..60 => format!("{secs}.{} s", duration.subsec_millis() / 100),
        60..3_600 => format!("{} min {} s", secs / 60, secs % 60),
        3_600..86_400 => format!("{} h {} min", secs / 3_600, secs % 3_600 / 60),
        _ => format!("{} d {} h", secs / 86_400, secs % 86_400 / 3_600),
    }
}

/// A number of bytes: `712 B`, `1.46 KiB`, `40.00 GiB`.
pub fn size(bytes: u64) -> String {
    rounded_size(bytes, 2)
}

/// As [`size`], with this number of decimals.
pub fn rounded_size(bytes: u64, decimals: usize) -> String {
    let units = [(60, "EiB"), (50, "PiB"), (40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")];
    match units.into_iter().find(|(bits, _)| bytes >> bits > 0) {
        Some((bits, unit)) => format!("{:.decimals$} {unit}", bytes as f64 / (1_u64 << bits) as f64),
        None => format!("{bytes} B"),
    }
}

/// A string without quotes, anything else as JSON.
pub fn plain(value: &Value) -> String {
    value.as_str().map_or_else(|| value.to_string(), str::to_owned)
}

/// Whether a character controls a terminal, or changes the direction of text.
pub fn is_invisible(c: char) -> bool {
    c.is_control()
        || matches!(c, '\u{61c}' | '\u{200e}' | '\u{200f}' | '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// A duration in its largest whole unit.
fn in_largest_unit(duration: Duration) -> String {
    let secs = duration.as_secs();
    match secs {
        0..60 => format!("{secs} s"),
        60..3_600 => format!("{} min", secs / 60),
        3_600..86_400 => format!("{} h", secs / 3_600),
        _ => format!("{} d", secs / 86_400),
    }
}

/// A moment in whole seconds: `2026-11-20 14:16:50 UTC`.
fn whole_seconds(moment: UtcTime) -> String {
    let text = moment.to_string();
    let whole = text.split(['.', 'Z']).next().unwrap_or_default();
    format!("{} UTC", whole.replace('T', " "))
}

/// Returns the next step to suggest for an error code that any API call may return.
pub fn after_refusal(code: Option<&str>) -> Option<&'static str> {
    match code? {
        "version_held" | "no_authority" => Some("capstan cluster finalize"),
        "not_released" => Some("capstan cluster release, once you have stopped what must not run again"),
        "too_many" => Some("delete those that you no longer need; docs/reference/limits.md lists the limits"),
        "invalid_route" => Some("correct the hosts or the port; capstan ingress ls lists the hosts in use"),
        "image_in_use" | "blob_quota" => Some("capstan image ls shows the images and their users"),
        "no_such_compose_project" => Some("capstan compose ls"),
        "no_such_project" | "project_exists" => Some("capstan project ls"),
        "sign_in_rejected" => Some("sign in again, or ask an admin to compare this with capstan auth show"),
        "no_such_issuer" => Some("capstan auth show, as an admin"),
        "state_full" => Some("capstan cluster doctor"),
        "no_such_route" => {
            Some("install this version of capstan on all nodes: the called one does not know the call")
        }
        "artifact_gone" => Some("start a new request to build it again"),
        _ => None,
    }
}

/// The pull that an instance waits for, with the reason if it fails.
pub fn pull(pull: &ImagePull) -> String {
    let image = pull
        .image
        .parse()
        .map_or_else(|_| pull.image.clone(), |image: Image| image.without_digest().to_string());
    let error = pull.error.as_ref().map(|error| format!("; the node retries after an error: {error}"));
    format!("waits for the pull of {image}{}", error.unwrap_or_default())
}

/// As [`pull`], but with the cell's newest progress report unless the pull has an error.
pub fn pull_progress(running: &ImagePull) -> String {
    if running.error.is_some() || running.progress.is_empty() {
        return pull(running);
    }
    let name = running.image.split('@').next().unwrap_or_default();
    format!("waits for its image: {}", running.progress.replace(&running.image, name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_take_two_units_at_most() {
        let cases = [
            (0, "0 ms"),
            (312, "312 ms"),
            (1_000, "1.0 s"),
            (59_999, "59.9 s"),
            (185_000, "3 min 5 s"),
            (7_440_000, "2 h 4 min"),
            (273_600_000, "3 d 4 h"),
        ];
        for (millis, expected) in cases {
            assert_eq!(duration(Duration::from_millis(millis)), expected);
        }
    }

    #[test]
    fn counts_have_commas_and_plurals() {
        assert_eq!([0, 999, 48_211, 1_000_000].map(number), ["0", "999", "48,211", "1,000,000"]);
        assert_eq!([0, 1, 1_002].map(|n| count(n, "entry")), ["0 entries", "1 entry", "1,002 entries"]);
        assert_eq!(["task", "key", "crash"].map(|noun| count(2, noun)), ["2 tasks", "2 keys", "2 crashes"]);
    }

    #[test]
    fn a_machine_is_shown_by_its_name_unless_that_is_ambiguous() {
        let names = [Some("s2"), Some("cell-a"), Some("cell-3"), None];
        assert_eq!(names.map(|name| machine(2, name)), ["s2", "cell-a", "2", "2"]);
    }

    #[test]
    fn sizes_take_the_largest_unit() {
        let cases = [
            (0, "0 B"),
            (1_023, "1023 B"),
            (1_500, "1.46 KiB"),
            (1_500_000, "1.43 MiB"),
            (40 << 30, "40.00 GiB"),
            (u64::MAX, "16.00 EiB"),
        ];
        for (bytes, expected) in cases {
            assert_eq!(size(bytes), expected);
        }
    }

    #[test]
    fn moments_are_shown_with_their_age() {
        let moment = UtcTime::parse("2026-11-20T14:16:50.211851Z").unwrap();
        let cases = [
            ("2026-11-20T14:16:51Z", "2026-11-20 14:16:50 UTC (just now)"),
            ("2026-11-20T14:20:51Z", "2026-11-20 14:16:50 UTC (4 min ago)"),
            ("2026-11-23T14:20:51Z", "2026-11-20 14:16:50 UTC (3 d ago)"),
            ("2026-11-20T14:16:45Z", "2026-11-20 14:16:50 UTC (in 5 s)"),
        ];
        for (now, expected) in cases {
            assert_eq!(when(moment, UtcTime::parse(now).unwrap()), expected);
        }
    }
}
