//! Compares the audit with the commands that the log accepted from named callers. The audit must have each
//! one, once.

use capstan_model::auth::audit::{self, AuditFilter, AuditRow};
use capstan_raft_store::handle::View;

use crate::{history::callers::Done, oracle::Oracle};

/// The number of records that one call reads.
const PAGE: usize = 1_000;

/// Checks that the audit log in the final view `end` has exactly one record for each accepted command of a caller.
pub(crate) fn check(oracle: &Oracle, end: &View) {
    let recorded = records(end);
    let done: Vec<Done> = oracle.with_registers(|registers| {
        let upto = end.index();
        registers.callers().done().iter().filter(|done| done.index <= upto).cloned().collect()
    });
    if let Err(found) = compare_with_log(&recorded, &done) {
        oracle.violated("what a caller had done is recorded as his, and once", found);
    }
}

/// All records, oldest first.
fn records(view: &View) -> Vec<AuditRow> {
    let mut all = Vec::new();
    let mut wanted = AuditFilter::default();
    loop {
        let page = audit::page(view, &wanted, PAGE).expect("what nodes store can be read");
        all.extend(page.records);
        match page.next {
            Some(next) => wanted.after = Some(next),
            None => break,
        }
    }
    all.reverse();
    all
}

/// Checks that the records are numbered without gaps, and match the accepted commands one by one.
fn compare_with_log(recorded: &[AuditRow], done: &[Done]) -> Result<(), String> {
    let as_done = |record: &AuditRow| {
        let caller = record.caller.clone();
        let right = record.operation.name();
        record.token.map(|token| Done { index: record.index, caller, token, right })
    };
    let numbers = recorded.iter().map(|record| record.number);
    if !numbers.eq(0..recorded.len() as u64) {
        return Err(format!("the numbers of {} records are not those from 0 on", recorded.len()));
    }
    // Triggers and rejected sign-ins are callers without a token.
    let needs_no_token = |record: &AuditRow| {
        let is_trigger = record.caller.starts_with("trigger ");
        let is_sign_in = record.operation.name() == "auth:sign-in";
        record.token.is_none() && (is_trigger || is_sign_in)
    };
    let recorded: Vec<&AuditRow> = recorded.iter().filter(|record| !needs_no_token(record)).collect();
    for (record, done) in recorded.iter().zip(done) {
        if as_done(record).as_ref() != Some(done) {
            return Err(format!("{record:?} stands where {done:?} should"));
        }
    }
    match recorded.len().cmp(&done.len()) {
        std::cmp::Ordering::Equal => Ok(()),
        std::cmp::Ordering::Less => Err(format!("not recorded is {:?}", done[recorded.len()])),
        std::cmp::Ordering::Greater => {
            Err(format!("recorded is {:?}, of which nothing came", recorded[done.len()]))
        }
    }
}
