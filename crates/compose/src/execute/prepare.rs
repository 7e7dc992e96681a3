//! What a release does before its first step. All of it can be repeated.

use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

use capstan_client::{
    Poller, StopSubject,
    cluster::{NodeContact, ReleaseFailure, ReleaseFailureKind, StoppingWork},
};
use capstan_model::{
    ids::NodeId,
    ingress::declared::HOSTS,
    processes::{compose::run::Progress, lrp::cell::cell_id},
};

use super::{Execution, duration};
use crate::{
    ALL_SERVICES, Error, Event, NEWEST_ONLY, Observer,
    deployed::{self, DeployedLrp},
    handover::writable_volumes,
    record::ignore_not_found,
};

impl Execution<'_> {
    /// Marks stale tasks as due, stops the services that must end first, and creates or replaces the data of volumes.
    pub(super) async fn prepare(
        &self,
        progress: &mut Progress,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let Self { client, plan, .. } = self;
        let lrps = deployed::named(client, self.stack, ALL_SERVICES).await?;
        let is_stale = |task: &String| plan.stale_tasks.contains(task);
        for deployed in lrps.iter().filter(|lrp| lrp.marker.tasks.keys().any(is_stale)) {
            let guid = &deployed.lrp.process_guid;
            let edited = deployed::edit_lrp(client, guid, |marker, _| marker.mark_tasks_due(is_stale)).await;
            ignore_not_found(edited)?;
        }

        let stops_first = |name: &String| plan.stops.contains(name) || self.gives_up_volume(name);
        let stopping = lrps.iter().filter(|lrp| stops_first(&lrp.marker.service));
        let removes = false;
        self.stop(stopping.cloned().collect(), removes, progress, observer).await?;
        self.await_earlier_stops(&lrps, observer).await?;

        for (volume, cell) in &plan.new_volumes {
            client.create_volume(volume, cell).await?;
        }
        if !plan.replaced_data.is_empty() {
            self.replace_data(progress, observer).await?;
        }
        Ok(())
    }

    fn gives_up_volume(&self, service: &str) -> bool {
        self.plan.steps.iter().any(|step| step.service == service && step.gives_up_volume)
    }

    /// Stops or removes each service before those that it depends on, and waits for the end of its processes.
    pub(super) async fn stop(
        &self,
        mut lrps: Vec<DeployedLrp>,
        removes: bool,
        progress: &mut Progress,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        while !lrps.is_empty() {
            let wave = deployed::take_next_stop_wave(&mut lrps);
            let mut awaited = Vec::new();
            for DeployedLrp { marker, lrp, .. } in &wave {
                let name = &marker.service;
                let grace = self.grace_period(&lrp.process_guid).await?;
                let is_taken_over =
                    self.gives_up_volume(name) || !writable_volumes(lrp).is_disjoint(&self.wanted_volumes());
                if lrp.instances > 0 {
                    observer.status(format!("stopping {name}"));
                }
                // A global service cannot be scaled to zero, so it is removed.
                if removes || lrp.everywhere.is_some() {
                    progress.change(name).is_removed = true;
                    ignore_not_found(self.client.remove_lrp(&lrp.process_guid).await)?;
                } else {
                    progress.change(name).instances = Some(0);
                    self.scale_to_zero(name, &lrp.process_guid).await?;
                }
                awaited.push((name, &lrp.process_guid, grace, is_taken_over && !removes));
            }
            for (name, guid, grace, is_taken_over) in awaited {
                // If another service takes over its volume, the cells of the volumes must confirm the stop.
                let cells = if is_taken_over { self.cells_of_volumes().await? } else { BTreeSet::new() };
                self.until_stopped(name, guid, grace, &cells, observer).await?;
            }
        }
        Ok(())
    }

    /// The time that the stop rules of an LRP give its processes to end.
    async fn grace_period(&self, guid: &str) -> Result<Duration, Error> {
        let versions = ignore_not_found(
            self.client.lrp_versions(guid, NEWEST_ONLY).await.map(|history| history.versions),
        )?;
        let rules = versions.into_iter().find_map(|version| version.manifest.own.stop).unwrap_or_default();
        Ok([rules.after, rules.within].iter().flatten().filter_map(|text| duration(text)).sum())
    }

    /// Scales an LRP to zero. Unlike `compose stop`, it keeps no instance count, so `compose start` cannot start the
    /// LRP beside a new writer.
    async fn scale_to_zero(&self, name: &str, guid: &str) -> Result<(), Error> {
        let leaves_stack = self.plan.stops.contains(name);
        let scaled = deployed::edit_lrp_with_routes(self.client, guid, |marker, count, routes| {
            marker.stopped = None;
            *count = 0;
            if leaves_stack {
                routes.remove(HOSTS);
            }
        });
        Ok(ignore_not_found(scaled.await)?)
    }

    /// Before a service starts to write to a volume, waits for the earlier writers that an interrupted command has
    /// stopped or removed. Their processes may not have ended yet.
    async fn await_earlier_stops(
        &self,
        lrps: &[DeployedLrp],
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let is_new_writer = |name: &str, volume: &str| {
            let present =
                lrps.iter().find(|deployed| deployed.marker.service == name && !deployed.is_stopped());
            present.is_none_or(|deployed| !writable_volumes(&deployed.lrp).contains(volume))
        };
        let mut new_writes = Vec::new();
        for (name, manifest) in self.manifests {
            for volume in writable_volumes(&manifest.lrp) {
                if is_new_writer(name, volume) {
                    new_writes.push((name, volume));
                }
            }
        }
        if new_writes.is_empty() {
            return Ok(());
        }

        let gives_up_volume = |deployed: &&DeployedLrp| {
            new_writes.iter().any(|(taker, volume)| {
                **taker != deployed.marker.service && writable_volumes(&deployed.lrp).contains(volume)
            })
        };
        let stopped = lrps.iter().filter(|deployed| deployed.is_stopped()).filter(gives_up_volume);
        let mut awaited_names_by_guid = BTreeMap::from_iter(
            stopped.map(|deployed| (deployed.lrp.process_guid.clone(), deployed.marker.service.clone())),
        );
        let removed = deployed::instances_of_removed_lrps(self.client, self.stack).await?;
        if awaited_names_by_guid.is_empty() && removed.is_empty() {
            return Ok(());
        }
        let cells = self.cells_of_volumes().await?;
        // The mounts of a removed LRP are unknown, so wait for all its instances on the cells of the volumes.
        let on_volume_cells = removed.into_iter().filter(|instance| cells.contains(&instance.cell_id));
        awaited_names_by_guid
            .extend(on_volume_cells.map(|instance| (instance.process_guid.clone(), instance.process_guid)));
        for (guid, name) in awaited_names_by_guid {
            self.until_stopped(&name, &guid, Duration::ZERO, &cells, observer).await?;
        }
        Ok(())
    }

    fn wanted_volumes(&self) -> BTreeSet<&str> {
        self.manifests.values().flat_map(|manifest| writable_volumes(&manifest.lrp)).collect()
    }

    /// The cells on which the services of the plan write to volumes and host paths.
    async fn cells_of_volumes(&self) -> Result<BTreeSet<String>, Error> {
        let wanted = self.wanted_volumes();
        let volumes =
            self.client.volumes().await?.into_iter().filter(|volume| wanted.contains(&*volume.name));
        let writers = self.manifests.values().filter(|manifest| !writable_volumes(&manifest.lrp).is_empty());
        Ok(volumes
            .map(|volume| volume.cell)
            .chain(writers.map(|manifest| manifest.lrp.cell.clone()))
            .collect())
    }

    /// Waits until all processes of an LRP have ended. The nodes of `cells` must confirm that, while other unreachable
    /// nodes are ignored.
    async fn until_stopped(
        &self,
        name: &str,
        guid: &str,
        grace: Duration,
        cells: &BTreeSet<String>,
        observer: &mut dyn Observer,
    ) -> Result<(), Error> {
        let limit = self.stop_and_copy_timeout().saturating_add(grace);
        let mut poller = Poller::new(limit);
        let mut reason = "no node responds".to_owned();
        while poller.tick().await {
            let Some(instances) = poller.read(self.client.instances_of(guid)).await? else { continue };
            // Servers before cluster version 7 lack this route.
            let read_nodes = async { ignore_not_found(self.client.stopping(StopSubject::Lrp(guid)).await) };
            let Some(nodes) = poller.read(read_nodes).await? else { continue };
            let is_required_but_unreachable = |node: &&StoppingWork| {
                matches!(node.contact, NodeContact::Unreachable | NodeContact::Down)
                    && cells.contains(&cell_id(NodeId(node.node)))
            };
            reason = match nodes.iter().find(is_required_but_unreachable) {
                Some(node) => {
                    format!("the node {} is unreachable, so the process may still write", node.name)
                }
                None if instances.is_empty() && nodes.iter().all(|node| node.stopping.is_empty()) => {
                    return Ok(());
                }
                None => "it is still stopping".to_owned(),
            };
            let was_started_again = !instances.is_empty()
                && self.client.desired_lrp(guid).await.is_ok_and(|lrp| lrp.manifest.instances > 0);
            if was_started_again {
                return Err(Error::overtaken(name, "it has started it again"));
            }
            let text = format!("{name}: {reason}");
            observer.event(Event::Waiting(text.clone()));
            observer.report_obstacle(0, self.plan.steps.len(), self.slow_failure(name, text));
        }
        let text = format!("{name} has not stopped within {}: {reason}", humantime::format_duration(limit));
        Err(Error::Release(self.slow_failure(name, text)))
    }

    /// Builds the failure that describes a wait for a service, or a missed deadline.
    pub(super) fn slow_failure(&self, service: &str, text: String) -> ReleaseFailure {
        let next = format!("capstan compose -p {} logs {service}", self.stack);
        ReleaseFailure::new(ReleaseFailureKind::Slow, text, next).of(service)
    }
}
