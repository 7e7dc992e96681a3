//! Adds the prefix of a project to the names in its specs, so that one directory serves several projects.

use std::sync::Arc;

use crate::{
    requests::{
        json::JsonText,
        spec::{Node, NodeWork, Sequence, Specs},
        steps::{Action, BUILD, COMPOSE_UP, Data, ImageBuild, Scope, Step, Template},
        triggers::{TriggerSource, TriggerSpec},
    },
    secrets::{SecretName, SecretRefs},
};

/// `shop-deploy` for `deploy`. A name that has the prefix stays as it is.
pub fn qualified(project: &str, name: &str) -> Arc<str> {
    let has_prefix = name.strip_prefix(project).is_some_and(|rest| rest.is_empty() || rest.starts_with('-'));
    if has_prefix { name.into() } else { format!("{project}-{name}").into() }
}

/// Returns the suffix with which the subject of an `after` trigger matches only the events of that project.
pub(crate) fn subject_suffix(project: &str) -> String {
    format!(" in project {project}")
}

impl Sequence {
    /// Moves the sequence into a project: adds the prefix to its name and to the locks, triggers, secrets and
    /// sequences that it names. `specs` has the sequences that it may call.
    #[must_use]
    pub fn in_project(mut self, project: &str, specs: &Specs) -> Self {
        let prefix = Prefix(project);
        let unqualified_name = self.name.clone();
        prefix.qualify_name(&mut self.name);
        if let Some(limit) = &mut self.options.limit {
            prefix.qualify_name(&mut limit.name);
        }
        for trigger in &mut self.options.triggers {
            prefix.qualify_trigger(trigger);
        }
        for node in &mut self.nodes {
            prefix.qualify_node(node, specs);
        }
        if let Some(frame) = self.frame.as_mut().map(Arc::make_mut) {
            prefix.qualify_secrets(&mut frame.environment.secrets);
            for step in &mut frame.steps {
                step.change_all(&mut |step| prefix.qualify_step(step, &unqualified_name));
            }
        }
        Self { project: Some(project.into()), ..self }
    }
}

struct Prefix<'a>(&'a str);

impl Prefix<'_> {
    fn qualify_name(&self, name: &mut Arc<str>) {
        *name = qualified(self.0, name);
    }

    /// Prefixes a secret name with `PROJECT/`, unless it contains a `/` already. A name that would get too long is
    /// left as it is, so it lies outside the project, and a later check rejects it.
    fn qualify_secret(&self, name: &mut SecretName) {
        if !name.as_str().contains('/')
            && let Ok(full) = format!("{}/{name}", self.0).parse()
        {
            *name = full;
        }
    }

    fn qualify_secrets(&self, SecretRefs { env, files }: &mut SecretRefs) {
        for name in env.values_mut().chain(files.values_mut()) {
            self.qualify_secret(name);
        }
    }

    /// Adds the prefix to the name of a trigger and to its webhook secret. An `after` trigger is narrowed to the
    /// events of the project.
    fn qualify_trigger(&self, trigger: &mut TriggerSpec) {
        let qualify_trigger_name = |name: &str| match name.rsplit_once('/') {
            Some((request_type, short_name)) => format!("{}/{short_name}", qualified(self.0, request_type)),
            None => name.to_owned(),
        };
        trigger.name = qualify_trigger_name(&trigger.name).into();
        match &mut trigger.when {
            TriggerSource::Cron { .. } => {}
            TriggerSource::Webhook { secret } => self.qualify_secret(secret),
            TriggerSource::After { subject, .. } => {
                let qualified_subject = match subject.split_once('/') {
                    Some(("request", name)) if let Some((name, source_project)) = name.split_once('@') => {
                        format!("request/{}@{source_project}", qualified(source_project, name))
                    }
                    Some(("request", name)) if name != "*" => format!("request/{}", qualified(self.0, name)),
                    Some(("trigger", name)) => format!("trigger/{}", qualify_trigger_name(name)),
                    _ => subject.to_string(),
                };
                *subject = format!("{qualified_subject}{}", subject_suffix(self.0)).into();
            }
        }
    }

    /// Adds the prefix to the lock and the secrets of a node, and to the sequences that it calls.
    fn qualify_node(&self, node: &mut Node, specs: &Specs) {
        if let Some(lock) = &mut node.lock {
            self.qualify_name(&mut lock.name);
        }
        if let Some(secrets) = &mut node.secrets {
            self.qualify_secrets(&mut Arc::make_mut(secrets).refs);
        }
        match &mut node.work {
            NodeWork::Job(_) => {}
            NodeWork::Sequence(name) => self.qualify_name(name),
            NodeWork::Conditional(condition) => {
                let sequence_branches =
                    condition.branches.values_mut().filter(|name| specs.sequence(name).is_some());
                for name in sequence_branches {
                    self.qualify_name(name);
                }
            }
        }
    }

    /// Adds the prefix to the secrets and the lock of a step, and to the request type, manifest secrets or default
    /// image name in its action. `request_type` has no prefix yet.
    fn qualify_step(&self, step: &mut Step, request_type: &str) {
        self.qualify_secrets(&mut step.environment.secrets);
        // All pipelines that deploy a compose stack share its lock.
        if !step.has_job_type(COMPOSE_UP)
            && let Some(lock) = &mut step.lock
        {
            self.qualify_name(&mut lock.name);
        }
        match &mut step.action {
            Action::Request { request_type, .. } => self.qualify_name(request_type),
            Action::Job { job_type, args } if &**job_type == "lrp/apply" => self.qualify_manifest(args),
            Action::Job { job_type, args } if **job_type == *BUILD => {
                let default_image = ImageBuild::default_name(request_type, &step.name);
                let literal = |name: &str| Data::Text(Template::literal(name));
                for name in values(args, |key| key == "name").filter(|name| **name == literal(&default_image))
                {
                    *name = literal(&qualified(self.0, &default_image));
                }
            }
            _ => {}
        }
    }

    /// Adds the prefix to the secrets in the manifest of an `apply` step. Leaves a name with an expression as it is.
    fn qualify_manifest(&self, args: &mut Data) {
        let manifest = values(args, |key| key == "lrp");
        let secrets =
            manifest.flat_map(|manifest| values(manifest, |key| key == "secrets" || key == "secret_files"));
        for value in secrets.flat_map(|secrets| values(secrets, |_| true)) {
            if !value.expressions().is_empty() {
                continue;
            }
            let Ok(literal) = value.render(&Scope::default()) else { continue };
            if let Some(mut name) = literal.to_text().and_then(|text| text.parse().ok()) {
                self.qualify_secret(&mut name);
                *value = Data::Literal(JsonText::string(name.as_str()));
            }
        }
    }
}

/// Returns the values of those fields of a mapping whose keys match; none if it is not a mapping.
fn values(mapping: &mut Data, has_key: fn(&str) -> bool) -> impl Iterator<Item = &mut Data> {
    let fields: &mut [_] = if let Data::Mapping(fields) = mapping { fields } else { &mut [] };
    fields.iter_mut().filter(move |(key, _)| has_key(key)).map(|(_, value)| value)
}
