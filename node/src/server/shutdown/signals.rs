//! The signals that stop a node, and the end of its supervisor.

use std::{
    env,
    io::{self, Read},
    thread,
};

use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::oneshot,
};

use crate::server::Supervision;

/// Receives the requests to stop the node.
pub(crate) struct Stop {
    interrupt: Signal,
    terminate: Signal,
    restart: Signal,
    /// Closed when the supervisor is gone; `None` without one.
    supervisor: Option<oneshot::Receiver<()>>,
    last: Option<StopRequest>,
}

/// The signal or event that asks a node to shut down.
#[derive(Debug, Clone, Copy, PartialEq, Eq, derive_more::Display)]
pub(crate) enum StopRequest {
    #[display("SIGINT")]
    Interrupt,
    #[display("SIGTERM")]
    Terminate,
    /// The supervisor starts the node again at once, so a guardian service keeps the instances.
    #[display("SIGUSR1")]
    Restart,
    #[display("the supervisor is gone")]
    SupervisorGone,
}

impl Stop {
    /// Starts to listen for stop signals and for the end of the supervisor. Call it on the node's runtime.
    pub(crate) fn listen(supervision: Supervision) -> io::Result<Self> {
        Ok(Self {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            restart: signal(SignalKind::user_defined1())?,
            supervisor: match supervision {
                Supervision::None => None,
                Supervision::Stdin => Some(watch_stdin()?),
            },
            last: None,
        })
    }

    /// Whether systemd or `capstan dev` would start the node again after a failure.
    pub(crate) fn is_supervised(&self) -> bool {
        self.supervisor.is_some() || env::var_os("NOTIFY_SOCKET").is_some()
    }

    /// Whether the last request was for a restart.
    pub(crate) fn is_restart(&self) -> bool {
        self.last == Some(StopRequest::Restart)
    }

    /// Runs a step of the start. `None` if the node is stopped meanwhile.
    pub(crate) async fn unless_requested<T>(&mut self, step: impl Future<Output = T>) -> Option<T> {
        tokio::select! {
            done = step => Some(done),
            request = self.requested() => {
                tracing::info!("stopping: {request}");
                None
            }
        }
    }

    /// Waits for the next signal, or the end of the supervisor.
    pub(crate) async fn requested(&mut self) -> StopRequest {
        let supervisor_gone = async {
            match &mut self.supervisor {
                Some(supervisor) => drop(supervisor.await),
                None => std::future::pending().await,
            }
            self.supervisor = None;
        };
        let request = tokio::select! {
            _ = self.interrupt.recv() => StopRequest::Interrupt,
            _ = self.terminate.recv() => StopRequest::Terminate,
            _ = self.restart.recv() => StopRequest::Restart,
            () = supervisor_gone => StopRequest::SupervisorGone,
        };
        self.last = Some(request);
        request
    }
}

/// Reads standard input until it ends, on a thread of its own: one of tokio's would delay the end of the
/// runtime.
fn watch_stdin() -> io::Result<oneshot::Receiver<()>> {
    let (sender, receiver) = oneshot::channel();
    thread::Builder::new().name("supervisor".to_owned()).spawn(move || {
        // The thread owns the sender, so that the channel closes when the input ends.
        let _sender: oneshot::Sender<()> = sender;
        let mut buffer = [0; 64];
        let mut stdin = io::stdin();
        while matches!(stdin.read(&mut buffer), Ok(1..)) {}
    })?;
    Ok(receiver)
}
