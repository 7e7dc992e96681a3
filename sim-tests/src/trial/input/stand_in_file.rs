//! Reads the file of `--stand-ins`: the durations, outputs and failure rates of programs, and the workers.

use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
    time::Duration,
};

use capstan_formats::{
    manifest::{tree_of, value::suggestion},
    text_file::{ParseError, Position},
    yaml::{Text, Tree, Value},
};
use capstan_model::{
    cluster::labels,
    requests::json::{JsonMap, JsonText},
};

use super::read_text;
use crate::trial::{TrialError, layout::MachineLabels};

const FILE_KEYS: [&str; 3] = ["steps", "services", "machines"];
const STEP_KEYS: [&str; 3] = ["takes", "fails", "outputs"];
const SERVICE_KEYS: [&str; 2] = ["starts_in", "fails"];
/// The simulator needs CPU time for each virtual second.
pub(super) const DURATION_MAX: Duration = Duration::from_secs(3_600);
const WORKERS_MAX: usize = 20;

#[derive(Debug, Default)]
pub(super) struct StandInFile {
    /// The path, for messages.
    name: String,
    steps: Vec<(Text, StandInEntry)>,
    services: Vec<(Text, StandInEntry)>,
    /// The labels of each worker; `None` if the file leaves the workers to the trial.
    pub(super) machines: Option<BTreeMap<String, MachineLabels>>,
}

/// What the file says about one step or service.
#[derive(Debug, Clone, Default)]
pub(super) struct StandInEntry {
    /// `takes` or `starts_in`.
    pub(super) duration: Option<Duration>,
    /// From 0 to 1.
    pub(super) failure_rate: f64,
    pub(super) outputs: JsonMap,
}

impl StandInFile {
    pub(super) fn read(path: &Path) -> Result<Self, TrialError> {
        let text = read_text(path)?;
        let mut file = Self { name: path.display().to_string(), ..Self::default() };
        let parsed = tree_of(&text).and_then(|tree| file.parse(&tree));
        parsed.map_err(|error| file.error(&error))?;
        Ok(file)
    }

    pub(super) fn steps(&self) -> impl Iterator<Item = (&str, &StandInEntry)> {
        self.steps.iter().map(|(name, entry)| (name.value.as_str(), entry))
    }

    pub(super) fn step(&self, name: &str) -> Option<&StandInEntry> {
        find(&self.steps, name)
    }

    pub(super) fn service(&self, name: &str) -> Option<&StandInEntry> {
        find(&self.services, name)
    }

    /// Rejects an entry whose name is not among `steps` or `services`, because it would have no effect.
    pub(super) fn check_names(
        &self,
        steps: &BTreeSet<String>,
        services: &BTreeSet<String>,
    ) -> Result<(), TrialError> {
        let sections = [
            (&self.steps, steps, "step with a command or an approval"),
            (&self.services, services, "service"),
        ];
        for (entries, known, kind) in sections {
            let Some((name, _)) = entries.iter().find(|(name, _)| !known.contains(&name.value)) else {
                continue;
            };
            let known: Vec<&str> = known.iter().map(String::as_str).collect();
            let choices = if known.is_empty() { String::new() } else { suggestion(&name.value, &known) };
            let reason = format!("the tried file has no {kind} named {}{choices}", name.value);
            return Err(self.error(&error_at(name.at, reason)));
        }
        Ok(())
    }

    fn parse(&mut self, tree: &Tree) -> Result<(), ParseError> {
        for (key, value) in known_fields(tree, "the file", &FILE_KEYS)? {
            match key.value.as_str() {
                "steps" => self.steps = parse_entries(value, "steps", &STEP_KEYS)?,
                "services" => self.services = parse_entries(value, "services", &SERVICE_KEYS)?,
                // `known_fields` leaves only `machines`.
                _ => self.machines = Some(parse_machines(value)?),
            }
        }
        Ok(())
    }

    fn error(&self, error: &ParseError) -> TrialError {
        let next = "correct the file; docs/guides/trying-failures.md lists its keys";
        TrialError::input(format!("{}: {error}", self.name), next)
    }
}

fn find<'a>(entries: &'a [(Text, StandInEntry)], name: &str) -> Option<&'a StandInEntry> {
    entries.iter().find(|(known, _)| known.value == name).map(|(_, entry)| entry)
}

