//! The threads on which a server serves the connections of its workers.
//!
//! One change of the state can wake thousands of sessions. tokio runs its tasks in the order in which they were woken, so
//! on a shared runtime Raft's heartbeats would wait for all of them, and the servers would hold an election. The kernel
//! gives Raft its turn if the sessions have threads of their own.

use std::io;

use capstan_raft_store::runtime::result_of;
use tokio::{
    net::TcpStream,
    runtime::{Builder, Handle},
    sync::OnceCell,
    task::spawn_blocking,
};
use tokio_util::sync::CancellationToken;

/// A second tokio runtime, which starts with the first connection of a worker.
pub(super) struct WorkerThreads {
    runtime: OnceCell<Handle>,
    stop: CancellationToken,
}

impl WorkerThreads {
    /// The threads and their tasks end with `stop`. The caller's runtime waits for that when it shuts down.
    pub(super) fn until(stop: CancellationToken) -> Self {
        Self { runtime: OnceCell::new(), stop }
    }

    /// Moves a connection to these threads, runs `serve` there, and returns its result.
    ///
    /// # Errors
    /// The operating system refuses a descriptor for the runtime, or the move of the socket.
    pub(super) async fn run<F>(
        &self,
        tcp: TcpStream,
        serve: impl FnOnce(TcpStream) -> F + Send + 'static,
    ) -> io::Result<F::Output>
    where
        F: Future<Output: Send> + Send + 'static,
    {
        let runtime = self.runtime.get_or_try_init(|| async { self.start() }).await?;
        // A socket belongs to the runtime that has registered it.
        let unregistered = tcp.into_std()?;
        let task = runtime.spawn(async move {
            let tcp = TcpStream::from_std(unregistered)?;
            Ok(serve(tcp).await)
        });
        result_of(task).await
    }

    /// Starts a runtime with as many threads as that of the caller.
    fn start(&self) -> io::Result<Handle> {
        let threads = Handle::current().metrics().num_workers();
        let runtime = Builder::new_multi_thread()
            .worker_threads(threads)
            .thread_name("gateway")
            .enable_all()
            .build()?;
        let handle = runtime.handle().clone();
        let stop = self.stop.clone();
        // Blocking work owns the runtime, so the process does not end while a session still uses the databases.
        spawn_blocking(move || runtime.block_on(stop.cancelled()));
        Ok(handle)
    }
}

#[cfg(test)]
mod tests {
    use std::{sync::mpsc, time::Duration};

    use tokio::{io::AsyncReadExt, net::TcpListener, sync::oneshot};

    use super::*;

    const PATIENCE: Duration = Duration::from_secs(20);

    /// Returns both ends of a connection.
    async fn connection() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let dialled = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (accepted, _) = listener.accept().await.unwrap();
        (dialled, accepted)
    }

    #[tokio::test]
    async fn busy_sessions_do_not_delay_the_tasks_of_the_server() {
        let stop = CancellationToken::new();
        let _stop_at_end = stop.clone().drop_guard();
        let threads = WorkerThreads::until(stop);
        let (_worker, tcp) = connection().await;
        let (begin, has_begun) = oneshot::channel();
        let (release, released) = mpsc::channel();

        // The session occupies its thread until a task on the only thread of the server has run.
        let session = threads.run(tcp, move |_| async move {
            begin.send(()).unwrap();
            released.recv_timeout(PATIENCE)
        });
        let task_of_server = async {
            has_begun.await.unwrap();
            release.send(()).unwrap();
        };
        let (waited, ()) = tokio::join!(session, task_of_server);
        assert_eq!(waited.unwrap(), Ok(()));
    }

    #[tokio::test]
    async fn a_stop_closes_the_connections() {
        let stop = CancellationToken::new();
        let threads = WorkerThreads::until(stop.clone());
        let (mut worker, tcp) = connection().await;
        let session = threads.run(tcp, move |mut tcp| async move {
            stop.cancel();
            tcp.read_u8().await
        });
        tokio::select! {
            biased;
            read = worker.read_u8() => assert_eq!(read.unwrap_err().kind(), io::ErrorKind::UnexpectedEof),
            // The read of the session may fail first, because its runtime shuts down.
            read = session => assert!(read.unwrap().is_err()),
        }
    }
}
