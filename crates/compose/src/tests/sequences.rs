//! Generated actions against the pure rules, and against the cell's real merge of local files. Volumes are directories
//! on one cell, so moves, labels, drains and rollbacks are left to real nodes.

use std::{
    collections::BTreeMap,
    env, fs,
    io::{self, Write},
    path::{Path, PathBuf},
};

use base64::{Engine as _, engine::general_purpose::STANDARD};
use capstan_client::cluster::{ComposeRecord, ComposeVolumeKind, VolumeEntry};
use capstan_container::{
    request::FileContent,
    volume::{local_files::Offer, record_after_import, record_of},
};
use capstan_sequences::{Action, Call, Engine, PATHS, Verb, View};
use serde_json::json;

use super::{Findings, Loader, Project, Selection};
use crate::{
    ConsentReply, Event, Observer,
    convert::Service,
    data::{self, VolumePart},
    deployed::{DeployedLrp, Marker},
    down::DownOptions,
    files,
    load::LocalDisk,
    one_off::share_data,
    plan::UpOptions,
    record::{self, ExistingData},
    removal::{self, Inventory},
    survey::Survey,
};

#[derive(Default)]
struct Cluster {
    top: PathBuf,
    lrps: BTreeMap<String, DeployedLrp>,
    volumes: Vec<VolumeEntry>,
    records: BTreeMap<String, ComposeRecord>,
    /// For the names of new volumes.
    serial: usize,
}

struct Silent;

impl Observer for Silent {
    fn event(&mut self, _: Event) {}
    fn ask(&mut self, _: &str) -> ConsentReply {
        ConsentReply::Absent
    }
}

impl Cluster {
    fn existing(&self) -> ExistingData {
        ExistingData::of(
            self.lrps.values().map(|it| (&it.lrp, &it.extras)),
            &self.volumes,
            self.records.iter(),
        )
    }

    fn survey(&self, project: &str) -> Survey {
        let lrps = Vec::from_iter(self.lrps.values().filter(|it| it.lrp.domain == project).cloned());
        let mut record = self.records.get(project).cloned().unwrap_or_default();
        record::add_deployed_state(&mut record, &lrps, &self.existing());
        Survey { version: 6, lrps, record, volumes: self.volumes.clone(), ..Survey::default() }
    }

    fn create(&mut self, name: &str) -> io::Result<PathBuf> {
        if self.volumes.iter().all(|volume| volume.name != name) {
            self.volumes.push(serde_json::from_value(
                json!({ "name": name, "cell": "cell-1", "state": "used", "lrps": [], "tasks": [] }),
            )?);
            fs::create_dir(self.top.join(name))?;
        }
        Ok(self.top.join(name))
    }

    fn offer(&self, part: &VolumePart, service: Option<&str>) -> Offer {
        let mount = &part.mount;
        let inside = |path: &String| {
            PathBuf::from_iter(
                Path::new(&mount.subpath)
                    .join(Path::new(path).strip_prefix(&mount.path).unwrap())
                    .components(),
            )
        };
        let files = part.files.iter().map(|file| FileContent {
            path: inside(&file.path).display().to_string(),
            base64: STANDARD.encode(file.text.as_ref().unwrap()),
            mode: 0o644,
            source: None,
        });
        Offer {
            volume: self.top.join(&mount.volume),
            subpath: mount.subpath.clone().into(),
            path: mount.path.clone(),
            service: service.map(str::to_owned),
            files: files.collect(),
            directories: Vec::new(),
            covered: part.covered.iter().map(inside).collect(),
        }
    }

    /// What the launcher does.
    fn launch(&self, parts: &[VolumePart], service: Option<&str>) -> io::Result<()> {
        let offers = Vec::from_iter(parts.iter().map(|part| self.offer(part, service)));
        for offer in &offers {
            if !offer.open()?.obstacles()?.is_empty() {
                return Ok(());
            }
        }
        offers.iter().try_for_each(|offer| offer.open()?.copy().map(drop))
    }

    fn file(&self, parts: &[VolumePart], path: &str) -> Option<PathBuf> {
        let part = parts.iter().find(|it| {
            path.starts_with(&it.mount.path) && !it.covered.iter().any(|top| path.starts_with(top))
        })?;
        Some(
            format!(
                "{}/{}/{}{}",
                self.top.display(),
                part.mount.volume,
                part.mount.subpath,
                &path[part.mount.path.len()..]
            )
            .into(),
        )
    }

    fn write(&self, parts: &[VolumePart], path: &str, line: &str) -> io::Result<()> {
        let Some(file) = self.file(parts, path) else { return Ok(()) };
        fs::create_dir_all(file.parent().unwrap())?;
        writeln!(fs::File::options().create(true).append(true).open(file)?, "{line}")
    }

