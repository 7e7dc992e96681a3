use super::*;

/// A clock that a test sets: wall in seconds, monotonic.
struct SetClock(Mutex<(u64, Duration)>);

impl Clock for SetClock {
    fn wall(&self) -> Timestamp {
        Timestamp(self.0.lock().unwrap().0 * 1_000_000_000)
    }

    fn monotonic(&self) -> Duration {
        self.0.lock().unwrap().1
    }
}

const SECOND: Duration = Duration::from_secs(1);

/// One of three voters, whose wall clock shows 9,000 s.
fn heartbeats() -> (Arc<SetClock>, Heartbeats) {
    let clock = Arc::new(SetClock(Mutex::new((9_000, 100 * SECOND))));
    let heartbeats = Heartbeats::new(Arc::clone(&clock) as Arc<dyn Clock>, Timing::default());
    heartbeats.set_voters([1, 2, 3].into_iter().map(NodeId));
    heartbeats.start_term(4);
    (clock, heartbeats)
}

fn secs(secs: u64) -> Timestamp {
    Timestamp(secs * 1_000_000_000)
}

fn report(node: u64, wall_secs: u64) -> Heartbeat {
    Heartbeat {
        incarnation: Incarnation { node: NodeId(node), boot: 2, nonce: 7 },
        disk: DiskId(u128::from(node)),
        facts: NodeFacts {
            peer_address: "127.0.0.1:1".into(),
            http_address: "127.0.0.1:2".into(),
            slots: 4,
            job_types: vec![],
        },
        wall: secs(wall_secs),
        checksum: None,
        applied: 0,
        disk_nearly_full: false,
        unused: None,
    }
}

fn acknowledged_median(reply: HeartbeatReply) -> Option<Timestamp> {
    let HeartbeatReply::Acknowledged { median, .. } = reply else { panic!("not acknowledged: {reply:?}") };
    median
}

#[test]
fn one_clock_alone_gives_no_median() {
    let (_clock, heartbeats) = heartbeats();
    assert_eq!(acknowledged_median(heartbeats.receive(report(2, 5_000))), None, "one of three");
    assert_eq!(acknowledged_median(heartbeats.receive(report(7, 5_000))), None, "no voter");
    assert_eq!(acknowledged_median(heartbeats.receive(report(3, 5_001))), Some(secs(5_000)), "two of three");
    assert_eq!(
        acknowledged_median(heartbeats.receive(report(1, 9_000))),
        Some(secs(5_001)),
        "all, one of them wrong"
    );
}

#[test]
fn old_reports_do_not_count() {
    let (clock, heartbeats) = heartbeats();
    heartbeats.receive(report(1, 5_000));
    heartbeats.receive(report(2, 5_000));
    clock.0.lock().unwrap().1 += 3 * SECOND;
    assert_eq!(heartbeats.median_wall(), Some(secs(5_003)));
    heartbeats.receive(report(2, 5_003));
    clock.0.lock().unwrap().1 += 13 * SECOND;
    assert_eq!(heartbeats.median_wall(), None, "the last report of node 1 is sixteen seconds old");
    let silences: Vec<_> = heartbeats.seen().iter().map(|seen| seen.silence).collect();
    assert_eq!(silences, [16 * SECOND, 13 * SECOND]);
}

#[test]
fn a_new_term_starts_with_an_empty_table() {
    let (_clock, heartbeats) = heartbeats();
    heartbeats.receive(report(1, 5_000));
    heartbeats.receive(report(2, 5_000));
    heartbeats.start_term(4);
    assert_eq!(heartbeats.seen().len(), 2, "it is the same term");
    heartbeats.start_term(6);
    assert_eq!((heartbeats.seen(), heartbeats.median_wall()), (vec![], None));
}

