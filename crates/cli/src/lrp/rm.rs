//! `capstan lrp rm NAME`.

use serde_json::json;

use super::{
    about_desired,
    wait::{self, Wait, WaitGoal},
};
use crate::{
    console::Console,
    failure::Failure,
    options::{CallOptions, Output},
};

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
    match options.output {
        Output::Json => console.json(&json!({ "process_guid": guid, "stopped": !rm.wait.no_wait }))?,
        Output::Table if rm.wait.no_wait => {
            console.line(format!("removed {guid}; its instances are stopping"))?;
        }
        Output::Table => console.line(format!("removed {guid}; its instances have stopped"))?,
    }
    Ok(())
}