    fn parts(&self, guid: &str) -> Vec<VolumePart> {
        let DeployedLrp { lrp, extras, .. } = &self.lrps[guid];
        data::parts(lrp, extras, &self.survey(&lrp.domain))
    }

    fn up(&mut self, call: &Call, options: &UpOptions, may_hide: bool) -> io::Result<Option<Project>> {
        let Some(mut project) = load(call, &options.services, self.existing()) else { return Ok(None) };
        let survey = self.survey(call.project);
        let selected = options.select(&mut project).unwrap();
        let selected = &selected - &options.services_left_untouched(&project, &selected, &survey);
        let chosen = || project.services.iter().filter(|it| selected.contains(&it.name));
        let planned = Vec::from_iter(chosen().filter(|it| !options.services.contains(&it.name)));
        let mut conflicts = Vec::new();
        for service in &planned {
            for part in data::parts_to_hide(service, &planned, &[], &survey) {
                if !may_hide && self.offer(&part, None).open()?.compare(None)?.is_written {
                    return Ok(None);
                }
            }
            for offer in data::parts_to_copy(service, &survey, options.replace_data)
                .iter()
                .map(|part| self.offer(part, None))
            {
                if !offer.open()?.compare(None)?.conflicts.is_empty() {
                    conflicts.push(offer);
                }
            }
        }
        if !conflicts.is_empty() && !options.replace_data {
            return Ok(None);
        }
        let mut record = survey.record.clone();
        for service in chosen() {
            record::declare_volumes(&mut record, &project, service, &ExistingData::default());
            record::declare_service(&mut record, service, survey.lrp(service.guid()).is_some());
            service.volumes().try_for_each(|name| self.create(name).map(drop))?;
        }

        self.records.insert(project.name.clone(), record);
        for offer in conflicts {
            self.serial += 1;
            offer.open()?.compare(Some(&self.create(&format!("backup-{}", self.serial))?))?;
        }
        planned
            .iter()
            .take(call.killed_at.map_or(usize::MAX, |tenths| tenths / 3))
            .try_for_each(|service| self.deploy(service))?;
        Ok(call.killed_at.is_none().then_some(project))
    }

    fn deploy(&mut self, service: &Service) -> io::Result<()> {
        let guid = service.guid();
        let marker = Marker { service: service.name.clone(), ..Marker::default() };
        let lrp = service.manifest.lrp.clone();
        let extras = service.manifest.extras.clone();
        if self.lrps.insert(guid.to_owned(), DeployedLrp { marker, lrp, extras, is_classic: false }).is_none()
        {
            self.serial += 1;
            self.create(&format!("{guid}.0.{}", self.serial))?;
        }
        self.launch(&self.parts(guid), Some(guid))
    }

    fn run(&mut self, call: &Call, service: &str, path: &str, line: &str) -> io::Result<bool> {
        let options = UpOptions {
            services: vec![service.to_owned()],
            no_recreate: true,
            only_prepares: true,
            ..UpOptions::default()
        };
        let Some(project) = self.up(call, &options, false)? else { return Ok(false) };
        let mut manifest = project.service(service).unwrap().manifest.clone();
        let survey = self.survey(call.project);
        let anonymous = project
            .volumes
            .into_iter()
            .filter(|(_, it)| it.kind == ComposeVolumeKind::Anonymous)
            .map(|(name, _)| name);
        share_data(&mut manifest, &Vec::from_iter(anonymous), &survey, &mut Silent);
        manifest.lrp.process_guid += "-run";
        let parts = data::parts(&manifest.lrp, &manifest.extras, &survey);
        self.launch(&parts, None)?;
        self.write(&parts, path, line).map(|()| true)
    }

    fn down(&mut self, call: &Call, volumes: bool) -> io::Result<bool> {
        let existing = &self.existing();
        let options = &DownOptions { volumes, ..DownOptions::default() };
        let file = load(call, &[], ExistingData { claims: BTreeMap::new(), ..existing.clone() }).unwrap();
        let Survey { lrps, record, volumes, .. } = &self.survey(call.project);
        let name = call.project;
        let projects = &Default::default();
        let removal = Inventory {
            options,
            name,
            file: Some(&file),
            is_file_doubtful: false,
            profiles: &[],
            record,
            lrps,
            volumes,
            existing,
            projects,
        }
        .removal();
        let mut record = record.clone();
        for removed in removal.lrps {
            self.lrps.remove(&removed.lrp.process_guid);
        }
        for VolumeEntry { name, .. } in removal.volumes {
            fs::remove_dir_all(self.top.join(name))?;
            self.volumes.retain(|volume| volume.name != *name);
            record.volumes.remove(name);
            for service in record.services.values_mut() {
                service.mounts.retain(|mount| mount.volume != *name);
            }
        }
        removal::prune_record(
            &mut record,
            |service| self.lrps.contains_key(&format!("{name}-{service}")),
            &self.existing(),
        );
        self.records.insert(name.to_owned(), record);
        Ok(true)
    }

