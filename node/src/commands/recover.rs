//! `capstan recover`: makes a new cluster of one node, when the majority of its cluster is lost.
//!
//! It first prints the extent of the loss in numbers. Then the operator types one of these numbers, because a
//! flag such as `--yes` would end up in scripts.

use std::{
    fs,
    io::{self, Write},
    os::unix::fs::MetadataExt,
    path::{Path, PathBuf},
    sync::Arc,
};

use capstan_client::{spin_cycle::UtcTime, words::count};
use capstan_model::{ids::NodeId, time::Timestamp};
use capstan_raft_store::{
    cluster::grouped,
    engine::{Disk, RocksDisk},
    ports::Clock,
    recover::{LastLeader, RecoverError, RecoveredCluster, RecoveryPlan, plan, recover},
};
use nix::unistd::{Uid, geteuid};

use crate::{
    config::{DataDirectoryError, data_directory, home, unreadable::user_name},
    net::tls::NodeKey,
    os::{clock::SystemClock, entropy::SystemEntropy},
    server::ADMIN_TOKEN_WANTED,
};

#[derive(Debug, Clone, Default, clap::Args)]
pub struct RecoverArgs {
    /// Show what would be kept and lost, and change nothing
    #[arg(long)]
    pub plan: bool,
    /// Data directory of the node, which must be stopped
    #[arg(long, env = "CAPSTAN_NODE_DATA", value_name = "DIR", value_parser = home::parser())]
    pub data: Option<PathBuf>,
    /// Configuration file that names the data directory, if --data does not
    #[arg(long, short, env = "CAPSTAN_CONFIG", value_name = "FILE", value_parser = home::parser())]
    pub config: Option<PathBuf>,
}

