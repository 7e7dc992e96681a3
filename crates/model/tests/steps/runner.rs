//! Plays scripts against a [`World`]. The output repeats each command, and shows the tries that did not
//! complete, the requests that ended, and the live ones. `UPDATE_GOLDENFILES=1` records.

use std::{collections::BTreeMap, error::Error, sync::Arc, time::Duration};

use capstan_formats::spec::{JobTypes, lint};
use capstan_model::{
    cluster::{labels::SetLabels, workers::WorkersCommand},
    ids::{GuardianId, NodeId, RequestId},
    machine::{command::Command as ModelCommand, event::Event, rows::Table},
    placement::auction::parts,
    requests::{
        archive,
        build::chain::JobPlace,
        command::{
            CreateRequest, DecideApproval, FailUnmatched, PauseRequest, ResumeRequest, StopRequest, TryEnd,
        },
        event::WorkflowEvent,
        job::JobPhase,
        json::{JsonMap, JsonText},
        placement::adoption::{AdoptionCommand, DetachedWork},
        policy::RequestPolicy,
        request::LiveRequest,
        spec::Finding,
        steps::{BUILD, CONTAINER, Data, Scope, StepWork, Template},
        triggers::{Cause, TriggerCommand, TriggerEvent},
        view::RunningTry,
    },
    time::Timestamp,
};
use goldenscript::Context;

use crate::{
    common::incarnation,
    steps_world::{World, request},
    workflow_runner::command::{End, Request},
};

type Transcript = Result<String, Box<dyn Error>>;

#[derive(goldenscript::Command)]
enum Command {
    /// Query: the findings of the files 1.yaml, 2.yaml and so on. Windows must not change them.
    Lint(Vec<String>),
    /// Query: the value of a string with expressions.
    Eval {
        text: String,
        #[arg(optional)]
        args: BTreeMap<String, String>,
    },
    /// Pushes `NAME=TEXT` as the file NAME.yaml.
    Push {
        #[arg(optional)]
        files: BTreeMap<String, String>,
    },
    Join {
        node: u64,
        #[arg(key)]
        slots: Option<u32>,
        #[arg(key)]
        images: Option<bool>,
        #[arg(key)]
        buildah: Option<bool>,
    },
    /// Raises the cluster version.
    Version(u32),
    /// A node dies, and the cluster does not know that yet.
    Kill(u64),
    /// The nodes whose heartbeats are late from now on.
    Late(#[arg(optional)] Vec<u64>),
    Impaired(u64, bool),
    Lose(u64),
    /// A node shuts down, with whether it restarts.
    Leave(u64, bool),
    /// Its next incarnation joins.
    Rejoin(u64),
    /// A node reports the guardian service with this number.
    Guardian(u64, u64),
    /// The leader has waited for grace periods of so many seconds.
    Expire(u64),
    Drain(u64),
    Undrain(u64),
    /// Sets labels of a node, or its `name`. An empty value removes one.
    Label {
        node: u64,
        #[arg(optional)]
        labels: BTreeMap<String, String>,
    },
    /// The leader has found no machine for the unmatched jobs since so many seconds ago.
    Unmatched(u64),
    /// Whether owners are slow: they start no children and skip no steps, and the leader places no parts.
    Slow(bool),
    /// Seconds pass, and the leader proposes what is due, also for triggers.
    Wait(u64),
    Start {
        request: Request,
        request_type: String,
        /// The seconds for which it waits.
        #[arg(key)]
        delay: Option<u64>,
        #[arg(optional)]
        args: BTreeMap<String, String>,
    },
    /// Completes the try of `STEP` or `STEP/ITEM`, with outputs.
    Done {
        request: Request,
        step: String,
        #[arg(optional)]
        outputs: BTreeMap<String, String>,
    },
    End {
        request: Request,
        step: String,
        end: End,
        #[arg(optional)]
        outputs: BTreeMap<String, String>,
    },
    /// Query: what the owner runs for a step.
    Work {
        request: Request,
        step: String,
    },
    Decide {
        request: Request,
        approved: bool,
    },
    Stop {
        request: Request,
        #[arg(key)]
        force: Option<bool>,
    },
    Pause(Request),
    Resume(Request),
    Retry {
        request: Request,
        finished: Request,
    },
    /// Removes the oldest finished requests but so many, and counts the rows of the others.
    Trim(u64),
    /// Calls a webhook so many times, and shows the last reply.
    Hook {
        trigger: String,
        calls: u32,
    },
    PauseTrigger(String),
    ResumeTrigger(String),
}

/// A command and its text.
pub(super) struct Line(Command, String);

impl TryFrom<&goldenscript::Command> for Line {
    type Error = Box<dyn Error>;

