//! `capstan backup inspect FILE`.

use capstan_backup::{BackupReader, Header, Summary};
use capstan_client::spin_cycle::UtcTime;
use capstan_model::machine::rows::Table;
use serde_json::{Map, Value, json};

use super::Source;
use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
    text::{escape, facts::facts, time},
};

/// The tables with one row for each object, and the names of their objects.
const OBJECTS: [(Table, &str); 9] = [
    (Table::Node, "nodes"),
    (Table::Variable, "variables"),
    (Table::SpecVersion, "versions of specs"),
    (Table::Token, "tokens"),
    (Table::LrpDefinition, "LRPs"),
    (Table::TaskDefinition, "tasks"),
    (Table::Request, "unfinished requests"),
    (Table::FinishedRequest, "finished requests"),
    (Table::JobLog, "logs of tries"),
];

/// Prints the header of a backup file, and the number of objects of each kind in it.
pub(super) fn run(source: &Source, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let (header, summary) = read(source, console)?;
    let objects =
        OBJECTS.map(|(table, name)| (name, summary.rows.get(&(table as u8)).copied().unwrap_or_default()));
    match options.output {
        Output::Json => {
            let objects: Map<String, Value> =
                objects.into_iter().map(|(name, count)| (name.to_owned(), count.into())).collect();
            console.json(&json!({ "header": header, "objects": objects, "rows": rows(&summary) }))?;
        }
        Output::Table => {
            let Header { cluster, index, term, time, version, program, node, checksum: _ } = &header;
            let origin = facts([
                ("CLUSTER", escape::line(cluster)),
                ("VERSION", version.to_string()),
                ("LAST ENTRY", format!("{index} in term {term}")),
                ("LOG TIME", shown(time, console)),
                ("TAKEN BY", format!("node {node} with Capstan {}", escape::line(program))),
                ("ROWS", rows(&summary).to_string()),
            ]);
            console.line(origin)?;
            console.line("")?;
            console.line(facts(objects.map(|(name, count)| (name, count.to_string()))))?;
        }
    }
    Ok(())
}

/// Reads the whole file, because its end has the numbers of rows.
fn read(source: &Source, console: &mut Console) -> Result<(Header, Summary), Failure> {
    let reader = BackupReader::new(source.open(console)?).map_err(|error| source.refused(&error))?;
    let header = reader.header().clone();
    let summary = reader.finish().map_err(|error| source.refused(&error))?;
    Ok((header, summary))
}

pub(super) fn rows(summary: &Summary) -> u64 {
    summary.rows.values().sum()
}

/// Log time, and how long ago it was.
pub(super) fn shown(log_time: &str, console: &Console) -> String {
    let moment = UtcTime::parse(log_time);
    moment.map_or_else(|| escape::line(log_time), |moment| time::when(moment, (console.now)()))
}
