//! Plans a rollback or a restore as an `up` of stored manifests.

use std::collections::BTreeMap;

use capstan_client::{
    Client, Extended,
    cluster::{ComposeRelease, LrpManifest, LrpVersion, ReleasedService},
};
use capstan_model::{
    ingress::declared::HOSTS,
    processes::{compose::fingerprint, lrp::validate},
};
use futures::{StreamExt, TryStreamExt, stream};
use serde_json::value::RawValue;

use super::{ProjectPlan, UpOptions, plan_services, planner::Planner};
use crate::{
    CALLS_AT_ONCE, DEFAULT_LIMIT, Error, Observer,
    convert::{Project, Service, Volume},
    deployed::{self, Marker},
    finding::{Findings, KeyLocation},
    place::place,
    survey::Survey,
};

impl ProjectPlan {
    /// Plans the return to an earlier release. It runs no task, and keeps the present markers of tasks.
    pub(crate) async fn of_release(
        stack: &str,
        release: &ComposeRelease,
        survey: Survey,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let is_needed = |service: &&ReleasedService| {
            service.instances != Some(0) || survey.lrp(&service.process_guid).is_some()
        };
        let reads =
            release.services.values().filter(is_needed).map(|service| read_manifest(stack, service, client));
        let manifests: Vec<_> = stream::iter(reads).buffered(CALLS_AT_ONCE).try_collect().await?;
        let mut services = deployed::in_start_order(manifests);
        for (marker, manifest) in &mut services {
            replace_removed_pin(&marker.service, manifest, &survey, observer);
            let present_marker = survey.lrp(&manifest.lrp.process_guid).map(|lrp| &lrp.marker);
            marker.copy_runtime_state_from(present_marker);
        }
        let project = project_of(stack, &format!("release {}", release.number), services, &[], &survey);
        Self::of_stored(project, survey, client, observer).await
    }

    /// Plans a release that deploys the manifests of a backup. The release runs no tasks: the markers in those
    /// manifests record which tasks had run on the backed-up data.
    pub(crate) async fn of_backup(
        stack: &str,
        manifests: Vec<Extended<LrpManifest>>,
        stopped: &[String],
        survey: Survey,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let project = project_of(stack, "the backup", deployed::in_start_order(manifests), stopped, &survey);
        Self::of_stored(project, survey, client, observer).await
    }

    /// Plans the deployment of stored manifests. Deployed services that they omit or scale to zero are stopped.
    async fn of_stored(
        mut project: Project,
        survey: Survey,
        client: &Client,
        observer: &mut dyn Observer,
    ) -> Result<Self, Error> {
        let findings = Findings::default();
        let placement = place(&mut project, &survey, &findings);
        let planner = Planner {
            client,
            survey: &survey,
            placement: &placement,
            new_secrets: Default::default(),
            kept: &[],
            pull: false,
            needs_room: false,
            digests: BTreeMap::new(),
        };
        let services = if findings.has_errors() { Vec::new() } else { project.services.iter_mut().collect() };
        let (effects, facts) =
            plan_services(planner, services, &Project::default(), &UpOptions::default(), &findings).await?;
        findings.report(observer)?;

        let stays =
            |name| project.service(name).is_ok_and(|service| service.manifest.own.instances != Some(0));
        let outgoing_lrps =
            survey.lrps.iter().filter(|lrp| !stays(&lrp.marker.service) && !lrp.is_scaled_to_zero());
        let outgoing_lrps = Vec::from_iter(outgoing_lrps.cloned());
        let mut plan = Self::new(project, placement, survey, effects, facts);
        for outgoing in &outgoing_lrps {
            let is_removed = false;
            plan.plan_stop_or_removal(outgoing, is_removed);
        }
        plan.decide(&[]);
        Ok(plan)
    }
}

/// If an old manifest is pinned to a node that has been removed since, gives it the pin that its service has now.
fn replace_removed_pin(
    service: &str,
    manifest: &mut Extended<LrpManifest>,
    survey: &Survey,
    observer: &mut dyn Observer,
) {
    let is_removed = |cell: &str| !cell.is_empty() && survey.machine(cell).is_none();
    if !is_removed(&manifest.lrp.cell) {
        return;
    }
    observer.note(format!("{service} was pinned to a node that has been removed, so it loses that pin"));
    manifest.lrp.cell = match survey.lrp(&manifest.lrp.process_guid) {
        Some(present) if !is_removed(&present.lrp.cell) => present.lrp.cell.clone(),
        _ => String::new(),
    };
}

/// Returns the manifest that a service had in a release: the stored one, or else the LRP version with its fingerprint.
async fn read_manifest(
    stack: &str,
    service: &ReleasedService,
    client: &Client,
) -> Result<Extended<LrpManifest>, Error> {
    if !service.manifest.is_empty() {
        return Ok(client.stack_manifest(stack, &service.manifest).await?);
    }
    // A client has executed this release, so only the versions of the LRP have its manifest.
    let is_wanted = |manifest: &Extended<LrpManifest>| {
        let valid = validate::extended_manifest(manifest, &manifest.extras);
        valid.is_ok_and(|parsed| {
            fingerprint(&parsed.definition, parsed.health.as_ref()) == service.fingerprint
        })
    };
    let guid = &service.process_guid;
    let versions = client.lrp_versions(guid, DEFAULT_LIMIT).await?.versions;
    let mut manifest = versions.iter().map(LrpVersion::extended).find(is_wanted).ok_or_else(|| {
        Error::refused(
            format!("the manifest of {guid} is no longer kept"),
            "capstan compose up with the old files",
        )
    })?;

    // The release records the instance count and the hosts separately.
    manifest.own.instances = service.instances.map(i64::from);
    manifest.lrp.routes.remove(HOSTS);
    if let Some(json) = &service.hosts
        && let Ok(hosts) = RawValue::from_string(json.clone())
    {
        manifest.lrp.routes.insert(HOSTS.to_owned(), hosts);
    }
    Ok(manifest)
}

/// The stack that a compose file with these manifests would give. The services in `interrupted` count as running.
fn project_of(
    stack: &str,
    origin: &str,
    services: Vec<(Marker, Extended<LrpManifest>)>,
    interrupted: &[String],
    survey: &Survey,
) -> Project {
    let mut project = Project { name: stack.to_owned(), ..Project::default() };
    for (mut marker, mut manifest) in services {
        let present = survey.lrp(&manifest.lrp.process_guid);
        // `compose stop` is not part of a release. If it had stopped the service in this manifest, the service keeps
        // its current state: running with the count from before the stop, or stopped.
        let count_before_stop = marker.stopped.take();
        let stopped = if manifest.own.instances == Some(0) { count_before_stop } else { None };
        let is_running = present.is_some_and(|lrp| !lrp.is_stopped());
        if is_running || interrupted.contains(&manifest.lrp.process_guid) {
            manifest.own.instances = stopped.or(manifest.own.instances);
        } else {
            marker.stopped = stopped;
        }

        let at = KeyLocation { key: marker.service.as_str().into(), ..KeyLocation::of_file(origin, 0) };
        let mut service = Service::of_stored(marker, manifest, at);
        service.profiles = survey
            .record
            .services
            .get(&service.name)
            .map(|recorded| recorded.profiles.clone())
            .unwrap_or_default();
        for name in service.volumes() {
            let known = survey.record.volumes.get(name).cloned().unwrap_or_default();
            project.volumes.insert(
                name.clone(),
                Volume { source: known.source, kind: known.kind, at: service.at.clone(), backup: None },
            );
        }
        project.services.push(service);
    }
    project
}
