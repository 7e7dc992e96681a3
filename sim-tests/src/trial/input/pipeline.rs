//! Derives the stand-ins and the cluster of a request from its specs, in both formats.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use capstan_model::{
    cluster::labels::Selector,
    requests::{
        job::{is_approval, runs_process},
        json::{JsonMap, JsonText},
        spec::{Node, NodeWork, Placement, Sequence, Wait},
        steps::{ARTIFACT, Action, BUILD, COMPOSE_FILES, COMPOSE_UP, Data, STATE, Scope, Step, Template},
    },
};
use serde_json::{Map, Value, json};

use super::{
    TrialFiles, TrialInput, Work, parse_args,
    specs::{self, LintedSpecs},
    stand_in_file::{DURATION_MAX, StandInFile},
};
use crate::trial::{
    TrialError,
    layout::ClusterLayout,
    stand_ins::{Programs, StepStandIn},
};

/// The default duration of a step.
const STEP_TIME: Duration = Duration::from_secs(5);
/// The same for an HTTP request, and for packing the files of a stack.
const SHORT_STEP_TIME: Duration = Duration::from_secs(1);
const HTTP_REQUEST: &str = "http-request";

/// A request to start, with its specs.
#[derive(Debug)]
pub(in crate::trial) struct Pipeline {
    pub(in crate::trial) request_type: Arc<str>,
    pub(in crate::trial) args: Map<String, Value>,
    /// The path and the text of each file to push.
    pub(in crate::trial) files: Vec<(String, String)>,
    /// The outputs that other steps read and nobody gave.
    missing_outputs: BTreeSet<StepOutput>,
    /// The steps in the stand-in file.
    described_steps: Vec<String>,
}

/// The name of a step, and that of an output.
type StepOutput = (String, Arc<str>);

impl Pipeline {
    /// The warnings that depend on the steps that the run without faults has reached.
    pub(in crate::trial) fn warnings(&self, reached: &BTreeSet<String>) -> Vec<String> {
        let mut warnings = Vec::new();
        for (step, output) in self.missing_outputs.iter().filter(|(step, _)| reached.contains(step)) {
            warnings
                .push(format!("the stand-in of step {step} has no output {output}, which the spec reads"));
        }
        for step in self.described_steps.iter().filter(|step| !reached.contains(*step)) {
            warnings
                .push(format!("step {step} has a stand-in, but does not run with these args and no faults"));
        }
        warnings
    }

    /// A stand-in file with all missing outputs, on one line.
    pub(in crate::trial) fn missing_outputs_example(&self) -> Option<String> {
        let steps: BTreeSet<&String> = self.missing_outputs.iter().map(|(step, _)| step).collect();
        let entry = |step: &String| {
            let of_step = self.missing_outputs.iter().filter(|(owner, _)| owner == step);
            let outputs: Vec<String> = of_step.map(|(_, name)| format!("{name}: VALUE")).collect();
            format!("{step}: {{outputs: {{{}}}}}", outputs.join(", "))
        };
        let entries: Vec<String> = steps.into_iter().map(entry).collect();
        (!entries.is_empty()).then(|| format!("steps: {{{}}}", entries.join(", ")))
    }
}

/// Reads and lints the specs of a request, and derives the cluster and the stand-in programs that its steps need.
/// Fails if the stand-in file names an unknown step, or if a step sleeps for too long.
pub(super) fn read(files: &TrialFiles, stand_in_file: &StandInFile) -> Result<TrialInput, TrialError> {
    let specs = LintedSpecs::read(&files.file)?;
    let request_type = specs.request_type(&files.file, files.request_type.as_deref())?;
    let args = parse_args(&files.words)?;
    let mut collector = Collector::new(stand_in_file);
    for sequence in &specs.sequences {
        collector.add_sequence(sequence, &args);
    }
    stand_in_file.check_names(&collector.step_names, &BTreeSet::new())?;

    let Collector { layout, programs, missing_outputs, read_outputs, long_sleep, .. } = collector;
    if let Some(step) = long_sleep {
        let message = format!("step {step} sleeps for more than 1h, which takes too long to simulate");
        return Err(TrialError::input(message, "try a copy of the file with a shorter `sleep`"));
    }
    let mut warnings = specs.warnings;
    let mut described_steps = Vec::new();
    for (step, entry) in stand_in_file.steps() {
        let is_read = |output: &&Arc<str>| read_outputs.contains(&(step.to_owned(), Arc::clone(output)));
        for output in entry.outputs.keys().filter(|output| !is_read(output)) {
            warnings.push(format!("nothing reads the output {output} of step {step}, so it has no effect"));
        }
        described_steps.push(step.to_owned());
    }
    let pipeline = Pipeline { request_type, args, files: specs.files, missing_outputs, described_steps };
    let work = Work::Request(pipeline);
    Ok(TrialInput { name: files.file.display().to_string(), work, layout, programs, warnings })
}

