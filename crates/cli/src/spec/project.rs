//! The flag `--project` of commands about specs.

use capstan_client::Client;
use capstan_compose::ownership;
use capstan_model::{auth::projects::ObjectKind, requests::spec::Sequence};

use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::CallOptions,
    text::escape,
};

#[derive(Debug, clap::Args)]
pub(crate) struct InProject {
    /// Project to which the files belong, and with whose rights their requests act
    #[arg(long, value_name = "NAME")]
    pub(crate) project: Option<String>,
}

impl InProject {
    /// Warns of the `compose` steps that deploy the files of a project with the rights of the whole cluster.
    pub(crate) async fn warn_of_cluster_wide_rights(
        &self,
        sequences: impl Iterator<Item = &Sequence>,
        client: &Client,
        console: &mut Console,
    ) -> Result<(), Failure> {
        let steps = sequences.flat_map(|sequence| &sequence.frame).flat_map(|frame| frame.all_steps());
        let targets = Vec::from_iter(
            steps
                .filter(|step| step.deploys_stack())
                .filter_map(|step| Some((step.output_name(), step.compose_arg("project")?))),
        );
        if self.project.is_some() || targets.is_empty() {
            return Ok(());
        }

        let projects = ownership::projects(client).await?;
        for (step, stack_template) in targets {
            // The name is unknown here if it depends on args.
            let rendered = stack_template.render(&Default::default()).ok();
            let stack = rendered.and_then(|json| serde_json::from_str::<String>(json.as_str()).ok());
            let project = match stack {
                Some(name) => projects
                    .owner(&ObjectKind::Domain.named(&name))
                    .map(|owner| format!("the project {owner}")),
                None if projects.is_empty() => None,
                None => Some("any project".to_owned()),
            };
            if let Some(project) = project {
                console.note(&escape::line(&format!(
                    "warning: step {step} deploys to {project} with the rights of the cluster, so its compose file \
                     can use all secrets and volumes; --project holds a pipeline to one project"
                )))?;
            }
        }
        Ok(())
    }

    /// Returns a client whose calls concern the project, if one is given. Fails if the caller does not see that
    /// project.
    pub(crate) async fn client(&self, options: &CallOptions) -> Result<Client, Failure> {
        let Some(project) = &self.project else { return options.client() };
        let client = options.client()?;
        // Older nodes would ignore the project, and replace all specs. If the project exists, no node is that old.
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
