//! `capstan request stop ID`.

use capstan_client::{ReadOptions, spin_cycle::State};

use super::request_failure;
use crate::{console::Console, failure::Failure, options::CallOptions};

#[derive(Debug, clap::Args)]
pub struct Stop {
    /// Id of the request
    id: String,
    /// Skip the steps of `finally`, or stop them too
    #[arg(long)]
    force: bool,
}

/// Stops a request, and prints whether it has stopped, is still stopping, or had already ended.
pub(super) async fn run(stop: Stop, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let client = options.client()?;
    if stop.force {
        match client.force_stop_request(&stop.id).await {
            Err(error) if error.code() != Some("ended") => return Err(request_failure(&stop.id)(error)),
            // A request that has already ended is not an error, and is reported below.
            Ok(_) | Err(_) => {}
        }
    }
    client.stop_request(&stop.id).await.map_err(request_failure(&stop.id))?;
    let mut request =
        client.request(&stop.id, ReadOptions::default()).await.map_err(request_failure(&stop.id))?;
    request.job_chain = None;
    let line = match request.state {
        State::Stopped => format!("stopped {}", stop.id),
        state if state.is_final() => format!("{} had already ended: {state}", stop.id),
        // A job may take up to 10 s to be killed, and the server responds after 3.
        _ => format!("stopping {}; capstan request wait {} waits for its end", stop.id, stop.id),
    };
    options.output.print(&request, line, console)
}
