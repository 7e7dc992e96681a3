use std::pin::pin;

use futures::FutureExt;
use tokio::time::Instant;

use super::*;

const HALF: usize = MEMORY_BYTES_MAX / 2;

fn caller(name: &str) -> Account {
    Account::Caller(name.into())
}

fn buffer(memory: &Memory, account: Account, bytes: usize) -> Option<Reservation> {
    let mut reservation = memory.reservation(account);
    reservation.resize(bytes).ok().map(|()| reservation)
}

fn start(memory: &Memory, name: &str, work: Work) -> Option<WorkPermit> {
    memory.wait(caller(name), work, HALF).now_or_never()
}

#[test]
fn one_caller_leaves_room_for_others_and_a_sent_body_frees_its_share() {
    let memory = Memory::default();
    let half = Bytes::from(vec![0; HALF]);
    let count =
        |name: &str, body: Bytes| memory.count(|| caller(name), Response::new(Body::Whole(body))).ok();
    let hold = |name: &str| count(name, half.clone());
    let mut held = ["a", "a", "a", "b", "b", "c", "d"].map(hold);
    assert_eq!(held.each_ref().map(Option::is_some), [true, true, false, true, false, true, false]);
    assert!(count("a", half.slice(..SMALL_BYTES_MAX)).is_some());
    held[3] = None;
    assert!(hold("d").is_some());
    drop(held);
    assert!(memory.lock().buffers.by_account.is_empty());
}

#[test]
fn calls_without_a_token_leave_room_for_callers_with_one() {
    let memory = Memory::default();
    let open = [(); 3].map(|()| buffer(&memory, Account::Open, OPEN_BYTES_MAX / 2));
    assert_eq!(open.each_ref().map(Option::is_some), [true, true, false]);
    let known = [(); 2].map(|()| buffer(&memory, caller("a"), HALF / 2));
    assert!(known.iter().all(Option::is_some));
}

#[test]
fn work_shares_the_bound_with_buffers_and_with_other_kinds() {
    let memory = Memory::default();
    let first = start(&memory, "a", Work::Response);
    assert!(first.is_some());
    assert!(start(&memory, "a", Work::Response).is_some());

    let response = buffer(&memory, caller("a"), HALF);
    assert!(start(&memory, "a", Work::Response).is_none());
    drop(response);

    let _body = start(&memory, "a", Work::Body);
    assert!(start(&memory, "a", Work::Response).is_none());
    assert!(start(&memory, "b", Work::Response).is_some(), "another caller has the reserve");
    assert!(buffer(&memory, caller("a"), HALF).is_some(), "work does not displace its result");
}

#[test]
fn slow_clients_leave_one_call_of_each_kind() {
    let memory = Memory::default();
    let _full = buffer(&memory, caller("slow"), 2 * MEMORY_BYTES_MAX);
    let permits = [Work::Response, Work::Response, Work::Ingress].map(|work| start(&memory, "a", work));
    assert_eq!(permits.each_ref().map(Option::is_some), [true, false, true]);
}

#[tokio::test(start_paused = true)]
async fn work_waits_in_order_and_is_refused_after_a_short_time() {
    let memory = Memory::default();
    let started = Instant::now();
    let admit = || memory.admit(caller("a"), Work::Response, usize::MAX);
    let first = admit().await.unwrap();
    assert!(admit().now_or_never().is_none(), "this caller leaves the queue");
    let mut second = pin!(admit());
    let mut third = pin!(admit());
    assert!(second.as_mut().now_or_never().is_none());
    assert!(third.as_mut().now_or_never().is_none());

    drop(first);
    assert!(third.as_mut().now_or_never().is_none());
    let second = second.await.unwrap();
    assert!(third.await.is_err());
    assert_eq!(started.elapsed(), WAIT_MAX);

    drop(second);
    let ledger = memory.lock();
    assert_eq!((ledger.work.total, ledger.waiting.len()), (0, 0));
}

#[test]
fn a_sent_response_starts_waiting_work() {
    let memory = Memory::default();
    let _running = start(&memory, "a", Work::Response);
    let response = buffer(&memory, caller("a"), HALF);
    let mut waiting = pin!(memory.wait(caller("a"), Work::Response, HALF));
    assert!(waiting.as_mut().now_or_never().is_none());
    drop(response);
    assert!(waiting.now_or_never().is_some());
}
