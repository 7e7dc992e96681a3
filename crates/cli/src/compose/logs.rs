//! `capstan compose logs`: the output of all instances, each line with the name of its service.

use std::collections::BTreeMap;
use std::path::PathBuf;

use capstan_client::{
    CallError, Client, LogQuery, LogStream, LrpOutputQuery, LrpOutputStream,
    cluster::{LrpOutputRecord, LrpVersions},
    receptor::OutputLine,
    spin_cycle::UtcTime,
};
use capstan_compose::{deployed, record};
use capstan_model::processes::compose::guid_of;
use futures::{StreamExt, stream::FuturesUnordered};
use serde_json::{Value, json};

use crate::{
    console::Console,
    failure::{Exit, Failure},
    lrp::logs::window::LineWindow,
    lrp::logs::{
        all::{show_labelled, show_notice},
        escape_for_terminal,
    },
    options::{CallOptions, Output},
    period,
    text::{
        escape,
        when::{self, When},
    },
};

#[derive(Debug, clap::Args)]
pub(super) struct Logs {
    /// Only these services
    #[arg(value_name = "SERVICE")]
    services: Vec<String>,
    /// Follow the output until ctrl-C, or until all services are gone
    #[arg(short, long)]
    follow: bool,
    /// Maximum number of lines of each instance, counted from the end, or all
    #[arg(short = 'n', long, value_name = "LINES", value_parser = parse_tail)]
    tail: Option<Tail>,
    /// Only lines since this time, such as 10m or 2027-01-02T13:00:00Z
    #[arg(long, value_name = "WHEN", value_parser = when::parse)]
    since: Option<When>,
    /// Only lines written before this time, written as for --since
    #[arg(long, value_name = "WHEN", value_parser = when::parse, conflicts_with = "follow")]
    until: Option<When>,
    /// Show the time of each line
    #[arg(short, long)]
    timestamps: bool,
    /// Do not use colours
    #[arg(long)]
    no_color: bool,
    /// Leave out the names of the services
    #[arg(long)]
    no_log_prefix: bool,
    /// Compose file; before logs, -f names one too
    // It replaces the global flag of this id, whose short form means `--follow` here. `Selection` gets its values.
    #[arg(id = "files", long = "file", value_name = "FILE")]
    _files: Vec<PathBuf>,
}

/// `None` stands for all lines.
type Tail = Option<u64>;

fn parse_tail(text: &str) -> Result<Tail, &'static str> {
    if text == "all" {
        return Ok(None);
    }
    text.parse().map(Some).map_err(|_| "it must be a number, or all")
}

/// An LRP or a task.
struct LogSource {
    service: String,
    guid: String,
    is_task: bool,
    /// The time of the first line to show.
    since: Option<UtcTime>,
    /// Whether its lines have the index after the name of the service.
    has_several_instances: bool,
    /// The versions of an LRP, at the start of the command.
    versions: Option<LrpVersions>,
    /// The numbers of the releases that have made them.
    releases: BTreeMap<u64, u32>,
}

enum ServiceStream {
    Lrp(Box<LrpOutputStream>),
    Task(Box<LogStream>),
}

enum LogItem {
    /// The fields of a line, with the index of its instance; a task has none.
    Line(Value, Option<u32>),
    Notice(LrpOutputRecord),
}

