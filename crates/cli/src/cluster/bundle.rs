//! `capstan cluster bundle FILE`: a `tar.gz` with facts about every node, for engineers who cannot reach the
//! cluster.

use std::{
    collections::BTreeMap,
    fs, io,
    path::{Path, PathBuf},
};

use capstan_client::cluster::{ClusterStatus, NodeBundle};
use capstan_os::archive::header;
use clap::ValueHint;
use flate2::{Compression, write::GzEncoder};
use serde_json::json;

use super::answers::{self, HasStatus, NodeResponse};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, Output},
    text::escape,
};

/// The directory in the archive.
const DIRECTORY: &str = "capstan-support";

#[derive(Debug, clap::Args)]
pub struct Bundle {
    /// File to write, such as support.tar.gz
    #[arg(value_name = "FILE", value_hint = ValueHint::FilePath)]
    file: PathBuf,
}

impl HasStatus for NodeBundle {
    fn status(&self) -> &ClusterStatus {
        &self.status
    }
}

/// Collects the bundle of every node, and writes them to one archive. Fails if no node sends one.
pub(super) async fn run(
    bundle: &Bundle,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let responses =
        answers::of_all_nodes(options, |client| async move { client.node_bundle().await }).await?;
    let mut nodes = BTreeMap::new();
    let mut errors_by_address = BTreeMap::new();
    for NodeResponse { address, result, .. } in responses {
        match result {
            Ok(node_bundle) => {
                nodes.insert(node_bundle.status.node_id, node_bundle);
            }
            Err(error) => {
                errors_by_address.insert(address, error);
            }
        }
    }
    if nodes.is_empty() {
        let (_address, error) = errors_by_address.pop_first().expect("each call has a response or a failure");
        return Err(error.into());
    }

    let failures: BTreeMap<_, _> =
        errors_by_address.into_iter().map(|(address, error)| (address, answers::reason(&error))).collect();
    let written = archive(&nodes, &failures).and_then(|archive| fs::write(&bundle.file, archive));
    written.map_err(|error| cannot_write(&bundle.file, &error))?;

    let ids: Vec<u64> = nodes.into_keys().collect();
    let file = bundle.file.display().to_string();
    match options.output {
        Output::Json => console.json(&json!({ "file": file, "nodes": ids, "failures": failures }))?,
        Output::Table => {
            let noun = if ids.len() == 1 { "node" } else { "nodes" };
            console.line(format!("wrote {file} about {} {noun}", ids.len()))?;
            for (address, error) in failures {
                console.note(&escape::line(&format!("no response from {address}: {error}")))?;
            }
        }
    }
    Ok(())
}

/// Packs three files for each node, and one with the reasons of nodes that did not respond.
fn archive(nodes: &BTreeMap<u64, NodeBundle>, failures: &BTreeMap<String, String>) -> io::Result<Vec<u8>> {
    let mut archive = tar::Builder::new(GzEncoder::new(Vec::new(), Compression::default()));
    let mut newest_modified = 0;
    for (node, bundle) in nodes {
        let NodeBundle { program, time, status, settings, configuration, metrics, log } = bundle;
        let about = json!({
            "program": program,
            "time": time,
            "status": status,
            "settings": settings,
            "configuration": configuration,
        });
        let about = format!("{about:#}\n");
        let modified = u64::try_from(time.unix_nanos() / 1_000_000_000).unwrap_or(0);
        newest_modified = newest_modified.max(modified);
        for (name, text) in [("about.json", &about), ("metrics.txt", metrics), ("log.txt", log)] {
            let path = format!("{DIRECTORY}/node-{node}/{name}");
            add(&mut archive, &path, text.as_bytes(), modified)?;
        }
    }
    let failures: String = failures.iter().map(|(address, error)| format!("{address}: {error}\n")).collect();
    add(&mut archive, &format!("{DIRECTORY}/no-answer.txt"), failures.as_bytes(), newest_modified)?;
    archive.into_inner()?.finish()
}

/// Adds a file that only its owner can read. `modified` is in Unix seconds.
fn add(
    archive: &mut tar::Builder<impl io::Write>,
    path: &str,
    content: &[u8],
    modified: u64,
) -> io::Result<()> {
    archive.append_data(&mut header(0o600, content.len() as u64, modified), path, content)
}

fn cannot_write(file: &Path, error: &io::Error) -> Failure {
    let message = format!("cannot write {}: {error}", file.display());
    Failure::new(Exit::Refused, message, "name another file")
}
