//! The leader, the voters and unreachable nodes.

use std::{collections::BTreeMap, time::Duration};

use super::{
    Finding, NextStep, Problem, list,
    network::RAISE_TIMEOUTS,
    seen::{self, Observations},
};
use crate::{
    cluster::{MemberRole, MemberStatus, NodeStatus},
    input::search::quoted,
    words,
};

/// Reports why the cluster has no leader. If it has one, reports the nodes that have failed or could not be checked,
/// and weaknesses of the set of voters.
pub(super) fn find(seen: &Observations<'_>) -> Vec<Finding> {
    let voters = &seen.best.voters;
    let (up, down): (Vec<u64>, Vec<u64>) = voters.iter().copied().partition(|voter| seen.is_up(*voter));
    let majority = voters.len() / 2 + 1;
    if !seen.has_leader() {
        let has_majority = up.len() >= majority || voters.is_empty();
        let outage = if has_majority { no_leader(seen, &up) } else { no_majority(seen, &up, &down) };
        return [outage].into_iter().chain(hanging_disks(seen).into_values()).collect();
    }

    let has_no_spare_voter = up.len() == majority;
    let stalled =
        seen.best.members.iter().filter_map(|member| Some((member.id, stalled_replication(seen, member)?)));
    let unreachable = seen
        .best
        .nodes
        .iter()
        .filter_map(|node| Some((node.id, unreachable_node(seen, node, has_no_spare_voter)?)));
    // One finding for each node. A later one replaces an earlier one, because it has the cause.
    let failed: BTreeMap<u64, Finding> = unreachable.chain(stalled).chain(hanging_disks(seen)).collect();

    let unchecked = unchecked_nodes(seen, &failed);
    let voter_advice = if seen.is_dev_cluster() {
        None
    } else {
        too_few_voters(seen).or_else(|| even_voters(seen)).or_else(|| voters_in_one_zone(seen))
    };
    failed.into_values().chain(unchecked).chain(voter_advice).chain(blocked_voters(seen)).collect()
}

/// Returns a finding for each node whose disk hangs, by node id.
fn hanging_disks(seen: &Observations<'_>) -> BTreeMap<u64, Finding> {
    let finding = |node: u64| {
        let hang = words::duration(seen.disk_hang(node)?);
        let name = seen.best.name_of(node);
        Some(Finding::new(
            Problem::SlowDisk,
            format!("the disk of node {name} hangs, so the node counts as down"),
            format!("a write has not returned for {hang}"),
            NextStep::run(format!("capstan node invite --replaces {name}")).after(format!(
                "restart no other server, and check the storage of node {name}; if that is lost"
            )),
        ))
    };
    seen.diagnoses().filter_map(|(node, _)| Some((node, finding(node)?))).collect()
}

/// Reports a member that does not replicate the log, although it responds or has never reported. Returns `None` for
/// one that is down, which [`unreachable_node`] reports.
fn stalled_replication(seen: &Observations<'_>, member: &MemberStatus) -> Option<Finding> {
    let MemberStatus { id, address, .. } = member;
    let evidence = member.replication_error.as_ref()?;
    let name = seen.best.name_of(*id);
    let leader = seen.best.node_id;
    let mtu_advice = format!("that large packets (MTU) reach {}", quoted(address));
    let network_advice = if seen.is_connected(leader, *id) {
        format!("{}, and {mtu_advice}", slow_link_advice(&name))
    } else {
        seen.dns_repair_advice(leader, *id)
            .unwrap_or_else(|| format!("{}, and check {mtu_advice}", open_port_advice(&name)))
    };
    let has_never_reported = seen.node(*id).is_none();
    let (problem, next) = if has_never_reported {
        (
            format!("node {name} has joined, but does not replicate the log"),
            NextStep::run(format!("capstan node remove {name} --lost"))
                .after(format!("start node {name}, {network_advice}; to give it up")),
        )
    } else if seen.has_responded(*id) {
        (
            format!("{} runs, but does not replicate the log", seen.node_names(&[*id])),
            NextStep::run(format!("capstan node invite --replaces {name}"))
                .after(format!("{network_advice}; if its data directory is a copy")),
        )
    } else {
        return None;
    };
    Some(Finding::new(Problem::SilentNode, problem, evidence, next))
}

fn open_port_advice(name: &str) -> String {
    format!("open the peer port (8741) between node {name} and the others")
}

fn slow_link_advice(name: &str) -> String {
    format!(
        "the leader has a connection to node {name}, so check the bandwidth and the packet loss of that link, the \
         load of the node"
    )
}