    fn try_from(command: &goldenscript::Command) -> Result<Self, Self::Error> {
        Ok(Self(command.try_into()?, command.to_string()))
    }
}

pub(super) struct Runner {
    world: World,
    is_slow: bool,
    /// Also those that have ended.
    created: BTreeMap<RequestId, (Arc<CreateRequest>, Arc<RequestPolicy>)>,
}

impl Default for Runner {
    fn default() -> Self {
        Self { world: World::new(), is_slow: false, created: BTreeMap::new() }
    }
}

impl goldenscript::Runner for Runner {
    type Command = Line;

    fn run(&mut self, Line(command, text): &Line, _: &Context) -> Transcript {
        let shown = match command {
            Command::Lint(texts) => return Ok(findings(texts)),
            Command::Push { files } => {
                let files = files.iter().map(|(name, text)| (format!("{name}.yaml"), text.clone()));
                self.world.push(&files.collect()).map_err(|findings| lines(&findings))?;
                return Ok(String::new());
            }
            Command::Join { node, slots, images, buildah } => {
                let types = [images.map(|_| CONTAINER), buildah.map(|_| BUILD)];
                self.world.join_with(*node, slots.unwrap_or(9), &Vec::from_iter(types.into_iter().flatten()));
                return Ok(String::new());
            }
            Command::Version(to) => {
                self.world.raise(*to);
                return Ok(String::new());
            }
            Command::Eval { text, args } => {
                let scope = Scope { args: json_map(args), ..Scope::default() };
                let value = Template::parse(text).map_err(|error| error.to_string());
                let value = value.and_then(|text| Data::Text(text).render(&scope).map_err(|e| e.to_string()));
                value.map_or_else(|error| format!("error: {error}"), |value| value.to_string())
            }
            Command::Work { request, step } => self.work(request.0, step)?,
            Command::Trim(kept) => self.trim(*kept)?,
            _ => {
                let refusal = self.change(command).err().map(|refusal| format!("refused: {refusal}"));
                if !self.is_slow {
                    self.world.prepare_tries();
                }
                refusal.into_iter().chain(self.news()).chain(self.live()).collect::<Vec<_>>().join(" | ")
            }
        };
        Ok(format!("{text:<28} => {shown}").trim_end().to_owned())
    }
}

impl Runner {
    fn change(&mut self, command: &Command) -> Result<(), Box<dyn Error>> {
        let world = &mut self.world;
        let command = match command {
            Command::Kill(node) => {
                world.dead.push(NodeId(*node));
                return Ok(());
            }
            Command::Late(nodes) => {
                world.late = nodes.iter().copied().map(NodeId).collect();
                return Ok(());
            }
            Command::Impaired(node, is_impaired) => {
                ModelCommand::SetImpaired { incarnation: incarnation(*node, 1), is_impaired: *is_impaired }
            }
            Command::Lose(node) => {
                world.apply(ModelCommand::NodeLost { incarnation: world.newest(*node), term: 0 })?;
                ModelCommand::TakeOver
            }
            Command::Leave(node, restarts) => {
                let incarnation = world.newest(*node);
                if *restarts {
                    world.apply(ModelCommand::Adoption(AdoptionCommand::Restart { incarnation }))?;
                }
                ModelCommand::NodeLeaving { incarnation }
            }
            Command::Rejoin(node) => {
                world.restart(*node);
                return Ok(());
            }
            Command::Guardian(node, number) => {
                let guardian = Some(GuardianId(incarnation(*node, *number)));
                ModelCommand::Adoption(AdoptionCommand::Adopt { incarnation: world.newest(*node), guardian })
            }
            Command::Expire(secs) => {
                let host = world.state().detached().first().ok_or("nothing is detached")?.host;
                ModelCommand::Adoption(AdoptionCommand::Expire(DetachedWork {
                    host,
                    grace: Duration::from_secs(*secs),
                }))
            }
            Command::Drain(node) => ModelCommand::DrainNode { node: NodeId(*node), hold_alerts_secs: None },
            Command::Undrain(node) => ModelCommand::UndrainNode { node: NodeId(*node) },
            Command::Label { node, labels } => {
                let value = |value: &str| (!value.is_empty()).then(|| Arc::from(value));
                let mut values: BTreeMap<Arc<str>, _> =
                    labels.iter().map(|(key, of_key)| (Arc::from(&**key), value(of_key))).collect();
                let name = values.remove("name").flatten();
                let set = SetLabels { node: NodeId(*node), name, is_reserved: None, values };
                ModelCommand::Workers(WorkersCommand::SetLabels(Box::new(set)))
            }
            Command::Unmatched(secs) => {
                let since = Timestamp::ZERO.after(Duration::from_secs(world.now().as_secs() - secs));
                ModelCommand::FailUnmatched(FailUnmatched {
                    jobs: parts::unmatched(world.state()).collect(),
                    since,
                })
            }
            Command::Slow(is_slow) => {
                self.is_slow = *is_slow;
                return Ok(());
            }
            Command::Wait(secs) => {
                world.wait(*secs);
                world.fire_due();
                ModelCommand::TakeOver
            }
            Command::Start { request, request_type, delay, args } => {
                let mut built = world.build(request_type, &json_map(args))?;
                built.policy.not_before = delay.map(|secs| world.now().after(Duration::from_secs(secs)));
                built.into_command(request.0, "".into())
            }
            Command::Done { request, step, outputs } => {
                return self.end(request.0, step, TryEnd::Complete, outputs);
            }
            Command::End { request, step, end, outputs } => return self.end(request.0, step, end.0, outputs),
            Command::Decide { request, approved } => {
                let mut family = world.state().requests.family(request.0);
                let found = family.find_map(|live| Some((live.id(), live.awaiting().next()?)));
                let (request, awaited) = found.ok_or("no approval waits")?;
                let job = awaited.spec.id;
                let try_no = awaited.try_no;
                let by = "ann".into();
                let comment = "".into();
                ModelCommand::DecideApproval(DecideApproval {
                    request,
                    job,
                    try_no,
                    approved: *approved,
                    by,
                    comment,
                })
            }
            Command::Stop { request, force } => {
                ModelCommand::StopRequest(StopRequest { request: request.0, force: *force == Some(true) })
            }
            Command::Pause(request) => {
                ModelCommand::PauseRequest(PauseRequest { request: request.0, by: "".into() })
            }
            Command::Resume(request) => {
                ModelCommand::ResumeRequest(ResumeRequest { request: request.0, by: "".into() })
            }
            Command::Retry { request, finished } => {
                let finished =
                    archive::finished_for_retry(&world.rows(), finished.0)?.ok_or("it has not ended")?;
                finished.retry()?.into_command(request.0, "".into())
            }
            Command::Hook { trigger, calls } => {
                return (0..*calls).try_for_each(|_| {
                    Ok(world.fire(trigger, Cause::Webhook, &Scope::default()).map(drop)?)
                });
            }
            Command::PauseTrigger(name) => {
                ModelCommand::Trigger(TriggerCommand::Pause { trigger: (**name).into(), by: "ann".into() })
            }
            Command::ResumeTrigger(name) => ModelCommand::Trigger(TriggerCommand::Resume {
                trigger: (**name).into(),
                next: world.next_due(name),
            }),
            _ => unreachable!("it shows no requests"),
        };
        Ok(world.apply(command).map(drop)?)
    }

