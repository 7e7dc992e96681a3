//! Checks that the jobs of a project use only its objects: literal names at the push and at the start of a request,
//! and all names before each try. Jobs that deploy also call the API with a token that is narrowed to the project.

use std::sync::Arc;

use super::subject_suffix;
use crate::{
    auth::projects::{Object, ObjectKind},
    machine::state::State,
    placement::assignment::JobInput,
    requests::{
        build::{chain::JobSpec, graph::BuildError},
        job::CONTAINER_JOB,
        spec::{Node, NodeWork, Sequence},
        steps::{
            Action, BUILD, COMPOSE_FILES, COMPOSE_UP, Data, Environment, JobImage, Scope, Step, StepError,
        },
        triggers::TriggerSource,
    },
    secrets::SecretName,
};

type RightsCheck = Result<(), StepError>;

struct Rights<'a> {
    state: &'a State,
    project: &'a str,
    /// `None` before the try, when expressions have no values yet.
    scope: Option<Scope>,
}

impl Sequence {
    /// Checks that the sequence of a project names only objects that the project may use, and that any other sequence
    /// has no trigger on `request/TYPE@PROJECT`.
    ///
    /// # Errors
    /// It belongs to a project, and names something that the project may not use.
    pub fn check_rights(&self, state: &State) -> Result<(), BuildError> {
        let Some(project) = &self.project else {
            for trigger in &self.options.triggers {
                let TriggerSource::After { subject, .. } = &trigger.when else { continue };
                let follows_project = subject.starts_with("request/") && subject.contains('@');
                if follows_project {
                    let name = &trigger.name;
                    return Err(BuildError::Invalid(format!(
                        "{name}: only the spec of a project can follow request/TYPE@PROJECT; push it with --project"
                    )));
                }
            }
            return Ok(());
        };
        let checked = Rights { state, project, scope: None }.check_sequence(self);
        checked.map_err(|error| BuildError::Invalid(format!("{}: {error}", self.name)))
    }
}

/// Checks that a try uses only objects of `project`, with its expressions evaluated. A skipped step needs no rights,
/// and the tries of a child request are checked when they start.
pub(crate) fn check_try(state: &State, project: &str, job: &JobSpec, input: &JobInput) -> RightsCheck {
    let mut rights = Rights { state, project, scope: None };
    match input {
        JobInput::Job { secrets, .. } => {
            rights.check_secrets(secrets.iter().flat_map(|secrets| secrets.refs.names()))?;
            let args = job.args.iter().map(|(name, value)| (name.clone(), Data::Literal(value.clone())));
            rights.check_job(&job.job_type, &Data::Mapping(args.collect()))
        }
        JobInput::Step(run) if run.skipped == Ok(false) => {
            rights.scope = Some(run.scope.clone());
            rights.check_step(&run.step, &Environment::default())
        }
        JobInput::Step(_) | JobInput::Child => Ok(()),
    }
}

