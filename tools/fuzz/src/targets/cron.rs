//! Reads schedules, and follows them across changes of daylight saving.

use capstan_model::{requests::triggers::Schedule, time::Timestamp};

use crate::{Seed, Target, Verdict};

pub(crate) const TARGET: Target = Target { name: "cron", run, seeds };

/// In seconds: shortly before Europe's two changes of 2027, and the end of log time.
const MOMENTS: [u64; 3] = [1_806_193_000, 1_824_941_000, u64::MAX / 1_000_000_000];

/// Follows a schedule for five due times from each of the [`MOMENTS`], and checks that any moment before a due time
/// leads to that same due time. The input is a cron expression, and may have a zone on a second line.
fn run(input: &[u8]) -> Verdict {
    let Ok(text) = std::str::from_utf8(input) else { return Verdict::Refused };
    let (cron, zone) = text.split_once('\n').unwrap_or((text, "Europe/Berlin"));
    let Ok(schedule) = Schedule::new(cron, zone) else { return Verdict::Refused };
    for mut moment in MOMENTS.map(|secs| Timestamp(secs * 1_000_000_000)) {
        for _ in 0..5 {
            let Some(due) = schedule.after(moment) else { break };
            assert!(due > moment, "{} is not after {moment}", schedule.show(due));
            for between in [moment.0.midpoint(due.0), due.0 - 1] {
                assert_eq!(
                    schedule.after(Timestamp(between)),
                    Some(due),
                    "a due time depends on when one asks"
                );
            }
            moment = due;
        }
    }
    Verdict::Understood
}

fn seeds() -> Vec<Seed> {
    vec![
        Seed::new("fixed", "30 2,14 * * *"),
        Seed::new("steps", "*/20 1-3 * * *"),
        Seed::new("names", "0 0 1,L jan-jun mon\nAmerica/Havana"),
        Seed::new("alias", "@daily\nUTC"),
    ]
}
