//! The names of caches, and the copies that a try may get (ADR 57).

use std::{collections::BTreeMap, iter, sync::Arc};

use serde::{Deserialize, Serialize};
use serde_json::json;

use super::{FrameShape, ImageBuild, StepError, StepRun, StepTry};
use crate::{
    ids::{RequestId, VariableName},
    time::Timestamp,
};

/// The request for which a try takes its caches.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct CacheUser {
    pub request: RequestId,
    retry_of: Option<RequestId>,
    /// No source of the request is older. A retry may use those of its original.
    began_at: Timestamp,
}

impl CacheUser {
    /// Whether a try may take a copy of a cache: one that is older than its request, or comes from that request or its
    /// original. Tools such as make compare times. They would take the later results of another commit for those of
    /// this one.
    pub fn may_take(&self, returned_by: Option<RequestId>, returned_at: Timestamp) -> bool {
        returned_at < self.began_at
            || returned_by.is_some_and(|by| by == self.request || Some(by) == self.retry_of)
    }
}

/// The variable whose revision is part of the name of each cache of a request type. So writing it clears them on all
/// machines, even on those that are down.
pub fn cache_variable(request_type: &str) -> Option<VariableName> {
    let name = request_type.replace(|c: char| !c.is_ascii_alphanumeric() && !"._-".contains(c), "_");
    format!("{name}.capstan-caches").parse().ok()
}

impl StepTry<'_> {
    /// Returns the path of each cache of the step by its full name, which no other request type, project or item has.
    /// A file that was not pushed may claim any type, so its names also contain the user.
    pub(super) fn caches(&self) -> BTreeMap<Arc<str>, Arc<str>> {
        let created = &self.base.created;
        let user = self.frame.is_ad_hoc.then_some(&created.user);
        let project = self.live.policy.project.as_deref().unwrap_or_default();
        let full_name = |name, items: &str| {
            // Writing this variable changes the names, and so clears the caches.
            let variable =
                cache_variable(&created.request_type).and_then(|name| self.state.variables.get(&name));
            let revision = variable.map(|variable| variable.revision.to_string()).unwrap_or_default();
            format!("{project}{}{revision}{items}", json!([user, created.request_type, name])).into()
        };
        if self.step.action.is_build() {
            return BTreeMap::from([(full_name(&self.step.name, ""), ImageBuild::CACHE.into())]);
        }
        self.step.caches.iter().map(|(name, path)| (full_name(name, &self.items()), path.clone())).collect()
    }

    /// Returns the current item of each list around the step, innermost first, as in `["a"][2]`.
    fn items(&self) -> String {
        let enclosing_jobs = iter::successors(Some((self.live, self.job)), |(live, _)| {
            let is_inner_frame = live.policy.frame.as_ref()?.base.is_some();
            if !is_inner_frame {
                return None;
            }
            let parent = live.policy.parent?;
            Some((self.state.requests.get(&parent.request)?, parent.job))
        });
        let lists = enclosing_jobs.filter(|(live, _)| matches!(live.shape(), Some(FrameShape::Each { .. })));
        let items = lists.filter_map(|(live, job)| live.policy.frame.as_ref()?.item(job));
        items.map(|item| format!("[{item}]")).collect()
    }

    /// Returns the ids and the start time that decide which copies of a cache this try may take. A retry counts from
    /// its scheduled time. `None` if the root request has ended.
    pub(super) fn cache_user(&self) -> Option<CacheUser> {
        let root = self.state.requests.get(&self.live.root())?;
        let retry_of = root.policy.retry_of.as_ref().map(|retry_of| retry_of.request);
        let began_at = match root.progress.started_at {
            Some(started_at) if retry_of.is_none() => started_at,
            _ => root.policy.scheduled_at(root.progress.created_at),
        };
        // The children of one request may build different commits.
        let request = self.base.id();
        let retry_of = if request == root.id() { retry_of } else { None };
        Some(CacheUser { request, retry_of, began_at })
    }
}

impl StepRun {
    /// Returns the path of each cache by its name. If a name has expressions, the key is a JSON list of the declared
    /// name and the rendered one.
    ///
    /// # Errors
    /// The expression in a name fails.
    pub fn caches(&self) -> Result<BTreeMap<Arc<str>, Arc<str>>, StepError> {
        let evaluated = |(name, path): (&Arc<str>, &Arc<str>)| match self.step.cache_names.get(path) {
            Some(template) => {
                Ok((json!([name, template.render(&self.scope)?]).to_string().into(), path.clone()))
            }
            None => Ok((name.clone(), path.clone())),
        };
        self.step.caches.iter().map(evaluated).collect()
    }
}
