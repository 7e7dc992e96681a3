//! A model of the versions of the cluster's specs: which ones exist, and the correct responses to pushes and
//! reverts.

use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

use capstan_model::{
    machine::{
        event::Event,
        rejection::Rejection,
        reply::{CommandOutput, Reply},
        sha256,
        state::State,
    },
    requests::spec_store::{PushSpecs, RevertSpecs, SpecFile, SpecsId, VERSIONS_KEPT},
};

use crate::ledger::Committed;

pub(crate) const NAME: &str =
    "versions of specs succeed one another, and a push replaces what its sender saw, or nothing";

/// The files of each project, and those of none. No list is empty.
type Parts = BTreeMap<Option<Arc<str>>, Vec<SpecFile>>;

#[derive(Debug, Default)]
pub(crate) struct SpecVersions {
    /// Their contents, by number.
    kept: BTreeMap<u64, SpecsId>,
    /// The contents of the versions that the current entry drops.
    dropped: BTreeSet<SpecsId>,
    parts: BTreeMap<SpecsId, Parts>,
}

impl SpecVersions {
    /// Begins an entry: notes the contents of the versions that it drops.
    pub(crate) fn begin(&mut self, committed: &Committed) {
        let numbers = committed.events.iter().filter_map(|event| match event {
            Event::SpecsDropped { number } => Some(number.0),
            _ => None,
        });
        self.dropped = numbers.filter_map(|number| self.kept.get(&number).copied()).collect();
    }

    /// Applies a push to this model, and returns the correct response. `reply` is the real one, and decides where two
    /// responses are correct.
    pub(crate) fn push(&mut self, push: &PushSpecs, reply: &Reply) -> Reply {
        let (number, current) =
            self.kept.last_key_value().map_or((0, None), |(number, id)| (*number, Some(*id)));
        let project_files = |id: Option<SpecsId>| self.parts.get(&id?)?.get(&push.project);
        let stale = Err(Rejection::OtherSpecs { current });
        let is_gone = |id: SpecsId| {
            let is_kept = self.kept.values().any(|kept| *kept == id);
            // The push may come before or after the command that drops this version.
            let may_be_gone = self.dropped.contains(&id);
            !is_kept || (may_be_gone && *reply == stale)
        };

        // A push from an older version succeeds only if it was checked, that version is still kept, and the files of
        // its project have not changed since.
        if push.expected != current {
            let is_project_changed = project_files(push.expected) != project_files(current);
            if push.checked.is_none() || push.expected.is_some_and(is_gone) || is_project_changed {
                return stale;
            }
        }
        let is_built_from_other =
            push.checked.map_or(self.has_projects(current), |checked| checked.0 != number);
        if is_built_from_other {
            return Err(Rejection::BuiltFromOtherSpecs { current });
        }

        // The new version has the pushed files for this project, and the current ones for all others.
        let mut parts = current.map(|id| self.parts[&id].clone()).unwrap_or_default();
        parts.insert(push.project.clone(), push.files.clone());
        parts.retain(|_, files| !files.is_empty());
        let mut texts = BTreeMap::new();
        for (project, files) in &parts {
            let directory = project.as_ref().map(|name| format!("//{name}/")).unwrap_or_default();
            for file in files {
                texts.insert(format!("{directory}{}", file.path), Arc::clone(&file.text));
            }
        }
        let id = content_hash(texts.iter().map(|(path, text)| (&**path, &**text)));
        self.parts.insert(id, parts);
        self.append(current, id)
    }

    fn has_projects(&self, id: Option<SpecsId>) -> bool {
        id.is_some_and(|id| self.parts[&id].keys().any(Option::is_some))
    }

    /// The correct response to a revert.
    pub(crate) fn revert(&mut self, revert: &RevertSpecs, reply: &Reply) -> Reply {
        let gone = Err(Rejection::NoSuchSpecs { version: revert.to });
        let is_kept = self.kept.values().any(|id| *id == revert.to);
        // The revert may come before or after the push that drops this version, so both responses are correct.
        let may_be_gone = self.dropped.contains(&revert.to);
        let current = self.kept.values().next_back().copied();
        if !is_kept || (may_be_gone && *reply == gone) {
            gone
        } else if revert.expected == current
            && (self.has_projects(current) || self.has_projects(Some(revert.to)))
        {
            Err(Rejection::BuiltFromOtherSpecs { current })
        } else {
            self.append(revert.expected, revert.to)
        }
    }

    /// Makes `id` the newest version unless it is that already, and returns the correct response. Rejects it if the
    /// current version is not `expected`.
    fn append(&mut self, expected: Option<SpecsId>, id: SpecsId) -> Reply {
        let newest = self.kept.last_key_value().map(|(number, id)| (*number, *id));
        let current = newest.map(|(_, id)| id);
        if expected != current {
            return Err(Rejection::OtherSpecs { current });
        }
        let changed = current != Some(id);
        if changed {
            self.kept.insert(newest.map_or(1, |(number, _)| number + 1), id);
        }
        Ok(CommandOutput::SpecsPushed { version: id, changed })
    }

