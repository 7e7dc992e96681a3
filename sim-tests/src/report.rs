//! The report of a failed run: its timeline, the violated property, and the command that repeats it.

use std::{path::Path, time::Duration};

use owo_colors::{OwoColorize, Stream, Style};

use crate::{
    oracle::Violation,
    plan::{AreaSeed, Plan},
    run::{Options, run_as},
    world::EPOCH_NS,
};

/// The most characters of an observation. Some contain whole records.
pub(crate) const FOUND_MAX: usize = 1_500;

/// The report of a failed plan. Runs it again, to its first violation, to get its timeline. `replay` is the
/// command that repeats it.
pub fn failure(plan: &Plan, replay: &str) -> String {
    let options = Options { keeps_timeline: true, ends_at_violation: true, ..Options::default() };
    let report = run_as(plan, &options);
    let Some(first_violation) = report.violations.first() else {
        return format!("seed {}: the second run violated nothing\n{replay}", plan.seed);
    };
    let whole_timeline = report.timeline.until(Duration::from_micros(first_violation.at_us));
    let excerpt = whole_timeline.about(&first_violation.found).shortened();
    let headline = format!(
        "{}; {} of the {} lines of its timeline follow, and --timeline prints all",
        summary(plan),
        excerpt.len(),
        whole_timeline.len()
    );
    let headline = painted(&headline, Style::new().bold());
    format!("{headline}\n{excerpt}\n{}\n{}", violation(first_violation), painted(replay, Style::new().cyan()))
}

/// The violated property, and the observation below it.
pub fn violation(violation: &Violation) -> String {
    let at = Duration::from_micros(violation.at_us).as_secs_f64();
    let property = format!("violated at {at:.3} s: {}", violation.invariant);
    let found = with_virtual_times(&violation.found);
    format!("{}\n  {found:.FOUND_MAX$}", painted(&property, Style::new().red().bold()))
}

/// Replaces each `Timestamp(NANOSECONDS)` of a debug form by its time in the timeline.
fn with_virtual_times(text: &str) -> String {
    const OPENING: &str = "Timestamp(";
    let mut pieces = text.split(OPENING);
    let mut result = pieces.next().unwrap_or_default().to_owned();
    for piece in pieces {
        let (number, rest) = piece.split_once(')').unwrap_or_default();
        let since_start = number.parse::<u64>().ok().and_then(|nanos| nanos.checked_sub(EPOCH_NS));
        result += &match since_start.map(Duration::from_nanos) {
            Some(time) => format!("{:.3} s{rest}", time.as_secs_f64()),
            None => format!("{OPENING}{piece}"),
        };
    }
    result
}

/// The size of a run, in one line.
pub fn summary(plan: &Plan) -> String {
    let scenario = plan.scenario.as_ref().map(|name| format!(", the scenario {name}")).unwrap_or_default();
    format!(
        "seed {}: {} servers, {} workers, {} random faults{scenario}",
        plan.seed,
        plan.nodes,
        plan.workers.machines,
        plan.schedule.len()
    )
}

/// The command that repeats a saved plan.
pub fn replay_of(file: &Path, mutant: Option<&str>) -> String {
    format!("reproduce: script/sim --schedule {}{}", file.display(), with_mutant(mutant))
}

/// The command that repeats a seed.
pub fn replay_of_seed(seed: AreaSeed, mutant: Option<&str>) -> String {
    format!("reproduce: script/sim {seed}{}", with_mutant(mutant))
}

fn with_mutant(mutant: Option<&str>) -> String {
    mutant.map(|mutant| format!(" --mutant {mutant}")).unwrap_or_default()
}

fn painted(text: &str, style: Style) -> String {
    text.if_supports_color(Stream::Stdout, |text| text.style(style)).to_string()
}

#[cfg(test)]
mod tests {
    use capstan_model::time::Timestamp;

    use super::*;

    #[test]
    fn timestamps_become_the_times_of_the_timeline() {
        let during = Timestamp(EPOCH_NS).after(Duration::from_millis(26_919));
        let text = format!("until {during:?}, since {:?}.", Timestamp::ZERO);
        assert_eq!(with_virtual_times(&text), "until 26.919 s, since Timestamp(0).");
    }
}
