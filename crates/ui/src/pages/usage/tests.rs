use super::*;

/// Samples with this many millicores, and as many MiB.
pub(in crate::pages) fn history(values: &[Option<u64>]) -> UsageHistory {
    let sample = |value: u64| UsageSample { cpu_millicores: value, memory_bytes: value << 20 };
    UsageHistory {
        interval_seconds: 20,
        samples: values.iter().map(|value| value.map(sample)).collect(),
        cpu_limit_millicores: Some(2_000),
        memory_limit_bytes: Some(64 << 20),
        unavailable: None,
    }
}

fn assert_shows(history: &UsageHistory, parts: &[&str]) {
    let html = graphs(history).into_string();
    for part in parts {
        assert!(html.contains(part), "{part} in {html}");
    }
}

#[test]
fn a_curve_ends_at_the_right_edge_and_has_gaps() {
    let (line, area) = paths(&[Some(10), Some(10), Some(40), None, None, Some(0)], 15, 40);
    assert_eq!(line, "M9 75V75h2V0h1M14 100V100h1");
    assert_eq!(area, "M9 100V75h2V0h1V100zM14 100V100h1V100z");
}

#[test]
fn graphs_name_the_current_value_the_peak_and_the_limit() {
    let labels = [
        "CPU in the last 5 minutes: now 1.2%, peak 4.8%, limit 200%",
        "Memory in the last 5 minutes: now 12 MiB, peak 48 MiB, limit 64 MiB",
    ];
    let history = history(&[Some(48), Some(12)]);
    assert_shows(&history, &labels);
    // The CPU is far from its limit.
    assert_eq!(graphs(&history).into_string().matches("class=\"limit\"").count(), 1);
    assert_shows(&UsageHistory { memory_limit_bytes: None, ..history }, &["peak 48 MiB\"", ">60 MiB<"]);
}

#[test]
fn missing_data_is_not_zero() {
    assert_shows(&history(&[Some(48), None]), &["now no data, peak 48 MiB"]);
    assert_shows(&history(&[]), &["No data yet."]);
    let unavailable = Some("node 3 is <lost>".to_owned());
    assert_shows(
        &UsageHistory { unavailable, ..UsageHistory::default() },
        &["No data: node 3 is &lt;lost&gt;."],
    );
}

#[test]
fn a_noisy_hour_is_small() {
    let noisy: Vec<Option<u64>> = (0..500).map(|slot| Some(slot * 37 % 64)).collect();
    assert_shows(&history(&noisy[..16]), &["20 min ago", "viewBox=\"0 0 60 100\""]);
    assert_shows(&history(&noisy), &["60 min ago", "viewBox=\"0 0 180 100\""]);
    let bytes = graphs(&history(&noisy)).into_string().len();
    assert!(bytes < 6_000, "{bytes} bytes");
}

#[test]
fn a_worker_may_send_any_numbers() {
    let samples = vec![Some(UsageSample { cpu_millicores: u64::MAX, memory_bytes: 0 }); 2];
    for interval_seconds in [0, u32::MAX] {
        let odd = UsageHistory { interval_seconds, samples: samples.clone(), ..history(&[]) };
        assert_shows(&UsageHistory { memory_limit_bytes: Some(0), ..odd }, &["now 0 B"]);
    }
}
