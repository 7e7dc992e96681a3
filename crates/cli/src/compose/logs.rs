//! `capstan compose logs`: the output of all instances, each line with the name of its service.

use std::path::PathBuf;

use capstan_client::{CallError, Client, LogQuery, LogStream};
use futures::{StreamExt, stream::FuturesUnordered};
use serde_json::{Map, Value};

use super::deployed;
use crate::{
    console::{Console, Shade},
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub(super) struct Logs {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Follow the output until ctrl-C, or until all instances are gone or run on other cells
    #[arg(short, long)]
    follow: bool,
    /// Maximum number of lines of each instance, counted from the end
    #[arg(long, value_name = "LINES")]
    tail: Option<u64>,
    /// Compose file; before logs, -f names one too
    // It replaces the global flag of this id, whose short form means `--follow` here. `Selection` gets its values.
    #[arg(id = "files", long = "file", value_name = "FILE")]
    _files: Vec<PathBuf>,
}

/// An instance or a task.
struct Writer {
    service: String,
    guid: String,
    /// `None` for a task.
    index: Option<u32>,
    /// The service, with the index if it has several.
    label: String,
}

pub(super) async fn run(
    logs: &Logs,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let writers = writers(&client, project, &logs.services).await?;
    let width = writers.iter().map(|writer| writer.label.len()).max().unwrap_or(0);
    let query = LogQuery { follow: logs.follow, tail: logs.tail, ..LogQuery::default() };
    let (mut reads, mut outcome) = (FuturesUnordered::new(), Ok(()));
    // Without `--follow`, the lines of one writer stay together.
    for batch in writers.chunks(if logs.follow { usize::MAX } else { 1 }) {
        reads.extend(batch.iter().map(|writer| read_line(&client, writer, query, None)));
        while let Some((writer, read)) = reads.next().await {
            let label = escape::line(&writer.label);
            match read {
                Ok(Some((line, stream))) => {
                    show(writer, line, width, options.output, console)?;
                    reads.push(read_line(&client, writer, query, Some(stream)));
                }
                Ok(None) if logs.follow => {
                    console.note(&format!("{label} has ended, or runs on another cell now"))?;
                }
                Ok(None) => {}
                Err(error) if error.is_not_found() => {
                    console.note(&format!("{label} has no output on any cell"))?;
                }
                // One unreachable cell does not hide the output of the others.
                Err(error) => {
                    console.note(&format!("cannot read the output of {label}"))?;
                    outcome = Err(error.into());
                }
            }
            if logs.follow {
                console.flush()?;
            }
        }
    }
    outcome
}

async fn writers(client: &Client, project: &str, wanted: &[String]) -> Result<Vec<Writer>, Failure> {
    let mut writers = Vec::new();
    for deployed::DeployedLrp { marker, lrp } in deployed::lrps(client, project).await? {
        let (service, count) = (&marker.service, u32::try_from(lrp.instances).unwrap_or_default());
        let indexes: Vec<u32> = match lrp.everywhere {
            Some(_) => {
                client.instances_of(&lrp.process_guid).await?.iter().map(|instance| instance.index).collect()
            }
            None => (0..count).collect(),
        };
        writers.extend(indexes.into_iter().map(|index| {
            let label = if count == 1 { service.clone() } else { format!("{service}/{index}") };
            Writer { service: service.clone(), guid: lrp.process_guid.clone(), index: Some(index), label }
        }));
    }
    for (service, task) in deployed::tasks(client, project).await? {
        writers.push(Writer { label: service.clone(), service, guid: task.manifest.task_guid, index: None });
    }
    let missing = wanted.iter().find(|name| writers.iter().all(|writer| writer.service != **name));
    if missing.is_some() || writers.is_empty() {
        let text = format!("{project} runs no service {}", missing.map_or("", String::as_str));
        return Err(Failure::new(
            Exit::NotFound,
            text.trim_end(),
            format!("capstan compose -p {project} ps"),
        ));
    }
    writers.retain(|writer| wanted.is_empty() || wanted.contains(&writer.service));
    Ok(writers)
}

/// Opens the stream for the first line, and returns it with each line.
async fn read_line<'a>(
    client: &Client,
    writer: &'a Writer,
    query: LogQuery,
    stream: Option<LogStream>,
) -> (&'a Writer, Result<Option<(String, LogStream)>, CallError>) {
    let read = async {
        let mut stream = match (stream, writer.index) {
            (Some(stream), _) => stream,
            (None, Some(index)) => client.instance_logs(&writer.guid, index, query).await?,
            (None, None) => client.task_logs(&writer.guid, query).await?,
        };
        Ok::<_, CallError>(stream.next().await?.map(|line| (line, stream)))
    };
    (writer, read.await)
}

fn show(
    writer: &Writer,
    line: String,
    width: usize,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    let parsed = serde_json::from_str::<Map<String, Value>>(&line);
    let mut fields = parsed.unwrap_or_else(|_| Map::from_iter([("text".to_owned(), line.into())]));
    if output == Output::Json {
        fields.insert("service".to_owned(), writer.service.clone().into());
        fields.insert("index".to_owned(), writer.index.into());
        // One object on each line, because the output may not end.
        return Ok(console.line(Value::Object(fields))?);
    }
    let text = fields.get("text").and_then(Value::as_str).unwrap_or_default();
    let text = if console.terminal.out { escape::line(text) } else { text.to_owned() };
    let label = console.painted(Shade::Dim, &escape::line(&format!("{:<width$} |", writer.label)));
    Ok(console.line(format!("{label} {text}"))?)
}