/// Walks through all steps and nodes.
struct Collector<'a> {
    stand_in_file: &'a StandInFile,
    built_in_types: BTreeSet<Arc<str>>,
    /// The args of the present sequence, as far as they are known before it runs.
    scope: Scope,
    layout: ClusterLayout,
    programs: Programs,
    /// The steps with a stand-in, as their author names them.
    step_names: BTreeSet<String>,
    read_outputs: BTreeSet<StepOutput>,
    missing_outputs: BTreeSet<StepOutput>,
    /// A step that sleeps for longer than a stand-in may take.
    long_sleep: Option<Arc<str>>,
}

impl<'a> Collector<'a> {
    fn new(stand_in_file: &'a StandInFile) -> Self {
        Self {
            stand_in_file,
            built_in_types: specs::job_types().known.into_keys().collect(),
            scope: Scope::default(),
            layout: ClusterLayout::default(),
            programs: Programs::default(),
            step_names: BTreeSet::new(),
            read_outputs: BTreeSet::new(),
            missing_outputs: BTreeSet::new(),
            long_sleep: None,
        }
    }

    /// Collects the secrets, machines and stand-ins that a sequence needs. Its expressions are rendered with `args`
    /// and the defaults of the sequence.
    fn add_sequence(&mut self, sequence: &Sequence, args: &Map<String, Value>) {
        let defaults = sequence
            .args
            .iter()
            .filter_map(|arg| Some((arg.name.clone(), JsonText::string(arg.default.as_ref()?))));
        let given = args.iter().map(|(name, value)| (name.as_str().into(), JsonText::from(value)));
        self.scope = Scope { args: defaults.chain(given).collect(), ..Scope::default() };

        self.layout.secrets.extend(sequence.secrets().iter().map(ToString::to_string));
        self.layout.secrets.extend(sequence.deployed_secrets().iter().map(ToString::to_string));
        self.add_selector(sequence.selector.as_ref());
        for node in &sequence.nodes {
            self.add_node(node);
        }
        if let Some(frame) = &sequence.frame {
            let selector = self.add_selector(frame.environment.selector.as_ref()).unwrap_or_default();
            for step in &frame.steps {
                self.add_step(step, &selector);
            }
        }
    }

    /// Collects what a step and the steps inside it need. `inherited` is the `where` of its group or its file.
    fn add_step(&mut self, step: &Step, inherited: &Selector) {
        let everywhere = step.each.as_ref().filter(|each| each.is_everywhere).map(|each| &each.items);
        let own_selector = self.add_selector(everywhere.or(step.environment.selector.as_ref()));
        let selector = own_selector.as_ref().unwrap_or(inherited);
        if let Some(resources) = &step.resources {
            self.layout.add_volumes(&resources.volumes, selector);
        }
        for inner in step.inner() {
            self.add_step(inner, selector);
        }

        let job_type: &str = match &step.action {
            // These get a stand-in, but have no job type.
            Action::Script(_) | Action::Program(_) | Action::Approve(_) => "",
            Action::Job { job_type, .. } if runs_process(job_type) || is_approval(job_type) => {
                self.add_plugin(job_type, JsonMap::new());
                job_type
            }
            Action::Sleep(duration) => return self.add_sleep(step, duration),
            Action::Job { .. } | Action::Request { .. } | Action::Group { .. } => return,
        };

        let name = written_name(&step.name);
        self.read_outputs.extend(step.outputs.iter().map(|output| (name.to_owned(), Arc::clone(output))));
        let outputs = self.add_stand_in(name, &step.name, job_type, step.timeout.as_ref());
        let is_built_in = |output: &str| [STATE, ARTIFACT].contains(&output) || job_type == BUILD;
        let missing =
            step.outputs.iter().filter(|output| !is_built_in(output) && !outputs.contains_key(*output));
        self.missing_outputs.extend(missing.map(|output| (name.to_owned(), Arc::clone(output))));
    }

