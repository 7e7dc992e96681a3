//! `GET /v1/actual_lrps/{process_guid}/index/{index}/logs`: the output of an instance, through any node.
//! `GET /v1/tasks/{task_guid}/logs` has that of a task.

mod wanted;

use std::sync::Arc;

use bytes::Bytes;
use capstan_model::{ids::NodeId, processes::lrp::actual::ActualKey};
use futures::FutureExt;
use http::{HeaderValue, StatusCode};
use tokio::time::{Instant, sleep};

use self::wanted::LogQuery;
use super::{actual_lrps::InstancePath, at_index, tasks::task_guid};
use crate::{
    context::{
        Context, archive, output_query,
        ports::{InstanceOutput, OutputFrom, OutputLine, OutputPage, OutputPlace, ReadOutput},
        read,
        streams::{HEARTBEAT, OpenStream, POLL_INTERVAL},
    },
    http::{
        error::{ApiError, OutputError, lrps::LrpRefusal},
        headers,
        request::RequestHead,
        response::{self, Pieces, Response, StreamError},
    },
    ops::instance_output::{OutputEnd, end_of, first_page, holder, of_version, to_wire},
};

/// Responds with the selected lines. With `follow` the response continues until the index is gone or runs on
/// another cell.
pub(crate) async fn get(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    index: &str,
) -> Result<Response, ApiError> {
    let grep = output_query::grep(head.query)?;
    let is_filtered = grep.is_some();
    let mut response = instance_logs(api, head, guid, index, grep).await?;
    if is_filtered {
        response.headers_mut().insert(headers::FILTERED, HeaderValue::from_static("grep"));
    }
    Ok(response)
}

/// Responds with the output lines of one index of an LRP, streamed from the node that has them. With `version` in the
/// query it reads the last run of that version, in one piece if that run has ended.
async fn instance_logs(
    api: &Context,
    head: &RequestHead<'_>,
    guid: &str,
    index: &str,
    grep: Option<String>,
) -> Result<Response, ApiError> {
    let InstancePath { guid, index, key } = InstancePath::of(guid, index)?;
    let log_query = LogQuery::of(head.query)?;
    let open = api.open_stream(head)?;
    if log_query.follow {
        open.may_begin()?;
    }
    let view = read::view(&api.parts.cluster, head).await?;
    let existing_key = key.filter(|key| view.state().lrps.group(key).is_some());
    let Some(key) = existing_key else { return Err(LrpRefusal::NoSuchIndex { guid, index }.into()) };

    let output = api.parts.output.clone();
    let mut selection =
        ReadOutput { key, from: log_query.from, stream: log_query.stream, grep, version: log_query.version };
    let log_index = view.index();
    let (node, page) = match log_query.version {
        None => first_page(api, &view, &selection).await?,
        Some(version) => {
            let key = selection.key.clone();
            let run = archive::read(view.clone(), move |view| of_version::find(view, &key, version)).await?;
            let run = run.ok_or(LrpRefusal::NothingOfVersion { guid, index, version })?;
            selection.from = run.limit(selection.from);
            if let Some(end) = run.end {
                let lines = of_version::read(&*output, run.node, end, selection).await?;
                return Ok(at_index(
                    response::with_body(StatusCode::OK, response::LINES, encode(&lines)),
                    log_index,
                ));
            }
            (run.node, output.read(run.node, selection.clone()).await?)
        }
    };
    drop(view);
    let end =
        if log_query.follow { OutputEnd::Open } else { end_of(&*output, node, &selection, &page).await? };
    let reader = Reader { open, output, node, selection, end };
    Ok(at_index(response::in_pieces(response::LINES, reader.pieces(page)), log_index))
}

/// Responds with the selected lines of a task, also after the cluster has removed the task. With `follow` the
/// response continues until the task ends.
pub(crate) async fn of_task(api: &Context, head: &RequestHead<'_>, guid: &str) -> Result<Response, ApiError> {
    let guid = task_guid(guid)?;
    let log_query = LogQuery::of(head.query)?;
    let open = api.open_stream(head)?;
    if log_query.follow {
        open.may_begin()?;
    }
    let view = read::view(&api.parts.cluster, head).await?;
    let key = ActualKey::new(&guid, ReadOutput::TASK_INDEX);
    let mut selection =
        ReadOutput { key, from: log_query.from, stream: log_query.stream, grep: None, version: None };
    let output = api.parts.output.clone();
    let log_index = view.index();
    let (node, page) = match view.state().tasks.get(guid.as_str()) {
        Some(task) => {
            // An earlier task with this guid may have written to the same files.
            selection.from = of_version::not_before(Some(task.created_at), selection.from);
            let Some(cell) = task.cell() else {
                return Err(LrpRefusal::Request(format!("task '{guid}' has not started on a node")).into());
            };
            (cell.node, output.read(cell.node, selection.clone()).await?)
        }
        None => {
            // The task may have been removed, while a node still has its output.
            let (node, page) = first_page(api, &view, &selection).await?;
            if !page.is_known {
                return Err(LrpRefusal::NoSuchTask { guid: guid.to_string() }.into());
            }
            (node, page)
        }
    };
    drop(view);
    let end =
        if log_query.follow { OutputEnd::Open } else { end_of(&*output, node, &selection, &page).await? };
    let reader = Reader { open, output, node, selection, end };
    Ok(at_index(response::in_pieces(response::LINES, reader.pieces(page)), log_index))
}

