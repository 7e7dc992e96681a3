//! `capstan lrp rm NAME`.

use serde_json::json;

use super::{
    about_desired,
    wait::{self, Wait, WaitGoal},
};
use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    #[command(flatten)]
    wait: Wait,
}

pub(super) async fn run(rm: &Rm, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let (client, guid) = (options.client()?, &rm.guid);
    client.remove_lrp(guid).await.map_err(about_desired(guid))?;
    if !rm.wait.no_wait {
        wait::until(WaitGoal::Gone, &client, guid, rm.wait, console).await?;
    }
    let state = if rm.wait.no_wait { "are stopping" } else { "have stopped" };
    let line = format!("removed {guid}; its instances {state}");
    options.output.print(&json!({ "process_guid": guid, "stopped": !rm.wait.no_wait }), line, console)
}
