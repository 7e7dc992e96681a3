//! Checks that the output of instances has each line once.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::{Duration, Instant},
};

use capstan_client::{Client, LogQuery, Stream, receptor::OutputLine};
use tokio::time::sleep;

use super::{
    GUID,
    server::{self, InstanceStatus},
};

/// A line that reaches the output later than this counts as lost.
const RECORDED_WITHIN: Duration = Duration::from_secs(5);
const POLL_EVERY: Duration = Duration::from_millis(50);

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// Lines that are missing.
    pub(crate) lost: u64,
    /// Repetitions of lines.
    pub(crate) doubled: u64,
}

/// Counts the lost and doubled lines in the recorded output of `instances`, which are keyed by index. Waits up to
/// [`RECORDED_WITHIN`] for the last line that each instance has written.
pub(crate) async fn count_faults(
    client: &Client,
    instances: &BTreeMap<u32, InstanceStatus>,
) -> anyhow::Result<Faults> {
    let mut total = Faults::default();
    for (index, response) in instances {
        let begun = Instant::now();
        let mut recorded = read_line_numbers(client, *index).await?;
        while recorded.last().is_none_or(|last| *last < response.lines) && begun.elapsed() < RECORDED_WITHIN {
            sleep(POLL_EVERY).await;
            recorded = read_line_numbers(client, *index).await?;
        }
        let faults = Faults::of(&recorded, response.lines);
        total.lost += faults.lost;
        total.doubled += faults.doubled;
    }
    Ok(total)
}

/// The numbers of the lines in the output of an index.
async fn read_line_numbers(client: &Client, index: u32) -> anyhow::Result<Vec<u64>> {
    let query = LogQuery { stream: Some(Stream::Out), ..LogQuery::default() };
    let mut output = client.instance_logs(GUID, index, query).await?;
    let mut numbers = Vec::new();
    while let Some(line) = output.next().await? {
        let line: OutputLine = serde_json::from_str(&line)?;
        // The cell adds lines of its own.
        let number = line.text.strip_prefix(server::LINE);
        numbers.extend(number.and_then(|number| number.parse::<u64>().ok()));
    }
    Ok(numbers)
}

impl Faults {
    /// Counts the lost and doubled lines from 1 to `written`. The instance may have written more since then.
    fn of(recorded: &[u64], written: u64) -> Self {
        let recorded: Vec<u64> = recorded.iter().copied().filter(|number| *number <= written).collect();
        let distinct: BTreeSet<u64> = recorded.iter().copied().collect();
        let all = recorded.len() as u64;
        let distinct = distinct.len() as u64;
        Self { lost: written - distinct, doubled: all - distinct }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_line_belongs_there_once() {
        let cases: [(&[u64], u64, Faults); 4] = [
            (&[1, 2, 3], 3, Faults { lost: 0, doubled: 0 }),
            (&[1, 2, 3, 4], 3, Faults { lost: 0, doubled: 0 }),
            (&[1, 3, 3, 3], 5, Faults { lost: 3, doubled: 2 }),
            (&[], 2, Faults { lost: 2, doubled: 0 }),
        ];
        for (recorded, written, expected) in cases {
            assert_eq!(Faults::of(recorded, written), expected, "{recorded:?}");
        }
    }
}
