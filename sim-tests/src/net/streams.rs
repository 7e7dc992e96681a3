//! Streamed responses, on connections that deliver pieces in order, as TCP does.
//!
//! A lost piece is sent again, and a piece that overtakes others waits for them. A node sends no more than
//! fits into the window until the reader has taken some. So a slow reader holds its stream up, and a cut
//! connection stalls it.
//!
//! A connection ends abruptly: the reader leaves, the node closes it or crashes, it hangs for too
//! long, or the network breaks it. After a power loss, or across a cut, the other end learns nothing.

use std::{collections::BTreeMap, sync::Arc, time::Duration};

use bytes::Bytes;
use capstan_api::{Api, ResponseBody};
use capstan_model::sometimes;
use futures::StreamExt;
use http::{Request, Response};
use rand::RngExt;
use tokio::sync::{Notify, mpsc, oneshot};

use super::{
    CLIENTS, Expected, HTTP_BYTES, Inner, Job, Net, NoResponse, Parcel, Place, Waiting,
    post::NOTICED_WITHIN,
    rules::{Leg, Way},
};

/// A node closes a connection that hangs for this long, as `capstan_api::server` does.
const STALLED_MAX: Duration = Duration::from_secs(30);
/// The window holds at most two to this power of pieces.
const WINDOW_LOG_MAX: u32 = 5;

/// The next thing that a reader gets.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Item {
    /// A piece of the response.
    Piece(Bytes),
    /// The response is complete.
    End,
    /// The connection has ended.
    Broken,
}

/// A message between the two ends of a stream.
#[derive(Debug, Clone)]
pub(super) enum Part {
    /// A numbered item for the reader.
    Item { number: u64, item: Item },
    /// The reader has taken this many items.
    Taken { count: u64 },
    /// The reader has left.
    Left,
    /// The node or the network has reset the connection.
    Reset,
}

/// One connection with a stream, and its two ends.
pub(super) struct Line {
    node: Place,
    /// `None` once the node has closed its end.
    writer: Option<Writer>,
    /// `None` once the reader has left.
    reader: Option<Reader>,
}

struct Writer {
    sent: u64,
    taken: u64,
    window: u64,
    /// Notified when there is room again, or the reader has left.
    moved: Arc<Notify>,
}

struct Reader {
    /// The number of the next item.
    next: u64,
    /// Later items that have already arrived.
    early: BTreeMap<u64, Item>,
    items: mpsc::UnboundedSender<Item>,
}

/// The reader's end of a stream. Dropping it closes the connection.
pub struct Pieces {
    net: Arc<Net>,
    call: u64,
    items: mpsc::UnboundedReceiver<Item>,
    taken: u64,
}

/// The response to a call that may start a stream.
#[derive(Debug)]
pub enum Opened {
    /// The response is complete.
    Whole(Response<Bytes>),
    /// The head of the response, and the stream.
    GoesOn(Response<()>, Pieces),
}

impl Pieces {
    /// The next item. Taking it makes room in the window.
    pub async fn next(&mut self) -> Item {
        let Some(item) = self.items.recv().await else { return Item::Broken };
        self.taken += 1;
        self.net.tell(self.call, Part::Taken { count: self.taken });
        item
    }
}

impl std::fmt::Debug for Pieces {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Pieces").field("call", &self.call).finish_non_exhaustive()
    }
}

impl Drop for Pieces {
    fn drop(&mut self) {
        self.net.leave(self.call);
    }
}

impl Net {
    /// Makes a call that may start a stream. `patience` limits only the wait for the head of the response.
    pub async fn open(
        &self,
        to: Place,
        request: Request<Bytes>,
        patience: Duration,
    ) -> Result<Opened, NoResponse> {
        let (answer, response) = oneshot::channel();
        let (sender, items) = mpsc::unbounded_channel();
        let pieces = {
            let inner = &mut *self.lock();
            let call = inner.expect(Waiting::Client(answer));
            let reader = Reader { next: 0, early: BTreeMap::new(), items: sender };
            inner.lines.insert(call, Line { node: to, writer: None, reader: Some(reader) });
            match inner.incarnation_of(to) {
                Some(to_incarnation) => inner.send_client_call(call, to, to_incarnation, request),
                None => inner.handle_call_to_down_node(CLIENTS, to, call),
            }
            Pieces { net: self.arc(), call, items, taken: 0 }
        };
        self.posted.notify_one();

        let remove_on_drop = Expected { net: self, call: pieces.call };
        let response = match tokio::time::timeout(patience, response).await {
            Ok(Ok(response)) => response?,
            Ok(Err(_)) | Err(_) => return Err(NoResponse::Silence),
        };
        drop(remove_on_drop);

        if self.lock().is_whole(pieces.call) {
            return Ok(Opened::Whole(response));
        }
        Ok(Opened::GoesOn(response.map(drop), pieces))
    }

