//! The steps that run a service to completion. A release starts each task once, and never cancels one: it may be a
//! migration.

use capstan_client::{
    LogQuery, VolumeComparison,
    cluster::{ComposeTask, ReleaseStep, StartCondition},
    last_lines,
    receptor::Task,
    words::escape,
};
use capstan_model::processes::compose::run::{Progress, TaskRun};

use super::{Execution, watch::Watch};
use crate::{
    ANY_VERSION, Error, Event, Observer, convert::as_task, deployed, output, record::ignore_not_found,
};

impl Execution<'_> {
    /// Advances the step of a task: starts the task, checks whether it has ended, and records its result.
    pub(super) async fn poll_task(
        &self,
        step: &ReleaseStep,
        watch: &mut Watch,
        progress: &mut Progress,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let ReleaseStep { service, guid, .. } = step;
        let Some(recorded) = progress.tasks.get(service) else {
            if self.start_task(step).await? {
                progress.tasks.insert(service.clone(), TaskRun::Started);
                progress.has_begun = true;
                watch.note_progress();
            }
            return self.wait_for_task(step, watch, progress);
        };

        let mut run = ComposeTask::default();
        let task = ignore_not_found(self.client.task(guid).await.map(Some))?;
        match (task, recorded) {
            (Some(task), _) if deployed::has_ended(&task) => {
                run = self.read_run(service, &task, watch, observer).await;
            }
            (Some(task), TaskRun::Started) => {
                watch.cell_id = task.cell_id;
                return self.wait_for_task(step, watch, progress);
            }
            (None, TaskRun::Started) => return Err(Error::TaskLost(service.clone())),
            // An earlier attempt has seen the end of the task.
            (_, TaskRun::Failed(reason)) => run.failure = Some(reason.to_string()),
            (_, TaskRun::Succeeded) => {}
        }

        self.record_run(step, &run, observer).await?;
        observer.event(Event::TaskEnded(service.clone()));
        let end = run.failure.as_deref().map_or(TaskRun::Succeeded, |reason| TaskRun::Failed(reason.into()));
        progress.tasks.insert(service.clone(), end);
        if let Some(reason) = run.failure {
            let mut text = format!("{service} has failed: {}", escape::line(&reason));
            let query = LogQuery { since: run.output_since, ..last_lines::query(ANY_VERSION) };
            last_lines::append(&mut text, self.client.task_logs(guid, query)).await;
            return Err(Error::refused(text, format!("capstan compose -p {} logs {service}", self.stack)));
        }
        watch.reached = Some(StartCondition::Completed);
        Ok(())
    }

    /// Notes why the step of a task is waiting, and fails if its deadline has passed.
    fn wait_for_task(&self, step: &ReleaseStep, watch: &mut Watch, progress: &Progress) -> Result<(), Error> {
        let has_started = progress.tasks.contains_key(&step.service);
        let reason = if has_started { "it runs as a task" } else { "its earlier run has not ended" };
        reason.clone_into(&mut watch.reason);
        if !watch.is_overdue() {
            return Ok(());
        }
        let deadline = humantime::format_duration(watch.deadline);
        let text =
            format!("{} has not ended within {deadline} (healthy_within), and keeps running", step.service);
        Err(Error::Release(self.slow_failure(&step.service, text)))
    }

    /// Starts the task of a step. Returns `false` while another task of this service runs. If an earlier command has
    /// started the same task, that counts as started.
    async fn start_task(&self, step: &ReleaseStep) -> Result<bool, Error> {
        let ReleaseStep { service, guid, .. } = step;
        let manifest =
            self.manifest(step).ok_or_else(|| Error::refused("it has no manifest", "capstan compose up"))?;
        let task = as_task(manifest);
        let earlier =
            deployed::tasks(self.client, self.stack).await?.into_iter().find(|(name, _)| name == service);
        match earlier {
            Some((_, earlier)) if !deployed::has_ended(&earlier) => {
                let is_same_task = earlier.manifest.annotation == task.annotation;
                return Ok(is_same_task);
            }
            Some(_) => ignore_not_found(self.client.delete_task(guid).await)?,
            None => {}
        }
        match self.client.create_extended_task(&task).await {
            // An earlier attempt of this release has started the task, and it is gone.
            Err(error) if error.code() == Some("task_started") => Err(Error::TaskLost(service.clone())),
            Err(error)
                if error.status() == Some(409)
                    && self
                        .client
                        .task(guid)
                        .await
                        .is_ok_and(|existing| existing.manifest.domain == task.domain) =>
            {
                Err(Error::overtaken(service, "it has started this task"))
            }
            created => Ok(created.map(|()| true)?),
        }
    }

    /// Sends the output of an ended task to the observer. Returns its result, with the cell and start time of its log.
    async fn read_run(
        &self,
        service: &str,
        task: &Task,
        watch: &Watch,
        observer: &mut dyn Observer,
    ) -> ComposeTask {
        let guid = &task.manifest.task_guid;
        let mut run = ComposeTask::default();
        run.rootfs.clone_from(&task.manifest.rootfs);
        // The API names the cell only while the task runs, so the watch has remembered it.
        run.cell_id.clone_from(if task.cell_id.is_empty() { &watch.cell_id } else { &task.cell_id });
        run.failure = task.failed.then(|| format!("{:.500}", task.failure_reason));
        output::wait_for_last_line(self.client, guid).await;
        let query = output::query_for_last_run(self.client, guid).await;
        let read = output::for_each(self.client.task_logs(guid, query), |line| {
            run.output_since.get_or_insert(line.at);
            // A run without its local files counts as failed.
            if line.text.starts_with(VolumeComparison::NOT_COPIED) {
                run.failure = Some(format!("{:.500}", line.text));
            }
            observer.event(Event::TaskOutput { service: service.to_owned(), text: line.text });
        });
        if let Err(error) = ignore_not_found(read.await) {
            observer.warn(format!("cannot read the output of {service}: {error}"));
        }
        run
    }

    /// Stores the result of a task in the stack's record. An empty `run.rootfs` means that the cluster has already
    /// forgotten the task. In that case an entry with the same image and failure is kept, because an earlier attempt
    /// may have recorded more details.
    async fn record_run(
        &self,
        step: &ReleaseStep,
        run: &ComposeTask,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let mut complete = run.clone();
        complete.rootfs = self.manifest(step).map(|manifest| manifest.lrp.rootfs.clone()).unwrap_or_default();
        let recorded = self.edit_record(observer, |stack_state| {
            let known = stack_state.record.tasks.entry(step.service.clone()).or_default();
            let is_recorded =
                run.rootfs.is_empty() && known.rootfs == complete.rootfs && known.failure == run.failure;
            if !is_recorded {
                known.clone_from(&complete);
            }
        });
        recorded.await.map(drop)
    }
}
