//! Calls about compose stacks. Writes need cluster version 6.

use capstan_types::cluster::{ComposeList, ComposeProject, ComposeRecord, ComposeRollback};
use http::Method;

use super::{CallError, Client, Consistency, ReadOptions, segment};

const COMPOSE: &str = "/cluster/v1/compose";

impl Client {
    /// Lists the compose stacks that the caller may read.
    pub async fn compose_projects(&self) -> Result<Vec<ComposeProject>, CallError> {
        let list: ComposeList = self.read_json(COMPOSE.to_owned(), Vec::new(), linearizable()).await?;
        Ok(list.projects)
    }

    /// Lists the stacks as [`Self::compose_projects`] does, but includes those that `down` has removed and of which
    /// only the release history is left.
    pub async fn all_compose_projects(&self) -> Result<Vec<ComposeProject>, CallError> {
        let list: ComposeList =
            self.read_json(COMPOSE.to_owned(), vec![("all", "true".to_owned())], linearizable()).await?;
        Ok(list.projects)
    }

    /// Reads a compose stack. The status is 404 if it has neither a record nor a service.
    pub async fn compose_project(&self, name: &str) -> Result<ComposeProject, CallError> {
        self.read_json(stack_path(name)?, Vec::new(), linearizable()).await
    }

    /// Replaces the record of a stack. The status is 412 if the stored record has another revision. `request` is the id
    /// of the request whose job makes this call; new releases in the record are attributed to it.
    pub async fn put_compose_record(
        &self,
        name: &str,
        record: &ComposeRecord,
        request: Option<&str>,
    ) -> Result<(), CallError> {
        let mut call = self.idempotent_write(Method::PUT, stack_path(name)?).with_json(record);
        call.query.extend(request.map(|id| ("request", id.to_owned())));
        self.call(&call).await.map(drop)
    }

    /// Rolls all services back to an earlier release at once, unlike [`Self::begin_rollback`]. The status is 412 if the
    /// stack's record has another revision.
    pub async fn roll_back_compose_project(
        &self,
        name: &str,
        rollback: &ComposeRollback,
        request: Option<&str>,
    ) -> Result<(), CallError> {
        let mut call =
            self.idempotent_write(Method::POST, stack_path(name)? + "/rollback").with_json(rollback);
        call.query.extend(request.map(|id| ("request", id.to_owned())));
        self.call(&call).await.map(drop)
    }
}

pub(super) fn stack_path(name: &str) -> Result<String, CallError> {
    Ok(format!("{COMPOSE}/{}", segment(name)?))
}

/// Returns the options of a linearizable read. Callers decide about data, so the setting `read_consistency` must
/// not apply.
pub(super) fn linearizable() -> ReadOptions {
    ReadOptions { consistency: Consistency::Linearizable, ..ReadOptions::default() }
}
