//! The thread that runs all actors of a node.

use std::{io, thread};

use tokio::{
    runtime::Handle,
    sync::{mpsc, oneshot},
    task::LocalSet,
};
use tokio_util::sync::CancellationToken;

/// The thread that runs the actors. Dropping this ends the actors.
pub(super) struct ActorThread {
    stop: CancellationToken,
    ended: oneshot::Receiver<()>,
    pulse: ActorPulse,
}

/// Shows whether the thread still runs its tasks.
#[derive(Debug, Clone)]
pub(super) struct ActorPulse(mpsc::Sender<oneshot::Sender<()>>);

impl ActorPulse {
    /// Returns once the thread has responded, or has ended.
    pub(super) async fn ping(&self) {
        let (ping, answered) = oneshot::channel();
        if self.0.send(ping).await.is_ok() {
            // The thread drops the sender without sending.
            let _ = answered.await;
        }
    }
}

impl ActorThread {
    /// Starts the thread, which calls `run`. Call it on the node's runtime, whose timers and sockets the
    /// actors use.
    pub(super) fn start(run: impl AsyncFnOnce() + Send + 'static) -> io::Result<Self> {
        let stop = CancellationToken::new();
        let (ends, ended) = oneshot::channel();
        let (pings, mut received_pings) = mpsc::channel(1);
        let runtime = Handle::current();
        let stopped = stop.clone();
        thread::Builder::new().name("actors".to_owned()).spawn(move || {
            // Dropped when the thread ends, even by a panic. That signals the end.
            let _ends = ends;
            // actix polls an actor once more when the set drops it, and one that has not run yet then starts its timers.
            let _context = runtime.enter();
            let set = LocalSet::new();
            // Dropping a ping responds to it.
            set.spawn_local(async move { while received_pings.recv().await.is_some() {} });
            runtime.block_on(set.run_until(stopped.run_until_cancelled(run())));
        })?;
        Ok(Self { stop, ended, pulse: ActorPulse(pings) })
    }

    pub(super) fn pulse(&self) -> ActorPulse {
        self.pulse.clone()
    }

    /// Waits until the actors have ended. Returns at once after that.
    pub(super) async fn ended(&mut self) {
        // The receiver would panic if this waited for it again.
        if !self.ended.is_terminated() {
            // The thread drops the sender without sending.
            let _ = (&mut self.ended).await;
        }
    }

    /// Ends all actors, and waits until they have ended.
    pub(super) async fn stop(&mut self) {
        self.stop.cancel();
        self.ended().await;
    }
}

impl Drop for ActorThread {
    fn drop(&mut self) {
        self.stop.cancel();
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use actix::{Actor, AsyncContext, Context};

    use super::*;

    #[tokio::test]
    async fn actors_that_have_ended_by_themselves_can_be_stopped() {
        let (ends, ended) = oneshot::channel();
        let (asks, _) = mpsc::channel(1);
        let mut actors = ActorThread { stop: CancellationToken::new(), ended, pulse: ActorPulse(asks) };
        drop(ends);
        actors.ended().await;
        actors.stop().await;
    }

    /// Reports that it has started a timer.
    struct Sleeper(Option<oneshot::Sender<()>>);

    impl Actor for Sleeper {
        type Context = Context<Self>;

        fn started(&mut self, context: &mut Context<Self>) {
            context.run_later(Duration::MAX, |_, _| {});
            self.0.take().unwrap().send(()).unwrap();
        }
    }

    #[tokio::test]
    async fn an_actor_that_starts_while_the_thread_ends_does_not_panic() {
        let (started, has_started) = oneshot::channel();
        let mut actors = ActorThread::start(async || drop(Sleeper(Some(started)).start())).unwrap();
        actors.ended().await;
        assert_eq!(has_started.await, Ok(()));
    }
}
