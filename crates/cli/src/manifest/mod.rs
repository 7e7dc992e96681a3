//! Manifests from files and standard input. [`capstan_formats::manifest`] reads their fields.

mod files;
#[cfg(test)]
mod tests;

use std::path::Path;

use capstan_client::{
    Extended,
    cluster::LrpManifest,
    receptor::{DesiredLrpCreate, TaskCreate},
};
pub(crate) use capstan_formats::manifest::Assignment;
use capstan_formats::{
    manifest::{forms, set, tree_of, value},
    text_file::{ParseError, Position},
    yaml::{OUTSIDE, Tree, Value},
};
use capstan_model::processes::lrp::guid::Guid;
use serde::de::DeserializeOwned;

pub(crate) use self::files::open_all;
use crate::{
    console::Console,
    failure::{Exit, Failure},
};

/// Reads a file that is not a manifest, and may be an empty mapping.
pub(crate) fn read_file<T: DeserializeOwned>(file: &Path, console: &mut Console) -> Result<T, Failure> {
    let (name, text) = files::read(file, console)?;
    let read = tree_of(&text).and_then(|tree| value::read(&tree, &[]));
    read.map_err(|error| parse_failure(&name, &error).suggesting("correct the file"))
}

/// A parsed manifest file, with the source location of each value.
#[derive(Debug)]
pub(crate) struct Manifest {
    name: String,
    tree: Tree,
}

impl Manifest {
    /// Opens a file with one manifest; `-` is standard input.
    ///
    /// # Errors
    /// The file cannot be read, or is neither YAML nor JSON.
    pub(crate) fn open(file: &Path, console: &mut Console) -> Result<Self, Failure> {
        let (name, text) = files::read(file, console)?;
        Self::parse(name, &text)
    }

    fn parse(name: String, text: &str) -> Result<Self, Failure> {
        let tree = tree_of(text).map_err(|error| parse_failure(&name, &error))?;
        let is_empty = match &tree.value {
            Value::Null => true,
            Value::Mapping(members) => members.is_empty(),
            _ => false,
        };
        if is_empty {
            let reason = "the manifest has no fields".to_owned();
            return Err(parse_failure(&name, &ParseError { at: None, reason }));
        }
        Ok(Self { name, tree })
    }

    pub(crate) fn set(&mut self, Assignment { path, value }: &Assignment) -> Result<(), Failure> {
        set(&mut self.tree, path, value.clone()).map_err(|error| {
            let message = format!("{}: cannot set {path}: {error}", self.name);
            Failure::new(Exit::Usage, message, "correct the path of --set")
        })
    }

    /// Reads a type without short forms.
    ///
    /// # Errors
    /// Names the first field that is unknown or has the wrong type. The cluster checks the other rules.
    pub(crate) fn read<T: DeserializeOwned>(&self) -> Result<T, Failure> {
        self.read_with(|tree| value::read(tree, &[]))
    }

    /// Reads an LRP of Diego's API.
    pub(crate) fn read_lrp(&self) -> Result<DesiredLrpCreate, Failure> {
        self.read_with(forms::lrp)
    }

    pub(crate) fn read_versioned(&self) -> Result<Extended<LrpManifest>, Failure> {
        self.read_with(forms::versioned_lrp)
    }

    pub(crate) fn read_task(&self) -> Result<Extended<TaskCreate>, Failure> {
        self.read_with(forms::task)
    }

    fn read_with<T>(&self, read: impl Fn(&Tree) -> Result<T, ParseError>) -> Result<T, Failure> {
        let read = read(&self.tree).map_err(|error| parse_failure(&self.name, &error))?;
        self.check_guid()?;
        Ok(read)
    }

    /// Fails if the name is not a legal guid, and says why. Diego's API would only name the field.
    fn check_guid(&self) -> Result<(), Failure> {
        let Value::Mapping(fields) = &self.tree.value else { return Ok(()) };
        let guid_fields =
            fields.iter().filter(|(name, _)| matches!(&*name.value, "name" | "process_guid" | "task_guid"));
        for (name, value) in guid_fields {
            if let Some(Err(error)) = value.literal().map(str::parse::<Guid>) {
                let reason = format!("{} is {}, but {error}", name.value, value.describe());
                let message = located(&self.name, &ParseError { at: Some(value.at), reason });
                return Err(Failure::new(Exit::Refused, message, format!("choose another {}", name.value)));
            }
        }
        Ok(())
    }

    /// Rewrites the field names in the message of a failure as the manifest spells them, and appends where each was
    /// set: in the file, or with `--set`. If the message names no field, appends where the manifest begins.
    pub(crate) fn locate(&self, mut failure: Failure) -> Failure {
        if let Failure::Message(message) = &mut failure {
            let named_fields = forms::named(&self.tree, &message.text);
            message.text = forms::as_written(&self.tree, &message.text);
            if named_fields.is_empty() {
                message.text = format!("{}\n  {}", message.text, self.place());
            }
            message.text.extend(named_fields.into_iter().map(|(field, at)| match at {
                OUTSIDE => format!("\n  --set {field}"),
                Position { line, column } => {
                    format!("\n  {}, line {line}, column {column}: {field}", self.name)
                }
            }));
        }
        failure
    }

    pub(crate) fn name(&self) -> &str {
        &self.name
    }

    /// The file, and the line at which the manifest begins.
    pub(crate) fn place(&self) -> String {
        format!("{}, line {}", self.name, self.tree.at.line)
    }

    pub(crate) fn members(&self) -> impl Iterator<Item = &str> {
        self.tree.fields().map(|(name, _)| name)
    }

    /// Removes the top-level fields whose names `wanted` rejects.
    pub(crate) fn keep(&mut self, wanted: impl Fn(&str) -> bool) {
        if let Value::Mapping(members) = &mut self.tree.value {
            members.retain(|(name, _)| wanted(&name.value));
        }
    }
}

fn parse_failure(name: &str, error: &ParseError) -> Failure {
    let next = "correct the manifest; docs/reference/manifests.md lists its fields";
    Failure::new(Exit::Usage, located(name, error), next)
}

/// Formats an error after the file's `name`. The position [`OUTSIDE`] marks a value that came from `--set`, and so has
/// no line in the file.
fn located(name: &str, error: &ParseError) -> String {
    match error.at {
        Some(OUTSIDE) => format!("{name} with --set: {}", error.reason),
        _ => format!("{name}: {error}"),
    }
}
