//! Chooses the proposals of the liveness actor about servers and requests. A pure function.

use std::time::Duration;

use capstan_model::{
    cluster::nodes,
    ids::{Incarnation, NodeId},
    machine::{command::NodeJoined, state::State},
    requests::command::Expire,
    time::Timestamp,
};
use capstan_raft_store::handle::SeenNode;

use super::step::LivenessChange;

/// Time without heartbeats counts only after this leader has received reports without a break for this time. Every
/// living node has reported by then.
pub(super) const RECEIVING_MIN: Duration = Duration::from_secs(1);
/// The most requests to end in one poll, and the most tries and requests to stop at their deadlines.
const ENDED_MAX: usize = 256;

/// The heartbeats that this leader has received, and the heartbeat timeouts.
pub(super) struct HeartbeatView<'a> {
    pub(super) seen: &'a [SeenNode],
    /// Whether an incarnation of a worker has sent a heartbeat in this term.
    pub(super) has_heard_worker: &'a dyn Fn(Incarnation) -> bool,
    /// The time since this node began to lead. A node without a report has been unreachable for at least this
    /// time.
    pub(super) leading_for: Duration,
    /// The time for which this node has received reports without a break.
    pub(super) receiving_for: Duration,
    /// Time without heartbeats after which a node is lost.
    pub(super) lost_after: Duration,
    /// Time without heartbeats after which a cell is silent.
    pub(super) cell_silent_after: Duration,
}

impl HeartbeatView<'_> {
    /// Returns how long an incarnation has sent no heartbeat, counted at most from the start of this leadership.
    /// Returns `None` if this leader's own reception was recently interrupted, because it may have missed heartbeats.
    fn silence_of(&self, incarnation: Incarnation) -> Option<Duration> {
        let report = self.seen.iter().find(|node| node.incarnation == incarnation);
        let mut without_report = self.leading_for;
        capstan_model::mutant!("new-leader-judges-at-once", without_report = Duration::MAX);
        let silence = report.map_or(without_report, |node| node.silence.min(self.leading_for));
        (self.receiving_for >= RECEIVING_MIN).then_some(silence)
    }

    fn is_silent_longer_than(&self, incarnation: Incarnation, timeout: Duration) -> bool {
        self.silence_of(incarnation).is_some_and(|silence| silence > timeout)
    }

    fn has_report_of(&self, incarnation: Incarnation) -> bool {
        self.seen.iter().any(|node| node.incarnation == incarnation) || (self.has_heard_worker)(incarnation)
    }

    /// Whether the last heartbeat of this incarnation is recent enough that its cell does not count as silent.
    fn has_recent_report_of(&self, incarnation: Incarnation) -> bool {
        let is_recent =
            |node: &SeenNode| node.incarnation == incarnation && node.silence <= self.cell_silent_after;
        self.seen.iter().any(is_recent)
    }
}

