//! The output of instances: read from the files of this node, or with a call to the node that has them.

use std::{
    io,
    path::Path,
    sync::Arc,
    time::{Duration, Instant},
};

use capstan_api::ports::{
    InstanceOutput, OutputError, OutputFrom, OutputLine, OutputPage, OutputPattern, OutputPlace,
    OutputStream, ReadOutput,
};
use capstan_guardian::output::{self, Cursor, OutputRecord, Query, Stream};
use capstan_model::ids::NodeId;
use capstan_raft_store::peer::{Channel, PeerReply, Transport};
use futures::future::{BoxFuture, FutureExt};
use tokio::{sync::Semaphore, task::spawn_blocking};

use crate::{
    net::calls::{READ_OUTPUT, READ_TAGGED_OUTPUT, SEARCH_OUTPUT, TaggedQuery},
    work::instance::processes::{CellDirectories, task_output_name},
};

/// The time limit of a call to another node.
const CALL_MAX: Duration = Duration::from_secs(3);
/// The size of a page, with up to one line more. Pages share a connection with the commands for the leader.
const PAGE_BYTES: u64 = 128 * 1024;
/// The longest time that a node searches for one page.
const SEARCH_TIME_MAX: Duration = Duration::from_secs(4);
/// The most searches that run on a node at once, so that they leave CPU time to its instances.
const SEARCHES_MAX: usize = 2;

static SEARCHES: Semaphore = Semaphore::const_new(SEARCHES_MAX);

/// Reads the output of instances, locally or from another node.
#[derive(Clone)]
pub struct Outputs {
    pub directories: CellDirectories,
    pub me: NodeId,
    pub transport: Arc<dyn Transport>,
    /// Whether a node may have lines with versions, and so knows [`READ_TAGGED_OUTPUT`].
    pub has_tags: Arc<dyn Fn(NodeId) -> bool + Send + Sync>,
}

/// Reads from the files of this node.
pub(crate) fn of_this_node(
    directories: &CellDirectories,
    query: ReadOutput,
) -> BoxFuture<'static, io::Result<OutputPage>> {
    let directory = match query.task() {
        Some(guid) => directories.outputs.join(task_output_name(guid.as_str())),
        None => directories.output_of(query.key.guid.as_str(), query.key.index),
    };
    async move {
        let deadline = Instant::now() + SEARCH_TIME_MAX;
        let is_search = query.grep.is_some();
        // Concurrent searches are limited, so that they leave CPU time to the instances.
        let permit = if is_search { SEARCHES.acquire().await.ok() } else { None };
        let read = spawn_blocking(move || {
            let _permit = permit;
            read(&directory, &query, deadline)
        });
        let page = read.await.map_err(io::Error::other).flatten();
        page.inspect_err(|error| tracing::warn!(%error, "cannot read the output of an instance"))
    }
    .boxed()
}

/// Serves [`READ_TAGGED_OUTPUT`]. The reply has the page, and beside it the version and event of each line as JSON.
pub(crate) fn serve_tagged(
    directories: &CellDirectories,
    (query, grep, version): TaggedQuery,
) -> BoxFuture<'static, PeerReply> {
    let split = |page: OutputPage| {
        let tags: Vec<_> = page.lines.iter().map(|line| (line.version, &line.event)).collect();
        let tags = serde_json::to_vec(&tags).expect("wire types are plain data");
        (page, tags)
    };
    let page = of_this_node(directories, ReadOutput { grep, version, ..query });
    page.map(move |page| READ_TAGGED_OUTPUT.reply_result(page.map(split))).boxed()
}

/// Puts the versions and events from a reply of [`serve_tagged`] back into the lines of its page.
fn with_tags((mut page, tags): (OutputPage, Vec<u8>)) -> OutputPage {
    let tags: Vec<_> = serde_json::from_slice(&tags).unwrap_or_default();
    for (line, tag) in page.lines.iter_mut().zip(tags) {
        (line.version, line.event) = tag;
    }
    page
}

