//! Calls about projects. They need cluster version 5.

use http::Method;

use super::{Client, ReadOptions, error::CallError, segment};
use crate::cluster::{ProjectCreate, ProjectEffect, ProjectEntry, ProjectList, ProjectUpdate};

const PROJECTS: &str = "/cluster/v1/projects";

impl Client {
    /// Lists the projects that the caller may read.
    pub async fn projects(&self) -> Result<Vec<ProjectEntry>, CallError> {
        let list: ProjectList =
            self.read_json(PROJECTS.to_owned(), Vec::new(), ReadOptions::default()).await?;
        Ok(list.projects)
    }

    /// Creates a project; with `is_plan`, only returns the effect. The status is 409 if it exists.
    pub async fn create_project(
        &self,
        create: &ProjectCreate,
        is_plan: bool,
    ) -> Result<ProjectEffect, CallError> {
        let mut call = self.idempotent_write(Method::POST, PROJECTS.to_owned()).with_json(create);
        call.query.push(("plan", is_plan.to_string()));
        self.call(&call).await?.json()
    }

    /// Changes a project. The status is 404 if there is none.
    pub async fn update_project(
        &self,
        name: &str,
        update: &ProjectUpdate,
    ) -> Result<ProjectEffect, CallError> {
        let path = format!("{PROJECTS}/{}", segment(name)?);
        self.call(&self.idempotent_write(Method::PATCH, path).with_json(update)).await?.json()
    }

    /// Removes a project, but none of its objects; with `is_plan`, only returns the effect.
    pub async fn remove_project(&self, name: &str, is_plan: bool) -> Result<ProjectEffect, CallError> {
        let mut call = self.idempotent_write(Method::DELETE, format!("{PROJECTS}/{}", segment(name)?));
        call.query.push(("plan", is_plan.to_string()));
        self.call(&call).await?.json()
    }
}
