//! `capstan spec graph REQUEST`: builds a request as a node does, and lists its jobs in a possible order.

use std::{collections::BTreeMap, path::PathBuf, sync::Arc};

use capstan_model::{
    ids::JobId,
    requests::{
        build::{
            chain::{JobPlace, ValidChain},
            graph::{BuildError, BuildProgress, Builder, BuiltRequest, CreateError},
        },
        json::{JsonMap, JsonText},
    },
};
use serde_json::{Value, json};

use super::load;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::Output,
    ports::{JobFactory, SpecTools},
    text::{
        arg, quoted_path,
        table::{Cell, Table},
    },
};

#[derive(Debug, clap::Args)]
pub struct Graph {
    /// Name of the request
    #[arg(value_name = "REQUEST")]
    name: String,
    /// Directory with the specs
    #[arg(long, value_name = "DIR", env = "CAPSTAN_SPECS_DIRECTORY")]
    specs: PathBuf,
    /// Directory with the job plugins; the command calls their `create`
    #[arg(long, value_name = "DIR", env = "CAPSTAN_JOBS_DIRECTORY")]
    jobs: Option<PathBuf>,
    /// Arg of the request, NAME=TEXT or NAME:=JSON; repeat it for each arg
    #[arg(long = "arg", value_name = "ARG", value_parser = arg::parse)]
    args: Vec<(String, Value)>,
}

/// A job as the output shows it.
struct JobView<'a> {
    chain: &'a ValidChain,
    place: JobPlace,
    /// The length of the longest path from the first job.
    step: usize,
    after: Vec<JobId>,
}

/// Builds a request from the specs of a directory, without a cluster, and prints its jobs.
pub(super) async fn run(
    graph: Graph,
    output: Output,
    tools: &dyn SpecTools,
    console: &mut Console,
) -> Result<(), Failure> {
    let specs = load(&graph.specs, tools)?;
    if !specs.warnings().is_empty() {
        let directory = quoted_path(&graph.specs);
        console.note(&format!("the specs have warnings: see capstan spec lint {directory}"))?;
    }
    let jobs = tools.job_types(graph.jobs.as_deref()).await?;
    let args: JsonMap =
        graph.args.iter().map(|(name, value)| (name.as_str().into(), JsonText::from(value))).collect();
    let builder = Builder::new(Arc::new(specs), &graph.name, &args, ids());
    let built = build(builder, &*jobs)
        .await
        .map_err(|refusal| Failure::new(Exit::Refused, refusal.to_string(), next_step(&refusal, &graph)))?;
    let shown = in_order(&built.chain);
    match output {
        Output::Json => {
            let jobs: Vec<_> = shown.iter().map(JobView::as_json).collect();
            console.json(&json!({ "request": graph.name, "jobs": jobs }))?;
        }
        Output::Table => {
            console.line(table(&shown).render(console))?;
            console.note(&format!("{} jobs", shown.len()))?;
        }
    }
    Ok(())
}

/// The next step for a request that cannot be built.
fn next_step(refusal: &BuildError, graph: &Graph) -> String {
    match refusal {
        BuildError::NotCreated { error: CreateError::UnknownType, .. } if graph.jobs.is_none() => {
            "name the directory with the job plugins with --jobs DIR".to_owned()
        }
        _ => {
            format!(
                "give its args with --arg NAME=TEXT, or see capstan spec lint {}",
                quoted_path(&graph.specs)
            )
        }
    }
}

/// Returns a generator of consecutive job ids, so that each run of the command shows the same ids.
fn ids() -> impl FnMut() -> JobId {
    let mut count = 0_u32;
    move || {
        count += 1;
        let digits = format!("{:04}", count % 10_000);
        JobId(digits.as_bytes().try_into().expect("four digits"))
    }
}