    fn find(&self, root: RequestId, step: &str) -> Result<RunningTry<'_>, String> {
        let is_it = |running: &RunningTry<'_>| {
            running.live.root() == root
                && job_name(&running.live.created, &running.live.policy, running.place) == step
        };
        self.world.running().find(is_it).ok_or_else(|| format!("{step} does not run"))
    }

    fn end(
        &mut self,
        root: RequestId,
        step: &str,
        end: TryEnd,
        outputs: &BTreeMap<String, String>,
    ) -> Result<(), Box<dyn Error>> {
        let id = self.find(root, step)?.id;
        Ok(self.world.end(id, end, &json_map(outputs)).map(drop)?)
    }

    fn work(&self, root: RequestId, step: &str) -> Transcript {
        let (what, process) = match self.world.work(&self.find(root, step)?)? {
            Some(StepWork::Run(words, process)) => (format!("{words:?}"), process),
            Some(StepWork::Job(args, process)) => (pairs(&args), process),
            _ => return Err("it has no process".into()),
        };
        let env = process.env.iter().map(|(name, value)| format!(" {name}={value:?}"));
        let dir = process.dir.iter().map(|dir| format!(" in {dir}"));
        let owned = if process.owns_workspace { " that it owns" } else { "" };
        let workspace = process.workspace.map(|_| format!(" in a workspace{owned}"));
        let files = process.files.keys().map(|path| format!(" with {path}"));
        let image = process.image.iter().map(|of| format!(" in {} on {:?}", of.image, of.network));
        let image = image.chain(process.services.iter().map(|it| {
            format!(" beside {}={} {:?} {:?} {:?}", it.name, it.image.image, it.command, it.env, it.checks)
        }));
        Ok([what].into_iter().chain(image).chain(env).chain(dir).chain(workspace).chain(files).collect())
    }

    fn trim(&mut self, kept: u64) -> Transcript {
        let world = &mut self.world;
        while let Some(trim) = archive::trim_requests_to(world.state(), &world.rows(), world.now(), kept)? {
            world.apply(ModelCommand::TrimRequests(Box::new(trim)))?;
        }
        let tables = world.replica.rows.keys().filter_map(|key| Table::of(key));
        let mut counts = BTreeMap::<String, usize>::new();
        for table in tables.filter(|table| !table.is_live()) {
            *counts.entry(format!("{table:?}")).or_default() += 1;
        }
        counts.retain(|table, _| !table.contains("Event") && !table.contains("Audit"));
        Ok(format!("{counts:?}"))
    }

    /// What has happened since the last command.
    fn news(&mut self) -> Vec<String> {
        let mut news = Vec::new();
        for event in std::mem::take(&mut self.world.events) {
            match event {
                Event::Workflow(WorkflowEvent::RequestCreated { request, policy, .. }) => {
                    self.created.insert(request.id, (request, policy));
                }
                Event::Workflow(WorkflowEvent::TryEnded(ended)) => {
                    let (created, policy) = &self.created[&ended.request];
                    let report = &ended.report;
                    let end = if report.skipped { "SKIPPED" } else { report.end.state().name() };
                    let text = format!("{} {end} {}", job_name(created, policy, ended.job), report.error);
                    news.extend((end != "COMPLETE").then(|| text.trim_end().to_owned()));
                }
                Event::Workflow(WorkflowEvent::RequestEnded { request, state, is_child: false, .. }) => {
                    news.push(format!("{} ended {}", name_of(request), state.name()));
                }
                Event::Trigger(TriggerEvent::Fired { name, request }) => {
                    news.push(format!("{name} fired {}", name_of(request)));
                }
                Event::Trigger(TriggerEvent::Missed { name, missed, .. }) => {
                    news.push(format!("{name} missed {}: {}", missed.count, missed.reason));
                }
                Event::Trigger(TriggerEvent::Queued(pending)) => {
                    news.push(format!("{} is due", pending.trigger));
                }
                _ => {}
            }
        }
        news
    }

    /// The active jobs of each live request and its children.
    fn live(&self) -> Vec<String> {
        let requests = &self.world.state().requests;
        let roots = (0..=u8::MAX).map(request).filter(|root| requests.get(root).is_some());
        let describe = |root| {
            let mut jobs: Vec<String> = requests.family(root).flat_map(|live| self.jobs(live)).collect();
            jobs.sort();
            format!("{}: {}", name_of(root), jobs.join(", "))
        };
        roots.map(describe).collect()
    }

    fn jobs(&self, live: &LiveRequest) -> Vec<String> {
        if live.progress.owner.is_none() {
            let limit = live.awaited_limit().map(|limit| format!("limit {}", limit.name));
            let time = live.starts_at().map(|at| format!("until {} s", at.as_secs()));
            return vec![format!("({})", time.or(limit).unwrap_or_else(|| "no owner".to_owned()))];
        }
        let describe = |place: JobPlace| {
            let running =
                self.world.running().find(|found| (found.id.request, found.place) == (live.id(), place));
            let unmatched = live.awaited_host(place).and_then(|needs| self.world.state().why_no_host(needs));
            let how = match (running, live.job_at(place).phase) {
                (None, _) if unmatched.is_some() => format!(" ({})", unmatched?),
                (Some(running), _) if running.stop_requested => " (stopping)".to_owned(),
                _ if self.world.state().why_detached(live, place).is_some() => " (detached)".to_owned(),
                (Some(running), _) => format!(" on {}", running.id.incarnation.node),
                (_, JobPhase::Ready) if live.policy.lock(place).is_some() => " (lock)".to_owned(),
                (_, JobPhase::Ready) => " (slot)".to_owned(),
                (_, JobPhase::RetryWait { until }) => format!(" (until {} s)", until.as_secs()),
                (_, JobPhase::Awaiting { .. }) => format!(" asks {}", pairs(&live.chain().job(place).args)),
                _ => return None,
            };
            Some(job_name(&live.created, &live.policy, place) + &how)
        };
        let pause = live.control.paused.as_ref().filter(|_| live.policy.parent.is_none());
        live.chain().places().filter_map(describe).chain(pause.map(|_| "(paused)".to_owned())).collect()
    }
}

