//! The leader's resolver: calls the completion callback of a task that has ended, and then removes the task.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use actix::{Actor, ActorContext, AsyncContext, Context, Handler, Message};
use capstan_model::{
    machine::command::Command,
    processes::{
        lrp::guid::Guid,
        task::{Task, command::TaskCommand},
    },
};
use capstan_raft_store::handle::{ClusterHandle, ProposeOptions};

use crate::actors::{
    Tools,
    callbacks::{self, Callbacks},
    state_changes::StateChanges,
};

/// The most calls at the same time.
const CALLS_MAX: usize = 32;
/// The most attempts in a row while the receiver of a callback is busy.
const ATTEMPTS_MAX: usize = 3;
/// The wait after a command that was not committed.
const TRY_AGAIN: Duration = Duration::from_millis(200);

/// A message to the resolver, the leader's actor that delivers task callbacks.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub enum ResolverMessage {
    /// The state has changed. Losing this message does no harm.
    StateChanged,
    /// The call for this task has ended, with or without success.
    Over(Guid),
    /// This node no longer leads.
    TermEnded,
}

/// The actor that delivers task callbacks. The state shows the tasks whose callbacks are being called. If a call takes
/// too long, another one follows.
pub struct Resolver {
    tools: Tools,
    changes: StateChanges,
    calling: BTreeSet<Guid>,
}

impl Resolver {
    pub(super) fn new(tools: Tools, changes: StateChanges) -> Self {
        Self { tools, changes, calling: BTreeSet::new() }
    }

    /// Starts the callbacks of the tasks that wait for one, with at most [`CALLS_MAX`] in flight.
    fn reconcile(&mut self, ctx: &Context<Self>) {
        let view = self.tools.cluster.view();
        let room = CALLS_MAX - self.calling.len();
        let waiting = view.state().callbacks().filter(|task| !self.calling.contains(&task.guid));
        let next: Vec<Arc<Task>> = waiting.take(room).cloned().collect();
        for task in next {
            self.calling.insert(task.guid.clone());
            let tools = self.tools.clone();
            let actor = ctx.address();
            actix::spawn(async move {
                let _alarm = tools.alarm;
                resolve(&tools.cluster, &*tools.callbacks, &task).await;
                // The actor may have stopped.
                let _ = actor.send(ResolverMessage::Over(task.guid.clone())).await;
            });
        }
    }
}

/// Delivers the completion callback of a task: commits `Resolving`, posts the callback, and commits `Resolved`, which
/// removes the task. If `Resolved` is not committed, the callback is posted again later.
async fn resolve(cluster: &ClusterHandle, callbacks: &dyn Callbacks, task: &Arc<Task>) {
    let guid = || task.guid.clone();
    let is_announced = commit(cluster, TaskCommand::Resolving { guid: guid() }).await;
    if !is_announced || !call_back(callbacks, task).await {
        return;
    }
    let is_removed = commit(cluster, TaskCommand::Resolved { guid: guid() }).await;
    if !is_removed {
        tracing::debug!(task = %task.guid, "the callback was called, but the task is not removed yet");
    }
}

/// Posts the callback, and retries while the receiver is busy. Returns `false` if the receiver stays busy or
/// does not respond. The state then has the time of the next call.
async fn call_back(callbacks: &dyn Callbacks, task: &Arc<Task>) -> bool {
    let Some(body) = callbacks::body(task) else { return false };
    for _ in 0..ATTEMPTS_MAX {
        match callbacks.post(&task.definition.completion_callback_url, body.clone()).await {
            Ok(503 | 504) => {}
            Ok(status) => {
                tracing::debug!(task = %task.guid, status, "called back");
                return true;
            }
            Err(_) => {
                tracing::info!(task = %task.guid, "no response from the callback URL of a task");
                return false;
            }
        }
    }
    tracing::info!(task = %task.guid, "the callback URL of a task responds that it is busy");
    false
}

async fn commit(cluster: &ClusterHandle, command: TaskCommand) -> bool {
    match cluster.propose(Command::Task(command), ProposeOptions::progress()).await {
        Ok(committed) => committed.reply.is_ok(),
        Err(error) => {
            tracing::debug!(%error, "cannot commit the progress of a callback yet");
            tokio::time::sleep(TRY_AGAIN).await;
            false
        }
    }
}

impl Actor for Resolver {
    type Context = Context<Self>;

    fn started(&mut self, ctx: &mut Self::Context) {
        self.changes.wake(ctx.address(), || ResolverMessage::StateChanged);
        self.reconcile(ctx);
    }
}

impl Handler<ResolverMessage> for Resolver {
    type Result = ();

    fn handle(&mut self, message: ResolverMessage, ctx: &mut Self::Context) {
        match message {
            ResolverMessage::StateChanged => self.reconcile(ctx),
            ResolverMessage::Over(guid) => {
                self.calling.remove(&guid);
                self.reconcile(ctx);
            }
            ResolverMessage::TermEnded => ctx.stop(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Mutex;

    use capstan_model::{
        processes::task::{TaskCompletion, TaskPhase, TaskResult, definition::TaskDefinition},
        time::Timestamp,
    };
    use futures::future::{BoxFuture, FutureExt};

    use super::*;

    /// Gives these responses in their order, and records all calls.
    struct Answers {
        statuses: Mutex<Vec<Result<u16, String>>>,
        calls: Mutex<Vec<(String, String)>>,
    }

    impl Callbacks for Answers {
        fn post(&self, url: &str, body: String) -> BoxFuture<'static, std::io::Result<u16>> {
            self.calls.lock().unwrap().push((url.to_owned(), body));
            let status = self.statuses.lock().unwrap().remove(0);
            async move { status.map_err(std::io::Error::other) }.boxed()
        }
    }

    #[tokio::test]
    async fn a_busy_receiver_is_called_three_times_and_a_missing_one_once() {
        let outcome = TaskResult { failed: true, failure_reason: "why".into(), result: "".into() };
        let task = Arc::new(Task {
            guid: "some-task".parse().unwrap(),
            definition: Arc::new(TaskDefinition {
                completion_callback_url: "http://there/".into(),
                annotation: "note".into(),
                ..TaskDefinition::default()
            }),
            created_at: Timestamp(7),
            updated_at: Timestamp(8),
            phase: TaskPhase::Resolving(TaskCompletion { cell: None, at: Timestamp(8), outcome }),
        });
        let missing = || Err("refused".to_owned());
        let cases = [
            (vec![Ok(200)], true, 1),
            (vec![Ok(404)], true, 1),
            (vec![Ok(503), Ok(504), Ok(200)], true, 3),
            (vec![Ok(503), Ok(503), Ok(504), Ok(200)], false, 3),
            (vec![missing(), Ok(200)], false, 1),
            (vec![Ok(503), missing(), Ok(200)], false, 2),
        ];
        for (statuses, is_answered, count) in cases {
            let responses = Answers { statuses: Mutex::new(statuses.clone()), calls: Mutex::default() };
            assert_eq!(call_back(&responses, &task).await, is_answered, "{statuses:?}");
            let calls = responses.calls.into_inner().unwrap();
            assert_eq!(calls.len(), count, "{statuses:?}");
            let body = r#"{"annotation":"note","created_at":7,"failed":true,"failure_reason":"why","result":"","task_guid":"some-task"}"#;
            assert!(calls.iter().all(|(url, sent)| url == "http://there/" && sent == body), "{calls:?}");
        }
    }
}
