//! The part of the cluster that lists, events and pages show to a caller with scoped roles.

use std::{collections::BTreeSet, sync::Arc};

use capstan_model::{
    auth::{
        Caller, Operation, authorise,
        projects::{ObjectKind, Projects, is_granted},
    },
    ids::RequestId,
    machine::state::State,
    requests::{
        archive::{self, Filter},
        spec::Specs,
    },
};
use capstan_raft_store::handle::View;

use crate::http::request::RequestHead;

/// The objects that a caller may read. The default is all of them.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct VisibleObjects(Option<Arc<ReadableProjects>>);

#[derive(Debug, PartialEq, Eq)]
struct ReadableProjects {
    names: BTreeSet<Arc<str>>,
    /// The owner of a name depends on all projects.
    all: Projects,
}

impl VisibleObjects {
    /// Finds the projects in which the caller may do `operation`. A caller who may do it in the whole cluster sees all
    /// objects.
    pub(crate) fn new(state: &State, caller: &Caller, operation: Operation) -> Self {
        let policy = state.auth.policy();
        if authorise(policy, caller, operation, None).is_ok() {
            return Self(None);
        }
        let names = policy.projects.iter().map(|(name, _)| Arc::clone(name));
        let names = names.filter(|name| is_granted(policy, caller, operation, None, name)).collect();
        Self(Some(Arc::new(ReadableProjects { names, all: policy.projects.clone() })))
    }

    /// For everything but requests, their types and triggers.
    pub(crate) fn objects(view: &View, head: &RequestHead<'_>) -> Self {
        Self::new(view.state(), &head.caller(), Operation::Read)
    }

    pub(crate) fn requests(view: &View, head: &RequestHead<'_>) -> Self {
        Self::new(view.state(), &head.caller(), Operation::ReadRequests)
    }

    pub(crate) fn is_all(&self) -> bool {
        self.0.is_none()
    }

    pub(crate) fn has(&self, kind: ObjectKind, name: &str) -> bool {
        self.0.as_ref().is_none_or(|readable| self.has_project(readable.all.owner(&kind.named(name))))
    }

    pub(crate) fn has_project(&self, project: Option<&str>) -> bool {
        self.0.as_ref().is_none_or(|readable| project.is_some_and(|name| readable.names.contains(name)))
    }

    pub(crate) fn has_type(&self, specs: &Specs, request_type: &str) -> bool {
        self.has_project(project_of_type(specs, request_type))
    }

    /// Whether a request is visible. Reads the archive: a request that it no longer has belongs to no
    /// project.
    pub(crate) fn has_request(&self, view: &View, request: RequestId) -> bool {
        self.is_all()
            || archive::policy(view.state(), view, request)
                .is_ok_and(|policy| self.has_project(policy.project.as_deref()))
    }

    pub(crate) fn narrow(&self, filter: Filter) -> Filter {
        Filter { projects: self.0.as_ref().map(|readable| readable.names.clone()), ..filter }
    }
}

/// Returns the project that has pushed a request type. The name of the type does not matter.
pub(crate) fn project_of_type<'a>(specs: &'a Specs, request_type: &str) -> Option<&'a str> {
    specs.sequence(request_type)?.project.as_deref()
}
