//! Reads the user's files with the readers of the CLI, so that a file means the same as on a real cluster.
//!
//! `specs` finds and lints the specs of a request, and `pipeline` derives its stand-ins. `stack` does both for
//! manifests and compose files. `stand_in_file` reads what the user says about the programs.

mod pipeline;
mod specs;
mod stack;
mod stand_in_file;

use std::{
    fs,
    path::{Path, PathBuf},
};

use capstan_client::input::arg;
use capstan_formats::{text_file, yaml};
use serde_json::{Map, Value};

use self::stand_in_file::StandInFile;
pub(super) use self::{
    pipeline::{Pipeline, written_name},
    stack::{Service, Stack},
};
use super::{TrialError, layout::ClusterLayout, stand_ins::Programs};

/// The files and the args of a trial, as the user names them.
#[derive(Debug, Clone, Default)]
pub struct TrialFiles {
    /// A spec, a manifest or a compose file.
    pub file: PathBuf,
    /// For a spec its args, as `NAME=TEXT` or `NAME:=JSON`. Otherwise at most one file to update to.
    pub words: Vec<String>,
    /// The request type, if the spec has several.
    pub request_type: Option<String>,
    pub stand_ins: Option<PathBuf>,
}

/// Everything that the runs of a trial share.
#[derive(Debug)]
pub(super) struct TrialInput {
    /// The file, for messages.
    pub(super) name: String,
    pub(super) work: Work,
    pub(super) layout: ClusterLayout,
    pub(super) programs: Programs,
    /// The warnings of the readers, and the parts of the files that the trial leaves out.
    pub(super) warnings: Vec<String>,
}

#[derive(Debug)]
pub(super) enum Work {
    Request(Pipeline),
    Services(Stack),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum FileKind {
    Spec,
    Manifest,
    Compose,
    Task,
}

impl TrialInput {
    pub(super) fn read(files: &TrialFiles) -> Result<Self, TrialError> {
        let stand_in_file = match &files.stand_ins {
            Some(path) => StandInFile::read(path)?,
            None => StandInFile::default(),
        };
        let mut input = match FileKind::of(&files.file)? {
            FileKind::Spec => pipeline::read(files, &stand_in_file)?,
            FileKind::Manifest | FileKind::Compose | FileKind::Task => stack::read(files, &stand_in_file)?,
        };
        if let Some(machines) = stand_in_file.machines {
            input.layout.workers = machines;
        }
        Ok(input)
    }
}

impl FileKind {
    /// Guesses the kind of a file from its top-level keys. A file of no known kind counts as a spec, because the linter
    /// explains best what it lacks.
    fn of(path: &Path) -> Result<Self, TrialError> {
        let text = read_text(path)?;
        let keys = top_level_keys(&text);
        let has_any = |wanted: &[&str]| keys.iter().any(|key| wanted.contains(&key.as_str()));
        Ok(if has_any(&["steps", "sequences", "finally"]) {
            Self::Spec
        } else if has_any(&["services", "include"]) {
            Self::Compose
        } else if has_any(&["task_guid"]) {
            Self::Task
        } else if has_any(&["process_guid", "name", "run", "action", "image"]) {
            Self::Manifest
        } else {
            Self::Spec
        })
    }
}

/// The top-level keys of a file. It also finds those of a file with errors, so that its own reader can report these.
fn top_level_keys(text: &str) -> Vec<String> {
    match yaml::read(text) {
        Ok(document) => document.tree.fields().map(|(key, _)| key.to_owned()).collect(),
        Err(_) => {
            text.lines().filter_map(|line| line.split_once(':')).map(|(key, _)| key.to_owned()).collect()
        }
    }
}

fn read_text(path: &Path) -> Result<String, TrialError> {
    let unreadable = |reason: String| {
        TrialError::input(format!("cannot read {}: {reason}", path.display()), "name a file in YAML or JSON")
    };
    let bytes = fs::read(path).map_err(|error| unreadable(error.to_string()))?;
    text_file::decode(&bytes).map_err(|error| unreadable(error.to_string()))
}

/// If an arg is given several times, the last counts, as in the CLI.
fn parse_args(words: &[String]) -> Result<Map<String, Value>, TrialError> {
    let parse = |word: &String| {
        arg::parse(word).map_err(|reason| TrialError::input(format!("{word}: {reason}"), "correct the arg"))
    };
    words.iter().map(parse).collect()
}