/// Drives the builder to its end, and creates the jobs that it asks for on the way.
async fn build<D: FnMut() -> JobId>(
    mut builder: Builder<D>,
    jobs: &dyn JobFactory,
) -> Result<BuiltRequest, BuildError> {
    let mut created = Vec::new();
    loop {
        match builder.step(std::mem::take(&mut created)) {
            BuildProgress::Need(calls) => created = jobs.create(calls).await,
            BuildProgress::Done(built) => return Ok(*built),
            BuildProgress::Refused(refusal) => return Err(refusal),
        }
    }
}

/// Returns the jobs by step, then by id. The step of a job is the length of the longest path to it from the first job.
fn in_order(chain: &ValidChain) -> Vec<JobView<'_>> {
    let mut predecessors: BTreeMap<JobPlace, Vec<JobId>> = BTreeMap::new();
    for job in chain.jobs() {
        for successor in &job.successors {
            predecessors.entry(*successor).or_default().push(job.id);
        }
    }

    // Visit the jobs in topological order, so that the step of a job is final before its successors need it.
    let mut steps: BTreeMap<JobPlace, usize> = BTreeMap::new();
    let mut unvisited_parents: BTreeMap<JobPlace, u32> =
        chain.places().map(|place| (place, chain.parents(place))).collect();
    let mut ready = vec![chain.source()];
    while let Some(place) = ready.pop() {
        let step = *steps.entry(place).or_insert(0);
        for successor in &chain.job(place).successors {
            let successor_step = steps.entry(*successor).or_insert(0);
            *successor_step = (*successor_step).max(step + 1);
            let parents_left = unvisited_parents.get_mut(successor).expect("every place has a count");
            *parents_left -= 1;
            if *parents_left == 0 {
                ready.push(*successor);
            }
        }
    }

    let mut shown: Vec<_> = steps
        .into_iter()
        .map(|(place, step)| JobView {
            chain,
            place,
            step,
            after: predecessors.remove(&place).unwrap_or_default(),
        })
        .collect();
    shown.sort_by_key(|job| (job.step, job.place));
    shown
}

fn table(shown: &[JobView<'_>]) -> Table {
    let mut table = Table::new(&["STEP", "JOB", "NAME", "TYPE", "ARGS", "SEQUENCE", "RETRY", "AFTER"]);
    for job in shown {
        let spec = job.chain.job(job.place);
        let args: Vec<_> = spec.args.iter().map(|(name, value)| format!("{name}={value}")).collect();
        let after: Vec<_> = job.after.iter().map(ToString::to_string).collect();
        table.row([
            Cell::number(job.step),
            Cell::text(spec.id),
            Cell::text(&spec.name),
            Cell::text(&spec.job_type),
            Cell::text(args.join(" ")),
            Cell::text(job.chain.sequence_id(spec)),
            Cell::maybe(job.retries()),
            Cell::text(after.join(" ")),
        ]);
    }
    table
}

impl JobView<'_> {
    /// The retries of the job; for the first job of a sequence, those of the sequence too.
    fn retries(&self) -> Option<String> {
        let spec = self.chain.job(self.place);
        let sequence = self.chain.sequence(spec.sequence);
        let of_sequence = if sequence.begin == self.place { sequence.retry } else { 0 };
        match (spec.retry, of_sequence) {
            (0, 0) => None,
            (0, sequence) => Some(format!("sequence {sequence}")),
            (job, 0) => Some(job.to_string()),
            (job, sequence) => Some(format!("{job}, sequence {sequence}")),
        }
    }

    fn as_json(&self) -> Value {
        let spec = self.chain.job(self.place);
        let args: BTreeMap<_, _> = spec.args.iter().map(|(name, value)| (name, value.to_value())).collect();
        json!({
            "id": spec.id.to_string(),
            "name": spec.name,
            "type": spec.job_type,
            "args": args,
            "step": self.step,
            "sequence": self.chain.sequence_id(spec).to_string(),
            "retry": spec.retry,
            "sequence_retry": self.chain.sequence(spec.sequence).retry,
            "after": self.after.iter().map(ToString::to_string).collect::<Vec<_>>(),
        })
    }
}
