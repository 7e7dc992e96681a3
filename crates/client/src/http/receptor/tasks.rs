//! Calls about tasks.

use http::Method;

use super::super::{Client, ReadOptions, error::CallError, segment};
use crate::{
    Extended,
    receptor::{Task, TaskCreate},
};

impl Client {
    /// Creates a task. If the guid is taken, the status is 409.
    pub async fn create_task(&self, create: &TaskCreate) -> Result<(), CallError> {
        self.create_extended_task(&create.clone().into()).await
    }

    /// The same with further fields. A server of 0.3.0 ignores them.
    pub async fn create_extended_task(&self, create: &Extended<TaskCreate>) -> Result<(), CallError> {
        let call = self.idempotent_write(Method::POST, "/v1/tasks".to_owned()).with_json(create);
        self.call(&call).await.map(drop)
    }

    /// Lists the tasks of one domain, or all.
    pub async fn tasks(&self, domain: Option<&str>) -> Result<Vec<Task>, CallError> {
        self.list("/v1/tasks".to_owned(), domain).await
    }

    /// Reads a task. The status is 404 if there is none.
    pub async fn task(&self, guid: &str) -> Result<Task, CallError> {
        self.read_json(path(guid)?, Vec::new(), ReadOptions::default()).await
    }

    /// Cancels a task. The status is 409 if it has ended.
    pub async fn cancel_task(&self, guid: &str) -> Result<(), CallError> {
        let path = format!("{}/cancel", path(guid)?);
        self.call(&self.idempotent_write(Method::POST, path)).await.map(drop)
    }

    /// Deletes a task. The status is 409 if it has not ended.
    pub async fn delete_task(&self, guid: &str) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, path(guid)?)).await.map(drop)
    }
}

fn path(guid: &str) -> Result<String, CallError> {
    Ok(format!("/v1/tasks/{}", segment(guid)?))
}
