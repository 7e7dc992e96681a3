//! `capstan lrp rebalance [NAME]`: spreads instances over the cells again, in rounds.

use capstan_client::{
    Client, Poller,
    cluster::{InstanceMove, Rebalanced},
    words,
};

use super::{
    lrp_failure,
    progress::{Progress, ProgressCount},
    wait::Wait,
};
use crate::{
    console::Console,
    failure::{Exit, Failure},
    machines::CellNames,
    options::{CallOptions, Output},
    text::escape,
};

#[derive(Debug, clap::Args)]
pub struct Rebalance {
    /// Name of the LRP [default: all LRPs]
    #[arg(value_name = "NAME")]
    guid: Option<String>,
    #[command(flatten)]
    wait: Wait,
}

/// Starts rounds of moves and waits for each, until a round moves nothing. With `--no-wait`, starts only one round.
pub(super) async fn run(
    args: &Rebalance,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let mut all_rounds = Rebalanced::default();
    loop {
        let Rebalanced { moves } = client.rebalance(args.guid.as_deref()).await.map_err(lrp_failure)?;
        if options.output == Output::Table {
            let cells: Vec<&str> = moves.iter().flat_map(|moved| [&*moved.from, &*moved.to]).collect();
            let names = CellNames::read(&client, cells).await;
            for InstanceMove { process_guid, index, from, to } in &moves {
                let [from, to] = [from, to].map(|cell| words::machine(cell, names.get(cell)));
                console.line(escape::line(&format!("{process_guid}/{index} moves from {from} to {to}")))?;
            }
            console.flush()?;
        }
        all_rounds.moves.extend_from_slice(&moves);
        if moves.is_empty() || args.wait.no_wait {
            break;
        }
        until_moved(&client, &moves, args.wait, console).await?;
    }

    match (options.output, all_rounds.moves.len()) {
        (Output::Json, _) => console.json(&all_rounds)?,
        (Output::Table, 0) => {
            console.line("nothing to move; pinned instances and LRPs in an update or a move stay")?;
        }
        (Output::Table, _) if args.wait.no_wait => {
            console.note("next: repeat the command when these instances run")?;
        }
        (Output::Table, count) => {
            console.line(format!("moved {}", words::count(count as u64, "instance")))?;
        }
    }
    Ok(())
}

/// Waits for the moves one after the other. They proceed at the same time.
async fn until_moved(
    client: &Client,
    moves: &[InstanceMove],
    wait: Wait,
    console: &mut Console,
) -> Result<(), Failure> {
    let mut poller = Poller::new(wait.wait_max);
    let mut progress = Progress::new(console);
    let mut finished_moves = 0;
    while let Some(InstanceMove { process_guid: guid, .. }) = moves.get(finished_moves) {
        let count = u32::try_from(finished_moves).unwrap_or(u32::MAX);
        let total = u32::try_from(moves.len()).unwrap_or(u32::MAX);
        progress.show(
            format!("{count} of {total} moved"),
            &ProgressCount { count, of: total, doing: "moving" },
            console,
        )?;
        // The old instance is listed as evacuating until its replacement is healthy.
        match poller.read(client.instances_of(guid)).await? {
            Some(instances) if instances.iter().all(|instance| !instance.evacuating) => {
                let moves_of_lrp =
                    moves[finished_moves..].iter().take_while(|later| later.process_guid == *guid).count();
                finished_moves += moves_of_lrp;
                continue;
            }
            Some(_) => {}
            None => progress.show_no_response(console)?,
        }
        if !poller.tick().await {
            let waited = humantime::format_duration(wait.wait_max);
            let message =
                format!("{guid}: a new instance is not healthy after {waited}; the old one keeps running");
            return Err(Failure::new(Exit::Unknown, message, format!("capstan lrp explain {guid}")));
        }
    }
    Ok(())
}
