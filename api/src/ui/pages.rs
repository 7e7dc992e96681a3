//! The table of pages: their addresses, who may read them, and what changes them while they are open.

use std::{ptr, time::Duration};

use capstan_model::{
    auth::{
        Denial, Operation, authorise,
        projects::{ObjectKind, authorise_somewhere},
    },
    ids::RequestId,
    machine::state::State,
    requests::request::LiveRequest,
};
use capstan_ui::page::{Page, Section};

use super::{
    PageInput, access, cluster, compose, events, manifest, named, node, now, process, processes, request,
    requests, specs, start, tasks, variables,
};
use crate::{
    context::auth::scoped::check_object,
    http::{
        error::{ApiError, InputError},
        query,
        request::decode_segment,
    },
};

/// The time between two polls of data that are not in the state: the output of jobs and instances, and their
/// use of resources.
const OUTPUT_EVERY: Duration = Duration::from_secs(1);
/// The same for the status of other nodes.
const NODES_EVERY: Duration = Duration::from_secs(3);

/// A page, with the name of its object.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Screen {
    Now,
    Requests,
    Request(String),
    /// The form that starts a request of this type.
    Start(String),
    Processes,
    Process(String),
    ComposeProjects,
    ComposeProject(String),
    Tasks,
    Task(String),
    Cluster,
    Node(String),
    Events,
    Specs,
    Triggers,
    Variables,
    Secrets,
    Volumes,
    Access,
}

impl Screen {
    /// The page at a path, without `/ui/` before it.
    ///
    /// # Errors
    /// [`InputError::UnknownRoute`] and [`InputError::Path`].
    pub(super) fn at(path: &str) -> Result<Self, InputError> {
        let mut segments = path.split('/');
        let name = segments.next().unwrap_or_default();
        let object = segments.next().map(decode_segment).transpose()?.map(String::from);
        if segments.next().is_some() || object.as_ref().is_some_and(String::is_empty) {
            return Err(InputError::UnknownRoute);
        }
        Ok(match (name, object) {
            ("", None) => Self::Now,
            ("requests", None) => Self::Requests,
            ("requests", Some(id)) => Self::Request(id),
            ("start", Some(request_type)) => Self::Start(request_type),
            ("processes", None) => Self::Processes,
            ("processes", Some(guid)) => Self::Process(guid),
            ("compose", None) => Self::ComposeProjects,
            ("compose", Some(name)) => Self::ComposeProject(name),
            ("tasks", None) => Self::Tasks,
            ("tasks", Some(guid)) => Self::Task(guid),
            ("cluster", None) => Self::Cluster,
            ("nodes", Some(id)) => Self::Node(id),
            ("events", None) => Self::Events,
            ("specs", None) => Self::Specs,
            ("triggers", None) => Self::Triggers,
            ("variables", None) => Self::Variables,
            ("secrets", None) => Self::Secrets,
            ("volumes", None) => Self::Volumes,
            ("access", None) => Self::Access,
            _ => return Err(InputError::UnknownRoute),
        })
    }

    /// The section to which the page belongs, even if it cannot be read.
    pub(super) fn section(&self) -> Section {
        match self {
            Self::Now => Section::Now,
            Self::Requests | Self::Request(_) | Self::Start(_) => Section::Requests,
            Self::Processes | Self::Process(_) => Section::Processes,
            Self::Cluster | Self::Node(_) => Section::Cluster,
            Self::ComposeProjects | Self::ComposeProject(_) => Section::Stacks,
            Self::Tasks
            | Self::Task(_)
            | Self::Events
            | Self::Specs
            | Self::Triggers
            | Self::Variables
            | Self::Secrets
            | Self::Volumes
            | Self::Access => Section::More,
        }
    }

    /// Returns the operation that a reader of this page must be allowed to do. It is the same as for the API calls that
    /// return the page's data.
    fn required_operation(&self) -> Operation {
        match self {
            Self::Requests | Self::Request(_) | Self::Start(_) | Self::Triggers | Self::Access => {
                Operation::ReadRequests
            }
            Self::Now
            | Self::Processes
            | Self::Process(_)
            | Self::ComposeProjects
            | Self::ComposeProject(_)
            | Self::Tasks
            | Self::Task(_)
            | Self::Cluster
            | Self::Node(_)
            | Self::Events
            | Self::Specs
            | Self::Variables
            | Self::Secrets
            | Self::Volumes => Operation::Read,
        }
    }

    /// Checks the roles of the reader. The pages that accept scoped roles filter their lists.
    pub(super) fn check_access(&self, input: &PageInput) -> Result<(), Denial> {
        let policy = input.policy();
        let caller = &input.caller;
        match self {
            Self::Cluster | Self::Node(_) | Self::Specs => {
                authorise(policy, caller, self.required_operation(), None)
            }
            // This is the first page after a sign-in, so a scoped role such as `deploy@shop` must be able to open it.
            Self::Now if policy.has_scoped_role(caller) => {
                authorise_somewhere(policy, caller, Operation::ReadRequests)
            }
            Self::Now
            | Self::Requests
            | Self::Request(_)
            | Self::Start(_)
            | Self::Processes
            | Self::Process(_)
            | Self::ComposeProjects
            | Self::ComposeProject(_)
            | Self::Tasks
            | Self::Task(_)
            | Self::Events
            | Self::Triggers
            | Self::Variables
            | Self::Secrets
            | Self::Volumes
            | Self::Access => authorise_somewhere(policy, caller, self.required_operation()),
        }
    }