/// Prints the output of the selected services: one after the other or, with `--follow`, interleaved as it arrives.
/// If some output cannot be read, prints the rest, and fails at the end.
pub(super) async fn run(
    logs: &Logs,
    project: &str,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    console.terminal.out_colour &= !logs.no_color;
    let since = logs.since.map(|since| since.from((console.now)()));
    let until = period::end(logs.since, logs.until, (console.now)())?;
    let mut window = LineWindow::new(until, logs.tail.flatten());
    let sources = log_sources(&client, project, &logs.services, since).await?;
    let mut label_width = sources.iter().map(|source| source.label(Some(0)).len()).max().unwrap_or(0);

    let mut reads = FuturesUnordered::new();
    let mut outcome = Ok(());
    // Without `--follow`, the lines of one service stay together.
    let batch_size = if logs.follow { usize::MAX } else { 1 };
    for batch in sources.chunks(batch_size) {
        reads.extend(batch.iter().map(|source| receive(&client, source, logs, None)));
        while let Some((source, read)) = reads.next().await {
            let service = escape::line(&source.service);
            match read {
                Ok(Some((item, stream))) => {
                    match item {
                        LogItem::Line(fields, index) => {
                            label_width = label_width.max(source.label(index).len());
                            let at = fields["at"].as_str().and_then(UtcTime::parse);
                            // The window may drop the line, or hold it back until `finish`.
                            let printable = window.push_line(index.unwrap_or(0), at, (source, fields, index));
                            if let Some((source, fields, index)) = printable {
                                show(source, fields, index, label_width, logs, options.output, console)?;
                            }
                        }
                        LogItem::Notice(notice) => {
                            if let Some(missing) = show_notice(&notice, &source.guid, console)?
                                && !logs.follow
                            {
                                outcome = Err(missing);
                            }
                        }
                    }
                    reads.push(receive(&client, source, logs, Some(stream)));
                }
                Ok(None) if logs.follow => console.note(&format!("{service} has ended"))?,
                Ok(None) => {}
                Err(error) if error.is_not_found() && error.code() != Some("no_such_route") => {
                    console.note(&format!("{service} has no output on any node"))?;
                }
                // One unreachable cell does not hide the output of the others.
                Err(error) => {
                    console.note(&format!("cannot read the output of {service}"))?;
                    outcome = Err(error.into());
                }
            }
            if logs.follow {
                console.flush()?;
            }
        }
        for (source, fields, index) in window.finish() {
            show(source, fields, index, label_width, logs, options.output, console)?;
        }
    }
    outcome
}

impl LogSource {
    /// Creates the log source of a service that runs as an LRP with one instance.
    fn new(service: String, guid: String, since: Option<UtcTime>) -> Self {
        Self {
            service,
            guid,
            is_task: false,
            since,
            has_several_instances: false,
            versions: None,
            releases: BTreeMap::new(),
        }
    }

    /// The mark of a line whose version did not succeed. The cluster remembers only the last failure, so a
    /// version that another one replaced before it was complete is `abandoned`. One that is younger than
    /// the command is `new`, because its lines are printed before its outcome is known.
    fn version_outcome(&self, line: &OutputLine) -> Option<&'static str> {
        let LrpVersions { update, versions, .. } = self.versions.as_ref()?;
        // `versions` has the newest first.
        if line.version? > versions.first()?.version {
            return Some("new");
        }
        let version = versions.iter().find(|version| Some(version.version) == line.version)?;
        if line.at < versions.last()?.created_at {
            // It belongs to a removed LRP with the same guid.
            None
        } else if update.failed.as_ref().is_some_and(|failed| failed.version == version.version) {
            Some("failed")
        } else if !version.complete && version.version != update.version {
            Some("abandoned")
        } else {
            None
        }
    }

    /// Returns the prefix of a log line: `SERVICE/INDEX`, or just the service if it has a single instance.
    fn label(&self, index: Option<u32>) -> String {
        match index.filter(|index| self.has_several_instances || *index > 0) {
            Some(index) => format!("{}/{index}", self.service),
            None => self.service.clone(),
        }
    }
}

/// Returns the LRPs and tasks of the `wanted` services, or of all if it is empty. Each LRP comes with its versions and
/// their releases. Fails if a wanted service does not exist, or if the stack has none.
async fn log_sources(
    client: &Client,
    project: &str,
    wanted: &[String],
    since: Option<UtcTime>,
) -> Result<Vec<LogSource>, Failure> {
    let mut sources = Vec::new();
    for deployed::DeployedLrp { marker, lrp, .. } in deployed::lrps(client, project).await? {
        let has_several_instances = lrp.instances != 1;
        sources.push(LogSource {
            has_several_instances,
            ..LogSource::new(marker.service, lrp.process_guid, since)
        });
    }
    for (service, task) in deployed::tasks(client, project).await? {
        sources.push(LogSource { is_task: true, ..LogSource::new(service, task.manifest.task_guid, since) });
    }
    // The cluster forgets a task soon, but its cell keeps the output, also that of earlier runs.
    let record = record::read(client, project).await?.record;
    for (service, run) in &record.tasks {
        if sources.iter().all(|source| source.service != *service) {
            let since = since.max(run.output_since);
            sources.push(LogSource {
                is_task: true,
                ..LogSource::new(service.clone(), guid_of(project, service), since)
            });
        }
    }

    let missing = wanted.iter().find(|name| sources.iter().all(|source| source.service != **name));
    if missing.is_some() || sources.is_empty() {
        let text = format!("{project} runs no service {}", missing.map_or("", String::as_str));
        return Err(Failure::new(
            Exit::NotFound,
            text.trim_end(),
            format!("capstan compose -p {project} ps"),
        ));
    }
    sources.retain(|source| wanted.is_empty() || wanted.contains(&source.service));

    for source in sources.iter_mut().filter(|source| !source.is_task) {
        // An error is ignored: the versions only mark lines, and the output is useful without the marks.
        source.versions = client.lrp_versions(&source.guid, None).await.ok();
        let Some(history) = &source.versions else { continue };
        for version in &history.versions {
            if let Some(release) = record.release_at(version.created_at) {
                source.releases.insert(version.version.into(), release.number);
            }
        }
    }
    Ok(sources)
}

