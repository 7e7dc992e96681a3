//! The observer of a step.

use std::{collections::BTreeSet, io::Write};

use capstan_client::Client;
use futures::{StreamExt, stream};
use tokio::signal::unix::{SignalKind, signal};

use crate::{ConsentReply, Event, Observer, Signals, event::no_signals};

/// The exit code of a process that SIGTERM has ended.
const HANDED_OVER: i32 = 128 + 15;

/// Writes events as lines. Nobody can answer questions there.
pub(super) struct StepLog<'a> {
    to: &'a mut dyn Write,
    answer: ConsentReply,
    waits: BTreeSet<String>,
    /// Set in a step that submits a release.
    client: Option<Client>,
}

impl<'a> StepLog<'a> {
    pub(super) fn new(to: &'a mut dyn Write, has_consent: bool) -> Self {
        let answer = if has_consent { ConsentReply::Yes } else { ConsentReply::Absent };
        Self { to, answer, waits: BTreeSet::new(), client: None }
    }

    /// Lets a stop of the step cancel its release.
    pub(super) fn with_signals(self, client: &Client) -> Self {
        Self { client: Some(client.clone()), ..self }
    }
}

impl Observer for StepLog<'_> {
    fn event(&mut self, event: Event) {
        let Some(line) = event.line() else { return };
        let is_repeated = event.repeats() && !self.waits.insert(line.clone());
        if !is_repeated {
            // The deployment works without its log.
            let _ = writeln!(self.to, "{line}");
        }
    }

    fn ask(&mut self, _: &str) -> ConsentReply {
        self.answer
    }

    /// Returns a stream that yields the first SIGTERM, which cancels the release. A node that hands over its work also
    /// sends SIGTERM. In that case the process exits instead, so that the release continues and the step's next try
    /// waits for it.
    fn signals(&mut self) -> Signals {
        let (Some(client), Ok(mut terminations)) = (self.client.clone(), signal(SignalKind::terminate()))
        else {
            return no_signals();
        };
        let stop = async move {
            terminations.recv().await;
            if is_handing_over(&client).await {
                std::process::exit(HANDED_OVER);
            }
        };
        stream::once(stop).chain(stream::pending()).boxed_local()
    }
}

/// Whether the node of a step is drained or shuts down. A step calls that node first.
async fn is_handing_over(client: &Client) -> bool {
    // A node that does not respond counts as shutting down.
    let Ok(status) = client.cluster_status().await else { return true };
    let is_draining = status.nodes.iter().any(|node| node.id == status.node_id && node.draining);
    is_draining || !client.ready().await.is_ok_and(|ready| ready.ready)
}