    /// Whether the client made this call with [`Self::open`].
    pub(super) fn is_opened(&self, call: u64) -> bool {
        self.lock().lines.contains_key(&call)
    }

    /// Returns the job in which a node serves a call made with [`Self::open`]. A complete body is sent with the head.
    /// Any other body is streamed after the head.
    pub(super) fn stream_job(
        &self,
        call: u64,
        (to, incarnation_no): (Place, u64),
        api: Api,
        request: Request<Bytes>,
    ) -> Job {
        let net = self.arc();
        Box::new(move || {
            Box::pin(async move {
                let (head, mut body) = api.open(request).await.into_parts();
                let is_whole = body.is_whole();
                let mut whole_body = Vec::new();
                while is_whole && let Some(Ok(piece)) = body.next().await {
                    whole_body.extend_from_slice(&piece);
                }
                let response = Response::from_parts(head, Bytes::from(whole_body));

                net.answer(to, incarnation_no, |inner| {
                    if is_whole {
                        inner.lines.remove(&call);
                    } else {
                        inner.open_writer(call);
                    }
                    let bytes = HTTP_BYTES + response.body().len();
                    let way = way_of(to, Leg::Answer, bytes);
                    inner.post.send(way, Parcel::ClientReply { call, from: to, response });
                });
                if !is_whole {
                    net.write(call, to, incarnation_no, body).await;
                }
            })
        })
    }

    /// Sends the pieces of a response until the reader leaves.
    async fn write(&self, call: u64, node: Place, incarnation_no: u64, mut body: ResponseBody) {
        loop {
            let Some(wakeup) = self.lock().writer_wakeup(call) else { return };
            let item = tokio::select! {
                biased;
                // The reader may have left, which the start of the loop checks.
                () = wakeup.notified() => continue,
                piece = body.next() => match piece {
                    Some(Ok(piece)) => Item::Piece(piece),
                    Some(Err(_)) => Item::Broken,
                    None => Item::End,
                },
            };
            let is_last = !matches!(item, Item::Piece(_));
            self.answer(node, incarnation_no, |inner| inner.send_item(call, item));
            if is_last {
                return;
            }

            // Wait for room in the window, and reset the connection if the reader stalls.
            loop {
                let Some(wakeup) = self.lock().writer_wakeup_if_full(call) else { break };
                if tokio::time::timeout(STALLED_MAX, wakeup.notified()).await.is_err() {
                    sometimes!("a node closes a stalled stream");
                    return self.answer(node, incarnation_no, |inner| inner.close_writer(call, true));
                }
            }
        }
    }

    /// Delivers a message to the other end of a stream.
    pub(super) fn deliver_part(&self, call: u64, part: Part) {
        let inner = &mut *self.lock();
        let Some(line) = inner.lines.get(&call) else { return };
        let node = line.node;
        let (from, to) = if part.leg() == Leg::Call { (CLIENTS, node) } else { (node, CLIENTS) };
        if inner.post.rules.is_cut(from, to) {
            return inner.post.lose(&Parcel::Streamed { call, part });
        }
        match part {
            Part::Item { number, item } => {
                if let Item::Piece(bytes) = &item {
                    self.trace.event(node, "piece", &[call, number], bytes);
                }
                inner.arrived(call, number, item);
            }
            Part::Taken { count } => {
                if let Some(writer) = inner.writer(call) {
                    writer.taken = writer.taken.max(count);
                    writer.moved.notify_one();
                }
            }
            Part::Left => inner.close_writer(call, false),
            Part::Reset => {
                sometimes!("the connection of a stream is reset");
                inner.close_writer(call, false);
                if let Some(reader) = inner.reader(call) {
                    // The reader may have left.
                    let _ = reader.items.send(Item::Broken);
                }
            }
        }
    }

    fn tell(&self, call: u64, part: Part) {
        self.lock().send_part(call, part);
        self.posted.notify_one();
    }

    /// Closes the reader's end. The node learns of it if the message gets through.
    fn leave(&self, call: u64) {
        let inner = &mut *self.lock();
        inner.send_part(call, Part::Left);
        if let Some(line) = inner.lines.get_mut(&call) {
            line.reader = None;
        }
        inner.forget_closed(call);
        self.posted.notify_one();
    }
}

impl Part {
    /// The direction of this message: `Call` from the reader to the node, and `Answer` from the node to the reader.
    fn leg(&self) -> Leg {
        match self {
            Self::Taken { .. } | Self::Left => Leg::Call,
            Self::Item { .. } | Self::Reset => Leg::Answer,
        }
    }

    fn bytes(&self) -> usize {
        match self {
            Self::Item { item: Item::Piece(bytes), .. } => bytes.len(),
            _ => 0,
        }
    }
}