fn name_of(request: RequestId) -> String {
    format!("r{}", request.0[11])
}

/// `STEP`, or `STEP/ITEM` inside an `each`.
fn job_name(created: &CreateRequest, policy: &RequestPolicy, job: JobPlace) -> String {
    let item =
        policy.frame.as_ref().and_then(|frame| frame.item(job)).map(|item| format!("/{}", item.to_plain()));
    format!("{}{}", created.chain.job(job).name, item.unwrap_or_default())
}

fn pairs(map: &JsonMap) -> String {
    map.iter().map(|(name, value)| format!("{name}={value}")).collect::<Vec<_>>().join(" ")
}

/// Valid JSON is JSON, and any other text is a string.
fn json_map(values: &BTreeMap<String, String>) -> JsonMap {
    let value = |text: &str| JsonText::try_from(Arc::from(text)).unwrap_or_else(|_| JsonText::string(text));
    values.iter().map(|(name, text)| ((**name).into(), value(text))).collect()
}

fn lines(findings: &[Finding]) -> String {
    let line =
        |finding: &Finding| format!("{}{finding}\n", if finding.is_error() { "" } else { "warning: " });
    findings.iter().map(line).collect()
}

fn findings(texts: &[String]) -> String {
    let [found, on_windows] = [("", "\n"), ("\u{feff}", "\r\n")].map(|(mark, line_end)| {
        let file = |(number, text): (u32, &String)| {
            (
                format!("{number}.yaml"),
                Ok(mark.to_owned() + &text.trim_start_matches('\n').replace('\n', line_end)),
            )
        };
        let linted = lint((1..).zip(texts).map(file), &JobTypes::default());
        (lines(&linted.findings), linted.built().map(|request| request.frame.clone()).collect::<Vec<_>>())
    });
    assert_eq!(found, on_windows, "a byte-order mark or CRLF changes the result");
    if found.0.is_empty() { "clean".to_owned() } else { found.0 }
}