    /// Ends an entry. Fails if it drops a version that must stay, or if the state has other versions than
    /// this model.
    pub(crate) fn end(&mut self, committed: &Committed) -> Result<(), String> {
        projects_keep_their_schedules(&committed.after)?;
        let is_about_specs =
            |event: &Event| matches!(event, Event::SpecsPushed { .. } | Event::SpecsDropped { .. });
        let newest = committed.after.specs.current().map(|version| version.number.0);
        let expected = self.kept.last_key_value().map(|(number, _)| *number);
        if newest == expected && !committed.events.iter().any(is_about_specs) {
            return Ok(());
        }
        for event in &committed.events {
            if let Event::SpecsDropped { number } = event {
                self.drop_version(number.0, committed)?;
            }
        }
        let after = &committed.after.specs;
        let stored: BTreeMap<u64, SpecsId> =
            after.versions().map(|version| (version.number.0, version.id)).collect();
        if stored != self.kept {
            let index = committed.index;
            return Err(format!("index {index} has the versions {stored:?}, and not {:?}", self.kept));
        }
        newest_has_its_content(&committed.after)
    }

    /// Removes a version from this model. Fails if it must stay: it is the newest, too few would remain, or it is the
    /// last one with the content that a live request was built from.
    fn drop_version(&mut self, number: u64, committed: &Committed) -> Result<(), String> {
        let index = committed.index;
        let is_newest = self.kept.last_key_value().is_some_and(|(newest, _)| *newest == number);
        if self.kept.len() <= VERSIONS_KEPT || is_newest {
            return Err(format!("index {index} drops version {number} of {} that may stay", self.kept.len()));
        }
        let id = self.kept.remove(&number).ok_or(format!("index {index} drops version {number} again"))?;
        let is_kept = self.kept.values().any(|other| *other == id);
        let mut live = committed.after.requests.iter().filter(|live| live.created.specs == Some(id));
        match live.next() {
            Some(live) if !is_kept => {
                Err(format!("index {index} drops {id}, of which request {} is built", live.created.id))
            }
            _ => Ok(()),
        }
    }
}

/// Checks that each spec file of a project (path `//PROJECT/NAME.yaml`) has its trigger `PROJECT-NAME/schedule`. Checks
/// nothing until the triggers of the current specs are declared.
fn projects_keep_their_schedules(state: &State) -> Result<(), String> {
    let declared = state.specs.current().filter(|version| state.triggers.specs() == Some(version.id));
    let Some(version) = declared else { return Ok(()) };
    for file in &version.files {
        let Some(path) = file.path.strip_prefix("//") else { continue };
        let name = path.replace('/', "-").replace(".yaml", "/schedule");
        state.triggers.get(&name).ok_or_else(|| format!("the trigger {name} is missing"))?;
    }
    Ok(())
}

fn newest_has_its_content(state: &State) -> Result<(), String> {
    let Some(newest) = state.specs.current() else { return Ok(()) };
    let found = content_hash(state.specs.files(newest).map(|(path, text)| (&**path, &**text)));
    if found == newest.id { Ok(()) } else { Err(format!("{newest:?} has the content {found}")) }
}

/// The SHA-256 over lengths and bytes of all paths and texts, as the documentation defines it.
fn content_hash<'a>(files: impl Iterator<Item = (&'a str, &'a str)>) -> SpecsId {
    let mut bytes = Vec::<u8>::new();
    for part in files.flat_map(|(path, text)| [path, text]) {
        bytes.extend(u64::try_from(part.len()).expect("texts are small").to_le_bytes());
        bytes.extend(part.bytes());
    }
    let digits: String = sha256::of(bytes).iter().map(|byte| format!("{byte:02x}")).collect();
    digits.parse().expect("64 hexadecimal digits")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn push(text: &str, expected: Option<SpecsId>) -> PushSpecs {
        let files = vec![SpecFile { path: "a.yaml".into(), text: text.into() }];
        PushSpecs { files, expected, by: "".into(), ..Default::default() }
    }

    #[test]
    fn a_push_replaces_what_its_sender_saw_and_a_revert_what_is_kept() {
        let mut versions = SpecVersions::default();
        let id = |text| content_hash([("a.yaml", text)].into_iter());
        let one = id("one");
        let two = id("two");
        let done = |version, changed| Ok(CommandOutput::SpecsPushed { version, changed });
        assert_eq!(versions.push(&push("one", None), &Ok(CommandOutput::Done)), done(one, true));
        assert_eq!(versions.push(&push("one", Some(one)), &Ok(CommandOutput::Done)), done(one, false));
        assert_eq!(
            versions.push(&push("two", None), &Ok(CommandOutput::Done)),
            Err(Rejection::OtherSpecs { current: Some(one) })
        );
        assert_eq!(versions.push(&push("two", Some(one)), &Ok(CommandOutput::Done)), done(two, true));
        let revert = RevertSpecs { to: one, expected: Some(two), by: "".into() };
        assert_eq!(versions.revert(&revert, &done(one, true)), done(one, true));
        assert_eq!(versions.kept, BTreeMap::from([(1, one), (2, two), (3, one)]));
        let gone = RevertSpecs { to: id("three"), ..revert };
        let refused = Err(Rejection::NoSuchSpecs { version: id("three") });
        assert_eq!(versions.revert(&gone, &done(one, true)), refused);
    }
}
