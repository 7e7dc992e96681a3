//! `capstan task logs NAME`: the output of a task.

use capstan_client::LogQuery;

use super::task_failure;
use crate::{console::Console, failure::Failure, lrp::logs::show_line, options::CallOptions};

#[derive(Debug, clap::Args)]
pub struct Logs {
    /// Name of the task
    #[arg(value_name = "NAME")]
    guid: String,
    /// Follow the output until ctrl-C, or until the task ends
    #[arg(short, long)]
    follow: bool,
    /// Maximum number of lines, counted from the end
    #[arg(long, value_name = "LINES")]
    tail: Option<u64>,
}

pub(super) async fn run(logs: &Logs, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let query = LogQuery { follow: logs.follow, tail: logs.tail, ..LogQuery::default() };
    let mut lines = options
        .client()?
        .task_logs(&logs.guid, query)
        .await
        .map_err(|error| task_failure(error, &logs.guid))?;
    while let Some(line) = lines.next().await? {
        show_line(line, options.output, console)?;
        if logs.follow {
            console.flush()?;
        }
    }
    Ok(())
}
