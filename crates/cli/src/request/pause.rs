//! `capstan request pause ID` and `resume ID`.

use super::request_failure;
use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Args)]
pub struct Pause {
    /// Id of the request
    id: String,
}

pub(super) async fn run(
    Pause { id }: Pause,
    paused: bool,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let changed = if paused { client.pause_request(&id).await } else { client.resume_request(&id).await };
    let request = changed.map_err(request_failure(&id))?;
    if !paused {
        return options.output.print(&request, format!("resumed {id}"), console);
    }
    options.output.print(&request, format!("paused {id}"), console)?;
    options.output.suggest(&format!("capstan request resume {id}"), console)
}
