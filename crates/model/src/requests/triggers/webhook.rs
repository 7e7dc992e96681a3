//! The calls of a webhook: the part of their bodies that its expressions read, and the record of the last ones.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::{Trigger, TriggerSpec};
use crate::{
    ids::RequestId,
    requests::{
        json::{self, JsonText},
        steps::{Expression, Reference, Scope, Selection},
    },
    time::Timestamp,
};

/// The most calls that a webhook remembers.
const DELIVERIES_MAX: usize = 10;
/// GitHub lists no more commits of a push, and does not say so.
const GITHUB_COMMITS: usize = 2_048;

/// A call of a webhook, and its result.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// In log time.
    pub at: Timestamp,
    /// That of the response.
    pub status: u16,
    pub request: Option<RequestId>,
    /// Why it started no request.
    pub reason: Arc<str>,
}

impl Delivery {
    pub(super) fn started(at: Timestamp, request: RequestId) -> Self {
        Self { at, status: 201, request: Some(request), reason: Arc::default() }
    }

    /// Whether its caller did not know the secret.
    pub fn is_unproved(&self) -> bool {
        self.status == 401
    }
}

impl Trigger {
    /// Records a delivery to this trigger's webhook. Anybody can send one without knowing the secret, so only the
    /// newest unauthenticated delivery is kept.
    pub(super) fn note(&mut self, delivery: Delivery) {
        self.deliveries.retain(|earlier| !(earlier.is_unproved() && delivery.is_unproved()));
        self.deliveries.insert(0, delivery);
        self.deliveries.truncate(DELIVERIES_MAX);
    }
}

/// The part of a push that GitHub, Gitea and GitLab have in common.
#[derive(Deserialize)]
struct Push {
    commits: Vec<Commit>,
    #[serde(alias = "total_commits_count")]
    total_commits: Option<usize>,
    forced: Option<bool>,
}

#[derive(Deserialize)]
struct Commit {
    added: Option<Vec<String>>,
    modified: Option<Vec<String>>,
    removed: Option<Vec<String>>,
}

impl TriggerSpec {
    /// The values that its expressions name.
    pub(crate) fn references(&self) -> impl Iterator<Item = Reference<'_>> {
        self.args.expressions().into_iter().chain(&self.condition).flat_map(Expression::references)
    }

    /// Builds the scope in which the expressions of a webhook call are evaluated, with `body` and `event`. The body has
    /// only the fields that expressions name, because a push may list thousands of files.
    pub fn scope_of_call(&self, body: JsonText, event: &str) -> Scope {
        let paths = self.references().filter(|path| path[0] == "body");
        // `None` if an expression reads the whole body.
        let names: Option<Vec<&str>> = paths.map(|path| path.get(1).copied()).collect();
        let is_object = body.as_str().starts_with('{');
        let fields = if is_object { names.map(|names| json::with_only_fields(&body, &names)) } else { None };
        let event = JsonText::from(&serde_json::json!({ "name": event }));
        Scope {
            others: [("body".into(), fields.unwrap_or(body)), ("event".into(), event)].into(),
            ..Scope::default()
        }
    }

    /// False only if the body lists all changed files, and `paths` has none of them. A needless run is better than an
    /// untested commit.
    pub fn may_change_paths(&self, body: &JsonText) -> bool {
        if self.paths.is_empty() {
            return true;
        }
        let Ok(Push { commits, total_commits, forced }) = serde_json::from_str(body.as_str()) else {
            return true;
        };
        // GitHub cuts the list at `GITHUB_COMMITS` without saying so, and a forced push does not list what it drops.
        let lists_all_commits = (1..GITHUB_COMMITS).contains(&commits.len())
            && total_commits.is_none_or(|total| total <= commits.len())
            && forced != Some(true);
        let mut selection = Selection::new(&self.paths);
        if !lists_all_commits {
            return true;
        }
        commits.iter().any(|Commit { added, modified, removed }| {
            let mut files = [added, modified, removed].into_iter().flatten().flatten().peekable();
            let lists_no_files = files.peek().is_none();
            lists_no_files || files.any(|file| selection.select(file) == Some(true))
        })
    }
}
