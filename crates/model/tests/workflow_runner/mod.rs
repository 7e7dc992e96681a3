//! Plays scripts of requests against a replica.

pub(crate) mod command;
mod describe;
mod queries;

use std::{collections::BTreeMap, error::Error, fmt::Write, sync::Arc};

use capstan_model::{
    cluster::settings::Setting,
    ids::{Epoch, JobId, NodeId, RequestId, TryNo},
    machine::{command::Command as ModelCommand, event::Event},
    requests::{
        archive::{self, Filter, Page},
        build::graph::BuiltRequest,
        command::{
            CreateRequest, DecideApproval, Expire, FinishTry, PauseRequest, ResumeRequest, StartRetry,
            StopRequest, TryId,
        },
        json::{JsonMap, JsonText},
        output::{Output, Tail},
        request::RequestState,
        run::approval::ApprovalRecord,
        spec::Specs,
    },
    time::Timestamp,
};
use goldenscript::Context;

use self::{
    command::Command,
    describe::{describe_arg, describe_chain, describe_level, describe_reply},
};
use crate::{
    common::{Replica, command_id, entry, incarnation, joined, memory_rows::MemoryRows, sealed},
    workflow_common::{self, report},
};

#[derive(Default)]
pub(crate) struct Runner {
    replica: Replica,
    specs: Arc<Specs>,
    /// All created requests, so that scripts can name the jobs of a request that has ended.
    created: BTreeMap<RequestId, Arc<CreateRequest>>,
    at: Option<u64>,
    /// The number of the last command that needs a session.
    seq: u64,
}

type Transcript = Result<String, Box<dyn Error>>;

impl goldenscript::Runner for Runner {
    type Command = Command;