    fn restart(&self, project: &str) -> io::Result<bool> {
        let mut own = self.lrps.iter().filter(|(_, it)| it.lrp.domain == project);
        own.try_for_each(|(guid, _)| self.launch(&self.parts(guid), Some(guid))).map(|()| true)
    }
}

/// `None` if the stack has errors.
fn load(call: &Call, named: &[String], existing: ExistingData) -> Option<Project> {
    let profiles = Vec::from_iter(call.has_profile.then(|| "extra".to_owned()));
    let findings = Findings::default();
    let selection = Selection { profiles, named: named.to_vec(), existing, ..Selection::default() };
    let mut project =
        files::converted(Loader::new(&LocalDisk, &findings, BTreeMap::new(), &call.dir), &selection, false);
    for service in &mut project.services {
        service.manifest.extras.image_volumes = Some(vec!["/data".to_owned()]);
    }
    (!findings.has_errors()).then_some(project)
}

impl Engine for Cluster {
    fn perform(&mut self, action: &Action) -> io::Result<bool> {
        match action {
            Action::Compose(calls) => calls.iter().try_fold(true, |so_far, call| {
                let has_succeeded = match &call.verb {
                    Verb::Up { yes, replace_data } => self
                        .up(call, &UpOptions { replace_data: *replace_data, ..UpOptions::default() }, *yes)?
                        .is_some(),
                    Verb::Run { service, path, line } => self.run(call, service, path, line)?,
                    Verb::Down { volumes } => self.down(call, *volumes)?,
                    Verb::Restart => self.restart(call.project)?,
                    Verb::Rollback => false,
                };
                Ok(so_far && has_succeeded)
            }),
            Action::Import(project, _) => {
                let record = record_of(&self.top.join(format!("{project}-dir-dir")));
                fs::write(&record, record_after_import(b"", &fs::read(&record).unwrap_or_default()))?;
                self.restart(project)
            }
            Action::Move(..) | Action::Label(_) | Action::Drain(_) => Ok(false),
        }
    }

    fn views(&mut self, project: &str) -> io::Result<BTreeMap<String, View>> {
        let survey = self.survey(project);
        let view = |DeployedLrp { lrp, extras, marker, .. }: &DeployedLrp| {
            let parts = data::parts(lrp, extras, &survey);
            let files = PATHS.into_iter().filter_map(|path| {
                Some((path.to_owned(), fs::read_to_string(self.file(&parts, path)?).ok()?))
            });
            (
                marker.service.clone(),
                View { spec: lrp.env[0].value.clone(), files: files.collect(), ..View::default() },
            )
        };
        Ok(survey.lrps.iter().map(view).collect())
    }

    fn append(&mut self, project: &str, service: &str, lines: &[(&str, String)]) -> io::Result<()> {
        let parts = self.parts(&format!("{project}-{service}"));
        lines.iter().try_for_each(|(path, line)| self.write(&parts, path, line))
    }
}

/// Seeds with rare cases: a reader of what only a `run` wrote (765, 2152), a volume that another service creates again
/// (880), and a restart after a killed `up --replace-data` (2733).
const RARE_SEEDS: [u64; 4] = [765, 880, 2152, 2733];

#[test]
fn no_sequence_of_actions_loses_data() {
    let count = env::var("CAPSTAN_SEQUENCES").map_or(100, |count| count.parse().unwrap());
    let mut found = 0;
    let mut failures = Vec::new();
    for seed in (0..count).chain(RARE_SEEDS) {
        // The merge syncs each file.
        let dir = tempfile::tempdir_in("/dev/shm").unwrap();
        let mut cluster = Cluster { top: dir.path().join("volumes"), ..Cluster::default() };
        fs::create_dir(&cluster.top).unwrap();
        match capstan_sequences::run(seed, 30, "app", dir.path(), &mut cluster) {
            Ok(marks) => found += marks as u64,
            Err(error) => failures.push(error.to_string().replace(&*dir.path().to_string_lossy(), "")),
        }
    }
    failures.sort_by_key(String::len);
    assert!(failures.is_empty(), "{} fail, the shortest first:\n{}", failures.len(), failures.join("\n\n"));
    assert!(found > 100 * count, "only {found} marks were found");
}