/// The error of `capstan recover`, which makes a new cluster from one node after a loss of quorum.
#[derive(Debug, thiserror::Error)]
pub enum RecoverCommandError {
    #[error(transparent)]
    NoDirectory(#[from] DataDirectoryError),
    #[error("cannot use {}: {source}", path.display())]
    Directory { path: PathBuf, source: io::Error },
    /// The node could not read files that another user has written.
    #[error(
        "{} belongs to user {owner}: run this command as that user, for example with sudo -u {owner}",
        path.display()
    )]
    OtherUser { path: PathBuf, owner: String },
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error("\"{typed}\" is not {wanted}: nothing was changed")]
    NotConfirmed { typed: String, wanted: u64 },
    #[error("cannot ask for the number: {0}")]
    Terminal(#[source] io::Error),
    #[error("cannot start a runtime: {0}")]
    Runtime(#[source] io::Error),
}

/// Shows the plan, and executes it once the operator has typed its number.
///
/// # Errors
/// The old cluster is unchanged, unless the disk has failed.
pub fn run(args: &RecoverArgs) -> Result<(), RecoverCommandError> {
    let data = data_directory(args.data.as_deref(), args.config.as_deref())?;
    check_owner(&data)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.map_err(RecoverCommandError::Runtime)?.block_on(run_on(&data, args.plan))
}

/// Prints the recovery plan for a data directory. Unless `only_plan`, has the operator confirm it by typing the index
/// of the last log entry, and then makes the node a new cluster.
async fn run_on(data: &Path, only_plan: bool) -> Result<(), RecoverCommandError> {
    let unusable = |source| RecoverCommandError::Directory { path: data.to_owned(), source };
    let disk: Arc<dyn Disk> = Arc::new(RocksDisk::open(data).map_err(unusable)?);
    let plan = plan(&disk).await?;
    let mut out = io::stdout();
    writeln!(out, "{}", text(&plan)).map_err(RecoverCommandError::Terminal)?;
    if only_plan {
        return Ok(());
    }
    let last_index = plan.last.index;
    let others = nodes(&plan.others);
    write!(out, "Stop {others} first if they may still be running. Type {last_index} to continue: ")
        .and_then(|()| out.flush())
        .map_err(RecoverCommandError::Terminal)?;
    let mut typed = String::new();
    io::stdin().read_line(&mut typed).map_err(RecoverCommandError::Terminal)?;
    let typed = typed.trim();
    if typed.replace(',', "").parse::<u64>() != Ok(last_index) {
        return Err(RecoverCommandError::NotConfirmed { typed: typed.to_owned(), wanted: last_index });
    }
    let key = NodeKey::load_or_create(data).map_err(unusable)?;
    let RecoveredCluster { cluster, kept } =
        recover(&disk, &plan, key.hash(), SystemClock.wall(), &SystemEntropy).await?;
    // Standard output may be closed; the cluster is recovered all the same.
    let _ = writeln!(
        out,
        "node {} is the new cluster {}; its old data is in {} until you delete it\n\
         next: if you have no admin token, run: touch {}\n\
         next: start this node\n\
         next: empty the data directories of {others}, and let them join again: capstan node invite",
        plan.node,
        cluster.short(),
        data.join(kept).display(),
        data.join(ADMIN_TOKEN_WANTED).display()
    );
    Ok(())
}

/// Fails if the data directory belongs to another user, even when run as root, because the node could not open the
/// files that the recovery creates.
fn check_owner(data: &Path) -> Result<(), RecoverCommandError> {
    let metadata = fs::metadata(data);
    let metadata =
        metadata.map_err(|source| RecoverCommandError::Directory { path: data.to_owned(), source })?;
    let owner = Uid::from_raw(metadata.uid());
    if owner == geteuid() {
        return Ok(());
    }
    Err(RecoverCommandError::OtherUser { path: data.to_owned(), owner: user_name(owner) })
}

/// The plan as text for the operator.
fn text(plan: &RecoveryPlan) -> String {
    let RecoveryPlan { cluster, node, last, committed, uncommitted, .. } = plan;
    let voters = plan.voters.iter().map(ToString::to_string).collect::<Vec<_>>().join(", ");
    let mut lines = vec![
        format!("cluster {}, node {node}; voters {voters}", cluster.short()),
        format!(
            "LAST ENTRY   {} in term {}, written at {}. Known to be committed: {}",
            grouped(&last.index),
            last.term,
            moment(last.time),
            grouped(committed)
        ),
    ];
    if *uncommitted > 0 {
        let entries = count(*uncommitted, "entry");
        let commands = count(plan.uncommitted_commands, "command");
        lines.push(format!("             After that: {entries} ({commands}) that will take effect"));
    }
    lines.push(format!("LAST LEADER  {}", last_leader(plan)));
    let other_voters: Vec<_> = plan.voters.iter().copied().filter(|voter| voter != node).collect();
    lines.push(format!(
        "LOST         writes that {} acknowledged without this node after {}",
        nodes(&other_voters),
        moment(plan.complete_until)
    ));
    lines.push(format!(
        "RESULT       a new cluster with this node alone. It refuses {}, which must join again",
        nodes(&plan.others)
    ));
    let requests = count(plan.requests as u64, "request");
    let elsewhere = grouped(&(plan.requests_elsewhere as u64));
    lines.push(format!(
        "             {requests} continue, {elsewhere} of them with tries that ran on other nodes"
    ));
    let instances = count(plan.instances, "instance");
    lines.push(format!("             {instances} start again where there is room"));
    if plan.tasks > 0 {
        let tasks = count(plan.tasks as u64, "running task");
        lines.push(format!("             {tasks} will count as failed"));
    }
    lines.join("\n")
}

/// Describes this node's last contact with a leader, for the line `LAST LEADER` of the plan.
fn last_leader(plan: &RecoveryPlan) -> String {
    let Some(LastLeader { node, at, committed }) = plan.last_leader else {
        return "unknown: there is no acknowledgement of a leader on this disk".to_owned();
    };
    let at = moment(at);
    let commit_note = committed
        .map_or_else(String::new, |committed| format!("; it had committed {} by then", grouped(&committed)));
    if node == plan.node {
        format!("this node itself led at {at}{commit_note}")
    } else {
        format!("node {node} acknowledged this node at {at}{commit_note}")
    }
}

/// `node 1`, or `nodes 1, 2 and 3`.
fn nodes(ids: &[NodeId]) -> String {
    match ids {
        [] => "no other node".to_owned(),
        [only] => format!("node {only}"),
        [before @ .., last] => {
            let before: Vec<_> = before.iter().map(ToString::to_string).collect();
            format!("nodes {} and {last}", before.join(", "))
        }
    }
}

/// A time in whole seconds.
fn moment(time: Timestamp) -> String {
    let text = UtcTime::from_unix_nanos(time.as_secs() * 1_000_000_000).to_string();
    text.replace('T', " ").replace('Z', " UTC")
}

#[cfg(test)]
mod tests {
    use capstan_model::ids::ClusterId;
    use capstan_raft_store::recover::LastEntry;

    use super::*;

    fn at(second: u64) -> Timestamp {
        Timestamp((1_797_595_440 + second) * 1_000_000_000 + 7)
    }

    fn lost_majority() -> RecoveryPlan {
        RecoveryPlan {
            cluster: ClusterId(0x4c53_2f13 << 96),
            node: NodeId(3),
            voters: [1, 2, 3].map(NodeId).to_vec(),
            others: [1, 2, 4].map(NodeId).to_vec(),
            last: LastEntry { index: 184_203, term: 12, time: at(11) },
            committed: 184_190,
            uncommitted: 13,
            uncommitted_commands: 41,
            last_leader: Some(LastLeader { node: NodeId(2), at: at(13), committed: Some(184_190) }),
            complete_until: at(13),
            requests: 214,
            requests_elsewhere: 9,
            instances: 1_320,
            tasks: 0,
        }
    }

    #[test]
    fn the_plan_says_in_numbers_what_is_lost() {
        let expected = "\
cluster 4c532f13, node 3; voters 1, 2, 3
LAST ENTRY   184,203 in term 12, written at 2026-12-18 12:04:11 UTC. Known to be committed: 184,190
             After that: 13 entries (41 commands) that will take effect
LAST LEADER  node 2 acknowledged this node at 2026-12-18 12:04:13 UTC; it had committed 184,190 by then
LOST         writes that nodes 1 and 2 acknowledged without this node after 2026-12-18 12:04:13 UTC
RESULT       a new cluster with this node alone. It refuses nodes 1, 2 and 4, which must join again
             214 requests continue, 9 of them with tries that ran on other nodes
             1,320 instances start again where there is room";
        assert_eq!(text(&lost_majority()), expected);
    }

    #[test]
    fn a_plan_does_not_guess() {
        let plan = RecoveryPlan { uncommitted: 0, last_leader: None, tasks: 1, ..lost_majority() };
        let text = text(&plan);
        assert!(text.contains("LAST LEADER  unknown: "), "{text}");
        assert!(!text.contains("After that"), "{text}");
        assert!(text.ends_with("\n             1 running task will count as failed"), "{text}");
    }
}