    /// Remembers `step` if it sleeps for too long to be simulated. A duration that cannot be evaluated here is ignored.
    fn add_sleep(&mut self, step: &Step, duration: &Template) {
        let text = duration.render(&self.scope).ok();
        let wait = text.and_then(|text| Wait::try_from(Arc::from(text)).ok());
        if wait.is_some_and(|wait| wait.duration() > DURATION_MAX) {
            self.long_sleep = Some(Arc::clone(&step.name));
        }
    }

    /// Collects the machines and the stand-in that a node of a sequence needs. An arg that the node sets counts as a
    /// missing output unless it is passed to the node or the stand-in provides it.
    fn add_node(&mut self, node: &Node) {
        if let Some(Placement::Where(selector) | Placement::Everywhere { selector, .. }) = &node.placement {
            self.add_selector(Some(selector));
        }
        let NodeWork::Job(job_type) = &node.work else { return };
        if !runs_process(job_type) && !is_approval(job_type) {
            return;
        }

        let outputs = self.add_stand_in(&node.name, &node.name, job_type, node.timeout.as_ref());
        let is_passed = |arg: &Arc<str>| node.args.iter().any(|passed| passed.to == *arg);
        let set_args = node.sets.iter().map(|set| &set.from);
        self.read_outputs.extend(set_args.clone().map(|arg| (node.name.to_string(), Arc::clone(arg))));
        let missing = set_args.filter(|arg| !is_passed(arg) && !outputs.contains_key(*arg));
        self.missing_outputs.extend(missing.map(|arg| (node.name.to_string(), Arc::clone(arg))));
        self.add_plugin(job_type, outputs);
    }

    /// Adds the stand-in of a job, and returns its outputs. Steps of the same name in several files share one.
    fn add_stand_in(
        &mut self,
        name: &str,
        job_name: &Arc<str>,
        job_type: &str,
        timeout: Option<&Wait>,
    ) -> JsonMap {
        let only_packs = job_type == COMPOSE_FILES;
        let entry = if only_packs { None } else { self.stand_in_file.step(name) };
        let given = entry.cloned().unwrap_or_default();
        let usual_time = if only_packs || job_type == HTTP_REQUEST { SHORT_STEP_TIME } else { STEP_TIME };
        // The default duration must not make a step time out.
        let default_time = timeout.map_or(usual_time, |timeout| usual_time.min(timeout.duration() / 2));
        let takes = given.duration.unwrap_or(default_time);
        let mut outputs = default_outputs(job_type);
        outputs.extend(given.outputs);

        let stand_in = self.programs.steps.entry(Arc::clone(job_name));
        let stand_in = stand_in.or_insert(StepStandIn { takes, ..StepStandIn::default() });
        stand_in.takes = stand_in.takes.min(takes);
        stand_in.failure_rate = given.failure_rate;
        stand_in.outputs.extend(outputs.clone());
        self.step_names.insert(name.to_owned());
        outputs
    }

    /// Registers a stand-in plugin for `job_type`, unless the type is built in. `sets` has the args that its jobs set.
    fn add_plugin(&mut self, job_type: &Arc<str>, sets: JsonMap) {
        if !self.built_in_types.contains(job_type) {
            self.programs.plugins.entry(Arc::clone(job_type)).or_default().extend(sets);
        }
    }

    /// Evaluates the selector of a step, and adds machines that match it to the layout. Returns `None` if there is no
    /// selector, or if it depends on an item or an output. In the latter case the stand-in file must list the machines.
    fn add_selector(&mut self, labels: Option<&Data>) -> Option<Selector> {
        let selector = labels?.render_selector(&self.scope).ok()?;
        self.layout.add_machines(&selector);
        Some(selector)
    }
}

/// The name of a step in its file. The jobs of a `compose` step have its name, a hyphen and a suffix.
pub(in crate::trial) fn written_name(job_name: &str) -> &str {
    job_name.split('-').next().unwrap_or_default()
}

/// The outputs that Capstan itself sets for a job of this type.
fn default_outputs(job_type: &str) -> JsonMap {
    let outputs = match job_type {
        HTTP_REQUEST => json!({ "status": 200 }),
        COMPOSE_UP => json!({ "url": "https://stand-in.invalid", "urls": {} }),
        _ => json!({}),
    };
    JsonText::from(&outputs).fields().unwrap_or_default()
}
