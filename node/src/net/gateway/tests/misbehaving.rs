//! Workers and gateways that break the protocol, or lag.

use std::{io, sync::Arc, time::Duration};

use capstan_model::{
    cluster::members::KeyHash,
    ids::{Epoch, JobId, RequestId, TryNo},
    placement::assignment::{Assignment, HostReport},
    processes::task::definition::TaskDefinition,
    requests::command::{TryEnd, TryReport},
    time::Timestamp,
};
use capstan_raft_store::{peer::PeerReply, runtime, timing::Timing};
use futures::future::{BoxFuture, FutureExt, join_all, ready};
use tokio::{
    io::duplex,
    sync::mpsc,
    time::{sleep, timeout},
};

use super::world::{Machine, SERVER_KEY, World, receive, run};
use crate::net::{
    gateway::{
        Stream,
        protocol::{Acknowledgement, Closure, FromWorker, Heartbeat, Request, ToWorker},
        wire::Wire,
    },
    link::{Link, ReportOutcome},
    worker::connection::{Dialer, WorkerLink},
};

#[test]
fn a_worker_that_breaks_the_protocol_is_disconnected_and_harms_no_other() {
    run(async |world| {
        let bad = world.admit(1).await;
        let good = world.admit(2).await;
        let link = world.start_cell(good).await.link;
        let connected = link.is_connected();
        let request = |id| FromWorker::Request(id, Box::new(Request::Report(HostReport::Away)));
        let heartbeat = FromWorker::Heartbeat(Heartbeat { sent: Duration::ZERO, has_alarm: false });
        let huge = FromWorker::Reply(1, Ok((9, vec![0; 9 << 20].into())));
        let cases = [
            (false, vec![heartbeat.clone()], "expected a hello"),
            (false, vec![good.hello(0)], "its key is not that of node"),
            (false, vec![bad.hello(0), request(1)], "a request came too early"),
            (true, vec![bad.hello(0)], "a second hello"),
            (true, vec![heartbeat; 200], "too many heartbeats"),
            (true, (0..1_000).map(request).collect(), "more than 32 requests"),
            (true, vec![FromWorker::Reply(1, Err(String::new()))], "a reply without a call"),
            (true, vec![huge], "more than 8388608 bytes"),
        ];
        for (is_greeted, messages, expected) in cases {
            let mut wire = world.wire(bad);
            if is_greeted {
                wire.send(&bad.hello(0));
                while !matches!(receive(&mut wire).await.unwrap(), ToWorker::Assignment(_)) {}
            }
            for message in &messages {
                wire.send(message);
            }
            let reason = loop {
                if let ToWorker::Closed(closure) = receive(&mut wire).await.unwrap() {
                    break closure.to_string();
                }
            };
            assert!(reason.contains(expected), "{reason}");
        }
        let mut stranger = world.wire(Machine { key: KeyHash([9; 32]), ..bad });
        assert_eq!(receive(&mut stranger).await, Ok(ToWorker::Closed(Closure::Revoked)));

        let ended = world.place("t", TaskDefinition::default(), good).await;
        assert_eq!(link.report(ended).await, Ok(ReportOutcome::Accepted));
        assert!(!connected.has_changed().unwrap());
    });
}

#[test]
fn many_reports_are_slowed_down_without_losing_the_connection() {
    run(async |world| {
        let machine = world.admit(1).await;
        let link = world.start_cell(machine).await.link;
        let ended = world.place("t", TaskDefinition::default(), machine).await;
        let connected = link.is_connected();
        let began = world.clock.monotonic();
        let reported = join_all((0..500).map(|_| link.report(ended.clone()))).await;
        assert!(reported.iter().all(Result::is_ok) && !connected.has_changed().unwrap());
        let took = (world.clock.monotonic() - began).as_secs_f64();
        assert!((2.9..4.0).contains(&took), "200 at once, then 100 a second: {took}");
    });
}

