//! `capstan lrp rebalance [NAME]`: spreads instances over the cells again, in rounds.

use capstan_client::{
    Client,
    cluster::{InstanceMove, Rebalanced},
    words,
};

use super::{
    about_lrp,
    progress::{Done, Progress},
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

pub(super) async fn run(
    args: &Rebalance,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let (client, mut all) = (options.client()?, Rebalanced::default());
    loop {
        let Rebalanced { moves } = client.rebalance(args.guid.as_deref()).await.map_err(about_lrp)?;
        if options.output == Output::Table {
            let cells: Vec<&str> = moves.iter().flat_map(|moved| [&*moved.from, &*moved.to]).collect();
            let names = CellNames::read(&client, cells).await;
            for InstanceMove { process_guid, index, from, to } in &moves {
                let [from, to] = [from, to].map(|cell| words::machine(cell, names.get(cell)));
                console.line(escape::line(&format!("{process_guid}/{index} moves from {from} to {to}")))?;
            }
            console.flush()?;
        }
        all.moves.extend_from_slice(&moves);
        if moves.is_empty() || args.wait.no_wait {
            break;
        }
        until_moved(&client, &moves, args.wait, console).await?;
    }
    match (options.output, all.moves.len()) {
        (Output::Json, _) => console.json(&all)?,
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
    let (mut progress, mut done) = (Progress::new(console), 0);
    let followed = async {
        while let Some(InstanceMove { process_guid, .. }) = moves.get(done) {
            let [count, of] = [done, moves.len()].map(|count| u32::try_from(count).unwrap_or(u32::MAX));
            progress.show(format!("{count} of {of} moved"), &Done { count, of, doing: "moving" }, console)?;
            // The old instance stands for its index until the new one is healthy.
            match client.instances_of(process_guid).await.map_err(Failure::from) {
                Ok(instances) if instances.iter().all(|instance| !instance.evacuating) => {
                    done +=
                        moves[done..].iter().take_while(|next| next.process_guid == *process_guid).count();
                    continue;
                }
                Ok(_) => {}
                Err(failure) if failure.is_unavailable() => progress.show_silence(console)?,
                Err(failure) => return Err(failure),
            }
            progress.pause().await;
        }
        Ok(())
    };
    let ended = tokio::time::timeout(wait.wait_max, followed).await;
    progress.clear();
    ended.unwrap_or_else(|_| {
        let (waited, guid) = (humantime::format_duration(wait.wait_max), &moves[done].process_guid);
        let message =
            format!("{guid}: a new instance is not healthy after {waited}; the old one keeps running");
        Err(Failure::new(Exit::Unknown, message, format!("capstan lrp explain {guid}")))
    })
}
