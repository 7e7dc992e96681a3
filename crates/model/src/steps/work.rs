//! The work for one try of a step. The owner of the request calls this, never apply.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::{Image, cluster::is_loopback};
use serde_json::json;

use super::{
    Action, Data, Environment, Expression, FINALLY, Frame, ITEMS_MAX, Scope, Shape, Step, Template,
    Workspace, request_outputs,
};
use crate::{
    ids::{Epoch, RequestId},
    spec::Wait,
    state::State,
    volumes::VolumeName,
    workflow::{
        chain::JobPlace,
        command::RequestArg,
        graph::Built,
        job::is_child,
        json::{JsonMap, JsonText},
        request::LiveRequest,
    },
};

/// A larger arg or item is not an environment variable. Expressions can still read it.
pub const ARG_EXPORTED_BYTES_MAX: usize = 32 * 1024;
/// The name and the value of a variable. Linux takes 128 KiB with `=` and the final NUL.
const VARIABLE_BYTES_MAX: usize = 128 * 1024 - 2;

/// A step whose turn has come.
pub struct StepTry<'a> {
    state: &'a State,
    live: &'a LiveRequest,
    /// The request with the args and the files.
    base: &'a LiveRequest,
    frame: &'a Frame,
    job: JobPlace,
    pub step: &'a Step,
    /// Its own, and the defaults.
    pub environment: Environment,
    scope: Scope,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Work {
    /// Start this child request.
    Child(Box<Built>),
    /// Build a request of this type, and start it as a child.
    Request { request_type: Arc<str>, args: JsonMap },
    /// Run this program, with the arguments behind it.
    Run(Vec<String>, Process),
    /// Create a job of the try's type with these args, and run it.
    Job(JsonMap, Process),
}

/// The surroundings of a step's process, without secrets.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Process {
    pub env: BTreeMap<String, String>,
    pub dir: Option<String>,
    /// The request whose directory the step shares.
    pub workspace: Option<RequestId>,
    pub files: BTreeMap<Arc<str>, Arc<str>>,
    pub image: Option<JobImage>,
}

/// The container of a step or a job.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobImage {
    pub image: Image,
    pub network: Option<String>,
}

impl JobImage {
    /// # Errors
    /// The image or the network has an invalid name.
    pub fn new(image: &str, network: Option<String>) -> Result<Self, String> {
        network.as_deref().map_or(Ok(()), check_network)?;
        let parsed = image.parse().map_err(|invalid| format!("image {image:.300}: {invalid}"))?;
        Ok(Self { image: parsed, network })
    }
}

pub(crate) fn check_network(name: &str) -> Result<(), String> {
    // Cells name a file after it, as they do for a volume.
    let refused = |_| format!("network {name:.300}: use A-Z a-z 0-9 _ . - and begin with a letter or digit");
    name.parse::<VolumeName>().map(drop).map_err(refused)
}

impl<'a> StepTry<'a> {
    /// `None` if the job is not a step.
    pub fn of(state: &'a State, live: &'a LiveRequest, job: JobPlace) -> Option<Self> {
        let frame = live.terms.frame.as_deref()?;
        let step = frame.step(job)?;
        let base = frame.base.map_or(Some(live), |base| state.requests.get(&base))?;
        let mut scope = Scope {
            args: RequestArg::by_name(&base.created.args),
            outputs: frame.outputs.clone(),
            ..Scope::default()
        };
        scope.outputs.extend(live.job_at(job).data.iter().map(|(name, value)| (name.clone(), value.clone())));
        scope.others.extend(frame.item(job).map(|item| ("item".into(), item.clone())));
        let scheduled_at = base.terms.origin.as_ref().and_then(|origin| origin.due).or(base.terms.not_before);
        let request = json!({
            "id": live.root().to_string(),
            "type": base.created.request_type,
            "user": base.created.user,
            "url": url_of_request(state, live.root()),
            "scheduled_at": crate::triggers::rfc3339(scheduled_at.unwrap_or(base.progress.created_at)),
        });
        scope.others.insert("request".into(), (&request).into());
        let environment = frame.environment.overridden_by(&step.environment);
        Some(Self { state, live, base, frame, job, step, environment, scope })
    }

    /// Whether its `if` is false.
    ///
    /// # Errors
    /// The `if` has no boolean value.
    pub fn is_skipped(&self) -> Result<bool, String> {
        self.step.condition.as_ref().map_or(Ok(false), |condition| Ok(!condition.holds(&self.scope)?))
    }