/// Reports the nodes that did not respond, except those that already have a finding in `failed`.
fn unchecked_nodes(seen: &Observations<'_>, failed: &BTreeMap<u64, Finding>) -> Option<Finding> {
    let ids = seen.best.nodes.iter().map(|node| node.id);
    let ids: Vec<u64> = ids.filter(|id| !seen.has_responded(*id) && !failed.contains_key(id)).collect();
    let first = seen.best.name_of(*ids.first()?);
    Some(Finding::new(
        Problem::UncheckedNode,
        format!("{} could not be checked", seen.node_names(&ids)),
        "a node that does not send its status may have problems that no other node shows",
        NextStep::run("capstan cluster doctor").after(format!("on node {first}")),
    ))
}

fn no_majority(seen: &Observations<'_>, up: &[u64], down: &[u64]) -> Finding {
    let all = up.len() + down.len();
    Finding::new(
        Problem::NoMajority,
        format!("no majority: {} of {all} voters are up, so the cluster takes no writes", up.len()),
        format!("no response from {}", seen.node_names(down)),
        format!(
            "start {}; if their disks are lost for good, stop the other nodes, and run on each: \
             sudo -u capstan capstan recover --plan --data /var/lib/capstan",
            seen.node_names(down)
        ),
    )
}

fn no_leader(seen: &Observations<'_>, up: &[u64]) -> Finding {
    Finding::new(
        Problem::NoLeader,
        "no node leads, so the cluster takes no writes",
        format!("{} respond, but no leader responds to them in term {}", seen.node_names(up), seen.best.term),
        advice_without_leader(seen, up),
    )
}

/// Returns the advice for a cluster whose voters in `up` elect no leader. It names the first cause that applies: a
/// hanging disk, timeouts if a majority is connected, DNS, or else the firewall.
fn advice_without_leader(seen: &Observations<'_>, up: &[u64]) -> String {
    if let Some(node) = up.iter().find(|node| seen.disk_hang(**node).is_some()) {
        return format!("check the storage of {}", seen.node_names(&[*node]));
    }
    // Together with the voter itself, this many peers are a majority.
    let peers_needed = (seen.best.voters.len() / 2).max(1);
    let connected_peers = |from: u64| up.iter().filter(|to| seen.is_connected(from, **to)).count();
    if up.iter().any(|from| connected_peers(*from) >= peers_needed) {
        return format!("a majority is connected, so {RAISE_TIMEOUTS}");
    }
    let repair = up.iter().find_map(|from| up.iter().find_map(|to| seen.dns_repair_advice(*from, *to)));
    repair.unwrap_or_else(|| {
        "open the peer port (8741) between all nodes; journalctl -u capstan on a node names those that it \
         cannot reach"
            .to_owned()
    })
}

/// Reports a node that has stopped reporting to the leader. With `has_no_spare_voter`, the loss of another
/// voter would end the majority.
fn unreachable_node(seen: &Observations<'_>, node: &NodeStatus, has_no_spare_voter: bool) -> Option<Finding> {
    let id = node.id;
    if !seen.has_leader_status() || seen::reports(node) {
        return None;
    }
    let name = seen.best.name_of(id);
    let silence = node.last_seen_ms.map(|ms| words::duration(Duration::from_millis(ms)));
    let evidence = match &silence {
        Some(silence) => format!("its last report to the leader was {silence} ago"),
        None => "it has not reported to this leader".to_owned(),
    };
    let leader = seen.best.node_id;

    // The node responds to the doctor, so the fault is between it and the leader.
    if seen.has_responded(id) {
        // A node that has not reported is not a problem yet: the leader may have begun to lead just now. It
        // declares a node lost only after a long outage.
        if silence.is_none() && !node.lost {
            return None;
        }
        let problem = format!("node {name} serves API calls, but does not reach the leader");
        let network_advice = if seen.is_connected(leader, id) && seen.is_connected(id, leader) {
            format!("{}, and the MTU", slow_link_advice(&name))
        } else {
            let repair = seen.dns_repair_advice(id, leader).or_else(|| seen.dns_repair_advice(leader, id));
            repair.unwrap_or_else(|| open_port_advice(&name))
        };
        let next = NextStep::run(format!("capstan node invite --replaces {name}"))
            .after(format!("{network_advice}; if a copy of its data directory has run, stop both"));
        return Some(Finding::new(Problem::SilentNode, problem, evidence, next).on_node(&name));
    }

    // The node responds neither to the leader nor to the doctor.
    let is_voter = seen.best.voters.contains(&id);
    let problem = if is_voter && has_no_spare_voter {
        format!("node {name} is down, and the loss of another voter would stop the cluster")
    } else {
        format!("node {name} is down")
    };
    let member = seen.best.members.iter().find(|member| member.id == id);
    let evidence = match member.and_then(|member| member.replication_error.as_ref()) {
        Some(error) => format!("{evidence}; {error}"),
        None => evidence,
    };
    let next = if member.is_some_and(|member| member.role == MemberRole::Leaving) {
        NextStep::run(format!("capstan node remove {name} --lost"))
    } else if seen.has_members() {
        let network_advice = if seen.is_connected(leader, id) {
            format!("{}, and the MTU", slow_link_advice(&name))
        } else {
            let repair = seen.dns_repair_advice(leader, id);
            let network_advice = repair.as_deref().unwrap_or("check the firewall and the MTU on its way");
            format!("if node {name} runs, {network_advice}")
        };
        NextStep::run(format!("capstan node invite --replaces {name}"))
            .after(format!("{network_advice}; else start node {name}; if its disk is lost"))
    } else {
        format!(
            "start node {name}; if its disk is lost: capstan cluster finalize --without {name}, and then \
             capstan node invite"
        )
        .into()
    };
    Some(Finding::new(Problem::SilentNode, problem, evidence, next).on_node(&name))
}