#[test]
fn an_older_incarnation_is_refused_and_does_not_count_as_a_report() {
    let (clock, heartbeats) = heartbeats();
    heartbeats.receive(report(2, 5_000));
    clock.0.lock().unwrap().1 += SECOND;
    let older =
        Heartbeat { incarnation: Incarnation { boot: 1, ..report(2, 0).incarnation }, ..report(2, 5_001) };
    assert!(matches!(heartbeats.receive(older), HeartbeatReply::Refused { .. }));
    assert_eq!(heartbeats.seen()[0].silence, SECOND);
    let newer =
        Heartbeat { incarnation: Incarnation { boot: 3, ..report(2, 0).incarnation }, ..report(2, 5_001) };
    acknowledged_median(heartbeats.receive(newer.clone()));
    assert_eq!(heartbeats.seen()[0].incarnation, newer.incarnation);
}

#[test]
fn only_the_checksum_of_a_majority_is_reported() {
    let (_clock, heartbeats) = heartbeats();
    let receive = |node, checksum| {
        let reply = heartbeats.receive(Heartbeat { checksum, ..report(node, 5_000) });
        let HeartbeatReply::Acknowledged { checksum, .. } = reply else { panic!("{reply:?}") };
        checksum
    };
    assert_eq!(receive(1, Some((1_024, 5))), None, "one of three is no majority");
    assert_eq!(receive(2, Some((2_048, 5))), None, "another index does not count");
    assert_eq!(receive(2, Some((1_024, 6))), None, "they differ");
    assert_eq!(receive(3, Some((1_024, 6))), Some((1_024, 6)));
    assert_eq!(receive(1, Some((1_024, 5))), Some((1_024, 6)), "the majority's, not its own");
    assert_eq!(receive(1, None), None);
}

#[test]
fn a_divergence_stays_reported() {
    let (_clock, heartbeats) = heartbeats();
    let acknowledged = |mine, theirs| {
        heartbeats.handle_acknowledgement(SECOND, mine, None, theirs);
        heartbeats.leader_findings().diverged
    };
    assert!(!acknowledged(Some((1_024, 5)), None));
    assert!(!acknowledged(Some((2_048, 5)), Some((1_024, 6))), "not of the same index");
    assert!(!acknowledged(Some((1_024, 6)), Some((1_024, 6))));
    assert!(acknowledged(Some((1_024, 5)), Some((1_024, 6))));
    assert!(acknowledged(Some((2_048, 7)), Some((2_048, 7))));
}

#[test]
fn the_lease_counts_from_the_sending_and_skew_lasts_until_the_next_report() {
    let (_clock, heartbeats) = heartbeats();
    let lease = heartbeats.lease();
    assert_eq!((*lease.borrow(), heartbeats.clock_sane()), (None, true));
    heartbeats.handle_acknowledgement(98 * SECOND, None, Some(secs(8_990)), None);
    assert_eq!(*lease.borrow(), Some(98 * SECOND + Timing::default().lease));
    assert_eq!((heartbeats.leader_findings().skew_ms, heartbeats.clock_sane()), (Some(10_000), false));
    heartbeats.handle_acknowledgement(99 * SECOND, None, None, None);
    assert!(!heartbeats.clock_sane(), "without a median the clock is not judged");
    heartbeats.handle_acknowledgement(100 * SECOND, None, Some(secs(8_999)), None);
    assert!(heartbeats.clock_sane());
}

#[test]
fn an_incarnation_that_is_given_up_is_refused_for_the_rest_of_the_term() {
    let (clock, heartbeats) = heartbeats();
    let incarnation = report(2, 5_000).incarnation;
    heartbeats.receive(report(2, 5_000));
    clock.0.lock().unwrap().1 += 8 * SECOND;
    assert!(!heartbeats.give_up(4, incarnation, 8 * SECOND), "not silent for long enough");
    clock.0.lock().unwrap().1 += SECOND;
    assert!(!heartbeats.give_up(3, incarnation, 8 * SECOND), "judged in another term");
    acknowledged_median(heartbeats.receive(report(2, 5_009)));
    assert!(!heartbeats.give_up(4, incarnation, 8 * SECOND), "reported just now");

    clock.0.lock().unwrap().1 += 9 * SECOND;
    assert!(heartbeats.give_up(4, incarnation, 8 * SECOND));
    assert!(matches!(heartbeats.receive(report(2, 5_018)), HeartbeatReply::Refused { .. }));
    assert!(heartbeats.give_up(4, incarnation, 8 * SECOND), "a refused report does not count");
    let newer = Heartbeat { incarnation: Incarnation { boot: 3, ..incarnation }, ..report(2, 5_018) };
    acknowledged_median(heartbeats.receive(newer));
    heartbeats.start_term(5);
    acknowledged_median(heartbeats.receive(report(2, 5_019)));
}

