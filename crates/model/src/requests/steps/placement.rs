//! The machines of steps: the values of `where` and `everywhere`, and the [parts](crate::requests::placement::parts) of a
//! frame.

use std::{collections::BTreeSet, sync::Arc};

use super::{
    Action, CONTAINER, Data, Frame, FrameShape, ITEMS_MAX, RUN, Scope, Step, StepError, Template, Workspace,
};
use crate::{
    cluster::labels::{NAME, Selector},
    machine::state::State,
    requests::{
        job::takes_slot,
        json::JsonText,
        placement::{
            demand::Demand,
            parts::{HostNeeds, HostSharing},
        },
    },
};

impl Data {
    /// The value of `where` or `everywhere`: a mapping from labels to a value or a list of values.
    pub fn render_selector(&self, scope: &Scope) -> Result<Selector, StepError> {
        let mut labels = capstan_types::Selector::default();
        for (key, value) in self.fields() {
            let value = value.render(scope)?;
            let values = value.elements().unwrap_or_else(|_| vec![value]);
            if values.iter().any(|value| value.as_str() == "null") {
                return Err(StepError::NullLabel(key.clone()));
            }
            labels.0.insert(key.to_string(), values.iter().map(JsonText::to_plain).collect());
        }
        Ok(Selector::try_from(&labels)?)
    }

    /// A selector without expressions.
    pub(super) fn of_selector(selector: &Selector) -> Self {
        let list =
            |values: &[Arc<str>]| values.iter().map(|value| Self::Literal(JsonText::string(value))).collect();
        Self::Mapping(selector.terms().map(|(key, values)| (key.clone(), Self::List(list(values)))).collect())
    }
}

/// Expands `everywhere` into an `each` over the names of the matching machines. Returns that frame shape, and the
/// `where` that pins each item to its machine.
pub(super) fn everywhere(
    state: &State,
    selector: &Selector,
    skip_down: bool,
    parallel: Option<u32>,
) -> Result<(FrameShape, Data), StepError> {
    let targets = state.targets(selector, skip_down)?;
    if targets.len() > ITEMS_MAX {
        return Err(StepError::TooManyMachines(targets.len()));
    }
    let items = targets.iter().map(|target| JsonText::string(&target.name)).collect();
    let skipped =
        (0..).zip(&targets).filter(|(_, target)| target.is_down).map(|(number, _)| number).collect();
    // The other labels stay, because a reserved worker requires them.
    let mut labels = Data::of_selector(selector).fields().to_vec();
    labels.retain(|(key, _)| **key != *NAME);
    labels.push((NAME.into(), Data::Text(Template::parse("${{ item }}").expect("the template is valid"))));
    Ok((FrameShape::Each { items, parallel, skipped }, Data::Mapping(labels)))
}

impl Step {
    /// Whether its spec asks for a grace period.
    pub fn has_grace(&self) -> bool {
        self.grace.as_ref().is_some_and(|grace| !grace.duration().is_zero())
    }
}

impl Frame {
    /// The `where` of a step, or else that of its group or file.
    pub(super) fn selector<'a>(&'a self, step: &'a Step) -> Option<&'a Data> {
        step.environment.selector.as_ref().or(self.environment.selector.as_ref())
    }

    /// Returns what a step needs of its host, and whether it shares that host with the other steps of its workspace.
    pub(super) fn part(
        &self,
        step: &Step,
        job_type: &Arc<str>,
        scope: &Scope,
    ) -> Result<(HostNeeds, HostSharing), StepError> {
        let selector = self.selector(step).map(|selector| selector.render_selector(scope)).transpose();
        let selector = selector.map_err(StepError::in_field("where"))?.unwrap_or_default();
        let (job_types, sharing) = match self.workspace {
            Workspace::None => (vec![job_type.clone()], HostSharing::Alone),
            // If the workspace is lost, the step runs on any host that offers its own job type.
            Workspace::IfAlive(_) => (vec![job_type.clone()], HostSharing::Workspace),
            Workspace::Own | Workspace::Of(_) => (self.workspace_types.clone(), HostSharing::Workspace),
        };
        let demand = self.demand(step, scope).map(Arc::new);
        let needs = HostNeeds { demand, ..HostNeeds::new(selector, job_types) };
        Ok((needs, sharing))
    }

    /// Returns what a step needs from its host in addition to a free slot. Returns `None` unless the step or its
    /// workspace uses a spec key of version 5 or later, or an image from the cluster's store.
    fn demand(&self, step: &Step, scope: &Scope) -> Option<Demand> {
        let needs_v6 = self.environment.umask.is_some() || step.v6_key().is_some();
        let mut demand = match self.workspace {
            Workspace::None | Workspace::IfAlive(_) => {
                let needs_v5 =
                    step.v5_key().is_some() || step.has_stored_image(self.environment.image.as_ref(), scope);
                let needs_filter = self.environment.egress.is_some() || step.environment.egress.is_some();
                if !needs_v5 && !needs_v6 && !needs_filter {
                    return None;
                }
                Demand { needs_v6, needs_filter, ..Demand::default() }
            }
            Workspace::Own | Workspace::Of(_) => self.workspace_demand.as_deref()?.clone(),
        };
        demand.has_grace |= step.has_grace();
        if let Some(resources) = &step.resources {
            resources.add_to(&mut demand);
            demand.memory_mb = resources.memory_mb;
        }
        Some(demand)
    }

    /// Combines what all steps in the workspace of this frame need of its host. `None` unless one has a key of
    /// version 5 or later, or a stored image.
    pub(super) fn find_workspace_demand(&self, scope: &Scope) -> Option<Demand> {
        let image = self.environment.image.as_ref();
        let needs_v6 = self.v6_key().is_some();
        let needs_filter = self.has_egress();
        let needs_v5 =
            || self.v5_key().is_some() || self.steps.iter().any(|step| step.has_stored_image(image, scope));
        if !needs_v6 && !needs_filter && !needs_v5() {
            return None;
        }

        let mut demand = Demand { needs_v6, needs_filter, ..Demand::default() };
        let mut pending_steps = Vec::from_iter(&self.steps);
        while let Some(step) = pending_steps.pop() {
            demand.has_grace |= step.has_grace();
            if let Some(resources) = &step.resources {
                resources.add_to(&mut demand);
            } else if let Action::Group { steps, has_workspace: false } = &step.action {
                pending_steps.extend(steps);
            }
        }
        Some(demand)
    }

    /// The types of all jobs that may run in the workspace of this frame, sorted.
    pub(super) fn find_workspace_types(&self) -> Vec<Arc<str>> {
        let mut pending_steps: Vec<_> =
            self.steps.iter().map(|step| (step, self.environment.image.is_some())).collect();
        let mut types = BTreeSet::new();
        while let Some((step, inherits_image)) = pending_steps.pop() {
            let has_image = inherits_image || step.environment.image.is_some();
            match &step.action {
                Action::Script(_) | Action::Program(_) => {
                    types.insert(if step.needs_images(inherits_image) { CONTAINER } else { RUN });
                }
                Action::Job { job_type, .. } if takes_slot(job_type) => {
                    types.insert(&**job_type);
                }
                Action::Group { steps, has_workspace: false } => {
                    pending_steps.extend(steps.iter().map(|inner| (inner, has_image)));
                }
                _ => {}
            }
        }
        types.into_iter().map(Arc::from).collect()
    }
}
