//! `capstan lrp rm NAME`.

use serde_json::json;

use super::{
    desired_lrp_failure,
    wait::{self, Wait},
};
use crate::{console::Console, failure::Failure, options::CallOptions, stopping::StopResult};

#[derive(Debug, clap::Args)]
pub struct Rm {
    /// Name of the LRP
    #[arg(value_name = "NAME")]
    guid: String,
    #[command(flatten)]
    wait: Wait,
}

pub(super) async fn run(rm: &Rm, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    let guid = &rm.guid;
    client.remove_lrp(guid).await.map_err(desired_lrp_failure(guid))?;
    let stop =
        if rm.wait.no_wait { None } else { Some(wait::until_gone(&client, guid, rm.wait, console).await?) };
    let state = match stop {
        None => "are stopping",
        Some(StopResult::Ended) => "have stopped",
        Some(StopResult::NodeDown) => "have stopped, except on unreachable nodes",
    };
    let line = format!("removed {guid}; its instances {state}");
    options.output.print(
        &json!({ "process_guid": guid, "stopped": stop == Some(StopResult::Ended) }),
        line,
        console,
    )
}