/// Reads the next item of a source, and returns it with the stream for the next call. Opens the stream if `opened`
/// is `None`. The result is `Ok(None)` at the end of the stream.
async fn receive<'a>(
    client: &Client,
    source: &'a LogSource,
    logs: &Logs,
    opened: Option<ServiceStream>,
) -> (&'a LogSource, Result<Option<(LogItem, ServiceStream)>, CallError>) {
    let follow = logs.follow;
    // With `--until`, `LineWindow` applies the tail instead.
    let tail = if logs.until.is_some() { None } else { logs.tail.flatten() };
    let since = source.since;
    let read = async {
        let mut opened = match opened {
            Some(opened) => opened,
            None if source.is_task => {
                let query = LogQuery { follow, tail, since, ..LogQuery::default() };
                ServiceStream::Task(Box::new(client.task_logs(&source.guid, query).await?))
            }
            None => {
                let query = LrpOutputQuery { follow, tail, since, ..LrpOutputQuery::default() };
                ServiceStream::Lrp(Box::new(client.lrp_output(&source.guid, query).await?))
            }
        };
        let received = match &mut opened {
            ServiceStream::Lrp(records) => records.next().await?.map(|record| match record {
                LrpOutputRecord::Line(line) => {
                    let mut fields = json!(line);
                    if let Some(outcome) = source.version_outcome(&line.line) {
                        fields["version_outcome"] = json!(outcome);
                    }
                    LogItem::Line(fields, Some(line.index))
                }
                notice => LogItem::Notice(notice),
            }),
            ServiceStream::Task(lines) => lines.next().await?.map(|line| {
                let fields = serde_json::from_str(&line).ok().filter(Value::is_object);
                LogItem::Line(fields.unwrap_or_else(|| json!({ "text": line })), None)
            }),
        };
        Ok::<_, CallError>(received.map(|received| (received, opened)))
    };
    (source, read.await)
}

/// Prints one line of output: as JSON, or as text with the label of its service, its time, and a mark if its version
/// did not succeed. `width` is the width of the label column.
fn show(
    source: &LogSource,
    mut fields: Value,
    index: Option<u32>,
    width: usize,
    logs: &Logs,
    output: Output,
    console: &mut Console,
) -> Result<(), Failure> {
    if output == Output::Json {
        fields["service"] = json!(source.service);
        fields["index"] = json!(index);
        // One object on each line, because the output may not end.
        return Ok(console.line(fields)?);
    }
    let release = fields["version"].as_u64().and_then(|version| source.releases.get(&version));
    let mark = fields["version_outcome"].as_str().map(|outcome| match release {
        Some(number) => format!("[release {number} {outcome}] "),
        None => format!("[{outcome}] "),
    });
    let time = match fields["at"].as_str() {
        Some(at) if logs.timestamps => format!("{at} "),
        _ => String::new(),
    };
    let mark = mark.unwrap_or_default();
    let text = format!("{time}{mark}{}", fields["text"].as_str().unwrap_or_default());
    if logs.no_log_prefix {
        return Ok(console.line(escape_for_terminal(&text, console))?);
    }
    show_labelled(&source.label(index), width, &text, console)
}
