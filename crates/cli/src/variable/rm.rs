//! `capstan variable rm NAME`.

use super::Condition;
use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Name of the variable
    name: String,
    #[command(flatten)]
    condition: Condition,
}

pub(super) async fn run(rm: Rm, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let index = options.client()?.delete_variable(&rm.name, rm.condition.into()).await?;
    let line = format!("deleted {}", rm.name);
    options.output.print(&serde_json::json!({ "name": rm.name, "index": index }), line, console)
}
