//! `GET /v1/events`: follows the events of LRPs.

use std::collections::VecDeque;

use http::{HeaderName, HeaderValue};

use super::{
    super::{
        Client, ReadOptions,
        call::HttpRequest,
        error::{CallError, Tried},
        opened::OpenResponse,
    },
    frames::Frames,
};

pub use super::frames::Notice;

/// Resumes a stream after an event.
const LAST_EVENT_ID: HeaderName = HeaderName::from_static("last-event-id");

/// The events of the cluster in order. If the connection breaks, the stream resumes at another node after the
/// last event.
#[derive(Debug)]
pub struct EventStream {
    client: Client,
    connection: Option<OpenResponse>,
    /// The index of the last node.
    last_node_index: Option<usize>,
    frames: Frames,
    waiting: VecDeque<Notice>,
}

impl Client {
    /// Follows the events from now on, or those after the event with the id `after`. The status is 410 if the
    /// next event was deleted.
    ///
    /// # Errors
    /// No node begins to respond within the time limit of one call.
    pub async fn lrp_events(&self, after: Option<&str>) -> Result<EventStream, CallError> {
        let mut stream = EventStream {
            client: self.clone(),
            connection: None,
            last_node_index: None,
            frames: Frames::default(),
            waiting: VecDeque::new(),
        };
        stream.frames.resume_after(after.unwrap_or_default().to_owned());
        stream.connect().await?;
        Ok(stream)
    }
}

impl EventStream {
    /// Waits for the next event.
    ///
    /// # Errors
    /// The connection broke, and no node resumed the stream within the time limit of one call; or an event is
    /// too long.
    pub async fn next(&mut self) -> Result<Notice, CallError> {
        loop {
            if let Some(notice) = self.waiting.pop_front() {
                return Ok(notice);
            }
            let Some(connection) = &mut self.connection else {
                self.connect().await?;
                continue;
            };
            match connection.piece().await {
                Ok(Some(piece)) => {
                    if let Err(error) = self.frames.take(&piece, &mut self.waiting) {
                        let address = connection.address.clone();
                        self.connection = None;
                        return Err(CallError::Broken {
                            tried: vec![Tried { address, failure: error.to_string() }],
                        });
                    }
                }
                // The stream ended, broke, or was idle for too long.
                Ok(None) | Err(_) => self.connection = None,
            }
        }
    }

    /// The address of the current node; `None` while the stream looks for another one.
    pub fn address(&self) -> Option<&str> {
        self.connection.as_ref().map(|connection| &*connection.address)
    }

    /// Opens a connection that resumes after the last event. If there was an earlier connection, it starts with the
    /// next node.
    async fn connect(&mut self) -> Result<(), CallError> {
        let mut call = HttpRequest::read("/v1/events".to_owned(), ReadOptions::default());
        // Ids have only digits and a hyphen, so a string that is not legal in a header is not an id.
        if let Ok(id) = HeaderValue::try_from(self.frames.last_id())
            && !id.is_empty()
        {
            call.headers.insert(LAST_EVENT_ID, id);
        }
        let opened = self.client.open(&call, self.last_node_index).await?.with_pings();
        self.frames.restart();
        // The connection may break before its first event. So make up an id to resume from: the log index at which
        // the stream starts, with the highest possible event number.
        if self.frames.last_id().is_empty()
            && let Some(index) = opened.index()
        {
            self.frames.resume_after(format!("{index}-{}", u32::MAX));
        }
        self.last_node_index = Some(opened.node_index);
        self.connection = Some(opened);
        Ok(())
    }
}
