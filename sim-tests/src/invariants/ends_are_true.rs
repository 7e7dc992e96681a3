//! The recorded end of a try is that of its process.

use std::collections::BTreeMap;

use capstan_guardian::protocol::End;
use capstan_invariants::verdicts::judged;
use capstan_model::{machine::command::Command, requests::command::TryEnd};
use capstan_node::work::executor::TryKey;

use super::Invariant;
use crate::oracle::Observation;

/// The process of an accepted report has ended, with the reported exit status.
#[derive(Default)]
pub(crate) struct EndsAreTrue {
    ends: BTreeMap<TryKey, Option<End>>,
    running: BTreeMap<TryKey, u64>,
}

impl Invariant for EndsAreTrue {
    fn name(&self) -> &'static str {
        "a try is recorded as its process ended"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::ProcessStarted { process } => {
                self.running.insert(process.key, process.node);
            }
            Observation::ProcessEnded { process, end, .. } => {
                self.running.remove(&process.key);
                self.ends.insert(process.key, *end);
            }
            Observation::Committed(committed) => {
                for (command, reply) in &committed.commands {
                    let (Command::FinishTry(finish), Ok(_)) = (command, reply) else { continue };
                    let id = finish.id;
                    let report = &finish.report;
                    let request = id.request;
                    let job = id.job;
                    let try_no = id.try_no;
                    let epoch = id.epoch;
                    let key = TryKey { request, job, try_no, epoch };
                    if let Some(node) = self.running.get(&key) {
                        return Err(format!("{key} is recorded as {report:?}, and runs on node {node}"));
                    }
                    let Some(end) = self.ends.get(&key) else { continue };
                    let has_right_exit = match end {
                        Some(End::Exited(0)) if is_upload_error(&report.error) => {
                            report.end != TryEnd::Complete && matches!(report.exit, 0 | 1)
                        }
                        Some(End::Exited(0)) => report.exit == 0,
                        Some(End::Exited(code)) => report.exit == i64::from(*code),
                        // As in a shell, the exit code after a signal is 128 plus its number.
                        Some(End::Signalled(number)) => report.exit == 128 + i64::from(*number),
                        Some(End::NotStarted(_)) => report.exit == 1,
                        None => false,
                    };
                    let is_wrongly_complete = report.end == TryEnd::Complete && *end != Some(End::Exited(0));
                    judged();
                    if !has_right_exit || is_wrongly_complete {
                        return Err(format!("{key} is recorded as {report:?}, and ended as {end:?}"));
                    }
                }
            }
            _ => {}
        }
        Ok(())
    }
}

/// A step fails if the cluster cannot store its artifacts or its image.
fn is_upload_error(error: &str) -> bool {
    error.starts_with("artifacts:") || error.starts_with("build: cannot store the image:")
}