    fn run(&mut self, command: &Command, _: &Context) -> Transcript {
        match command {
            Command::Spec(texts) => Ok(self.load(texts)),
            Command::List => Ok(self.list()),
            Command::Build { request_type, args } => Ok(match self.build(request_type, args) {
                Ok(built) => describe_chain(&built.chain),
                Err(error) => format!("refused: {error}\n"),
            }),
            Command::Join { incarnation, slots, types } => {
                let mut joined = joined(incarnation.0.node.0, incarnation.0.boot);
                joined.slots = slots.unwrap_or(joined.slots);
                if let Some(types) = types {
                    joined.job_types = types.split_whitespace().map(Arc::from).collect();
                    joined.job_types.sort();
                }
                Ok(self.apply(ModelCommand::NodeJoined(joined)))
            }
            Command::At(secs) => {
                self.at = Some(*secs);
                Ok(String::new())
            }
            Command::Create { request, request_type, user, args } => {
                let built = match self.build(request_type, args) {
                    Ok(built) => built,
                    Err(error) => return Ok(format!("not built: {error}\n")),
                };
                let user = user.as_deref().unwrap_or("").into();
                Ok(self.create(built.into_command(request.0, user)))
            }
            Command::End {
                request,
                job,
                end,
                by,
                epoch,
                try_no,
                exit,
                error,
                not_started,
                stdout,
                stdout_bytes,
                data,
                data_bytes,
            } => {
                let mut id = self.try_id(request.0, job, *try_no)?;
                id.epoch = epoch.map_or(id.epoch, Epoch);
                id.incarnation = by.as_ref().map_or(id.incarnation, |by| by.0);
                let mut report = report(end.0, Timestamp(self.next_secs() * 1_000_000_000));
                if *not_started == Some(true) {
                    report.started_at = Timestamp::ZERO;
                    report.finished_at = Timestamp::ZERO;
                }
                report.exit = exit.unwrap_or(0);
                report.error = error.as_deref().unwrap_or("").into();
                if let Some(text) = stdout {
                    report.stdout = Output::new(Tail { bytes: text.as_bytes(), dropped: 0 }, 1_000);
                }
                if let Some(bytes) = stdout_bytes {
                    report.stdout = Output::Plain(vec![b'x'; *bytes].into());
                }
                if let Some((name, value)) = data.as_ref().and_then(|data| data.split_once('=')) {
                    report.job_data.insert(name.into(), JsonText::string(value));
                }
                if let Some(bytes) = data_bytes {
                    report.job_data.insert("big".into(), JsonText::string(&"x".repeat(*bytes)));
                }
                Ok(self.apply(ModelCommand::FinishTry(Box::new(FinishTry { id, report }))))
            }
            Command::Retry { request, job, try_no } => {
                let id = self.try_id(request.0, job, *try_no)?;
                Ok(self.apply(ModelCommand::StartRetry(StartRetry { id })))
            }
            Command::Stop(request) => {
                Ok(self.apply(ModelCommand::StopRequest(StopRequest { request: request.0, force: false })))
            }
            Command::Pause { request, by } => {
                let pause = PauseRequest { request: request.0, by: text(by.as_ref()) };
                Ok(self.apply(ModelCommand::PauseRequest(pause)))
            }
            Command::Resume { request, by } => {
                let resume = ResumeRequest { request: request.0, by: text(by.as_ref()) };
                Ok(self.apply(ModelCommand::ResumeRequest(resume)))
            }
            Command::Approve { request, job, by, comment, try_no } => {
                let TryId { request, job, try_no, .. } = self.try_id(request.0, job, *try_no)?;
                let by = text(by.as_ref());
                let comment = text(comment.as_ref());
                let decide = DecideApproval { request, job, try_no, approved: true, by, comment };
                Ok(self.apply(ModelCommand::DecideApproval(decide)))
            }
            Command::Reject { request, job, by, comment, try_no } => {
                let TryId { request, job, try_no, .. } = self.try_id(request.0, job, *try_no)?;
                let by = text(by.as_ref());
                let comment = text(comment.as_ref());
                let decide = DecideApproval { request, job, try_no, approved: false, by, comment };
                Ok(self.apply(ModelCommand::DecideApproval(decide)))
            }
            Command::RetryRequest { request, finished, args } => self.retry(request.0, finished.0, args),
            Command::Expire { request, job, try_no } => {
                let try_of = match job {
                    None => None,
                    Some(job) => {
                        let id = self.try_id(request.0, job, *try_no)?;
                        Some((id.job, id.try_no))
                    }
                };
                Ok(self.apply(ModelCommand::Expire(Expire { request: request.0, try_of })))
            }
            Command::Due(secs) => {
                let due = self.replica.state.requests.expired(Timestamp(*secs * 1_000_000_000));
                Ok(due.map(|due| self.describe_due(due)).collect())
            }
            Command::Decisions(request) => {
                let beyond =
                    archive::extras(&self.replica.state, &MemoryRows(&self.replica.rows), request.0)?;
                let line = |(job, try_no, decision): &(JobId, TryNo, ApprovalRecord)| {
                    format!("{job} try {try_no}: {} at {} s\n", decision.text(), decision.at.as_secs())
                };
                Ok(beyond.decisions.iter().map(line).collect())
            }
            Command::Awaiting(limit) => Ok(self.awaiting(*limit)),
            Command::Lose(incarnation) => {
                Ok(self.apply(ModelCommand::NodeLost { incarnation: incarnation.0, term: 0 }))
            }
            Command::TakeOver => Ok(self.apply(ModelCommand::TakeOver)),
            Command::Untaken => {
                let state = &self.replica.state;
                Ok(format!("{}\n", state.requests.to_take_over(state).count()))
            }
            Command::Bound(owner) => Ok(self.bound(owner.0)),
            Command::Drain(node) => {
                Ok(self.apply(ModelCommand::DrainNode { node: NodeId(*node), hold_alerts_secs: None }))
            }
            Command::Undrain(node) => Ok(self.apply(ModelCommand::UndrainNode { node: NodeId(*node) })),
            Command::Leave(incarnation) => {
                Ok(self.apply(ModelCommand::NodeLeaving { incarnation: incarnation.0 }))
            }
            Command::EndSuspended(request) => {
                Ok(self.apply(ModelCommand::EndSuspended { request: request.0 }))
            }
            Command::Set { name, value } => {
                Ok(self.apply(ModelCommand::SetSetting(Setting::parse(name, value)?)))
            }
            Command::Show(request) => self.show(request.0),
            Command::Outline(request) => self.outline(request.0),
            Command::Args(request) => Ok(self
                .created
                .get(&request.0)
                .ok_or("no such request")?
                .args
                .iter()
                .map(describe_arg)
                .collect()),
            Command::Log { request, job } => self.log(request.0, job.as_deref()),
            Command::Todo(incarnation) => Ok(self.todo(incarnation.0)),
            Command::Data { request, job } => {
                let live = self.replica.state.requests.get(&request.0).ok_or("it is not live")?;
                let (_, job) = live.job(self.job_id(request.0, job)?).ok_or("no such job")?;
                Ok(job.data.iter().map(|(name, value)| format!("{name} = {value}\n")).collect())
            }
            Command::Find { request_type, user, state, arg, since, until, offset, limit } => {
                let secs = |secs: &u64| Timestamp(*secs * 1_000_000_000);
                let states = state.iter().flat_map(|names| names.split(','));
                let filter = Filter {
                    request_type: request_type.clone(),
                    user: user.clone(),
                    states: states.map(|name| RequestState::from_name(name).unwrap()).collect(),
                    args: arg
                        .iter()
                        .filter_map(|arg| arg.split_once('='))
                        .map(|(name, value)| (name.to_owned(), value.to_owned()))
                        .collect(),
                    since: since.as_ref().map(secs),
                    until: until.as_ref().map(secs),
                    projects: None,
                };
                self.find(&filter, Page { after: None, offset: offset.unwrap_or(0), limit: *limit })
            }
        }
    }
}

