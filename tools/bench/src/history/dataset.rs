//! Generates the finished requests of `bench history` and `bench backup`. All properties of a request follow
//! from its number.

use std::{
    ops::Range,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};

use anyhow::{Context, bail};
use capstan_model::{
    cluster::settings::Setting,
    ids::{Epoch, JobId, RequestId, TryNo},
    machine::command::Command,
    requests::{
        archive,
        build::{
            chain::ValidChain,
            graph::{BuildProgress, Builder, CreateOutput, CreateResponse},
        },
        command::{CreateRequest, FinishTry, RequestArg, StopRequest, TryEnd, TryId, TryReport},
        json::{JsonMap, JsonText},
        output::{Output, Tail},
        spec::ArgKind,
    },
    time::Timestamp,
};
use capstan_node::os::clock::SystemClock;
use capstan_raft_store::{
    handle::{ClusterHandle, ProposeOptions},
    ports::Clock,
};
use futures::{TryStreamExt, stream};

use super::{Trimmed, ms};

const IN_FLIGHT: usize = 256;
const REQUESTS_PER_HOST: u64 = 50;
const SPECS: &str = "sequences: {of-one: {request: true, nodes: {a: {category: job, type: sleep}}}}";

/// A clock that advances by one step for each request, so that all requests spread over some days.
pub(crate) struct SpreadClock {
    step: u64,
    start: u64,
    elapsed: AtomicU64,
}

impl SpreadClock {
    /// Creates a clock that begins at `start`, and advances by an equal step for each request. After `requests` steps,
    /// `days` have passed.
    pub(crate) fn over(days: u64, requests: u64, start: Timestamp) -> Self {
        let all = Duration::from_secs(days * 24 * 3_600).as_nanos();
        let step = u64::try_from(all).expect("months are short") / requests.max(1);
        Self { step, start: start.0, elapsed: AtomicU64::new(0) }
    }

    fn tick(&self) {
        self.elapsed.fetch_add(self.step, Ordering::Relaxed);
    }
}

impl Clock for SpreadClock {
    fn wall(&self) -> Timestamp {
        Timestamp(self.start + self.elapsed.load(Ordering::Relaxed))
    }

    fn monotonic(&self) -> Duration {
        SystemClock.monotonic() + Duration::from_nanos(self.elapsed.load(Ordering::Relaxed))
    }
}

pub(crate) struct Dataset {
    clock: Arc<SpreadClock>,
    chain: ValidChain,
    /// The only job that is not a noop.
    job: JobId,
    count: u64,
}

impl Dataset {
    pub(crate) fn new(clock: Arc<SpreadClock>) -> anyhow::Result<Self> {
        let chain = chain()?;
        let job = chain
            .jobs()
            .iter()
            .find(|spec| &*spec.job_type == "sleep")
            .context("the chain has no sleep job")?
            .id;
        Ok(Self { clock, chain, job, count: 0 })
    }

    pub(super) fn count(&self) -> u64 {
        self.count
    }

    /// The type of a request. Half of all requests have the first type, a quarter the second, and so on.
    pub(super) fn kind(number: u64) -> String {
        format!("kind-{}", (mixed(number) >> 32).trailing_ones().min(9))
    }

    /// The user of a request: one of 200, or `seldom` for about one request in 100,000.
    pub(super) fn user(number: u64) -> String {
        match number % 99_991 {
            7 => "seldom".to_owned(),
            _ => format!("user-{}", mixed(number) % 200),
        }
    }

    /// The host of a request. The requests of a host spread over the whole time.
    pub(super) fn host(&self, number: u64) -> String {
        format!("host-{}", number % (self.count / REQUESTS_PER_HOST).max(1))
    }

    /// The time at which request `number` was created.
    pub(super) fn at(&self, number: u64) -> Timestamp {
        Timestamp(self.clock.start + number * self.clock.step)
    }

    /// Creates and ends requests until there are `count`.
    pub(crate) async fn fill(&mut self, cluster: &ClusterHandle, count: u64) -> anyhow::Result<()> {
        let numbers: Range<u64> = self.count..count;
        // `host` depends on the final count, also for requests that exist already.
        self.count = count;
        let dataset = &*self;
        stream::iter(numbers.map(Ok))
            .try_for_each_concurrent(IN_FLIGHT, |number| async move {
                dataset.create_and_finish(cluster, number).await
            })
            .await
    }

