//! The flag `--project` of commands about specs.

use capstan_client::Client;

use crate::{
    failure::{Exit, Failure},
    options::CallOptions,
};

#[derive(Debug, clap::Args)]
pub(crate) struct InProject {
    /// Project to which the files belong, and with whose rights their requests act
    #[arg(long, value_name = "NAME")]
    pub(crate) project: Option<String>,
}

impl InProject {
    pub(crate) async fn client(&self, options: &CallOptions) -> Result<Client, Failure> {
        let Some(project) = &self.project else { return options.client() };
        let client = options.client()?;
        // Older nodes would ignore the project, and replace all specs. A cluster with a project has none of them.
        let known = client.projects().await?;
        if known.iter().all(|known| known.name != *project) {
            let message = format!(
                "there is no project {project}, or you lack read@{project}; a push also needs specs:write@{project}"
            );
            return Err(Failure::new(Exit::Refused, message, "capstan project ls"));
        }
        Ok(client.for_project(project))
    }
}
