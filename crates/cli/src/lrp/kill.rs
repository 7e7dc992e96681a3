//! `capstan lrp kill NAME INDEX`.

use capstan_client::input::search::quoted;
use serde_json::json;

use super::lrp_failure;
use crate::{
    console::Console,
    failure::{Failure, with_not_found_message},
    options::CallOptions,
};

#[derive(Debug, clap::Args)]
pub struct Kill {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    /// Index of the instance, from 0
    index: u32,
}

pub(super) async fn run(kill: &Kill, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let guid = &kill.guid;
    let index = kill.index;
    options.client()?.kill_instance(guid, index).await.map_err(|error| {
        let is_not_found = error.is_not_found();
        let text = format!("LRP {guid} does not exist or has no instance at index {index}");
        let next = format!("capstan lrp show {} lists its instances", quoted(guid));
        lrp_failure(with_not_found_message(error, text)).suggesting_if(is_not_found, next)
    })?;
    let line = format!("stopping {guid}/{index}; another instance takes its place");
    options.output.print(&json!({ "process_guid": guid, "index": index }), line, console)
}
