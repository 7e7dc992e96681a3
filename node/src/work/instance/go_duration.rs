//! Writes durations as Go does, for the messages of failures.

const NANOS_PER_SEC: u64 = 1_000_000_000;

/// Writes a duration in nanoseconds as Go's `time.Duration.String` does: `1.5s`, `2m0s`, `100ms`, `0s`.
pub fn format(nanos: i64) -> String {
    let sign = if nanos < 0 { "-" } else { "" };
    match nanos.unsigned_abs() {
        0 => "0s".to_owned(),
        nanos @ 1..1_000 => format!("{sign}{nanos}ns"),
        nanos @ 1_000..1_000_000 => format!("{sign}{}µs", decimal(nanos, 1_000)),
        nanos @ 1_000_000..NANOS_PER_SEC => format!("{sign}{}ms", decimal(nanos, 1_000_000)),
        nanos => format!("{sign}{}", clock(nanos)),
    }
}

/// Formats a duration as hours, minutes and seconds, such as `1h2m3.5s`. Omits leading units that are zero.
fn clock(nanos: u64) -> String {
    let seconds = decimal(nanos % (60 * NANOS_PER_SEC), NANOS_PER_SEC);
    match nanos / NANOS_PER_SEC / 60 {
        0 => format!("{seconds}s"),
        minutes @ 1..60 => format!("{minutes}m{seconds}s"),
        minutes => format!("{}h{}m{seconds}s", minutes / 60, minutes % 60),
    }
}

/// Writes `nanos / unit` as a decimal without trailing zeros. A unit is a power of ten.
fn decimal(nanos: u64, unit: u64) -> String {
    let digits = unit.ilog10() as usize;
    let text = format!("{}.{:0digits$}", nanos / unit, nanos % unit);
    text.trim_end_matches('0').trim_end_matches('.').to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn durations_are_written_as_go_writes_them() {
        let cases = [
            (0, "0s"),
            (1, "1ns"),
            (1_100, "1.1µs"),
            (2_200_000, "2.2ms"),
            (100_000_000, "100ms"),
            (2_000_000_000, "2s"),
            (3_300_000_000, "3.3s"),
            (60_000_000_000, "1m0s"),
            (245_000_000_000, "4m5s"),
            (245_001_000_000, "4m5.001s"),
            (18_367_001_000_000, "5h6m7.001s"),
            (28_800_000_000_001, "8h0m0.000000001s"),
            (i64::MAX, "2562047h47m16.854775807s"),
            (i64::MIN, "-2562047h47m16.854775808s"),
            (-1_500_000_000, "-1.5s"),
        ];
        for (nanos, text) in cases {
            assert_eq!(format(nanos), text);
        }
    }
}