struct Reader {
    open: OpenStream,
    output: Arc<dyn InstanceOutput>,
    node: NodeId,
    selection: ReadOutput,
    end: OutputEnd,
}

enum NextPage {
    Page(OutputPage),
    /// More lines exist after this place.
    From(OutputPlace),
    /// All existing lines are sent, up to this place.
    After(OutputPlace),
    Nothing,
}

enum WaitOutcome {
    Page(OutputPage),
    HeartbeatDue,
    Ended,
}

impl Reader {
    fn pieces(self, first: OutputPage) -> Pieces {
        Pieces::unfold((self, NextPage::Page(first)), |(reader, next)| reader.next_chunk(next).boxed())
    }

    /// Returns the next chunk of the response, and the state for the chunk after it. `None` ends the response.
    async fn next_chunk(
        mut self,
        mut next: NextPage,
    ) -> Result<Option<(Bytes, (Self, NextPage))>, StreamError> {
        loop {
            match next {
                NextPage::Nothing => return Ok(None),
                NextPage::From(place) => next = NextPage::Page(self.read(place).await?),
                NextPage::After(place) => match self.wait(place).await? {
                    WaitOutcome::Page(page) => next = NextPage::Page(page),
                    WaitOutcome::HeartbeatDue => return Ok(Some((HEARTBEAT, (self, next)))),
                    WaitOutcome::Ended => return Ok(None),
                },
                NextPage::Page(page) => {
                    let OutputPage { mut lines, next: place, is_last, .. } = page;
                    let is_end = self.end.cut(&mut lines, place);
                    let is_following = self.end == OutputEnd::Open;
                    next = if is_end || (is_last && !is_following) {
                        NextPage::Nothing
                    } else if is_last {
                        NextPage::After(place)
                    } else {
                        NextPage::From(place)
                    };
                    if !lines.is_empty() {
                        return Ok(Some((encode(&lines), (self, next))));
                    }
                }
            }
        }
    }

    async fn read(&self, place: OutputPlace) -> Result<OutputPage, OutputError> {
        let selection = ReadOutput { from: OutputFrom::Place(place), ..self.selection.clone() };
        self.output.read(self.node, selection).await
    }

    /// Waits for lines after `place`.
    async fn wait(&mut self, place: OutputPlace) -> Result<WaitOutcome, StreamError> {
        let until = self.open.next_heartbeat();
        while Instant::now() < until {
            tokio::select! {
                () = self.open.ended() => return Err(StreamError::Draining),
                () = sleep(POLL_INTERVAL) => {}
            }
            let may_write_more = self.may_write_more()?;
            // Read after `may_write_more`, so that no line is missed that an instance wrote just before it ended.
            let page = self.read(place).await?;
            if page.next != place {
                return Ok(WaitOutcome::Page(page));
            }
            if !may_write_more {
                return Ok(WaitOutcome::Ended);
            }
        }
        Ok(WaitOutcome::HeartbeatDue)
    }

    /// Whether an instance of the index may still write on this node.
    fn may_write_more(&self) -> Result<bool, StreamError> {
        let view = self.open.cluster().view();
        self.open.may_continue(&view)?;
        let state = view.state();
        let key = &self.selection.key;
        if let Some(guid) = self.selection.task() {
            return Ok(state.tasks.get(guid.as_str()).is_some_and(|task| task.completed().is_none()));
        }
        if let Some(version) = self.selection.version {
            return Ok(of_version::holder(state, key, version) == Some(self.node));
        }
        let is_elsewhere = holder(state, key).is_some_and(|node| node != self.node);
        Ok(state.lrps.group(key).is_some() && !is_elsewhere)
    }
}

fn encode(lines: &[OutputLine]) -> Bytes {
    response::json_lines(lines.iter().map(to_wire))
}
