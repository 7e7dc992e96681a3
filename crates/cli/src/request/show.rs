//! `capstan request show ID`.

use std::collections::BTreeMap;

use capstan_client::{
    ReadOptions,
    cluster::{ArtifactEntry, RequestDetail},
    spin_cycle::{ArgKind, Job, JobStatus, Request, RequestArg, State, UtcTime},
    words::plain,
};

use super::{detail, download, outline, request_failure};
use crate::{
    console::{Console, shade_of},
    failure::Failure,
    options::{CallOptions, Output},
    text::{
        escape,
        table::{Cell, Table},
        time::{between, duration, when},
    },
};

#[derive(Debug, clap::Args)]
pub struct Show {
    /// Id of the request
    id: String,
    /// Show all jobs, also those that only mark the start or the end of a group
    #[arg(long)]
    all: bool,
}

/// The JSON output: Spin Cycle's fields, and Capstan's own under `capstan`.
#[derive(serde::Serialize)]
struct RequestJson {
    #[serde(flatten)]
    request: Request,
    capstan: RequestDetail,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    artifacts: Vec<ArtifactEntry>,
}

/// Prints the facts of a request, its args, its jobs and its artifacts.
pub(super) async fn run(show: Show, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let request =
        client.request(&show.id, ReadOptions::default()).await.map_err(request_failure(&show.id))?;
    let capstan =
        client.request_detail(&show.id, ReadOptions::default()).await.map_err(request_failure(&show.id))?;
    let artifacts = download::list(&client, &show.id).await?;
    if options.output == Output::Json {
        return Ok(console.json(&RequestJson { request, capstan, artifacts })?);
    }

    let running = if request.state.is_final() {
        Vec::new()
    } else {
        client.running(Some(&show.id), ReadOptions::default()).await?.jobs
    };
    // `--all` lists the chain instead, unless jobs are placed: only the outline has their machines.
    let outline = outline::read(&client, &show.id).await?.filter(|outline| !show.all || outline.has_nodes());
    let now = (console.now)();
    let progress = match &outline {
        Some(outline) => outline.progress(),
        None => (capstan.finished_jobs, capstan.total_jobs),
    };
    console.line(facts(&request, &capstan, progress, now, console))?;
    let (kept, _total) =
        if capstan.retry_of.is_some() { outline::count_kept_jobs(&client, &capstan).await? } else { (0, 0) };
    for line in detail::lines(&capstan, kept, now) {
        console.line(line)?;
    }
    if !request.args.is_empty() {
        console.line(format!("\n{}", arg_table(&request.args).render(console)))?;
    }

    let Some(chain) = &request.job_chain else { return Ok(()) };
    let (table, hidden_jobs) = match &outline {
        Some(outline) => outline.table(chain, &running, now, show.all),
        None => (job_table(&chain.in_order(), &running, now), 0),
    };
    console.line(format!("\n{}", table.render(console)))?;
    if hidden_jobs > 0 {
        let note = format!("{hidden_jobs} jobs not shown; use --all to show all");
        console.note_dim(&note)?;
    }
    download::show(&artifacts, &request.id, show.all, console)?;
    if request.state == State::Fail {
        console.note(&format!("next: capstan request log {}", escape::line(&request.id)))?;
    }
    Ok(())
}

/// Formats the basic facts of a request, one a line. `complete` and `total` count the jobs.
fn facts(
    request: &Request,
    detail: &RequestDetail,
    (complete, total): (u32, u32),
    now: UtcTime,
    console: &Console,
) -> String {
    let moment = |moment: Option<UtcTime>| moment.map_or_else(|| "-".to_owned(), |moment| when(moment, now));
    let or_dash = |text: &str| if text.is_empty() { "-".to_owned() } else { escape::line(text) };
    let took = request.started_at.and_then(|start| between(start, request.finished_at.unwrap_or(now)));
    // `jr_url` is Spin Cycle's field for the node that runs the request.
    let node_name = if request.jr_url.is_empty() { None } else { detail.node_name.as_ref() };
    let mut facts = vec![
        ("id", escape::line(&request.id)),
        ("request", escape::line(&request.kind)),
        ("state", console.painted(shade_of(request.state), request.state.name())),
        ("user", or_dash(&request.user)),
        ("created", when(request.created_at, now)),
        ("started", moment(request.started_at)),
        ("finished", moment(request.finished_at)),
        ("took", took.map_or_else(|| "-".to_owned(), duration)),
        ("jobs", format!("{complete} of {total} complete")),
        ("node", or_dash(node_name.unwrap_or(&request.jr_url))),
    ];
    if let Some(title) = &request.title {
        facts.insert(2, ("title", escape::line(title)));
    }
    facts.iter().map(|(name, value)| format!("{name:<10}{value}")).collect::<Vec<_>>().join("\n")
}

fn arg_table(args: &[RequestArg]) -> Table {
    let mut table = Table::new(&["ARG", "VALUE", "KIND"]);
    for arg in args {
        let kind = match (arg.kind, arg.given) {
            (ArgKind::Optional, false) => "optional, default".to_owned(),
            (kind, _) => kind.to_string(),
        };
        table.row([Cell::text(&arg.name), Cell::text(plain(&arg.value)), Cell::text(kind)]);
    }
    table
}

fn job_table(jobs: &[&Job], running: &[JobStatus], now: UtcTime) -> Table {
    let running: BTreeMap<&str, &JobStatus> = running.iter().map(|job| (job.job_id.as_str(), job)).collect();
    let mut table = Table::new(&["JOB", "NAME", "TYPE", "STATE", "TRY", "FOR", "STATUS"]);
    for job in jobs {
        let live = running.get(job.id.as_str());
        let since = live.and_then(|live| u64::try_from(live.started_at).ok()).map(UtcTime::from_unix_nanos);
        // The list of running jobs is newer than the request.
        let state = live.map_or(job.state, |live| live.state);
        table.row([
            Cell::text(&job.id),
            Cell::text(&job.name),
            Cell::text(&job.kind),
            Cell::text(state).shaded(shade_of(state)),
            Cell::maybe(live.map(|live| format!("{} of {}", live.try_no, job.retry + 1))),
            Cell::maybe(since.and_then(|since| between(since, now)).map(duration)),
            Cell::text(live.map_or("", |live| live.status.as_str())),
        ]);
    }
    table
}
