//! One run of a task, from its first process to its result.

use std::{sync::Arc, time::Duration};

use capstan_model::processes::task::{RESULT_BYTES_MAX, TaskResult, definition::TaskDefinition};
use tokio_util::sync::CancellationToken;

use super::{
    actions::{ActionFailure, Scope, perform, user_of},
    driver::{Driver, FileReader, OutputEvent, ProcessEnd, StepId, Stream},
    run::{StartPermission, bounded, open, prepare, say_creating, scope_of},
    stop::cancel_on_stop,
};

/// The reason if the result cannot be read or is too large.
const NO_RESULT: &str = "failed to fetch result";

/// The inputs for running one task, from its first process to its result.
pub struct TaskRun {
    pub definition: Arc<TaskDefinition>,
    pub driver: Arc<dyn Driver>,
    /// Whether an earlier incarnation of the node started the task, and the guardian has kept it.
    pub continues: bool,
    /// Cancelling it ends the task.
    pub stop: CancellationToken,
}

impl TaskRun {
    /// Runs the task until nothing of it is left; `None` if it was stopped.
    ///
    /// Dropping this early ends nothing, so that the next incarnation of the node can continue the task.
    /// Other callers have to call [`Driver::close`] then.
    pub async fn finish(self, permission: StartPermission) -> Option<TaskResult> {
        let scope = scope_of(&self.definition.log_source, self.continues);
        if !self.continues {
            say_creating(&*self.driver, &self.definition.log_source);
        }
        let ended = match open(&*self.driver, permission).await {
            Err(reason) => {
                scope.say(&*self.driver, Stream::Stderr, "Failed to create container\n", "failed");
                Err(ActionFailure::plain(format!("failed to initialize container: {reason}")))
            }
            Ok(()) => self.run(&scope).await,
        };
        self.driver.close().await;
        if self.stop.is_cancelled() {
            return None;
        }
        Some(match ended {
            Ok(result) => TaskResult { failed: false, failure_reason: "".into(), result: result.into() },
            Err(failure) => {
                TaskResult { failed: true, failure_reason: bounded(failure.text()).into(), result: "".into() }
            }
        })
    }

    /// Runs all steps, and passes on the request to stop.
    async fn run(&self, scope: &Scope) -> Result<String, ActionFailure> {
        scope.report(&*self.driver, OutputEvent::Created, "Successfully created container\n");
        tokio::select! {
            biased;
            never = cancel_on_stop(&self.stop, scope, || Duration::ZERO) => match never {},
            result = self.run_steps(scope) => result,
        }
    }

    async fn run_steps(&self, scope: &Scope) -> Result<String, ActionFailure> {
        prepare(&*self.driver, scope).await?;
        let action_scope = scope.at(StepId::ROOT.named("action"));
        perform(&*self.driver, &self.definition.action, action_scope).await?;
        match &*self.definition.result_file {
            "" => Ok(String::new()),
            file => self.read(file).await.ok_or_else(|| ActionFailure::plain(NO_RESULT)),
        }
    }

