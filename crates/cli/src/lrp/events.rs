//! `capstan lrp events`: follows the events of LRPs.

use std::{collections::BTreeMap, slice};

use capstan_client::{
    EventStream, Notice,
    words::events::{Part, Sentence},
};
use serde_json::{Value, json};

use crate::{
    console::Console,
    failure::{Failure, suggest_on},
    machines::CellNames,
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Events {
    /// Only events of this LRP
    #[arg(long, value_name = "NAME")]
    guid: Option<String>,
    /// Start after the event with this id; the default is now
    #[arg(long, value_name = "ID")]
    after: Option<String>,
}

/// Prints the events of LRPs as they happen, until the stream fails.
pub(super) async fn run(
    events: &Events,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let mut names_by_cell_id = BTreeMap::<String, String>::new();
    let opened = client.lrp_events(events.after.as_deref()).await;
    let hint = "capstan lrp ls to see the current LRPs, then follow without --after";
    let mut stream = opened.map_err(suggest_on(410, hint))?;
    let mut last_id = events.after.clone();
    loop {
        let notice = next(&mut stream, last_id.as_deref()).await?;
        if !notice.id.is_empty() {
            last_id = Some(notice.id.clone());
        }
        let mut sentence = Sentence::of(&notice.name, &notice.data);
        if events.guid.as_deref().is_some_and(|guid| sentence.process() != Some(guid)) {
            continue;
        }
        match options.output {
            // One object on each line, because the events do not end.
            Output::Json => {
                let data: Value = serde_json::from_str(&notice.data).unwrap_or(Value::String(notice.data));
                console.line(json!({ "id": notice.id, "event": notice.name, "data": data }))?;
            }
            Output::Table => {
                replace_cell_ids(&mut sentence, &mut names_by_cell_id, &client).await;
                console.line(line(&notice, &sentence))?;
            }
        }
        console.flush()?;
    }
}

/// Replaces the cell ids in `sentence` with the names of their machines, and caches these in `names_by_cell_id`.
async fn replace_cell_ids(
    sentence: &mut Sentence,
    names_by_cell_id: &mut BTreeMap<String, String>,
    client: &capstan_client::Client,
) {
    for part in &mut sentence.parts {
        let Part::Cell(cell) = part else { continue };
        if let Some(name) = names_by_cell_id.get(cell) {
            cell.clone_from(name);
        } else {
            let id = cell.clone();
            CellNames::replace(client, slice::from_mut(cell)).await;
            names_by_cell_id.insert(id, cell.clone());
        }
    }
}

/// Waits for the next event. A failure suggests the command that resumes after `last_id`.
async fn next(stream: &mut EventStream, last_id: Option<&str>) -> Result<Notice, Failure> {
    stream.next().await.map_err(|error| {
        let failure = Failure::from(error);
        match last_id {
            Some(last_id) => failure
                .suggesting(format!("capstan lrp events --after {last_id}, when a node responds again")),
            None => failure,
        }
    })
}

fn line(notice: &Notice, sentence: &Sentence) -> String {
    let id = escape::line(&notice.id);
    let name = escape::line(&notice.name);
    escape::line(&format!("{id:<10} {name:<20} {sentence}"))
}