impl Inner {
    /// Whether the response was complete with its head.
    fn is_whole(&self, call: u64) -> bool {
        !self.lines.contains_key(&call)
    }

    /// Opens the node's end of a stream. Its window, the number of items that may be unread, is a random power of two.
    fn open_writer(&mut self, call: u64) {
        let window = 1 << self.post.rng.random_range(0..=WINDOW_LOG_MAX);
        if let Some(line) = self.lines.get_mut(&call) {
            line.writer = Some(Writer { sent: 0, taken: 0, window, moved: Arc::default() });
        }
    }

    fn writer(&mut self, call: u64) -> Option<&mut Writer> {
        self.lines.get_mut(&call)?.writer.as_mut()
    }

    fn reader(&mut self, call: u64) -> Option<&mut Reader> {
        self.lines.get_mut(&call)?.reader.as_mut()
    }

    /// The notification for the node's end, while that is open.
    fn writer_wakeup(&mut self, call: u64) -> Option<Arc<Notify>> {
        self.writer(call).map(|writer| Arc::clone(&writer.moved))
    }

    /// Returns the notification for the node's end if its window is full, and `None` otherwise.
    fn writer_wakeup_if_full(&mut self, call: u64) -> Option<Arc<Notify>> {
        let writer = self.writer(call)?;
        let is_full = writer.sent - writer.taken >= writer.window;
        is_full.then(|| Arc::clone(&writer.moved))
    }

    /// Sends an item to the reader. The last one closes the node's end. If the response broke off, a reset may
    /// overtake earlier items.
    fn send_item(&mut self, call: u64, item: Item) {
        let Some(writer) = self.writer(call) else { return };
        let number = writer.sent;
        writer.sent += 1;
        match item {
            Item::Broken if self.post.rng.random_bool(0.5) => self.close_writer(call, true),
            Item::Broken | Item::End => {
                self.send_part(call, Part::Item { number, item });
                self.close_writer(call, false);
            }
            Item::Piece(_) => {
                if self.post.rules.breaks(&mut self.post.rng) {
                    let after = self.post.moment(Duration::from_millis(20));
                    self.post.send_late(after, Parcel::Streamed { call, part: Part::Reset });
                }
                self.send_part(call, Part::Item { number, item });
            }
        }
    }

    /// Sends a message on its way. Lost ones are sent again as long as the connection exists.
    pub(super) fn send_part(&mut self, call: u64, part: Part) {
        let Some(line) = self.lines.get(&call) else { return };
        let way = way_of(line.node, part.leg(), HTTP_BYTES + part.bytes());
        self.post.send(way, Parcel::Streamed { call, part });
    }

    /// Stores an item unless it is a duplicate, and passes all items that are now in order to the reader.
    fn arrived(&mut self, call: u64, number: u64, item: Item) {
        let Some(reader) = self.reader(call) else { return };
        if number >= reader.next {
            reader.early.insert(number, item);
        }
        while let Some(item) = reader.early.remove(&reader.next) {
            reader.next += 1;
            // The reader may have left.
            let _ = reader.items.send(item);
        }
    }

    /// Closes the node's end, and resets the connection if `sends_reset`.
    fn close_writer(&mut self, call: u64, sends_reset: bool) {
        if sends_reset {
            self.send_part(call, Part::Reset);
        }
        let Some(line) = self.lines.get_mut(&call) else { return };
        if let Some(writer) = line.writer.take() {
            writer.moved.notify_one();
        }
        self.forget_closed(call);
    }

    /// Removes a connection once both ends are closed.
    fn forget_closed(&mut self, call: u64) {
        if self.lines.get(&call).is_some_and(|line| line.writer.is_none() && line.reader.is_none()) {
            self.lines.remove(&call);
        }
    }

    /// Ends the streams of a node that is gone. Its machine resets half of the connections, and the others go
    /// silent.
    pub(super) fn break_streams_of(&mut self, node: Place) {
        let is_written_by_node = |line: &Line| line.node == node && line.writer.is_some();
        let calls: Vec<u64> =
            self.lines.iter().filter(|(_, line)| is_written_by_node(line)).map(|(call, _)| *call).collect();
        for call in calls {
            if self.post.rng.random_bool(0.5) {
                let after = self.post.moment(NOTICED_WITHIN);
                self.post.send_late(after, Parcel::Streamed { call, part: Part::Reset });
            }
            self.close_writer(call, false);
        }
    }
}

fn way_of(node: Place, leg: Leg, bytes: usize) -> Way {
    let (from, to) = if leg == Leg::Call { (CLIENTS, node) } else { (node, CLIENTS) };
    Way { from, to, leg, channel: None, bytes, copies_max: u32::MAX }
}
