//! The rules for data, written from the manual. It knows compose files, but nothing of volumes.

use std::{
    collections::{BTreeMap, BTreeSet},
    io, mem,
};

use crate::{
    Action, Call, Dice, Engine, PATHS, PROJECTS, Verb, View,
    checkout::{Checkout, Location, Source, locate},
};

#[derive(Default)]
pub(crate) struct Oracle {
    projects: BTreeMap<&'static str, Project>,
    is_docker: bool,
    pub(crate) found: usize,
}

#[derive(Default)]
struct Project {
    marks: BTreeMap<Location, Vec<String>>,
    running: BTreeMap<String, View>,
    /// The paths and files that each service could write to when it last ran, unless `down` has deleted them since.
    writable: BTreeMap<String, Vec<(&'static str, Location)>>,
    /// Whether the last `up` was killed after its consent to replace data, so that a restart may finish its work.
    has_open_consent: bool,
    /// The values that an `up` has brought.
    secrets: BTreeSet<String>,
}

/// What an action may do to a project.
#[derive(Default)]
#[expect(clippy::struct_excessive_bools, reason = "they are independent")]
struct AllowedEffects {
    may_deploy: bool,
    may_hide_data: bool,
    may_replace_data: bool,
    drains: bool,
    /// It may have changed only some services, or have changed them twice.
    is_partial: bool,
    /// The services that a successful `up` has selected.
    updated_services: Vec<&'static str>,
}

fn ensure(holds: bool, otherwise: impl FnOnce() -> String) -> io::Result<()> {
    if holds { Ok(()) } else { Err(io::Error::other(otherwise())) }
}

/// The paths of [`PATHS`] that outlast the container, each with its file and whether the service may write to it.
fn locations<'a>(
    service: &'a str,
    spec: &'a str,
) -> impl Iterator<Item = (&'static str, Location, bool)> + 'a {
    PATHS
        .into_iter()
        .filter_map(move |path| locate(service, spec, path).map(|(at, is_writable)| (path, at, is_writable)))
}

impl Oracle {
    pub(crate) fn new(is_docker: bool) -> Self {
        Self { is_docker, projects: PROJECTS.map(|name| (name, Project::default())).into(), found: 0 }
    }

    pub(crate) fn is_deployed(&self, project: &str) -> bool {
        !self.projects[project].running.is_empty()
    }

    /// Finds a running service that mounts the local `./dir` at `/a`, and has no other mount that hides a part of it.
    pub(crate) fn service_with_whole_directory(&self, project: &str) -> Option<String> {
        let has_all = |spec: &str| spec.split(' ').any(|item| item == "./dir:/a") && !spec.contains("/a/sub");
        self.projects[project]
            .running
            .iter()
            .find(|(_, view)| has_all(&view.spec))
            .map(|(name, _)| name.clone())
    }

    pub(crate) fn summary(&self) -> String {
        let mut services = Vec::new();
        for (name, project) in &self.projects {
            for (service, view) in &project.running {
                services.push(format!("{name}/{service}: {}", view.spec));
            }
        }
        services.join("; ")
    }

    /// Reads the running services of each project after `action`, and checks that they and their data have changed only
    /// as the action allows. Adds the marks that it finds to `self.found`.
    pub(crate) fn check(
        &mut self,
        action: &Action,
        has_succeeded: bool,
        checkouts: &[Checkout],
        engine: &mut dyn Engine,
    ) -> io::Result<()> {
        let calls = if let Action::Compose(calls) = action { &calls[..] } else { &[] };
        for (name, project) in &mut self.projects {
            let before = mem::replace(&mut project.running, engine.views(name)?);
            let drains = matches!(action, Action::Drain(_));
            let is_partial = !has_succeeded || calls.len() > 1;
            let mut allowed = AllowedEffects { drains, is_partial, ..AllowedEffects::default() };
            for call in calls.iter().filter(|call| call.project == *name) {
                for checkout in checkouts.iter().filter(|checkout| checkout.dir == call.dir) {
                    project.record_command(call, checkout, self.is_docker, &mut allowed);
                }
            }
            let checked = project
                .check_services(&before, &allowed)
                .and_then(|()| project.check_data_stays_mounted(&allowed))
                .and_then(|()| project.check_marks(&allowed));
            self.found += checked.map_err(|error| io::Error::other(format!("in {name}, {error}")))?;
        }
        Ok(())
    }

    /// Lets each running service append a unique line to about a third of its writable files, and remembers those
    /// marks.
    pub(crate) fn write_marks(
        &mut self,
        step: usize,
        dice: &mut Dice,
        engine: &mut dyn Engine,
    ) -> io::Result<()> {
        for (name, project) in &mut self.projects {
            for (service, view) in &project.running {
                let mut lines = Vec::new();
                for (path, location, is_writable) in locations(service, &view.spec) {
                    if !is_writable || dice.below(3) != 0 {
                        continue;
                    }
                    let line = format!("{name}-{service}-{step}{path}");
                    project.marks.entry(location).or_default().push(line.clone());
                    lines.push((path, line));
                }
                if !lines.is_empty() {
                    engine.append(name, service, &lines)?;
                }
            }
        }
        Ok(())
    }
}

impl Project {
    /// Grants what a command may do, and forgets the marks that it may delete.
    fn record_command(
        &mut self,
        call: &Call,
        checkout: &Checkout,
        is_docker: bool,
        allowed: &mut AllowedEffects,
    ) {
        let selected = Vec::from_iter(
            ["db", "web", "cache"]
                .into_iter()
                .filter(|service| call.has_profile || *service != checkout.optional),
        );
        match &call.verb {
            Verb::Up { yes, replace_data } => {
                allowed.may_deploy = true;
                allowed.may_hide_data = *yes || is_docker;
                allowed.may_replace_data = *replace_data && !is_docker;
                self.secrets.insert(checkout.secret.to_string());
                self.has_open_consent = allowed.may_replace_data && call.killed_at.is_some();
                if !allowed.is_partial {
                    allowed.updated_services = selected;
                }
            }
            Verb::Run { service, path, line } => {
                // Docker recreates the dependencies.
                allowed.may_deploy = is_docker;
                allowed.may_hide_data = is_docker;
                if is_docker {
                    self.secrets.insert(checkout.secret.to_string());
                }
                if let Some((location, _)) = locate(service, &checkout.spec(service), path)
                    && !allowed.is_partial
                {
                    self.marks.entry(location).or_default().push(line.clone());
                }
            }
            Verb::Restart => allowed.may_replace_data = self.has_open_consent,
            Verb::Rollback => allowed.may_deploy = true,
            Verb::Down { volumes } => {
                allowed.may_deploy = true;
                let mounted = |service: &&str| {
                    Vec::from_iter(locations(service, &checkout.spec(service)).map(|(_, at, _)| at.source))
                };
                let deleted =
                    if *volumes { Vec::from_iter(selected.iter().flat_map(mounted)) } else { Vec::new() };
                for files in self.writable.values_mut() {
                    // A new volume of the same name has nothing that the service has seen.
                    files.retain(|(_, at)| {
                        !matches!(at.source, Source::Named(_)) || !deleted.contains(&at.source)
                    });
                }
                // Keeps the marks that survive `down`.
                self.marks.retain(|at, _| match &at.source {
                    Source::Directory => true,
                    Source::Instance(service) => {
                        let is_spared = *volumes && !selected.contains(&&**service);
                        is_spared || self.running.contains_key(service)
                    }
                    Source::Anonymous(service, _) if is_docker => self.running.contains_key(service),
                    source => !deleted.contains(source),
                });
            }
        }
    }

    /// Fails if a service was replaced or stopped by an action that may not deploy, or if it has a new secret that no
    /// `up` has supplied.
    fn check_services(&self, before: &BTreeMap<String, View>, allowed: &AllowedEffects) -> io::Result<()> {
        for (service, old) in before {
            let new = self.running.get(service);
            let is_unchanged = new.is_some_and(|new| new.spec == old.spec);
            ensure(allowed.may_deploy || is_unchanged, || format!("{service} was replaced or stopped"))?;
            let has_known_secret =
                new.is_none_or(|new| new.secret == old.secret || self.secrets.contains(&new.secret));
            ensure(has_known_secret, || format!("{service} has a secret that no up has brought"))?;
        }
        Ok(())
    }

    /// Fails if a service stops mounting a file with marks without consent, unless another service may still mount it.
    /// Updates `writable`, and forgets the marks of unshared files that are no longer mounted.
    fn check_data_stays_mounted(&mut self, allowed: &AllowedEffects) -> io::Result<()> {
        for (service, view) in &self.running {
            let writable = locations(service, &view.spec).filter(|(.., is_writable)| *is_writable);
            let writable = writable.map(|(path, location, _)| (path, location)).collect();
            let writable_before = self.writable.insert(service.clone(), writable).unwrap_or_default();
            for (path, location) in writable_before {
                let mounts_location = |(name, view): (&String, &View)| {
                    PATHS
                        .iter()
                        .chain(&["/a/sub/g", "/a/sub/sub/f"])
                        .any(|path| locate(name, &view.spec, path).is_some_and(|(at, _)| at == location))
                };
                let has_marks = self.marks.get(&location).is_some_and(|marks| !marks.is_empty());
                if !has_marks || mounts_location((service, view)) {
                    continue;
                }
                let is_shared = matches!(location.source, Source::Named(_) | Source::Directory);
                let may_have_other_user = allowed.is_partial || self.running.iter().any(mounts_location);
                let is_left_to_other_service =
                    is_shared && locate(service, &view.spec, path).is_none() && may_have_other_user;
                ensure(allowed.may_hide_data || is_left_to_other_service, || {
                    format!("{service} no longer sees {location:?}, without consent")
                })?;
                if !is_shared {
                    self.marks.remove(&location);
                }
            }
        }
        Ok(())
    }

    /// Checks that each service has all marks of the files that it mounts, and returns their number. Forgets the
    /// missing marks that the action was allowed to remove.
    fn check_marks(&mut self, allowed: &AllowedEffects) -> io::Result<usize> {
        let mut found = 0;
        let mut seen = BTreeSet::new();
        for (service, view) in &self.running {
            for (path, location, is_writable) in locations(service, &view.spec) {
                // A read-only mount may be a stale copy of the directory until an `up` updates its service.
                let is_up_to_date = is_writable || allowed.updated_services.contains(&service.as_str());
                if !is_up_to_date {
                    continue;
                }
                let Some(marks) = self.marks.get_mut(&location) else { continue };
                let has_mark = |mark: &String| {
                    let Some(text) = view.files.get(path) else { return false };
                    text.lines().any(|line| line == mark)
                };
                let is_local = location.source == Source::Directory || path == "/conf";
                let is_own = matches!(location.source, Source::Instance(_));
                let may_be_replaced = is_local && allowed.may_replace_data;
                let may_be_dropped = is_own && (allowed.drains || allowed.may_hide_data);
                if may_be_replaced || may_be_dropped {
                    marks.retain(has_mark);
                }
                for mark in &*marks {
                    ensure(has_mark(mark), || {
                        format!("{service} lacks the mark {mark} at {path}: {view:?}")
                    })?;
                }
                found += marks.len();
                seen.insert(location);
            }
        }
        if allowed.may_replace_data {
            // Forgets the marks in local files that no service has shown, since they may have been replaced.
            self.marks.retain(|location, _| location.source != Source::Directory || seen.contains(location));
        }
        Ok(found)
    }
}