impl Runner {
    fn load(&mut self, texts: &[String]) -> String {
        let files = texts.iter().enumerate().map(|(at, text)| (format!("{}.yaml", at + 1), text));
        match capstan_formats::spec::load(files) {
            Ok(specs) => {
                let names: Vec<_> = specs.sequences().map(|sequence| sequence.name.to_string()).collect();
                let warnings: String =
                    specs.warnings().iter().map(|warning| format!("warning: {warning}\n")).collect();
                self.specs = Arc::new(specs);
                format!("{warnings}loaded: {}\n", names.join(", "))
            }
            Err(errors) => {
                errors.iter().map(|error| format!("{}: {error}\n", describe_level(error.level))).collect()
            }
        }
    }

    fn build(&self, request_type: &str, args: &BTreeMap<String, String>) -> Result<BuiltRequest, String> {
        workflow_common::build(&self.specs, request_type, &json_map(args), |calls| calls.drain(..).collect())
    }

    /// Stores a request.
    fn create(&mut self, command: ModelCommand) -> String {
        let create = match &command {
            ModelCommand::CreateRequest(create) => create,
            ModelCommand::CreateWithTerms(create) => &create.create,
            other => panic!("this creates nothing: {other:?}"),
        };
        self.created.entry(create.id).or_insert(create.clone());
        self.apply(command)
    }

    fn retry(
        &mut self,
        request: RequestId,
        finished: RequestId,
        args: &BTreeMap<String, String>,
    ) -> Transcript {
        let found = archive::finished_for_retry(&MemoryRows(&self.replica.rows), finished)?;
        let finished = found.ok_or("it has not ended")?;
        let given = json_map(args);
        let planned = if finished.has_args(&given) {
            finished.retry()
        } else {
            let args = finished.args_with(&given);
            let request_type = &finished.detail.summary.request_type;
            let built =
                workflow_common::build(&self.specs, request_type, &args, |calls| calls.drain(..).collect());
            match built {
                Ok(built) => finished.retry_with(built, &given),
                Err(error) => return Ok(format!("not built: {error}\n")),
            }
        };
        match planned {
            Ok(planned) => Ok(self.create(planned.into_command(request, "".into()))),
            Err(refused) => Ok(format!("refused: {refused}\n")),
        }
    }

    fn next_secs(&self) -> u64 {
        self.at.unwrap_or(self.replica.state.log_time().as_secs() + 1)
    }

    /// Applies one command as an entry of its own.
    fn apply(&mut self, command: ModelCommand) -> String {
        let seq = if command.has_natural_key() { 0 } else { self.seq + 1 };
        self.seq = self.seq.max(seq);
        // Commands that need a session come from the current incarnation of node 1.
        let boot = self.replica.state.nodes.get(&NodeId(1)).map_or(1, |node| node.incarnation.boot);
        let entry = entry(self.next_secs(), vec![], vec![sealed(command_id(1, boot, seq), None, command)]);
        self.at = None;
        let applied = self.replica.apply(self.replica.state.index() + 1, &entry);
        let mut text = String::new();
        for (_, reply) in &applied.replies {
            writeln!(text, "{}", describe_reply(reply)).unwrap();
        }
        for event in &applied.events {
            if let Event::Workflow(event) = event {
                writeln!(text, "  {}", self.describe_event(event)).unwrap();
            }
        }
        text
    }

    /// The id of a job by its name: the first of that name that is active, else the first of that name.
    /// `#0007` names it by id.
    fn job_id(&self, request: RequestId, name: &str) -> Result<JobId, Box<dyn Error>> {
        if let Some(id) = name.strip_prefix('#') {
            return Ok(id.parse()?);
        }
        let chain = &self.created.get(&request).ok_or("no such request")?.chain;
        let named = || chain.jobs().iter().filter(|spec| *spec.name == *name).map(|spec| spec.id);
        let live = self.replica.state.requests.get(&request);
        let is_active =
            |id: &JobId| live.and_then(|live| live.job(*id)).is_some_and(|(_, job)| job.phase.is_active());
        Ok(named().find(is_active).or_else(|| named().next()).ok_or("no such job")?)
    }

    /// Names a try as its owner sees it now.
    fn try_id(&self, request: RequestId, job: &str, try_no: Option<u32>) -> Result<TryId, Box<dyn Error>> {
        let job = self.job_id(request, job)?;
        let live = self.replica.state.requests.get(&request);
        let newest = live.and_then(|live| live.job(job)).map_or(TryNo(1), |(_, job)| job.try_no);
        Ok(TryId {
            request,
            job,
            try_no: try_no.map_or(newest, TryNo),
            epoch: live.map_or(Epoch(1), |live| live.progress.epoch),
            incarnation: live.and_then(|live| live.progress.owner).unwrap_or(incarnation(1, 1)),
        })
    }
}

fn text(given: Option<&String>) -> Arc<str> {
    given.map_or("", String::as_str).into()
}

fn json_map(args: &BTreeMap<String, String>) -> JsonMap {
    // The runner reads valid JSON, and any other text as a string: `a=5` is a number, `a='"5"'` and
    // `a=x` are strings.
    let value = |text: &str| JsonText::try_from(Arc::from(text)).unwrap_or_else(|_| JsonText::string(text));
    args.iter().map(|(name, text)| (Arc::from(name.as_str()), value(text))).collect()
}