impl InstanceOutput for Outputs {
    /// Reads a page of output from the files of this node, or else with the RPC that the other node knows for this
    /// query.
    fn read(&self, node: NodeId, query: ReadOutput) -> BoxFuture<'static, Result<OutputPage, OutputError>> {
        let is_search = query.grep.is_some();
        let failed = move |reason| {
            if is_search {
                OutputError::Unsearchable { node, reason }
            } else {
                OutputError::Unreadable { node, reason }
            }
        };
        if node == self.me {
            let read = of_this_node(&self.directories, query);
            return read.map(move |read| read.map_err(|error| failed(error.to_string()))).boxed();
        }

        let has_tags = (self.has_tags)(node);
        let version = query.version;
        let request = match query.grep.clone() {
            grep if has_tags => READ_TAGGED_OUTPUT.request(&(query, grep, version)),
            None => READ_OUTPUT.request(&query),
            Some(pattern) => SEARCH_OUTPUT.request(&(query, pattern)),
        };
        let time_max = if is_search { CALL_MAX + SEARCH_TIME_MAX } else { CALL_MAX };
        let call = self.transport.call(node, Channel::Forward, request, time_max);

        async move {
            let reply = call
                .await
                .map_err(|error| OutputError::Unreachable { node, reason: error.reason().to_owned() })?;
            let (page, hint) = if has_tags {
                (READ_TAGGED_OUTPUT.read_reply(reply).map(|page| page.map(with_tags)), "")
            } else if is_search {
                (SEARCH_OUTPUT.read_reply(reply), "grep needs release 0.3.0: ")
            } else {
                (READ_OUTPUT.read_reply(reply), "")
            };
            page.map_err(|error| format!("{hint}{error}")).flatten().map_err(failed)
        }
        .boxed()
    }
}

/// Reads a page of output, and keeps the lines that match the stream, version and pattern of the query.
/// A search that has not ended by the `deadline` fails.
fn read(directory: &Path, query: &ReadOutput, deadline: Instant) -> io::Result<OutputPage> {
    let stream = query.stream.map(|stream| match stream {
        OutputStream::Stdout => Stream::Stdout,
        OutputStream::Stderr => Stream::Stderr,
    });
    let pattern = query.grep.as_deref().map(OutputPattern::new).transpose();
    let pattern = pattern.map_err(|fault| io::Error::other(format!("the pattern {fault}")))?;
    // A line without a version may belong to any.
    let is_of_other_version = |record: &OutputRecord| {
        query.version.zip(record.version).is_some_and(|(wanted, found)| wanted != found)
    };
    let matches = |record: &OutputRecord| match &pattern {
        _ if is_of_other_version(record) => Ok(false),
        None => Ok(true),
        Some(_) if Instant::now() >= deadline => Err(io::Error::other(format!(
            "the search takes more than {} s; use a simpler pattern, or a later since",
            SEARCH_TIME_MAX.as_secs()
        ))),
        Some(pattern) => Ok(pattern.is_match(&record.text)),
    };

    let start = match query.from {
        OutputFrom::Lines { since, tail } => {
            output::find_where(directory, &Query { since, stream, tail }, matches)?
        }
        OutputFrom::Place(OutputPlace { file, offset }) => Cursor { segment: file, offset },
    };
    let page = output::read_from(directory, start, PAGE_BYTES)?;
    let mut lines = Vec::new();
    for record in page.records {
        if stream.is_none_or(|stream| stream == record.stream) && matches(&record)? {
            lines.push(line(record));
        }
    }
    Ok(OutputPage {
        lines,
        next: OutputPlace { file: page.next.segment, offset: page.next.offset },
        is_last: page.is_last,
        is_known: output::exists(directory)?,
    })
}

