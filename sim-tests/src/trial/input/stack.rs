//! Reads the services of a manifest or a compose file, and derives their stand-ins and their cluster.

use std::{
    collections::BTreeSet,
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_client::{Extended, Image, cluster::LrpManifest};
use capstan_compose::{ConsentReply, Event, Observer, Selection};
use capstan_formats::manifest::versioned_lrp_of_text;
use capstan_model::processes::lrp::{
    action::{Action, ActionKind, EmitProgress, Timeout, Try},
    validate::{self, ValidManifest},
};
use serde_json::json;

use super::{FileKind, TrialFiles, TrialInput, Work, read_text, stand_in_file::StandInFile};
use crate::trial::{
    TrialError,
    layout::ClusterLayout,
    stand_ins::{Programs, ServiceStandIn},
};

/// The default time from the start of a program until it serves.
const START_TIME: Duration = Duration::from_secs(2);
/// Replaces the cluster's own store of images, which is empty.
const REGISTRY: &str = "stand-in.invalid";
/// The machine of the services that `capstan compose up` would pin.
const HOME_CELL: &str = "server-3";
const CORRECT_MANIFEST: &str = "correct the manifest; docs/reference/manifests.md lists its fields";

/// The LRPs of one file, and those of the file that updates them.
#[derive(Debug)]
pub(in crate::trial) struct Stack {
    pub(in crate::trial) services: Vec<Service>,
    /// Empty without a second file.
    pub(in crate::trial) updates: Vec<Service>,
}

#[derive(Debug)]
pub(in crate::trial) struct Service {
    /// As the file names it. The LRP of a compose service also has the name of its stack.
    pub(in crate::trial) name: String,
    pub(in crate::trial) manifest: Extended<LrpManifest>,
    pub(in crate::trial) is_of_compose: bool,
    /// Whether it has a `cell` only because of its fixed port.
    pub(in crate::trial) is_pinned_by_port: bool,
}

impl Stack {
    /// The services as they should run in the end.
    pub(in crate::trial) fn newest(&self) -> &[Service] {
        if self.updates.is_empty() { &self.services } else { &self.updates }
    }
}

impl Service {
    pub(in crate::trial) fn guid(&self) -> &str {
        &self.manifest.lrp.process_guid
    }
}

/// Reads the services of a file and of its optional update, and gives each the start time and the failure rate from the
/// stand-in file.
pub(super) fn read(files: &TrialFiles, stand_in_file: &StandInFile) -> Result<TrialInput, TrialError> {
    let update_file = update_file(files)?;
    let mut reader = StackReader::default();
    let services = reader.read_file(&files.file)?;
    let updates =
        update_file.map(|path| reader.read_update(&path, &services)).transpose()?.unwrap_or_default();

    let StackReader { layout, mut programs, warnings } = reader;
    let mut service_names = BTreeSet::new();
    for service in services.iter().chain(&updates) {
        let entry = stand_in_file.service(&service.name).cloned().unwrap_or_default();
        let stand_in = programs.services.entry(service.guid().to_owned()).or_default();
        stand_in.starts_in = entry.duration.unwrap_or(START_TIME);
        stand_in.failure_rate = entry.failure_rate;
        service_names.insert(service.name.clone());
    }
    let step_names = BTreeSet::new();
    stand_in_file.check_names(&step_names, &service_names)?;

    let work = Work::Services(Stack { services, updates });
    Ok(TrialInput { name: files.file.display().to_string(), work, layout, programs, warnings })
}

/// Returns the path of the second file on the command line, which updates the first. Rejects `--request` and
/// `key=value` args, which only a spec takes.
fn update_file(files: &TrialFiles) -> Result<Option<PathBuf>, TrialError> {
    let not_a_spec = |what: &str, next: &str| {
        TrialError::input(format!("{} is not a spec, so it takes no {what}", files.file.display()), next)
    };
    match &files.words[..] {
        _ if files.request_type.is_some() => Err(not_a_spec("--request", "leave that option out")),
        [] => Ok(None),
        [word] if !word.contains('=') || Path::new(word).exists() => Ok(Some(word.into())),
        _ => Err(not_a_spec("args", "name at most one more file, which updates the first")),
    }
}

#[derive(Default)]
struct StackReader {
    layout: ClusterLayout,
    programs: Programs,
    warnings: Vec<String>,
}

impl StackReader {
    /// Reads the services of a manifest or a compose file, adapts them to the simulated cluster, and records what they
    /// need from it.
    fn read_file(&mut self, path: &Path) -> Result<Vec<Service>, TrialError> {
        let mut services = match FileKind::of(path)? {
            FileKind::Manifest => vec![read_manifest(path)?],
            FileKind::Compose => self.read_compose(path)?,
            FileKind::Spec | FileKind::Task => {
                let message =
                    format!("{} is neither the manifest of an LRP nor a compose file", path.display());
                return Err(TrialError::input(message, "to try a task, write it as a step of a pipeline"));
            }
        };

        for service in &mut services {
            // The cluster's own image store is empty, so images come from a stand-in registry.
            let rootfs = &mut service.manifest.lrp.rootfs;
            *rootfs = rootfs.replace(Image::STORE, REGISTRY);
            self.add_requirements(service).map_err(|reason| {
                TrialError::input(format!("{}: {reason}", path.display()), CORRECT_MANIFEST)
            })?;
            if gets_home_cell(service) {
                HOME_CELL.clone_into(&mut service.manifest.lrp.cell);
                service.is_pinned_by_port = true;
            }
            if service.manifest.own.instances == Some(0) {
                self.warnings.push(format!("{} has no instances, so no fault affects it", service.name));
            }
        }
        Ok(services)
    }

    /// Reads the file that updates the services `before`. Fails if it shares no service with them, or changes nothing.
    fn read_update(&mut self, path: &Path, before: &[Service]) -> Result<Vec<Service>, TrialError> {
        let updates = self.read_file(path)?;
        let is_known = |update: &Service| before.iter().any(|service| service.guid() == update.guid());
        if !updates.iter().any(is_known) {
            let message =
                format!("{} updates nothing, because its name is not that of the first file", path.display());
            return Err(TrialError::input(message, "give both files the same `name`"));
        }

        let manifests =
            |services: &[Service]| Vec::from_iter(services.iter().map(|service| json!(service.manifest)));
        if manifests(&updates) == manifests(before) {
            let message = format!("{} changes nothing", path.display());
            return Err(TrialError::input(message, "leave it out, or name the file of the next version"));
        }
        Ok(updates)
    }

    /// Converts a compose file to one service for each LRP. The notes of the loader, and the tasks, which a trial
    /// leaves out, become warnings.
    fn read_compose(&mut self, path: &Path) -> Result<Vec<Service>, TrialError> {
        let mut selection = Selection::default();
        selection.files = vec![path.to_owned()];
        let mut lines = ComposeLines::default();
        let (stack, _) = capstan_compose::files::manifests(&selection, &mut lines).map_err(|error| {
            lines.0.push(error.to_string());
            TrialError::input(lines.0.join("\n"), error.next_step())
        })?;

        for line in &lines.0 {
            let text = ["note: ", "warning: "].iter().find_map(|level| line.strip_prefix(level));
            self.warnings.push(text.unwrap_or(line).to_owned());
        }
        for task in stack["tasks"].as_array().into_iter().flatten() {
            let name = task["task_guid"].as_str().unwrap_or_default();
            self.warnings.push(format!("the trial leaves out {name}, which runs to completion"));
        }

        let prefix = format!("{}-", stack["project"].as_str().unwrap_or_default());
        let manifests: Vec<Extended<LrpManifest>> =
            serde_json::from_value(stack["lrps"].clone()).expect("they were just serialised");
        let service = |manifest: Extended<LrpManifest>| {
            let guid = &manifest.lrp.process_guid;
            let name = guid.strip_prefix(&prefix).unwrap_or(guid).to_owned();
            Service { name, manifest, is_of_compose: true, is_pinned_by_port: false }
        };
        Ok(manifests.into_iter().map(service).collect())
    }

    /// Adds the machines, volumes, secrets and setup commands that a service needs. The error names the invalid fields.
    fn add_requirements(&mut self, service: &Service) -> Result<(), String> {
        // Only a cluster can resolve the name of a cell.
        let mut manifest = service.manifest.clone();
        let cell = std::mem::take(&mut manifest.lrp.cell);
        let valid = validate::extended_manifest(&manifest.base, &manifest.extras);
        let ValidManifest { definition, .. } = valid.map_err(|faults| faults.to_string())?;

        let mut selector =
            definition.everywhere.clone().unwrap_or_else(|| definition.sandbox.selector.clone());
        if !cell.is_empty() {
            selector = selector.only(cell.into());
        }
        self.layout.add_machines(&selector);
        self.layout.add_volumes(&definition.sandbox.volumes, &selector);
        let secrets = definition.secrets.values().chain(definition.secret_files.values());
        self.layout.secrets.extend(secrets.map(ToString::to_string));

        let stand_in = self.programs.services.entry(service.guid().to_owned()).or_default();
        if let Some(setup) = &definition.setup {
            let must_end = true;
            add_setup_commands(setup, must_end, stand_in)?;
        }
        let must_end = false;
        add_setup_commands(&definition.action, must_end, stand_in)
    }
}

/// Whether `capstan compose up` pins the service, so that its fixed port keeps its address. A volume pins it anyway.
fn gets_home_cell(service: &Service) -> bool {
    let LrpManifest { lrp, own } = &service.manifest.base;
    let is_single = own.instances == Some(1);
    let has_volume = lrp.volumes.iter().any(|mount| !mount.name.is_empty());
    let is_placed = has_volume || !lrp.cell.is_empty() || !lrp.selector.0.is_empty();
    service.is_of_compose && is_single && !lrp.publish.is_empty() && !is_placed
}

fn read_manifest(path: &Path) -> Result<Service, TrialError> {
    let manifest = versioned_lrp_of_text(&read_text(path)?)
        .map_err(|error| TrialError::input(format!("{}: {error}", path.display()), CORRECT_MANIFEST))?;
    let name = manifest.lrp.process_guid.clone();
    Ok(Service { name, manifest, is_of_compose: false, is_pinned_by_port: false })
}

/// Records in `stand_in` the commands of `action` that must exit before the instance can go on. `must_end` says whether
/// the instance waits for this whole action. Fails on an action that the simulator lacks.
fn add_setup_commands(action: &Action, must_end: bool, stand_in: &mut ServiceStandIn) -> Result<(), String> {
    let (children, is_serial): (Vec<&Action>, bool) = match action.kind() {
        None => return Ok(()),
        Some(ActionKind::Download(_) | ActionKind::Upload(_)) => {
            return Err(
                "the simulator has no download or upload actions; remove them for the trial".to_owned()
            );
        }
        Some(ActionKind::Run(run)) => {
            if must_end {
                stand_in.setup_commands.insert((run.path.clone(), run.args.clone()));
            }
            return Ok(());
        }
        Some(
            ActionKind::Timeout(Timeout { action, .. })
            | ActionKind::EmitProgress(EmitProgress { action, .. })
            | ActionKind::Try(Try { action, .. }),
        ) => (Vec::from_iter(action.as_deref()), false),
        Some(ActionKind::Parallel(list) | ActionKind::Codependent(list)) => {
            (list.actions.iter().flatten().collect(), false)
        }
        Some(ActionKind::Serial(list)) => (list.actions.iter().flatten().collect(), true),
    };
    for (position, action) in children.iter().enumerate() {
        // In a serial list, each action but the last must end before the next one starts.
        let has_successor = is_serial && position + 1 < children.len();
        add_setup_commands(action, must_end || has_successor, stand_in)?;
    }
    Ok(())
}

/// Collects the notes and the errors about a compose file.
#[derive(Default)]
struct ComposeLines(Vec<String>);

impl Observer for ComposeLines {
    fn event(&mut self, event: Event) {
        self.0.extend(event.line());
    }

    fn ask(&mut self, _: &str) -> ConsentReply {
        ConsentReply::Absent
    }
}
