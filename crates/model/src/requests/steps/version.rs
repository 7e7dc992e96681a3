//! The keys that need cluster version 5, 6 or 7. Before it, the cluster refuses a file that has one. After it, no worker of
//! an earlier version hosts a step or a workspace that has one. A stored image counts as a key of version 5.

use capstan_types::Image;

use super::{Action, COMPOSE_FILES, Data, Expression, Frame, Scope, Step, Template};
use crate::{
    machine::{state::State, versions},
    requests::{
        build::graph::BuildError,
        job::CONTAINER_JOB,
        spec::Sequence,
        triggers::{TriggerSource, TriggerSpec},
    },
};

impl Sequence {
    /// Checks that the version of the cluster supports all keys of the sequence.
    ///
    /// # Errors
    /// It has a key that this cluster does not know yet.
    pub fn check_version(&self, state: &State) -> Result<(), BuildError> {
        let needs_version =
            |key, version| Err(BuildError::NeedsVersion { request_type: self.name.clone(), key, version });
        if !state.allows(versions::V5)
            && let Some(frame) = self.frame.as_deref()
        {
            if let Some(key) = frame.v5_key() {
                return needs_version(key, versions::V5);
            }
            if frame.reads_project() {
                return needs_version("request.project", versions::V5);
            }
        }
        if !state.allows(versions::V6)
            && let Some(key) = self.v6_key()
        {
            return needs_version(key, versions::V6);
        }
        if !state.allows(versions::V7)
            && let Some(key) = self.v7_key()
        {
            return needs_version(key, versions::V7);
        }
        Ok(())
    }

    fn v7_key(&self) -> Option<&'static str> {
        let has_egress = self.frame.as_ref().is_some_and(|frame| frame.has_egress());
        self.compose_key(&["rollback", "down"]).or(has_egress.then_some("egress"))
    }

    /// The first of these keys that a `compose` step has.
    fn compose_key(&self, keys: &[&'static str]) -> Option<&'static str> {
        let steps = || self.frame.iter().flat_map(|frame| frame.all_steps());
        keys.iter().copied().find(|key| steps().any(|step| step.compose_arg(key).is_some()))
    }

    /// Returns the first key of the sequence that needs cluster version 6, for an error message.
    fn v6_key(&self) -> Option<&'static str> {
        let of_trigger = |trigger: &TriggerSpec| match &trigger.when {
            TriggerSource::After { subject, .. } => {
                subject.starts_with("problem/").then_some("after: problem")
            }
            TriggerSource::Webhook { .. } => first_set([
                ("paths", !trigger.paths.is_empty()),
                ("event.name", trigger.references().any(|path| path[0] == "event")),
            ]),
            TriggerSource::Cron { .. } => None,
        };
        self.compose_key(&["run", "atomic", "message", "hide_data", "replace_data"])
            .or(self.options.supersede.map(|_| "supersede"))
            .or_else(|| self.options.triggers.iter().find_map(of_trigger))
            .or_else(|| self.frame.as_ref()?.v6_key())
    }
}

impl Frame {
    /// Whether an expression reads `request.project`. The linter of 0.3.0 refuses that field, and with it all specs.
    fn reads_project(&self) -> bool {
        let defaults = Step {
            environment: self.environment.clone(),
            ..Step::new("".into(), Action::Program(Vec::new()))
        };
        let expressions = self.all_steps().chain([&defaults]).flat_map(Step::expressions);
        expressions.flat_map(Expression::references).any(|path| path.starts_with(&["request", "project"]))
    }

    /// Returns its first key of version 6 that the hosts of its steps must know.
    pub(crate) fn v6_key(&self) -> Option<&'static str> {
        self.environment.umask.map(|_| "umask").or_else(|| self.all_steps().find_map(Step::v6_key))
    }

    /// Whether it, or any of its steps, has egress rules.
    pub(super) fn has_egress(&self) -> bool {
        self.environment.egress.is_some() || self.all_steps().any(|step| step.environment.egress.is_some())
    }

    pub(crate) fn v5_key(&self) -> Option<&'static str> {
        first_set([("title", self.title.is_some())]).or_else(|| self.all_steps().find_map(Step::v5_key))
    }
}

impl Step {
    /// The image of its own process. `default` is that of its group or file.
    pub(super) fn image(&self, default: Option<&Template>) -> Option<Template> {
        match &self.action {
            Action::Script(_) | Action::Program(_) => self.environment.image.as_ref().or(default).cloned(),
            Action::Job { job_type, args } if **job_type == *CONTAINER_JOB => match args.field("image")? {
                Data::Text(image) => Some(image.clone()),
                Data::Literal(image) => Some(Template::literal(&image.to_plain())),
                _ => None,
            },
            _ => None,
        }
    }

    /// Whether this step or an inner one uses an image from the cluster's store, judging by the values that `scope`
    /// already has. `default` is the image of its group or file.
    pub(super) fn has_stored_image(&self, default: Option<&Template>, scope: &Scope) -> bool {
        // Values that are not known yet become empty.
        let render_known =
            |image: Template| image.render_with(|_, part| Ok(part.text(scope).unwrap_or_default())).ok();
        let inherited = self.environment.image.as_ref().or(default);
        let image = self.image(default).and_then(render_known);
        let is_stored = image.is_some_and(|image| image.split('/').next() == Some(Image::STORE));
        is_stored || self.inner().iter().any(|inner| inner.has_stored_image(inherited, scope))
    }

    /// Returns the first spec key of this step that needs version 6, without those of inner steps.
    pub(super) fn v6_key(&self) -> Option<&'static str> {
        first_set([
            ("cache: ${{ … }}", !self.cache_names.is_empty()),
            ("ports: LOCAL:PORT", self.services.iter().any(|service| !service.localhost_ports.is_empty())),
        ])
    }

    /// Returns its first key of version 5, without those of inner steps.
    pub(super) fn v5_key(&self) -> Option<&'static str> {
        first_set([
            ("compose", self.has_job_type(COMPOSE_FILES)),
            ("build", self.action.is_build()),
            ("cache", !self.caches.is_empty()),
            ("grace", self.grace.is_some()),
            ("artifacts", self.transfers.is_some()),
            ("services", !self.services.is_empty()),
        ])
        .or_else(|| Some(self.resources.as_ref()?.key()))
    }
}

fn first_set<const N: usize>(keys: [(&'static str, bool); N]) -> Option<&'static str> {
    keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
}