/// Returns the changes to propose when log time is `at`: admissions and losses of servers, takeovers, ends of overdue
/// requests and tries, and silent cells.
pub(super) fn plan(heartbeats: &HeartbeatView<'_>, state: &State, at: Timestamp) -> Vec<LivenessChange> {
    let is_recorded = |node: &SeenNode| {
        let known = state.nodes.get(&node.incarnation.node);
        known.is_some_and(|record| record.incarnation.boot >= node.incarnation.boot)
    };
    let joined = |node: &SeenNode| NodeJoined {
        incarnation: node.incarnation,
        disk: node.disk,
        peer_address: node.facts.peer_address.clone(),
        http_address: node.facts.http_address.clone(),
        slots: node.facts.slots,
        job_types: node.facts.job_types.clone(),
    };
    // `seen` keeps the last report of a node even after its removal, so check that the node may join.
    let joining = heartbeats.seen.iter().filter(|node| !is_recorded(node)).map(joined);
    let joining: Vec<_> = joining.filter(|joined| nodes::join(state, joined).is_ok()).collect();
    let admissions = joining.iter().cloned().map(LivenessChange::Admit);
    // If the next incarnation of a node reports, it replaces the earlier one, which is then not lost.
    let is_replaced = |node: &NodeId| joining.iter().any(|joined| joined.incarnation.node == *node);
    let losses = state
        .nodes
        .iter()
        .filter(|(_, record)| {
            !record.lost && heartbeats.is_silent_longer_than(record.incarnation, heartbeats.lost_after)
        })
        .filter(|(node, _)| !is_replaced(node))
        .map(|(_, record)| LivenessChange::Lose(record.incarnation));

    let needs_takeover = state.requests.to_take_over(state).next().is_some();
    let overdue = state.requests.overdue(state.suspended_max(at), at).take(ENDED_MAX);
    let expired = state
        .requests
        .expired(at)
        .filter(|expire| is_owner_reporting(heartbeats, state, expire))
        .take(ENDED_MAX);
    let ends = overdue.map(LivenessChange::End).chain(expired.map(LivenessChange::Expire));
    let server_changes =
        admissions.chain(losses).chain(needs_takeover.then_some(LivenessChange::TakeOver)).chain(ends);

    let cells = state.nodes.values().filter_map(|record| state.lrps.cell_of(record.incarnation));
    let cell_changes = cells.filter_map(|cell| {
        let incarnation = cell.incarnation;
        match cell.silent {
            false if heartbeats.is_silent_longer_than(incarnation, heartbeats.cell_silent_after) => {
                Some(LivenessChange::Silence(incarnation))
            }
            true if heartbeats.has_recent_report_of(incarnation) => {
                Some(LivenessChange::EndSilence(incarnation))
            }
            _ => None,
        }
    });
    server_changes.chain(cell_changes).collect()
}

/// Whether a server that could own a new request has not reported to this leader yet. After an outage of the whole
/// cluster, the state still lists the dead incarnations. A request that makes up for a missed start could be given to
/// one of them, and be lost with it.
pub(crate) fn is_server_missing(state: &State, seen: &[SeenNode]) -> bool {
    let mut owners =
        state.nodes.values().filter(|record| record.is_available()).map(|record| record.incarnation);
    owners
        .any(|owner| !state.is_unreachable(owner.node) && !seen.iter().any(|node| node.incarnation == owner))
}

/// Whether the owner of a running try reports, so that it can stop the try. After an outage of the whole
/// cluster, log time jumps. An owner that does not return is lost soon, which ends its tries in another way.
/// Returns `true` if there is no owner to wait for, because the request is gone or the job does not run.
fn is_owner_reporting(heartbeats: &HeartbeatView<'_>, state: &State, expire: &Expire) -> bool {
    let Some(live) = state.requests.get(&expire.request) else { return true };
    let Some((job, _)) = expire.try_of else {
        // The deadline is that of the whole request.
        return live.starts_at().is_none() || !is_server_missing(state, heartbeats.seen);
    };
    let Some(job) = live.chain().place(job).filter(|job| live.job_at(*job).phase.runs()) else { return true };
    // A try with a grace period survives the loss of its node, so it expires anyway, and stops when it is adopted.
    !live.grace(job).is_zero() || live.runs_on(job).is_some_and(|owner| heartbeats.has_report_of(owner))
}

#[cfg(test)]
mod tests {
    use std::{sync::Arc, time::Duration};

    use capstan_model::{
        ids::{CommandId, DiskId, JobId, RequestId, TryNo},
        machine::{
            apply::apply,
            command::{Command, EncodedCommand, Entry},
        },
        processes::lrp::{cell::Announcement, command::LrpCommand},
        requests::{
            build::graph::{BuildProgress, Builder, CreateResponse},
            json::JsonMap,
        },
    };
    use capstan_raft_store::peer::NodeFacts;

    use super::*;

    fn seen(node: u64, boot: u64) -> SeenNode {
        SeenNode {
            incarnation: Incarnation { node: NodeId(node), boot, nonce: 7 },
            disk: DiskId(u128::from(node)),
            facts: NodeFacts {
                peer_address: "127.0.0.1:1".into(),
                http_address: "127.0.0.1:2".into(),
                slots: 4,
                job_types: vec![],
            },
            silence: Duration::ZERO,
            clock_skew_ms: 0,
            disk_nearly_full: false,
        }
    }