    /// Reads the result file as the task's own user, because the result must not show more of the machine than its
    /// processes see. Returns `None` if the file is unreadable, not UTF-8, or larger than [`RESULT_BYTES_MAX`].
    async fn read(&self, file: &str) -> Option<String> {
        // With secrets this reads far beyond the limit: masking shortens the text, and a file that was cut here must
        // still be too large afterwards.
        let bytes_max =
            if self.definition.secret_refs().is_empty() { RESULT_BYTES_MAX + 1 } else { 16 << 20 };
        let user = user_of(&self.definition.action);
        let step = StepId::ROOT.named("result");
        let reader = FileReader { file: file.into(), bytes_max, user, step };
        let process = self.driver.start_reader(reader).await.ok()?;
        let ProcessEnd::Exited { status: 0, held, .. } = process.end.await else { return None };
        let text = String::from_utf8(held).ok()?;
        (text.len() <= RESULT_BYTES_MAX).then_some(text)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use capstan_model::processes::lrp::action::{Action, ActionKind, Try};

    use super::*;
    use crate::work::instance::driver::OpenError;
    use crate::work::instance::fake::{Fake, Program, action, boxed, cleared, list, machine, runs};

    fn task(fake: &Arc<Fake>, action: Action, result_file: &str) -> TaskRun {
        let definition = TaskDefinition { action, result_file: result_file.into(), ..Default::default() };
        let driver = Arc::clone(fake) as Arc<dyn Driver>;
        TaskRun { definition: Arc::new(definition), driver, continues: false, stop: CancellationToken::new() }
    }

    fn exits(status: i32) -> Program {
        Program::exits(status, Duration::from_secs(1))
    }

    fn writes(bytes: Vec<u8>, status: i32) -> Program {
        let end = ProcessEnd::Exited { status, out_of_memory: false, held: bytes };
        Program { end, ..exits(status) }
    }

    fn failed(reason: &str) -> Option<TaskResult> {
        Some(TaskResult { failed: true, failure_reason: reason.into(), result: "".into() })
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_succeeds_has_the_content_of_its_file_as_its_result() {
        let most = vec![b'x'; RESULT_BYTES_MAX];
        let too_much = vec![b'x'; RESULT_BYTES_MAX + 1];
        let done = |text: &[u8]| {
            let result = String::from_utf8(text.to_vec()).unwrap().into();
            Some(TaskResult { failed: false, failure_reason: "".into(), result })
        };
        let cases = [
            (writes(b"42".to_vec(), 0), done(b"42")),
            (writes(most.clone(), 0), done(&most)),
            (writes(too_much, 0), failed(NO_RESULT)),
            (writes(b"no such file".to_vec(), 1), failed(NO_RESULT)),
            (writes(vec![0xff], 0), failed(NO_RESULT)),
        ];
        for (head, outcome) in cases {
            let fake = machine([("work", exits(0)), ("head", head)]);
            assert_eq!(task(&fake, runs("work"), "/tmp/result").finish(cleared()).await, outcome);
            let (reader, _) = fake.started().pop().unwrap();
            assert_eq!(reader.args.last().map(|file| &**file), Some("/tmp/result"));
            assert_eq!(&*reader.user, "vcap", "the user of the task reads the file");
            assert_eq!(fake.closed(), 1);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_without_a_file_has_no_result() {
        let fake = machine([("work", exits(0))]);
        let inner = list([runs("work"), runs("work")]);
        let action = action(ActionKind::Try(Try {
            action: boxed(action(ActionKind::Serial(inner))),
            ..Try::default()
        }));
        let outcome = task(&fake, action, "").finish(cleared()).await;
        assert_eq!(outcome, Some(TaskResult::default()));
        assert_eq!(fake.started().len(), 2);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_fails_with_the_words_of_its_action_or_of_its_cell() {
        let fake = machine([("work", exits(3))]);
        assert_eq!(
            task(&fake, runs("work"), "/tmp/result").finish(cleared()).await,
            failed("Exited with status 3")
        );
        assert_eq!(fake.started().len(), 1, "the result is not read");
        for error in [OpenError::Failed("no room".to_owned()), OpenError::Refused("no room".to_owned())] {
            fake.refuse(error);
            let outcome = task(&fake, runs("work"), "").finish(cleared()).await;
            assert_eq!(outcome, failed("failed to initialize container: no room"));
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_continues_after_a_restart_of_its_node() {
        let fake = machine([("work", exits(0)), ("head", writes(b"42".to_vec(), 0))]);
        let first = tokio::spawn(task(&fake, runs("work"), "/tmp/result").finish(cleared()));
        tokio::time::sleep(Duration::from_millis(500)).await;
        first.abort();
        assert!(first.await.unwrap_err().is_cancelled());
        let next = TaskRun { continues: true, ..task(&fake, runs("work"), "/tmp/result") };
        assert_eq!(next.finish(cleared()).await.map(|outcome| outcome.result), Some("42".into()));
        assert_eq!((fake.started().len(), fake.signals().len()), (2, 0));
        let creating = fake.output().into_iter().filter(|line| line.ends_with("Creating container")).count();
        assert_eq!(creating, 1);
    }

    #[tokio::test(start_paused = true)]
    async fn a_task_that_is_stopped_has_no_outcome() {
        let fake = machine([("work", Program::serves())]);
        let run = task(&fake, runs("work"), "");
        let stop = run.stop.clone();
        let ended = tokio::spawn(run.finish(cleared()));
        tokio::time::sleep(Duration::from_secs(1)).await;
        stop.cancel();
        assert_eq!(ended.await.unwrap(), None);
        assert_eq!(fake.closed(), 1);
    }
}
