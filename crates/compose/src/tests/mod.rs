//! Tests without a cluster. `node/tests/cluster/compose.rs` runs the commands against one.

mod building;
mod converting;
mod due;
mod hosts;
mod loading;
mod merging;
mod networks;
mod ownership;
mod placing;
mod releases;
mod sequences;
mod step;

use std::{collections::BTreeMap, path::Path};

use serde_json::{Value, json};

use super::{
    convert::Project,
    finding::Findings,
    load::{Loader, Selection},
};
use crate::files;

/// A stack in `/home/ann/shop`, and the lines of its findings.
struct Sample {
    project: Project,
    lines: Vec<String>,
}

/// The first file is `compose.yaml`.
fn sample(compose: &str, others: &[(&str, &str)]) -> Sample {
    sample_with(&Selection::default(), &[], &[&[("compose.yaml", compose)], others].concat())
}

fn sample_with(selection: &Selection, env: &[(&str, &str)], files: &[(&str, &str)]) -> Sample {
    converted(selection, env, files, false)
}

fn classic_sample(compose: &str) -> Sample {
    converted(&Selection::default(), &[], &[("compose.yaml", compose)], true)
}

fn converted(
    selection: &Selection,
    env: &[(&str, &str)],
    files: &[(&str, &str)],
    is_classic: bool,
) -> Sample {
    let dir = Path::new("/home/ann/shop");
    let path = |name: &str| super::load::join_normalized(dir, Path::new(name));
    let files: BTreeMap<_, _> =
        files.iter().map(|(name, text)| (path(name), text.as_bytes().to_vec())).collect();
    let env = env.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect();
    let findings = Findings::default();
    let project = files::converted(Loader::new(&files, &findings, env, dir), selection, is_classic);
    Sample { project, lines: findings.into_lines() }
}

impl Sample {
    /// The manifest of a service, in a stack without errors.
    #[track_caller]
    fn manifest(&self, name: &str) -> Value {
        assert_eq!(self.errors(), [""; 0]);
        let service = self.project.services.iter().find(|service| service.name == name).unwrap();
        if service.is_task { json!(service.task()) } else { json!(service.manifest) }
    }

    #[track_caller]
    fn env(&self, name: &str) -> Value {
        let manifest = self.manifest(name);
        let variables = manifest["env"].as_array().into_iter().flatten();
        variables.map(|variable| (variable["name"].as_str().unwrap(), variable["value"].clone())).collect()
    }

    fn errors(&self) -> Vec<&str> {
        self.lines.iter().filter_map(|line| line.strip_prefix("error: ")).collect()
    }

    fn notes(&self) -> Vec<&str> {
        self.lines.iter().filter_map(|line| line.strip_prefix("note: ")).collect()
    }
}