    /// Whether the page may look different after the entries between two states. Comparing is cheap, and most
    /// entries change the data of few pages.
    pub(super) fn may_differ(&self, before: &State, after: &State) -> bool {
        // The policy decides what the reader may see and do.
        if after.auth.policy() != before.auth.policy() {
            return true;
        }
        let requests_changed =
            || !after.requests.is_unchanged(&before.requests) || after.archive != before.archive;
        let lrps_changed = || !after.lrps.is_unchanged(&before.lrps);
        let nodes_changed = || {
            let has_same_workers =
                after.workers.is_unchanged(&before.workers) && after.labels.is_unchanged(&before.labels);
            after.nodes != before.nodes || after.members != before.members || !has_same_workers
        };
        match self {
            Self::Now => {
                requests_changed()
                    || lrps_changed()
                    || nodes_changed()
                    || after.triggers != before.triggers
                    || after.specs != before.specs
            }
            Self::Requests => {
                // With `?start`, the page lists the requests that the specs define. Its search field also finds the
                // names of LRPs, tasks and machines.
                let names = |state: &State| (state.lrps.desired_len(), state.tasks.len());
                let has_same_names =
                    names(after) == names(before) && after.labels.is_unchanged(&before.labels);
                requests_changed() || after.specs != before.specs || !has_same_names
            }
            Self::Request(id) => {
                let live = |state: &State| live_request(state, id).map(ptr::from_ref);
                live(after) != live(before)
            }
            Self::Processes | Self::Process(_) => lrps_changed(),
            Self::Tasks | Self::Task(_) => !after.tasks.is_unchanged(&before.tasks),
            Self::Cluster | Self::Node(_) => nodes_changed() || lrps_changed(),
            Self::ComposeProjects | Self::ComposeProject(_) => {
                !after.compose.is_unchanged(&before.compose) || !after.backups.is_unchanged(&before.backups)
            }
            Self::Events => after.history != before.history,
            Self::Start(_) | Self::Specs => after.specs != before.specs,
            Self::Variables => {
                // A deletion changes only the number of variables.
                let version = |state: &State| (state.variables.revision(), state.variables.len());
                version(after) != version(before)
            }
            Self::Triggers => after.triggers != before.triggers || after.specs != before.specs,
            Self::Secrets => after.secrets != before.secrets || after.specs != before.specs,
            Self::Volumes => !after.volumes.is_unchanged(&before.volumes),
            Self::Access => after.auth != before.auth,
        }
    }

    /// The time after which the page is rendered again although the state has not changed. `None` if the page
    /// depends on the state alone.
    pub(super) fn refreshes_after(&self, state: &State) -> Option<Duration> {
        match self {
            Self::Request(id) => live_request(state, id).map(|_| OUTPUT_EVERY),
            Self::Process(_) => Some(OUTPUT_EVERY),
            // A removed task has no cell in the state, and finding its output is expensive.
            Self::Task(guid) => state.tasks.get(guid).map(|_| OUTPUT_EVERY),
            Self::Now | Self::Processes | Self::Cluster | Self::Node(_) => Some(NODES_EVERY),
            // These pages show the last request of a trigger, or the users of a secret or a volume. Most log entries
            // could change those but few do, so the pages poll.
            Self::Triggers | Self::Secrets | Self::Volumes => Some(NODES_EVERY),
            // Comparing releases with LRPs costs too much for every change of an instance.
            Self::ComposeProjects | Self::ComposeProject(_) => Some(NODES_EVERY),
            Self::Requests
            | Self::Start(_)
            | Self::Tasks
            | Self::Events
            | Self::Specs
            | Self::Variables
            | Self::Access => None,
        }
    }
}

fn live_request<'a>(state: &'a State, id: &str) -> Option<&'a LiveRequest> {
    state.requests.get(&id.parse::<RequestId>().ok()?)
}

/// Reads the data of a page.
///
/// # Errors
/// [`InputError::Denied`] if its reader lacks the role, and those of the page.
pub(super) async fn read(input: &PageInput, screen: &Screen) -> Result<Page, ApiError> {
    screen.check_access(input).map_err(InputError::from)?;
    let object = match screen {
        Screen::Request(id) => Some((ObjectKind::Request, id)),
        Screen::Process(guid) => Some((ObjectKind::Lrp, guid)),
        Screen::ComposeProject(name) => Some((ObjectKind::Domain, name)),
        Screen::Task(guid) => Some((ObjectKind::Task, guid)),
        _ => None,
    };
    if let Some((kind, name)) = object {
        check_object(&input.api, &input.view, &input.caller, screen.required_operation(), kind, name).await?;
    }
    match screen {
        Screen::Now => now::page(input).await,
        Screen::Requests => requests::page(input).await,
        Screen::Request(id) => request::page(input, id).await,
        Screen::Start(request_type) => start::page(input, request_type).await,
        Screen::Processes => processes::page(input).await,
        Screen::Process(guid) if query::has(&input.query, "manifest") => manifest::page(input, guid),
        Screen::Process(guid) => process::page(input, guid).await,
        Screen::ComposeProjects => Ok(compose::list(input)),
        Screen::ComposeProject(name) => compose::one(input, name).await,
        Screen::Tasks => tasks::list(input),
        Screen::Task(guid) => tasks::one(input, guid).await,
        Screen::Cluster => cluster::page(input).await,
        Screen::Node(id) => node::page(input, id).await,
        Screen::Events => events::page(input).await,
        Screen::Specs => specs::page(input).await,
        Screen::Variables => variables::page(input).await,
        Screen::Triggers => named::triggers(input).await,
        Screen::Secrets => named::secrets(input).await,
        Screen::Volumes => Ok(named::volumes(input)),
        Screen::Access => access::page(input).await,
    }
}