    /// Whether the try starts a child request, and so needs no secrets.
    pub fn is_child(&self) -> bool {
        is_child(&self.live.chain().job(self.job).job_type)
    }

    /// `secrets` has the values of the step's secrets by their variables.
    ///
    /// # Errors
    /// An expression fails, or the workspace is lost. Another try would fail in the same way.
    pub fn work(mut self, secrets: &BTreeMap<Arc<str>, String>) -> Result<Work, String> {
        self.scope.others.insert("secrets".into(), (&json!(secrets)).into());
        let (step, scope) = (self.step, &self.scope);
        if let Some(each) = &step.each {
            let shape = Shape::Each { items: items(&each.items, scope)?, parallel: each.parallel };
            let (condition, continue_on_error) =
                (each.condition.clone(), step.continue_on_error || each.runs_all);
            let item = Step { each: None, condition, continue_on_error, needs: Vec::new(), ..step.clone() };
            return self.child(shape, vec![item]);
        }
        match &step.action {
            Action::Group { steps, .. } => {
                self.child(if &*step.name == FINALLY { Shape::Finally } else { Shape::Steps }, steps.clone())
            }
            Action::Request { request_type, args } => {
                Ok(Work::Request { request_type: request_type.clone(), args: args.render_fields(scope)? })
            }
            Action::Approve(_) => self.alone(),
            _ if self.is_child() => self.alone(),
            Action::Script(script) => Ok(Work::Run(self.shell_command(script), self.process_of_run()?)),
            Action::Program(words) => {
                let words = words.iter().map(|word| word.render(scope)).collect::<Result<_, _>>()?;
                Ok(Work::Run(words, self.process_of_run()?))
            }
            Action::Sleep(duration) => Ok(Work::Job(sleep_args(duration, scope)?, Process::default())),
            Action::Job { job_type, args }
                if &**job_type == "http-request" || job_type.starts_with("lrp/") =>
            {
                Ok(Work::Job(args.render_fields(scope)?, Process::default()))
            }
            Action::Job { args, .. } => Ok(Work::Job(args.render_fields(scope)?, self.process()?)),
        }
    }

    fn alone(&self) -> Result<Work, String> {
        self.child(Shape::Single, vec![Step { condition: None, needs: Vec::new(), ..self.step.clone() }])
    }

    fn child(&self, shape: Shape, steps: Vec<Step>) -> Result<Work, String> {
        let is_group = matches!(shape, Shape::Steps | Shape::Finally);
        let workspace = match (self.frame.workspace, &self.step.action) {
            (_, Action::Group { has_workspace: true, .. }) if is_group => Workspace::Own,
            (Workspace::Own, _) if shape == Shape::Finally => Workspace::IfAlive(self.live.id()),
            (Workspace::Own, _) => Workspace::Of(self.live.id()),
            (inherited, _) => inherited,
        };
        let mut frame = Frame {
            shape,
            steps,
            environment: if is_group { self.rendered_environment()? } else { self.frame.environment.clone() },
            workspace,
            base: Some(self.base.id()),
            item: self.frame.item(self.job).cloned(),
            is_ad_hoc: self.frame.is_ad_hoc,
            ..Frame::default()
        };
        let expressions = frame.all_steps().flat_map(Step::expressions);
        let read = expressions.flat_map(Expression::references).filter_map(|path| match path[..] {
            ["steps", step, output, ..] => Some((step, output)),
            _ => request_outputs(&path),
        });
        let inherited =
            read.filter_map(|(step, output)| self.scope.outputs.get_key_value(&*format!("{step}.{output}")));
        frame.outputs = inherited.map(|(name, value)| (name.clone(), value.clone())).collect();
        let (chain, mut terms) = frame.into_chain(&self.step.name, self.scope.clone())?;
        terms.timeout = self.step.timeout.clone().filter(|_| is_group);
        let request_type = self.base.created.request_type.clone();
        Ok(Work::Child(Box::new(Built { request_type, args: Vec::new(), chain, terms, specs: None })))
    }

    /// The defaults for the steps of a group. They keep their values, whatever `item` means further inside.
    fn rendered_environment(&self) -> Result<Environment, String> {
        let mut environment = self.environment.clone();
        let Environment { env, dir, image, network, .. } = &mut environment;
        for template in env.values_mut().chain(dir).chain(image).chain(network) {
            *template = Template::literal(&template.render(&self.scope)?);
        }
        Ok(environment)
    }