    const LOST_AFTER: Duration = Duration::from_secs(8);
    const CELL_SILENT_AFTER: Duration = Duration::from_secs(3);

    /// A leader that has led for long, and has just received these reports.
    fn old_leader(seen: &[SeenNode]) -> HeartbeatView<'_> {
        HeartbeatView {
            seen,
            has_heard_worker: &|_| false,
            leading_for: LOST_AFTER * 2,
            receiving_for: RECEIVING_MIN,
            lost_after: LOST_AFTER,
            cell_silent_after: CELL_SILENT_AFTER,
        }
    }

    /// A leader that has just begun to lead, so time without heartbeats does not count yet.
    fn new_leader(seen: &[SeenNode]) -> HeartbeatView<'_> {
        HeartbeatView { leading_for: Duration::ZERO, ..old_leader(seen) }
    }

    fn boot(step: &LivenessChange) -> u64 {
        match step {
            LivenessChange::Admit(joined) => joined.incarnation.boot,
            other => panic!("{other:?}"),
        }
    }

    fn commit(state: &mut State, index: u64, command: Command) {
        let incarnation = Incarnation { node: NodeId(9), boot: 1, nonce: 7 };
        let commands =
            vec![EncodedCommand::new(CommandId { incarnation, seq: index }, None, command).expect("small")];
        apply(state, index, &Entry::V1 { time: Timestamp(index), settled: vec![], commands });
    }

    /// Commits a proposal of node 1 at a moment of log time.
    fn commit_by_1(state: &mut State, index: u64, time: Timestamp, command: Command) {
        let incarnation = state.nodes[&NodeId(1)].incarnation;
        let commands =
            vec![EncodedCommand::new(CommandId { incarnation, seq: index }, None, command).expect("small")];
        let applied = apply(state, index, &Entry::V1 { time, settled: vec![], commands });
        applied.replies[0].1.as_ref().expect("it is not refused");
    }

    /// Nodes 1 to 3 have joined.
    fn joined() -> State {
        let mut state = State::default();
        let reports = [seen(1, 1), seen(2, 1), seen(3, 1)];
        for (index, step) in (1..).zip(plan(&old_leader(&reports), &state, Timestamp::ZERO)) {
            commit(&mut state, index, step.into_command(0));
        }
        state
    }

    #[test]
    fn a_report_that_apply_would_refuse_admits_nobody_and_hides_no_loss() {
        let reports = [seen(1, 1), seen(2, 1), SeenNode { disk: DiskId(9), ..seen(3, 2) }];
        let steps = plan(&old_leader(&reports), &joined(), Timestamp::ZERO);
        assert_eq!(steps, [LivenessChange::Lose(seen(3, 1).incarnation)]);
    }

    #[test]
    fn after_an_outage_starts_wait_until_each_server_is_back_or_lost() {
        let mut state = joined();
        let back = [seen(1, 2), seen(2, 2)];
        for (index, step) in (10..).zip(plan(&old_leader(&back), &state, Timestamp::ZERO)) {
            assert!(is_server_missing(&state, &back), "before {step:?}");
            commit(&mut state, index, step.into_command(0));
        }
        assert!(!is_server_missing(&state, &back));
    }

    #[test]
    fn a_silent_incarnation_is_lost_after_the_leader_has_led_for_long_enough() {
        let mut state = joined();
        let silent = |node| SeenNode { silence: LOST_AFTER + Duration::from_millis(1), ..seen(node, 1) };
        let incarnation = |node| Incarnation { node: NodeId(node), boot: 1, nonce: 7 };
        let reports = [seen(1, 1), silent(2)];
        let steps = plan(&old_leader(&reports), &state, Timestamp::ZERO);
        assert_eq!(
            steps,
            [LivenessChange::Lose(incarnation(2)), LivenessChange::Lose(incarnation(3))],
            "silent, and without a report"
        );
        let young = HeartbeatView { leading_for: LOST_AFTER, ..old_leader(&reports) };
        assert_eq!(plan(&young, &state, Timestamp::ZERO), [], "a new leader counts from its own beginning");

        let interrupted = HeartbeatView { receiving_for: Duration::ZERO, ..old_leader(&reports) };
        assert_eq!(
            plan(&interrupted, &state, Timestamp::ZERO),
            [],
            "silence does not count after missed reports"
        );

        commit(&mut state, 10, LivenessChange::Lose(incarnation(2)).into_command(0));
        assert_eq!(
            plan(&old_leader(&reports), &state, Timestamp::ZERO),
            [LivenessChange::Lose(incarnation(3))],
            "lost once"
        );
        let back = [seen(1, 1), seen(2, 2), seen(3, 2)];
        let steps = plan(&old_leader(&back), &state, Timestamp::ZERO);
        assert_eq!(
            steps.iter().map(boot).collect::<Vec<_>>(),
            [2, 2],
            "the new incarnation replaces the old one"
        );
    }

    #[test]
    fn every_incarnation_is_admitted_once_and_older_ones_never() {
        let mut state = State::default();
        let reports = [seen(1, 3), seen(2, 1)];
        let steps = plan(&new_leader(&reports), &state, Timestamp::ZERO);
        assert_eq!(steps.iter().map(boot).collect::<Vec<_>>(), [3, 1]);
        for (index, step) in (1..).zip(steps) {
            commit(&mut state, index, step.into_command(0));
        }
        assert_eq!(plan(&new_leader(&reports), &state, Timestamp::ZERO), vec![], "admitted once");
        assert_eq!(
            plan(&new_leader(&[seen(1, 2)]), &state, Timestamp::ZERO),
            vec![],
            "an older incarnation is not admitted"
        );
        let copied =
            SeenNode { incarnation: Incarnation { nonce: 8, ..seen(1, 3).incarnation }, ..seen(1, 3) };
        assert_eq!(
            plan(&new_leader(&[copied]), &state, Timestamp::ZERO),
            vec![],
            "nor one that apply refuses for its boot count"
        );
        assert_eq!(plan(&new_leader(&[seen(1, 4)]), &state, Timestamp::ZERO).len(), 1, "a newer one is");
    }

    /// A request with a timeout of an hour, and a job with one of a minute.
    fn timed(id: RequestId) -> Command {
        let text = "sequences: {R: {request: true, timeout: 1h, nodes: {a: {category: job, type: sleep, timeout: 1m}}}}";
        let specs = Arc::new(capstan_formats::spec::load([("specs.yaml", text)]).unwrap());
        let mut next = 0_u8;
        let draw = move || {
            next += 1;
            JobId([b'a', b'a', b'a', b'a' + next])
        };
        let mut builder = Builder::new(specs, "R", &JsonMap::new(), draw);
        let mut created = Vec::new();
        loop {
            match builder.step(std::mem::take(&mut created)) {
                BuildProgress::Need(calls) => {
                    let made = calls
                        .into_iter()
                        .map(|call| CreateResponse { job: call.job, result: Ok(Default::default()) });
                    created.extend(made);
                }
                BuildProgress::Done(built) => return built.into_command(id, "".into()),
                BuildProgress::Refused(refused) => panic!("{refused}"),
            }
        }
    }

    /// Three nodes that can run jobs, and a [`timed`] request with this id.
    fn running(id: RequestId) -> (State, [SeenNode; 3]) {
        let mut state = joined();
        let reports = [seen(1, 1), seen(2, 1), seen(3, 1)].map(|node| SeenNode {
            facts: NodeFacts { job_types: vec!["sleep".into()], slots: 1, ..node.facts },
            incarnation: Incarnation { boot: 2, ..node.incarnation },
            ..node
        });
        for (index, step) in (10..).zip(plan(&old_leader(&reports), &state, Timestamp::ZERO)) {
            commit(&mut state, index, step.into_command(0));
        }
        commit_by_1(&mut state, 20, Timestamp(20), timed(id));
        (state, reports)
    }

    #[test]
    fn a_deadline_is_proposed_until_it_is_committed() {
        let id = RequestId([1; 12]);
        let (mut state, reports) = running(id);
        let begun = state.log_time();
        let minute = Duration::from_secs(60);
        let hour = Duration::from_secs(3_600);
        let at = |state: &State, after| plan(&old_leader(&reports), state, begun.after(after));
        assert_eq!(at(&state, minute - Duration::from_nanos(1)), []);
        let [LivenessChange::Expire(expire)] = at(&state, minute)[..] else {
            panic!("{:?}", at(&state, minute))
        };
        assert_eq!((expire.request, expire.try_of.map(|(_, try_no)| try_no)), (id, Some(TryNo(1))));
        let both = at(&state, hour);
        assert_eq!(
            both,
            [LivenessChange::Expire(expire), LivenessChange::Expire(Expire { request: id, try_of: None })]
        );
        let late = begun.after(minute);
        commit_by_1(&mut state, 21, late, LivenessChange::Expire(expire).into_command(0));
        assert_eq!(at(&state, minute), [], "it is being stopped");
    }

    #[test]
    fn a_try_does_not_expire_before_its_owner_reports_but_its_request_may() {
        let id = RequestId([1; 12]);
        let (state, reports) = running(id);
        let owner = state.requests.get(&id).unwrap().progress.owner.unwrap();
        let leap = state.log_time().after(Duration::from_secs(3_600));
        let others: Vec<SeenNode> =
            reports.iter().filter(|node| node.incarnation != owner).cloned().collect();
        let request = LivenessChange::Expire(Expire { request: id, try_of: None });
        assert_eq!(
            plan(&new_leader(&others), &state, leap),
            std::slice::from_ref(&request),
            "a leader that has just begun"
        );
        let old = plan(&old_leader(&others), &state, leap);
        assert_eq!(old, [LivenessChange::Lose(owner), request], "one that has waited for the owner");
        assert_eq!(plan(&new_leader(&reports), &state, leap).len(), 2, "the owner is there");
    }

    #[test]
    fn a_cell_is_silent_before_its_node_is_lost_and_until_it_reports_again() {
        let mut state = joined();
        let incarnation = Incarnation { node: NodeId(2), boot: 1, nonce: 7 };
        let announced = Announcement {
            incarnation,
            zone: "z".into(),
            capacity: Default::default(),
            rootfs: Default::default(),
            isolation: Default::default(),
            network: None,
        };
        commit(&mut state, 10, Command::Lrp(LrpCommand::AnnounceCell(Box::new(announced))));
        let after = |silence| [seen(1, 1), SeenNode { silence, ..seen(2, 1) }, seen(3, 1)];
        let short = after(CELL_SILENT_AFTER);
        let long = after(CELL_SILENT_AFTER + Duration::from_millis(1));
        assert_eq!(plan(&old_leader(&short), &state, Timestamp::ZERO), []);
        assert_eq!(plan(&old_leader(&long), &state, Timestamp::ZERO), [LivenessChange::Silence(incarnation)]);
        let interrupted = HeartbeatView { receiving_for: Duration::ZERO, ..old_leader(&long) };
        assert_eq!(
            plan(&interrupted, &state, Timestamp::ZERO),
            [],
            "silence does not count after missed reports"
        );

        let term = state.term();
        commit(&mut state, 11, LivenessChange::Silence(incarnation).into_command(term));
        assert_eq!(plan(&old_leader(&long), &state, Timestamp::ZERO), [], "silent once");
        assert_eq!(
            plan(&old_leader(&short), &state, Timestamp::ZERO),
            [LivenessChange::EndSilence(incarnation)]
        );
        let next_incarnation = [seen(1, 1), seen(2, 2), seen(3, 1)];
        let steps = plan(&old_leader(&next_incarnation), &state, Timestamp::ZERO);
        assert_eq!(steps.iter().map(boot).collect::<Vec<_>>(), [2], "another incarnation is another cell");
    }
}