/// Parses the section `steps` or `services`, whose entries may have only the given `keys`.
fn parse_entries(tree: &Tree, section: &str, keys: &[&str]) -> Result<Vec<(Text, StandInEntry)>, ParseError> {
    let mut entries = Vec::new();
    for (name, body) in fields(tree, section)? {
        let path = format!("{section}.{}", name.value);
        let mut entry = StandInEntry::default();
        for (key, value) in known_fields(body, &path, keys)? {
            let path = format!("{path}.{}", key.value);
            match key.value.as_str() {
                "fails" => entry.failure_rate = parse_rate(value, &path)?,
                "outputs" => entry.outputs = parse_outputs(value, &path)?,
                // The remaining key is `takes` for a step, and `starts_in` for a service.
                _ => entry.duration = Some(parse_duration(value, &path)?),
            }
        }
        entries.push((name.clone(), entry));
    }
    Ok(entries)
}

fn parse_duration(tree: &Tree, path: &str) -> Result<Duration, ParseError> {
    let duration = tree.literal().and_then(|text| humantime::parse_duration(text).ok());
    let allowed = duration.filter(|duration| *duration <= DURATION_MAX);
    allowed.ok_or_else(|| must_be(tree, path, "a duration of at most 1h, such as 30s"))
}

fn parse_rate(tree: &Tree, path: &str) -> Result<f64, ParseError> {
    let percent = tree.literal().and_then(|text| text.strip_suffix('%')?.trim().parse::<f64>().ok());
    let rate = percent.map(|percent| percent / 100.0).filter(|rate| (0.0..=1.0).contains(rate));
    rate.ok_or_else(|| must_be(tree, path, "a percentage from 0% to 100%"))
}

fn parse_outputs(tree: &Tree, path: &str) -> Result<JsonMap, ParseError> {
    let outputs = fields(tree, path)?.iter();
    Ok(outputs.map(|(name, value)| (name.value.as_str().into(), JsonText::from(&to_json(value)))).collect())
}

fn parse_machines(tree: &Tree) -> Result<BTreeMap<String, MachineLabels>, ParseError> {
    let mut machines = BTreeMap::new();
    for (name, body) in fields(tree, "machines")? {
        check_machine_name(name)?;
        let path = format!("machines.{}", name.value);
        let mut labels = MachineLabels::new();
        for (key, value) in fields(body, &path)? {
            let text = value
                .literal()
                .ok_or_else(|| must_be(value, &format!("{path}.{}", key.value), "a string"))?;
            labels.insert(key.value.clone(), text.to_owned());
        }
        machines.insert(name.value.clone(), labels);
    }
    if machines.len() > WORKERS_MAX {
        return Err(error_at(tree.at, format!("machines may list at most {WORKERS_MAX} workers")));
    }
    Ok(machines)
}

fn check_machine_name(name: &Text) -> Result<(), ParseError> {
    if name.value.starts_with("server-") {
        return Err(error_at(name.at, "names that begin with server- belong to the servers".to_owned()));
    }
    labels::check_name(&name.value).map_err(|error| error_at(name.at, error.to_string()))
}

/// Converts YAML to JSON. A fraction stays a string, so that a version such as 1.10 keeps its digits.
fn to_json(tree: &Tree) -> serde_json::Value {
    match &tree.value {
        Value::Null => serde_json::Value::Null,
        Value::Bool(flag) => (*flag).into(),
        Value::Count(count) => (*count).into(),
        Value::Number(_) | Value::Text(_) => tree.literal().into(),
        Value::List(items) => items.iter().map(to_json).collect(),
        Value::Mapping(_) => tree.fields().map(|(key, value)| (key, to_json(value))).collect(),
    }
}

/// The fields of a mapping. A key without a value has none.
fn fields<'a>(tree: &'a Tree, path: &str) -> Result<&'a [(Text, Tree)], ParseError> {
    match &tree.value {
        Value::Mapping(fields) => Ok(fields),
        Value::Null => Ok(&[]),
        _ => Err(must_be(tree, path, "a mapping")),
    }
}

fn known_fields<'a>(tree: &'a Tree, path: &str, known: &[&str]) -> Result<&'a [(Text, Tree)], ParseError> {
    let fields = fields(tree, path)?;
    match fields.iter().find(|(key, _)| !known.contains(&key.value.as_str())) {
        Some((key, _)) => {
            Err(error_at(key.at, format!("{path} has no key {}{}", key.value, suggestion(&key.value, known))))
        }
        None => Ok(fields),
    }
}

fn must_be(tree: &Tree, path: &str, wanted: &str) -> ParseError {
    error_at(tree.at, format!("{path} must be {wanted}, not {}", tree.describe()))
}

fn error_at(at: Position, reason: String) -> ParseError {
    ParseError { at: Some(at), reason }
}