    fn shell_command(&self, script: &str) -> Vec<String> {
        // Many images have no bash.
        let usual = if self.environment.image.is_some() { "sh" } else { "bash" };
        let mut words: Vec<&str> =
            self.environment.shell.as_deref().unwrap_or(usual).split_whitespace().collect();
        let program = words.first().and_then(|path| path.rsplit('/').next()).unwrap_or_default();
        match (program, words.len()) {
            // The last word is `$0`, with which a shell begins its messages.
            ("bash", 1) => words.extend(["-euo", "pipefail", "-c", script, &self.step.name]),
            ("sh" | "dash", 1) => words.extend(["-eu", "-c", script, &self.step.name]),
            ("node" | "perl" | "ruby", _) => words.extend(["-e", script]),
            _ => words.extend(["-c", script]),
        }
        words.into_iter().map(str::to_owned).collect()
    }

    fn process_of_run(&self) -> Result<Process, String> {
        let render =
            |value: &Option<Template>| value.as_ref().map(|text| text.render(&self.scope)).transpose();
        let network = render(&self.environment.network)?;
        let image =
            render(&self.environment.image)?.map(|image| JobImage::new(&image, network)).transpose()?;
        Ok(Process { image, ..self.process()? })
    }

    fn process(&self) -> Result<Process, String> {
        let item = self.scope.others.get_key_value("item");
        let exported = self.scope.args.iter().chain(item);
        let exported = exported.filter(|(_, value)| value.as_str().len() <= ARG_EXPORTED_BYTES_MAX);
        let mut env: BTreeMap<_, _> =
            exported.map(|(name, value)| (name.to_string(), value.to_plain())).collect();
        for (name, value) in &self.environment.env {
            let value = value.render(&self.scope)?;
            if name.len() + value.len() > VARIABLE_BYTES_MAX {
                return Err(format!(
                    "env: {name} has more than 128 KiB with its name; pass a file in a workspace"
                ));
            }
            env.insert(name.to_string(), value);
        }
        Ok(Process {
            env,
            dir: self.environment.dir.as_ref().map(|dir| dir.render(&self.scope)).transpose()?,
            workspace: self.workspace()?,
            files: self.base.terms.frame.as_ref().map(|frame| frame.files.clone()).unwrap_or_default(),
            image: None,
        })
    }

    /// A workspace is on the first owner of its request, and ends when the request gets another one.
    fn workspace(&self) -> Result<Option<RequestId>, String> {
        let holder = match self.frame.workspace {
            Workspace::None => return Ok(None),
            Workspace::Own => self.live.id(),
            Workspace::Of(holder) | Workspace::IfAlive(holder) => holder,
        };
        let is_here = |holder: &LiveRequest| {
            holder.progress.epoch == Epoch(1) && holder.progress.owner == self.live.progress.owner
        };
        if mutant!("workspace-continued-elsewhere") || self.state.requests.get(&holder).is_some_and(is_here) {
            return Ok(Some(holder));
        }
        sometimes!("a step finds its workspace lost");
        match self.frame.workspace {
            Workspace::IfAlive(_) => Ok(None),
            _ => Err("the workspace was lost with its node; a retry of its group starts with the first step"
                .into()),
        }
    }
}

/// The items of an `each`.
pub(super) fn items(list: &Data, scope: &Scope) -> Result<Vec<JsonText>, String> {
    let items = list.render(scope)?.elements().map_err(|kind| {
        format!("each: the value is a {kind}, not a list; use .lines, | split(',') or | fromjson")
    })?;
    if items.len() > ITEMS_MAX {
        return Err(format!("each: the list has {} items; the most is {ITEMS_MAX}", items.len()));
    }
    Ok(items)
}

/// The args of the job type `sleep`, which counts milliseconds.
pub(super) fn sleep_args(duration: &Template, scope: &Scope) -> Result<JsonMap, String> {
    let wait =
        Wait::try_from(Arc::from(duration.render(scope)?)).map_err(|invalid| format!("sleep: {invalid}"))?;
    Ok([("duration".into(), JsonText::string(&wait.duration().as_millis().to_string()))].into())
}

/// The page of a request in the web UI, at the first node that is available.
pub fn url_of_request(state: &State, request: RequestId) -> String {
    let nodes = || state.nodes.values();
    let node = nodes().find(|node| node.is_available()).or_else(|| nodes().next());
    let address = node.map_or("localhost", |node| &node.http_address);
    let scheme = if state.members.authority().is_some() && !is_loopback(address) { "https" } else { "http" };
    format!("{scheme}://{address}/ui/requests/{request}")
}
