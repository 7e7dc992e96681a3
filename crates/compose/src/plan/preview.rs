//! `capstan compose plan`: a plan in the form that the CLI prints.

use std::collections::BTreeMap;

use capstan_client::{Client, cluster::LrpPlan};

use super::{LoadedStack, ProjectPlan, UpOptions};
use crate::{Error, Observer, Selection, classic, due::ServiceAction};

/// What `up` would do.
pub struct Preview {
    pub project: String,
    /// The id and the name of the cell, by volume.
    pub new_volumes: BTreeMap<String, (String, String)>,
    /// Those that the stack sets.
    pub secrets: Vec<String>,
    pub services: Vec<PlannedService>,
    /// The guids of the services that are no longer in the file.
    pub orphans: Vec<String>,
}

/// One service in the preview of `compose up`, with the planned action.
pub struct PlannedService {
    pub name: String,
    pub guid: String,
    /// `None` for a task.
    pub effect: Option<LrpPlan>,
    pub action: ServiceAction,
}

/// Plans an `up` without changing anything. So it does not ask the cells what programs have written.
pub async fn preview(
    options: &UpOptions,
    selection: &Selection,
    client: &Client,
    observer: &mut dyn Observer,
) -> Result<Preview, Error> {
    let plan = LoadedStack::load(options, selection, client, observer).await?.plan(client, observer).await?;
    classic::warn_of_loss(client, &plan.lrps_to_replace(), observer).await?;
    for risk in plan.hidden_parts() {
        observer.warn(plan.describe_hidden(&risk));
    }
    for conflict in plan.writer_conflicts() {
        observer.warn(conflict.to_string());
    }
    let ProjectPlan { project, placement, effects, survey, orphans, .. } = &plan;
    let services = plan.actions().map(|(service, action)| PlannedService {
        name: service.name.clone(),
        guid: service.guid().to_owned(),
        effect: if service.is_task { None } else { effects.get(&service.name).cloned() },
        action: action.clone(),
    });
    let new_volumes = placement
        .new_volumes
        .iter()
        .map(|(name, cell)| (name.clone(), (cell.clone(), survey.machine_name(cell))));
    let secrets_with_values = project.secrets.iter().filter(|(_, secret)| secret.value.is_some());
    Ok(Preview {
        project: project.name.clone(),
        new_volumes: new_volumes.collect(),
        secrets: secrets_with_values.map(|(name, _)| name.clone()).collect(),
        services: services.collect(),
        orphans: orphans.iter().map(|orphan| orphan.lrp.process_guid.clone()).collect(),
    })
}
