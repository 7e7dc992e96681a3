//! `capstan variable get NAME`.

use serde_json::json;

use super::Freshness;
use crate::{
    console::Console,
    failure::{Failure, suggest_on},
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Get {
    /// Name of the variable
    name: String,
    #[command(flatten)]
    freshness: Freshness,
}

pub(super) async fn run(get: Get, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let read = options.client()?.get_variable(&get.name, get.freshness.into()).await;
    let variable = read.map_err(suggest_on(404, "capstan variable ls lists the variables"))?;
    let text = std::str::from_utf8(&variable.value);
    match (options.output, text) {
        (Output::Json, Ok(text)) => {
            console.json(&json!({ "name": get.name, "revision": variable.revision, "value": text }))?;
        }
        (Output::Json, Err(_)) => {
            // JSON has no bytes. Every program can read a list of numbers.
            let bytes = &variable.value[..];
            console.json(&json!({ "name": get.name, "revision": variable.revision, "bytes": bytes }))?;
        }
        (Output::Table, _) if console.terminal.out => {
            console.line(escape::lines(&String::from_utf8_lossy(&variable.value)))?;
        }
        (Output::Table, _) => console.bytes(&variable.value)?,
    }
    Ok(())
}