    /// Creates request `number`, and finishes its only job. Of 50 requests, three fail, one is stopped, and the others
    /// complete.
    async fn create_and_finish(&self, cluster: &ClusterHandle, number: u64) -> anyhow::Result<()> {
        self.clock.tick();
        let id =
            RequestId::from_parts(u32::try_from(self.clock.wall().as_secs())?, mixed(number).to_be_bytes());
        let kind = Self::kind(number);
        // One slow query relies on no request having both `kind-0` and `side=right`.
        let side = if kind == "kind-0" { "left" } else { "right" };
        let args =
            [("host", self.host(number)), ("ticket", format!("T-{number}")), ("side", side.to_owned())];
        let create = CreateRequest {
            id,
            request_type: kind.into(),
            user: Self::user(number).into(),
            args: args.iter().map(|(name, value)| arg(name, value)).collect(),
            chain: self.chain.clone(),
            specs: None,
            trace_parent: None,
        };
        propose(cluster, Command::CreateRequest(Arc::new(create))).await?;

        let end = match (mixed(number) >> 16) % 50 {
            0..=2 => TryEnd::Failed,
            3 => TryEnd::Stopped,
            _ => TryEnd::Complete,
        };
        if end == TryEnd::Stopped {
            propose(cluster, Command::StopRequest(StopRequest { request: id, force: false })).await?;
        }

        let request = id;
        let job = self.job;
        let incarnation = cluster.incarnation();
        let id = TryId { request, job, try_no: TryNo(1), epoch: Epoch(1), incarnation };
        let text = format!("request {number}: 12 files packed, 345,678 bytes written to disk\n");
        let report = TryReport {
            end,
            exit: i64::from(end == TryEnd::Failed),
            error: "".into(),
            stdout: Output::new(Tail { bytes: text.as_bytes(), dropped: 0 }, 1_024),
            stderr: Output::default(),
            started_at: self.clock.wall(),
            finished_at: self.clock.wall(),
            job_data: JsonMap::new(),
            skipped: false,
            artifact: None,
        };
        propose(cluster, Command::FinishTry(Box::new(FinishTry { id, report }))).await
    }

    /// Deletes the oldest `count` requests, as the converger of the leader does.
    pub(super) async fn trim(&self, cluster: &ClusterHandle, count: u64) -> anyhow::Result<Trimmed> {
        // The setting allows no limit below 1,000.
        let keep = (self.count - count).max(1_000);
        propose(cluster, Command::SetSetting(Setting::ArchiveRequestsMax(keep))).await?;

        let count_before = cluster.view().state().archive.count();
        let begun = Instant::now();
        let mut longest_commit = Duration::ZERO;
        loop {
            let view = cluster.view();
            let now = view.state().log_time();
            let Some(trim) = archive::trim_requests(view.state(), &view, now)? else { break };
            let proposed_at = Instant::now();
            propose(cluster, Command::TrimRequests(Box::new(trim))).await?;
            longest_commit = longest_commit.max(proposed_at.elapsed());
        }
        let requests = count_before - cluster.view().state().archive.count();
        let per_second = requests as f64 / begun.elapsed().as_secs_f64();
        Ok(Trimmed { requests, per_second, longest_ms: ms(longest_commit) })
    }
}

/// Maps each number to a different pseudo-random one.
pub(super) fn mixed(number: u64) -> u64 {
    let mixed =
        (number ^ (number >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9).wrapping_add(0x9e37_79b9_7f4a_7c15);
    let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
    mixed ^ (mixed >> 31)
}

async fn propose(cluster: &ClusterHandle, command: Command) -> anyhow::Result<()> {
    cluster.propose(command, ProposeOptions::progress()).await?.reply?;
    Ok(())
}

fn arg(name: &str, value: &str) -> RequestArg {
    RequestArg {
        pos: 0,
        name: name.into(),
        desc: "".into(),
        kind: ArgKind::Required,
        given: true,
        default: None,
        value: JsonText::string(value),
    }
}

/// The jobs of every request: one job between the noops that begin and end a sequence.
fn chain() -> anyhow::Result<ValidChain> {
    let specs = Arc::new(
        capstan_formats::spec::load([("specs.yaml", SPECS)]).expect("the specs of this file are valid"),
    );
    let mut job_count = 0_u32;
    let next_job_id = move || {
        job_count += 1;
        format!("{job_count:04}").parse().expect("four digits")
    };
    let mut builder = Builder::new(specs, "of-one", &JsonMap::new(), next_job_id);

    // The builder asks for each job to be created. Reply with empty outputs until the chain is complete.
    let mut responses = Vec::new();
    loop {
        match builder.step(std::mem::take(&mut responses)) {
            BuildProgress::Done(built) => return Ok(built.chain),
            BuildProgress::Refused(error) => bail!("{error}"),
            BuildProgress::Need(calls) => {
                let made = calls
                    .into_iter()
                    .map(|call| CreateResponse { job: call.job, result: Ok(CreateOutput::default()) });
                responses.extend(made);
            }
        }
    }
}
