//! Finished requests are deleted only beyond the limits of number or age, oldest first.

use std::time::Duration;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    ids::RequestId,
    machine::event::Event,
    requests::{archive::TrimRequests, event::WorkflowEvent},
    time::Timestamp,
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

/// The clock by which a leader judges ages may be this far ahead of log time.
const AHEAD_MAX: Duration = Duration::from_secs(300);

/// The finished requests.
#[derive(Default)]
pub(crate) struct WhatIsKeptStays {
    /// The number and the age that the run allows, where these are less than the settings say.
    run_limits: (Option<u64>, Option<Duration>),
    /// In the order in which they ended.
    ended: Vec<(RequestId, Timestamp)>,
    /// The number of deleted ones.
    deleted: usize,
}

impl Invariant for WhatIsKeptStays {
    fn name(&self) -> &'static str {
        "nothing is trimmed that is unfinished, or is to be kept"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::KeepsFew { kept, age } => self.run_limits = (*kept, *age),
            Observation::Committed(committed) => {
                for event in &committed.events {
                    match event {
                        // Children are deleted with their root.
                        Event::Workflow(WorkflowEvent::RequestEnded {
                            request, at, is_child: false, ..
                        }) => {
                            self.ended.push((*request, *at));
                        }
                        Event::RequestsTrimmed(trimmed) => self.check_trim(trimmed, committed)?,
                        _ => {}
                    }
                }
                let archive = committed.after.archive;
                let expected = (self.deleted as u64, self.ended.len() as u64);
                if (archive.first(), archive.next()) != expected {
                    let index = committed.index;
                    return Err(format!("index {index} keeps {archive:?}, and {expected:?} is to be kept"));
                }
            }
            _ => {}
        }
        Ok(())
    }
}

impl WhatIsKeptStays {
    /// Counts the requests that a trim deletes completely. Fails unless each trimmed request is the oldest finished
    /// one, and exceeds the limit of number or age.
    fn check_trim(&mut self, trimmed: &TrimRequests, committed: &Committed) -> Result<(), String> {
        let index = committed.index;
        let settings = &committed.before.settings;
        let (count_of_run, age_of_run) = self.run_limits;
        let count_max = count_of_run.unwrap_or(u64::MAX).min(settings.archive_requests_max());
        let age_max = age_of_run.unwrap_or(settings.archive_age_max() - AHEAD_MAX);
        let whole = trimmed.whole.iter().map(|whole| whole.indexed.id);
        for id in whole.chain(trimmed.part.iter().map(|part| part.request)) {
            let is_part = trimmed.part.as_ref().is_some_and(|part| part.request == id);
            judged();
            match self.ended.get(self.deleted) {
                Some((first, at)) if *first == id => {
                    let count = (self.ended.len() - self.deleted) as u64;
                    let is_old = committed.after.log_time().since(*at) >= age_max;
                    if count <= count_max && !is_old {
                        return Err(format!(
                            "index {index} trims {id}, one of {count} where {count_max} are kept, which ended at {at:?}"
                        ));
                    }
                }
                first => return Err(format!("index {index} trims {id}, and {first:?} ended before")),
            }
            if !is_part {
                self.deleted += 1;
            }
        }
        Ok(())
    }
}