#[test]
fn a_worker_without_work_cannot_fill_the_log() {
    run(async |world| {
        let machine = world.admit(1).await;
        let link = world.start_cell(machine).await.link;
        let mut repeated = world.place("t", TaskDefinition::default(), machine).await;
        assert_eq!(link.report(repeated.clone()).await, Ok(ReportOutcome::Accepted));

        let report = Box::new(TryReport {
            end: TryEnd::Complete,
            exit: 0,
            error: "".into(),
            stdout: Default::default(),
            stderr: Default::default(),
            started_at: Timestamp::ZERO,
            finished_at: Timestamp::ZERO,
            job_data: Default::default(),
            skipped: false,
            artifact: None,
        });
        let request = RequestId([1; 12]);
        let job = JobId(*b"jobA");
        let stale = HostReport::TryEnded { request, job, try_no: TryNo(1), epoch: Epoch(1), report };
        let index = world.cluster.view().index();
        assert!(matches!(link.report(stale).await, Ok(ReportOutcome::Rejected(_))));
        assert_eq!(world.cluster.view().index(), index);

        let HostReport::TaskEnded { outcome, .. } = &mut repeated else { panic!("{repeated:?}") };
        outcome.result = "x".repeat(49 * 1024).into();
        let began = world.clock.monotonic();
        for _ in 0..10 {
            assert!(matches!(link.report(repeated.clone()).await, Ok(ReportOutcome::Rejected(_))));
        }
        let took = (world.clock.monotonic() - began).as_secs_f64();
        assert!((2.9..4.0).contains(&took), "200 KiB at once, then 100 KiB a second: {took}");
    });
}

#[test]
fn a_gateway_sends_no_assignment_below_the_index_of_the_worker() {
    run(async |world| {
        let machine = world.admit(1).await;
        let mut wire = world.wire(machine);
        wire.send(&machine.hello(1_000));
        assert!(matches!(receive(&mut wire).await, Ok(ToWorker::Acknowledged(_))));
        assert!(receive(&mut wire).await.is_err(), "it ends the idle connection, and has sent nothing");
    });
}

/// Gives the far end of each connection to the test.
struct Puppet(mpsc::UnboundedSender<Wire>, KeyHash);

impl Dialer for Puppet {
    fn dial(&self, _: &str) -> BoxFuture<'static, io::Result<(Box<dyn Stream>, KeyHash)>> {
        let (near, far) = duplex(4_096);
        _ = self.0.send(Wire::new(Box::new(far), usize::MAX));
        ready(Ok((Box::new(near) as _, self.1))).boxed()
    }
}

async fn with_puppet(world: &World, key: KeyHash) -> (WorkerLink, mpsc::UnboundedReceiver<Wire>) {
    let (sender, wires) = mpsc::unbounded_channel();
    let (link, connection) =
        WorkerLink::new(world.parts(world.admit(1).await, Arc::new(Puppet(sender, key))));
    runtime::spawn(connection.run(Arc::new(|it| ready(PeerReply::Application(it)).boxed())));
    (link, wires)
}

/// The next message; `None` if the worker has closed the connection.
async fn next(wire: &mut Wire) -> Option<FromWorker> {
    loop {
        if let Some((message, _)) = wire.advance().await.ok()? {
            return Some(message);
        }
    }
}

#[test]
fn a_lease_counts_from_the_heartbeat_and_an_assignment_never_goes_back() {
    run(async |world| {
        let (link, mut wires) = with_puppet(&world, SERVER_KEY).await;
        let mut wire = wires.recv().await.unwrap();
        let Some(FromWorker::Hello(_, Heartbeat { sent, .. })) = next(&mut wire).await else { panic!() };
        sleep(Duration::from_secs(1)).await;
        let timing = Timing::default().workers();
        let wall = world.clock.wall();
        wire.send(&ToWorker::Acknowledged(Acknowledgement { sent, timing, wall, workers: 1 }));
        for index in [9, 8] {
            wire.send(&ToWorker::Assignment(Box::new(Assignment { index, ..Assignment::default() })));
        }
        assert_eq!(next(&mut wire).await, None);
        assert_eq!((*link.lease().borrow(), link.assignment().index), (Some(sent + timing.lease), 9));

        let mut wire = wires.recv().await.unwrap();
        assert!(matches!(next(&mut wire).await, Some(FromWorker::Hello(hello, _)) if hello.index == 9));
        let closed =
            timeout(Duration::from_millis(3_100), async { while next(&mut wire).await.is_some() {} });
        closed.await.expect("it leaves a server that does not respond");
    });
}

#[test]
fn a_worker_tells_a_server_with_an_unknown_key_nothing() {
    run(async |world| {
        let (_link, mut wires) = with_puppet(&world, KeyHash([9; 32])).await;
        assert_eq!(next(&mut wires.recv().await.unwrap()).await, None);
    });
}