fn line(record: OutputRecord) -> OutputLine {
    let stream = match record.stream {
        Stream::Stdout => OutputStream::Stdout,
        Stream::Stderr => OutputStream::Stderr,
    };
    let OutputRecord { at, version, event, source, text, .. } = record;
    let event = event.and_then(|event| serde_json::from_str(&event).ok());
    OutputLine { at, stream, source, text, version, event }
}

#[cfg(test)]
mod tests {
    use capstan_guardian::output::{Bounds, Writer};
    use capstan_model::{processes::lrp::actual::ActualKey, time::Timestamp};
    use capstan_raft_store::peer::{KnownPeer, PeerError, PeerRequest, SeedError};
    use capstan_types::receptor::OutputEvent;

    use super::*;

    /// Connects node 2 to node 1 alone, which does not know `SEARCH_OUTPUT`.
    struct ToOne(Outputs);

    impl Transport for ToOne {
        fn call(
            &self,
            to: NodeId,
            _: Channel,
            request: PeerRequest,
            _: Duration,
        ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
            match (to, request) {
                (NodeId(1), PeerRequest::Application(message)) => {
                    if let Some(query) = READ_TAGGED_OUTPUT.read_request(&message) {
                        return serve_tagged(&self.0.directories, query).map(Ok).boxed();
                    }
                    let Some(query) = READ_OUTPUT.read_request(&message) else {
                        return futures::future::ready(Ok(PeerReply::Failed("unknown".to_owned()))).boxed();
                    };
                    of_this_node(&self.0.directories, query)
                        .map(|page| Ok(READ_OUTPUT.reply_result(page)))
                        .boxed()
                }
                (node, _) => {
                    let reason = "no connection".to_owned();
                    futures::future::ready(Err(PeerError::Unreachable { node, reason })).boxed()
                }
            }
        }

        fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
            panic!("a reader of output asks {address} for members")
        }
    }

    fn outputs(data: &Path, node: u64, transport: Arc<dyn Transport>) -> Outputs {
        Outputs {
            directories: CellDirectories::of(data),
            me: NodeId(node),
            transport,
            has_tags: Arc::new(|_| false),
        }
    }

    fn write(outputs: &Outputs, key: &ActualKey, lines: u64) {
        let directory = outputs.directories.output_of(key.guid.as_str(), key.index);
        let mut writer = Writer::open(&directory, Bounds::default()).unwrap();
        for number in 0..lines {
            let stream = if number % 2 == 0 { Stream::Stdout } else { Stream::Stderr };
            let text = format!("{number} {}", "x".repeat(1_000));
            let at = Timestamp(number);
            let version = [None, Some(1), Some(2)][number as usize % 3];
            let event = (number == 4).then(|| r#"{"type":"exited","status":3}"#.to_owned());
            writer.append(&OutputRecord { at, stream, version, event, source: "APP".into(), text }).unwrap();
        }
    }

    fn key() -> ActualKey {
        ActualKey::new(&"p".parse().unwrap(), 3)
    }

    fn everything() -> ReadOutput {
        let from = OutputFrom::Lines { since: None, tail: None };
        ReadOutput { key: key(), from, stream: None, grep: None, version: None }
    }

    /// Node 1 with output, node 2 without, and the transport between them.
    fn pair(directory: &Path) -> (Outputs, Outputs) {
        struct Nowhere;
        impl Transport for Nowhere {
            fn call(
                &self,
                node: NodeId,
                _: Channel,
                _: PeerRequest,
                _: Duration,
            ) -> BoxFuture<'static, Result<PeerReply, PeerError>> {
                panic!("a node that has the output calls node {node}")
            }

            fn members_at(&self, address: &str) -> BoxFuture<'static, Result<Vec<KnownPeer>, SeedError>> {
                panic!("a reader of output asks {address} for members")
            }
        }
        let first = outputs(&directory.join("1"), 1, Arc::new(Nowhere));
        let second = outputs(&directory.join("2"), 2, Arc::new(ToOne(first.clone())));
        (first, second)
    }

    #[tokio::test]
    async fn another_nodes_output_is_read_page_by_page() {
        let directory = tempfile::tempdir().unwrap();
        let (first, second) = pair(directory.path());
        write(&first, &key(), 400);
        for reader in [&first, &second] {
            let mut seen = Vec::new();
            let mut query = everything();
            let mut pages = 0;
            loop {
                let page = reader.read(NodeId(1), query.clone()).await.unwrap();
                assert!(page.is_known);
                assert!(page.lines.len() < 200, "a page is bounded");
                seen.extend(page.lines.iter().map(|line| line.at.0));
                query.from = OutputFrom::Place(page.next);
                pages += 1;
                if page.is_last {
                    break;
                }
            }
            assert_eq!(seen, (0..400).collect::<Vec<_>>());
            assert!(pages > 2);
        }
        let stderr = ReadOutput {
            from: OutputFrom::Lines { since: None, tail: Some(2) },
            stream: Some(OutputStream::Stderr),
            ..everything()
        };
        let page = second.read(NodeId(1), stderr).await.unwrap();
        assert_eq!(page.lines.iter().map(|line| line.at.0).collect::<Vec<_>>(), [397, 399]);
    }

    #[tokio::test]
    async fn a_version_has_its_own_lines_and_those_without_one() {
        let directory = tempfile::tempdir().unwrap();
        let (first, second) = pair(directory.path());
        write(&first, &key(), 6);
        let from = OutputFrom::Lines { since: None, tail: Some(3) };
        for reader in [first, Outputs { has_tags: Arc::new(|_| true), ..second }] {
            let page =
                reader.read(NodeId(1), ReadOutput { from, version: Some(1), ..everything() }).await.unwrap();
            let lines: Vec<_> =
                page.lines.into_iter().map(|line| (line.at.0, line.version, line.event)).collect();
            let exit = Some(OutputEvent::Exited { status: 3 });
            assert_eq!(lines, [(1, Some(1), None), (3, None, None), (4, Some(1), exit)]);
        }
    }

    #[tokio::test]
    async fn a_search_counts_matches_and_never_returns_other_lines() {
        let directory = tempfile::tempdir().unwrap();
        let (first, second) = pair(directory.path());
        write(&first, &key(), 40);
        let search = |pattern: &str| ReadOutput {
            from: OutputFrom::Lines { since: None, tail: Some(2) },
            grep: Some(pattern.to_owned()),
            ..everything()
        };
        for (pattern, expected) in [("7 x", &[27, 37][..]), ("^1[0-2] ", &[11, 12]), ("y", &[])] {
            let page = first.read(NodeId(1), search(pattern)).await.unwrap();
            assert_eq!(page.lines.iter().map(|line| line.at.0).collect::<Vec<_>>(), expected, "{pattern}");
        }
        let of_old_node = second.read(NodeId(1), search("7 x")).await.unwrap_err();
        let expected = "the output on node 1 cannot be searched: grep needs release 0.3.0: unknown";
        assert_eq!(of_old_node.to_string(), expected);
        let late = read(&first.directories.output_of("p", 3), &search("y"), Instant::now()).unwrap_err();
        assert!(late.to_string().contains("use a simpler pattern"), "{late}");
    }

    #[tokio::test]
    async fn a_node_without_output_answers_and_a_missing_node_is_an_error() {
        let directory = tempfile::tempdir().unwrap();
        let (_, second) = pair(directory.path());
        let page = second.read(NodeId(1), everything()).await.unwrap();
        assert_eq!((page.lines.len(), page.is_known, page.is_last), (0, false, true));
        let gone = second.read(NodeId(3), everything()).await;
        assert!(matches!(gone, Err(OutputError::Unreachable { node: NodeId(3), .. })), "{gone:?}");
    }
}