impl Rights<'_> {
    /// Checks that the project may use everything that a sequence names: its request type, secrets, the events that
    /// it follows, locks, jobs and steps.
    fn check_sequence(&self, sequence: &Sequence) -> RightsCheck {
        self.check_object(ObjectKind::RequestType, &sequence.name)?;
        self.check_secrets(sequence.secrets().into_iter())?;

        for trigger in &sequence.options.triggers {
            let TriggerSource::After { subject, .. } = &trigger.when else { continue };
            let subject = subject.trim_end_matches(&subject_suffix(self.project));
            match subject.split_once('/') {
                Some(("request" | "lrp" | "trigger" | "problem", "*")) => {}
                Some(("request", name)) if let Some((_, source)) = name.split_once('@') => {
                    if !self.state.auth.policy().projects.has_source(self.project, source) {
                        return Err(StepError::NotASource {
                            project: self.project.into(),
                            other: source.into(),
                        });
                    }
                }
                Some(("request", name)) => self.check_object(ObjectKind::RequestType, name)?,
                Some(("lrp", name)) => self.check_object(ObjectKind::Lrp, name)?,
                Some(("problem", name)) if let Some(guid) = name.strip_prefix("lrp/") => {
                    self.check_object(ObjectKind::Lrp, guid)?;
                }
                Some(("trigger", name)) => self.check_object(ObjectKind::Trigger, name)?,
                _ => return Err(StepError::EventOfCluster),
            }
        }

        for Node { lock, work, .. } in &sequence.nodes {
            if let Some(lock) = lock {
                self.check_object(ObjectKind::Lock, &lock.name)?;
            }
            if let NodeWork::Job(job_type) = work {
                self.check_job(job_type, &Data::Mapping(Vec::new()))?;
            }
        }

        let Some(frame) = &sequence.frame else { return Ok(()) };
        self.check_steps(&frame.steps, &frame.environment)
    }

    fn check_steps(&self, steps: &[Step], defaults: &Environment) -> RightsCheck {
        steps.iter().try_for_each(|step| self.check_step(step, defaults).map_err(StepError::in_step(step)))
    }

    /// Checks that the project may use the secrets, lock, volumes and images of a step, and whatever its action
    /// names. The patterns list all fields, so that a new one cannot be overlooked.
    fn check_step(&self, step: &Step, defaults: &Environment) -> RightsCheck {
        // Artifacts and caches have no names outside of their request type.
        let Step {
            action,
            lock,
            resources,
            environment,
            services,
            name: _,
            needs: _,
            condition: _,
            each: _,
            retry: _,
            timeout: _,
            continue_on_error: _,
            idempotent: _,
            outputs: _,
            transfers: _,
            grace: _,
            caches: _,
            cache_names: _,
        } = step;
        let environment = defaults.overridden_by(environment);
        let Environment {
            secrets,
            image,
            network,
            env: _,
            shell: _,
            dir: _,
            selector: _,
            umask: _,
            egress: _,
        } = &environment;

        self.check_secrets(secrets.names())?;

        // All pipelines that deploy a compose stack share its lock, so it belongs to no project.
        if let Some(lock) = lock.as_ref().filter(|lock| &*lock.name != "compose") {
            self.check_object(ObjectKind::Lock, &lock.name)?;
        }
        for mount in resources.iter().flat_map(|resources| &resources.volumes) {
            if let Some(object) = Object::of_mount(&mount.source) {
                self.check_object(object.kind, &object.name)?;
            }
        }
        services.iter().try_for_each(|service| self.check_image(Some(&Data::Text(service.image.clone()))))?;

        match action {
            Action::Script(_) | Action::Program(_) if image.is_none() => {
                self.check_object(ObjectKind::HostAccess, "a host process (a step without an image)")
            }
            Action::Script(_) | Action::Program(_) => {
                self.check_image(image.clone().map(Data::Text).as_ref())?;
                self.check_named(ObjectKind::Network, network.clone().map(Data::Text).as_ref())
            }
            Action::Job { job_type, args } => match &**job_type {
                BUILD => self.check_named(ObjectKind::Image, args.field("name")),
                COMPOSE_FILES | COMPOSE_UP => {
                    let mut images = args.field("images").into_iter().flat_map(Data::fields);
                    images.try_for_each(|(_, image)| self.check_image(Some(image)))?;
                    self.check_named(ObjectKind::Domain, args.field("project"))
                }
                _ => self.check_job(job_type, args),
            },
            Action::Request { request_type, args: _ } => {
                self.check_object(ObjectKind::RequestType, request_type)
            }
            Action::Group { steps, has_workspace: _ } => self.check_steps(steps, &environment),
            Action::Approve(_) | Action::Sleep(_) => Ok(()),
        }
    }

    /// Checks that the project may use the objects that a job names, in either spec format. A job type that is not
    /// listed here runs a program on the host, and so needs host access.
    fn check_job(&self, job_type: &str, args: &Data) -> RightsCheck {
        match job_type {
            "noop" | "sleep" | "approval" | "http-request" => Ok(()),
            CONTAINER_JOB => {
                self.check_image(args.field("image"))?;
                self.check_named(ObjectKind::Network, args.field("network"))
            }
            "lrp/apply" | "lrp/desire" | "lrp/update" | "lrp/scale" | "lrp/wait-running" | "lrp/delete" => {
                let of_manifest = |key| args.field("lrp")?.field(key);
                let guid = args.field("processGuid").or(of_manifest("process_guid")).or(of_manifest("name"));
                self.check_named(ObjectKind::Lrp, guid)
            }
            _ => self.check_object(ObjectKind::HostAccess, &format!("a host process (job type {job_type})")),
        }
    }

    fn check_secrets<'n>(&self, mut names: impl Iterator<Item = &'n SecretName>) -> RightsCheck {
        names.try_for_each(|name| self.check_object(ObjectKind::Secret, name.as_str()))
    }

    fn check_image(&self, reference: Option<&Data>) -> RightsCheck {
        let Some(reference) = self.render_name(reference)? else { return Ok(()) };
        let JobImage { image, .. } = JobImage::new(&reference, None)?;
        Object::of_image(self.state, Some(self.project), &image)
            .iter()
            .try_for_each(|object| self.state.auth.policy().projects.check_read(self.project, object))
            .map_err(|why| StepError::OutOfScope(Arc::new(why)))
    }

    fn check_named(&self, kind: ObjectKind, name: Option<&Data>) -> RightsCheck {
        self.render_name(name)?.map_or(Ok(()), |name| self.check_object(kind, &name))
    }

    /// Renders a value as a string; `None` if it is missing, null, empty, or not known yet.
    fn render_name(&self, value: Option<&Data>) -> Result<Option<String>, StepError> {
        let Some(value) = value else { return Ok(None) };
        let value = match &self.scope {
            Some(scope) => value.render(scope)?,
            None if value.expressions().is_empty() => value.render(&Scope::default())?,
            None => return Ok(None),
        };
        if value.as_str() == "null" {
            return Ok(None);
        }
        let text = value.to_plain();
        Ok(if text.is_empty() { None } else { Some(text) })
    }

    fn check_object(&self, kind: ObjectKind, name: &str) -> RightsCheck {
        let projects = &self.state.auth.policy().projects;
        projects
            .check_use(self.project, &kind.named(name))
            .map_err(|why| StepError::OutOfScope(Arc::new(why)))
    }
}
