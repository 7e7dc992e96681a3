//! What a command reads from the cluster before it plans.

use std::collections::BTreeMap;

use capstan_client::{
    Client, MachineQuery, ReadOptions,
    cluster::{
        CellStatus, ComposeProject, ComposeRecord, ExplainedRecord, Machine, VolumeEntry, VolumeState,
    },
    receptor::DesiredLrpCreate,
    words::{self, escape},
};
use capstan_model::{machine::versions, processes::lrp::cell::parse_cell_id};
use futures::{StreamExt, TryStreamExt, stream};

use crate::{
    ALL_SERVICES, CALLS_AT_ONCE, DEFAULT_LIMIT, Error,
    deployed::{self, DeployedLrp},
    record::{self, ExistingData},
};

/// A snapshot of the cluster's machines, volumes and other state, from which a stack's deployment is planned.
#[derive(Default)]
pub(crate) struct Survey {
    pub(crate) version: u32,
    /// The record of the stack, with what its LRPs add to it.
    pub(crate) record: ComposeRecord,
    /// The stack as the cluster has shown it.
    pub(crate) stack_state: ComposeProject,
    pub(crate) cells: Vec<CellStatus>,
    /// Also those that are down, which have no cell.
    pub(crate) machines: Vec<Machine>,
    pub(crate) volumes: Vec<VolumeEntry>,
    pub(crate) lrps: Vec<DeployedLrp>,
    /// The instances of these LRPs, by guid.
    pub(crate) records: BTreeMap<String, Vec<ExplainedRecord>>,
    /// The versions beside its target that each service still runs, or may revert to.
    pub(crate) other_versions: BTreeMap<String, Vec<DesiredLrpCreate>>,
}

impl Survey {
    /// Reads the parts that concern the whole cluster, and leaves those of a stack empty.
    pub(crate) async fn of_cluster(client: &Client) -> Result<Self, Error> {
        Ok(Self {
            version: client.cluster_status().await?.version.unwrap_or_default(),
            cells: client.cell_statuses().await?,
            machines: client.machines(&MachineQuery::default(), ReadOptions::default()).await?.machines,
            volumes: client.volumes().await?,
            ..Self::default()
        })
    }

    pub(crate) async fn read(client: &Client, project: &str, existing: &ExistingData) -> Result<Self, Error> {
        // The stack comes first, so that `is_current` notices every change during the other reads.
        let stack_state = record::read(client, project).await?;
        let mut survey = Self { stack_state, ..Self::of_cluster(client).await? };
        survey.lrps = deployed::named(client, project, ALL_SERVICES).await?;
        let reads = survey.lrps.iter().map(|deployed| read_instances(client, &deployed.lrp.process_guid));
        let instances: Vec<_> = stream::iter(reads).buffered(CALLS_AT_ONCE).try_collect().await?;
        for (deployed, (records, other_versions)) in survey.lrps.iter().zip(instances) {
            survey.records.insert(deployed.lrp.process_guid.clone(), records);
            survey.other_versions.insert(deployed.marker.service.clone(), other_versions);
        }
        survey.record = survey.stack_state.record.clone();
        record::add_deployed_state(&mut survey.record, &survey.lrps, existing);
        Ok(survey)
    }

    /// Whether this survey is still up to date: the stack's running services, stopped services and newest release are
    /// unchanged.
    pub(crate) async fn is_current(&self, client: &Client, project: &str) -> Result<bool, Error> {
        let current = record::read(client, project).await?;
        let newest = |stack_state: &ComposeProject| {
            stack_state.record.releases.last().map(|last| (last.number, last.result))
        };
        Ok(current.running == self.stack_state.running
            && current.stopped == self.stack_state.stopped
            && newest(&current) == newest(&self.stack_state))
    }

    pub(crate) fn lrp(&self, guid: &str) -> Option<&DeployedLrp> {
        self.lrps.iter().find(|deployed| deployed.lrp.process_guid == guid)
    }

    /// The name of a cell's machine, for a message.
    pub(crate) fn machine_name(&self, id: &str) -> String {
        escape::line(&words::machine(id, self.machine(id).map(|machine| &*machine.name)))
    }

    /// Returns the volume of this name if it has been used, and so may have data.
    pub(crate) fn used_volume(&self, name: &str) -> Option<&VolumeEntry> {
        self.volumes.iter().find(|volume| volume.name == name && volume.state == VolumeState::Used)
    }

    /// The volumes of the instances of a deployed service.
    pub(crate) fn instance_volumes(&self, guid: &str) -> Vec<&VolumeEntry> {
        self.lrp(guid)
            .map(|lrp| deployed::used_instance_volumes(&lrp.lrp, &lrp.extras, &self.volumes))
            .unwrap_or_default()
    }

    /// Whether a cell knows the field `one_off`.
    pub(crate) fn runs_one_offs(&self, cell: &str) -> bool {
        let known_version = self.machine(cell).and_then(|machine| machine.known_version);
        self.version >= versions::V6 && known_version.is_none_or(|version| version >= versions::V6)
    }

    pub(crate) fn machine(&self, id: &str) -> Option<&Machine> {
        let node = parse_cell_id(id)?;
        self.machines.iter().find(|machine| machine.id == node.0)
    }
}

/// Returns the instances of an LRP, and the versions beside its target that it still runs or may revert to.
async fn read_instances(
    client: &Client,
    guid: &str,
) -> Result<(Vec<ExplainedRecord>, Vec<DesiredLrpCreate>), Error> {
    let explained = client.explain_lrp(guid).await?;
    let Some(update) = &explained.update else { return Ok((explained.records, Vec::new())) };
    let mut numbers = Vec::from_iter(explained.records.iter().map(|record| record.version));
    numbers.extend(update.good);
    numbers.retain(|number| *number != update.version);
    if numbers.is_empty() {
        return Ok((explained.records, Vec::new()));
    }
    let versions = record::ignore_not_found(
        client.lrp_versions(guid, DEFAULT_LIMIT).await.map(|response| response.versions),
    )?;
    let others = versions
        .into_iter()
        .filter(|stored| numbers.contains(&stored.version))
        .map(|stored| stored.manifest.lrp);
    Ok((explained.records, others.collect()))
}