#[test]
fn learners_count_for_no_majority() {
    let (_clock, heartbeats) = heartbeats();
    heartbeats.set_voters([1, 2].into_iter().map(NodeId));
    let receive = |node| {
        let reply = heartbeats.receive(Heartbeat { checksum: Some((1_024, 5)), ..report(node, 5_000) });
        let HeartbeatReply::Acknowledged { median, checksum } = reply else { panic!("{reply:?}") };
        (median.is_some(), checksum.is_some())
    };
    assert_eq!([receive(3), receive(4), receive(1)], [(false, false); 3], "one voter of two");
    assert_eq!(receive(2), (true, true));
}

#[test]
fn a_member_is_steady_while_one_incarnation_reports_without_a_gap() {
    let (clock, heartbeats) = heartbeats();
    let nodes: BTreeSet<NodeId> = [2, 3].map(NodeId).into();
    let seen = |node| heartbeats.members(&nodes, |node| node == NodeId(2))[&NodeId(node)];
    clock.0.lock().unwrap().1 += 4 * SECOND;
    let silent = MemberReport { silence: 4 * SECOND, steady: Duration::ZERO, caught_up: false, sound: true };
    assert_eq!(seen(3), silent, "silent since the term began");
    for _ in 0..4 {
        heartbeats.receive(report(2, 5_000));
        clock.0.lock().unwrap().1 += SECOND;
    }
    assert_eq!(seen(2), MemberReport { silence: SECOND, steady: 4 * SECOND, caught_up: true, sound: true });
    clock.0.lock().unwrap().1 += SECOND;
    assert_eq!((seen(2).silence, seen(2).steady), (2 * SECOND, Duration::ZERO), "it has stopped");
    heartbeats.receive(report(2, 5_000));
    assert_eq!(seen(2).steady, Duration::ZERO, "after a gap it starts anew");
    clock.0.lock().unwrap().1 += SECOND;
    let restarted = Incarnation { boot: 3, ..report(2, 0).incarnation };
    heartbeats.receive(Heartbeat { incarnation: restarted, disk_nearly_full: true, ..report(2, 5_000) });
    assert_eq!((seen(2).steady, seen(2).sound), (Duration::ZERO, false), "another incarnation, a full disk");
}

#[test]
fn lag_is_the_age_of_the_oldest_missing_entry() {
    let (clock, heartbeats) = heartbeats();
    for committed in [10, 10, 20, 30, 40, 50, 60, 70] {
        heartbeats.note_committed(committed);
        clock.0.lock().unwrap().1 += SECOND;
    }
    heartbeats.start_term(5);
    let lags = [9, 10, 20, 69, 70].map(|index| heartbeats.lag(index).as_secs());
    assert_eq!(lags, [8, 6, 5, 1, 0]);
    assert_eq!([19, 20].map(|index| heartbeats.is_behind(index)), [true, false]);
}

#[test]
fn a_follower_is_stalled_without_appends_or_without_their_entries() {
    let (clock, heartbeats) = heartbeats();
    heartbeats.note_committed(10);
    assert!(!heartbeats.is_stalled(9), "the entry is new");
    clock.0.lock().unwrap().1 += 6 * SECOND;
    assert!(heartbeats.is_stalled(10), "it lacks nothing, but no leader reaches it");
    heartbeats.note_append();
    assert_eq!([9, 10].map(|index| heartbeats.is_stalled(index)), [true, false]);
}

#[test]
fn a_node_reports_only_once_it_has_begun() {
    capstan_model::mutants::assert_caught("reported-before-begun", || {
        let (_, heartbeats) = heartbeats();
        let may_report = || futures::FutureExt::now_or_never(heartbeats.begun()).is_some();
        let is_early = may_report();
        heartbeats.begin();
        may_report() && !is_early
    });
}