/// Reports a cluster with only one or two voters, which stops if any of them is down. A single voter is not reported if
/// it is intended: no other node has ever joined, or the setting `voters` allows no more.
fn too_few_voters(seen: &Observations<'_>) -> Option<Finding> {
    let voters = &seen.best.voters;
    let learners = seen.best.learners.len();
    let is_one_enough = seen.best.diagnosis.as_ref().is_some_and(|facts| facts.one_voter_is_enough);
    let (problem, next) = match voters[..] {
        [_] if is_one_enough => return None,
        [only] => (
            format!(
                "only {} votes: the cluster stops with it, and only its disk has every write",
                seen.node_names(&[only])
            ),
            if learners == 0 {
                NextStep::run("capstan settings set voters 1").after(
                    "capstan node invite --uses 2, and the printed command on two machines; if one node \
                     is enough",
                )
            } else {
                "capstan node invite, and the printed command on a third machine".into()
            },
        ),
        [one, other] => (
            format!("only {} vote: the cluster stops with either of them", seen.node_names(&[one, other])),
            "capstan node invite, and the printed command on a third machine".into(),
        ),
        _ => return None,
    };
    let evidence = format!("{} voters, and {learners} nodes without a vote", voters.len());
    Some(Finding::new(Problem::TooFewVoters, problem, evidence, next))
}

/// Reports an even number of voters, which tolerates no more failures than one voter fewer.
fn even_voters(seen: &Observations<'_>) -> Option<Finding> {
    let voters: Vec<_> = seen.best.voters.iter().map(|id| seen.best.name_of(*id)).collect();
    let count = voters.len();
    (count >= 4 && count.is_multiple_of(2)).then(|| {
        Finding::new(
            Problem::EvenVoters,
            format!("{count} nodes vote, and the cluster bears no more losses than with {}", count - 1),
            format!("the voters are {}", list(&voters)),
            "capstan node invite, and the printed command on another machine",
        )
    })
}

/// Reports that all voters are in one zone, although the cluster has nodes in other zones.
fn voters_in_one_zone(seen: &Observations<'_>) -> Option<Finding> {
    let voters = &seen.best.voters;
    let zone_of = |id: &u64| seen.node(*id).and_then(|node| node.zone.as_deref());
    let zone = zone_of(voters.first()?)?;
    let share_zone = voters.len() > 1 && voters.iter().all(|voter| zone_of(voter) == Some(zone));
    let other =
        seen.best.nodes.iter().find_map(|node| node.zone.as_deref().filter(|other| *other != zone))?;
    let follower = voters.iter().find(|voter| Some(**voter) != seen.best.leader_id)?;
    let follower = seen.best.name_of(*follower);
    share_zone.then(|| {
        Finding::new(
            Problem::OneZone,
            format!("all voters are in zone {zone}: the cluster stops with it"),
            format!("there are nodes in zone {other} too"),
            format!("capstan node invite --replaces {follower}, and the printed command in another zone"),
        )
    })
}

/// Nodes that cannot vote, although the cluster needs their votes.
fn blocked_voters(seen: &Observations<'_>) -> impl Iterator<Item = Finding> {
    seen.best.members.iter().filter(|member| member.is_blocked).map(move |member| {
        let name = seen.best.name_of(member.id);
        let reason = member.no_vote_reason.as_deref().unwrap_or("it is not fit");
        Finding::new(
            Problem::BlockedVoter,
            format!("the cluster needs the vote of node {name}, which cannot vote"),
            reason,
            NextStep::run(format!("capstan node invite --replaces {name}"))
                .after(format!("journalctl -u capstan on node {name} has the reason; or")),
        )
    })
}
