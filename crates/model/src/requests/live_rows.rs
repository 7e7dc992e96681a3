//! The rows of live requests: their keys, and a load from them.

use std::{collections::BTreeSet, sync::Arc};

use imbl::{OrdMap, ordmap::DiffItem};
use serde::Serialize;

use super::{
    LiveRequests,
    build::chain::{JobPlace, JobSpec, SequencePlace},
    command::CreateRequest,
    job::Job,
    live::tally,
    placement::hosts::HostOf,
    policy::RequestPolicy,
    request::LiveRequest,
    run::{parallel::ParallelPlace, sequence},
};
use crate::{
    ids::{JobId, RequestId},
    machine::rows::{self, Key, KeyReader, LoadError, RowSink, Table},
};

impl LiveRequests {
    /// Writes every row as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for live in self.iter() {
            write_new(live, sink);
        }
    }

    /// Writes the rows of the `changed` requests that differ from `before`. Comparing states writes each row only
    /// once, even if an entry changes it often, as when a thousand parents of one job end.
    pub(crate) fn write_changes(&self, before: &Self, changed: &BTreeSet<RequestId>, sink: &mut RowSink) {
        for request in changed {
            match (before.get(request), self.get(request)) {
                (Some(before), Some(live)) => write_changed(before, live, sink),
                (Some(before), None) => remove_all(before, sink),
                (None, Some(live)) => write_new(live, sink),
                (None, None) => {} // It was created and has ended.
            }
        }
    }

    /// Reads one row of the tables Request, Chain, Job, Sequence, Parallel, Terms, Control, Host; they come in key
    /// order.
    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut key_reader = KeyReader::new(key);
        let request = RequestId(key_reader.fixed()?);
        match Table::of(key) {
            Some(Table::Request) => {
                key_reader.end()?;
                self.loading.insert(request, rows::decode(key, value)?);
            }
            Some(Table::Chain) => {
                key_reader.end()?;
                let created: CreateRequest = rows::decode(key, value)?;
                let progress =
                    self.loading.remove(&request).ok_or_else(|| contradiction(request, "no progress"))?;
                self.by_id.insert(request, Arc::new(LiveRequest::new(Arc::new(created), progress)));
            }
            Some(Table::Job) => {
                let job = JobId(key_reader.fixed()?);
                key_reader.end()?;
                self.load_job(request, job, rows::decode(key, value)?)?;
            }
            Some(Table::Sequence) => {
                let place = SequencePlace(key_reader.u32()?);
                key_reader.end()?;
                let live = self.loaded(request)?;
                if !live.chain().sequences().any(|sequence| sequence == place) {
                    return Err(contradiction(request, "a sequence that is not in its chain"));
                }
                live.sequences.insert(place, rows::decode(key, value)?);
            }
            Some(Table::Parallel) => {
                let place = ParallelPlace(key_reader.u32()?);
                key_reader.end()?;
                let live = self.loaded(request)?;
                if !live.chain().parallels().holds(place) {
                    return Err(contradiction(request, "expansions that are not in its chain"));
                }
                live.parallels.insert(place, rows::decode(key, value)?);
            }
            Some(Table::Terms) => {
                key_reader.end()?;
                let policy: RequestPolicy = rows::decode(key, value)?;
                let live = self.loaded(request)?;
                policy.check(live.chain()).map_err(|invalid| contradiction(request, &invalid.to_string()))?;
                live.set_policy(Arc::new(policy));
            }
            Some(Table::Control) => {
                key_reader.end()?;
                self.loaded(request)?.control = rows::decode(key, value)?;
            }
            Some(Table::Host) => {
                let kind = key_reader.u32()?;
                let place = key_reader.u32()?;
                key_reader.end()?;
                let live = self.loaded(request)?;
                let of = HostOf::from_numbers((kind, place), live);
                let of = of.ok_or_else(|| contradiction(request, "a host for no part of it"))?;
                live.hosts.insert(of, rows::decode(key, value)?);
            }
            _ => return Err(LoadError::unknown_key(key)),
        }
        Ok(())
    }

    fn loaded(&mut self, request: RequestId) -> Result<&mut LiveRequest, LoadError> {
        let live = self.by_id.get_mut(&request);
        live.map(Arc::make_mut).ok_or_else(|| contradiction(request, "progress but no chain"))
    }

    fn load_job(&mut self, request: RequestId, id: JobId, job: Job) -> Result<(), LoadError> {
        let live = self.loaded(request)?;
        let place =
            live.chain().place(id).ok_or_else(|| contradiction(request, "a job that is not in its chain"))?;
        live.jobs.set(place.0 as usize, job);
        Ok(())
    }

    /// Computes the counts and indexes that follow from the rows.
    pub(crate) fn finish_load(&mut self) -> Result<(), LoadError> {
        if let Some(request) = self.loading.keys().next() {
            return Err(contradiction(*request, "no chain"));
        }
        let ids: Vec<RequestId> = self.by_id.keys().copied().collect();
        for id in ids {
            let live = Arc::make_mut(self.by_id.get_mut(&id).expect("the key was just read"));
            live.tally = tally(live);
            live.failing = sequence::failing(live);
            mutant!("failing-sequences-not-rebuilt", live.failing.clear());
        }
        self.indexes = self.rebuild_indexes();
        Ok(())
    }
}

/// Writes the rows that differ between two versions of a request.
fn write_changed(before: &LiveRequest, live: &LiveRequest, sink: &mut RowSink) {
    let request = live.id();
    if before.progress != live.progress {
        sink.replace(&request_key(Table::Request, request), Some(&before.progress), Some(&live.progress));
    }
    if before.control != live.control {
        replace_control(before, live, sink);
    }
    for place in live.changed_jobs(before, |old, new| old != new) {
        let key = job_key(request, live.chain().job(place).id);
        sink.replace(&key, job_row(before, place), job_row(live, place));
    }
    replace_each(&before.sequences, &live.sequences, |place| sequence_key(request, place), sink);
    replace_each(&before.parallels, &live.parallels, |place| parallel_key(request, place), sink);
    let may_have_hosts = !live.policy.parts.is_empty() || live.has_workspace();
    if may_have_hosts {
        replace_each(&before.hosts, &live.hosts, |of| host_key(request, of), sink);
    }
}

/// Replaces the control row of a request.
fn replace_control(before: &LiveRequest, live: &LiveRequest, sink: &mut RowSink) {
    mutant!("pause-not-stored", return);
    sink.replace(&request_key(Table::Control, live.id()), before.control.row(), live.control.row());
}

/// Replaces the rows of the values that differ between two versions of a map.
fn replace_each<P: Ord + Copy, V: PartialEq + Serialize>(
    before: &OrdMap<P, V>,
    after: &OrdMap<P, V>,
    key: impl Fn(P) -> Key,
    sink: &mut RowSink,
) {
    for item in before.diff(after) {
        let (place, before, after) = match item {
            DiffItem::Add(place, after) => (place, None, Some(after)),
            DiffItem::Update { old: (_, before), new: (place, after) } => (place, Some(before), Some(after)),
            DiffItem::Remove(place, before) => (place, Some(before), None),
        };
        sink.replace(&key(*place), before, after);
    }
}

fn remove_all(live: &LiveRequest, sink: &mut RowSink) {
    sink.replace(&request_key(Table::Request, live.id()), Some(&live.progress), None);
    sink.replace(&request_key(Table::Chain, live.id()), Some(&*live.created), None);
    sink.replace(&request_key(Table::Terms, live.id()), live.policy.row(), None);
    sink.replace(&request_key(Table::Control, live.id()), live.control.row(), None);
    remove_jobs(live, sink);
    for (sequence, progress) in &live.sequences {
        sink.replace(&sequence_key(live.id(), *sequence), Some(progress), None);
    }
    for (parallel, progress) in &live.parallels {
        sink.replace(&parallel_key(live.id(), *parallel), Some(progress), None);
    }
    for (of, host) in &live.hosts {
        sink.replace(&host_key(live.id(), *of), Some(host), None);
    }
}

fn remove_jobs(live: &LiveRequest, sink: &mut RowSink) {
    mutant!("job-rows-left-behind", return);
    for (spec, job) in jobs_with_rows(live) {
        sink.replace(&job_key(live.id(), spec.id), Some(job), None);
    }
}

/// Writes every row of a request as if it were new.
fn write_new(live: &LiveRequest, sink: &mut RowSink) {
    sink.replace(&request_key(Table::Request, live.id()), None, Some(&live.progress));
    sink.replace(&request_key(Table::Chain, live.id()), None, Some(&*live.created));
    sink.replace(&request_key(Table::Terms, live.id()), None, live.policy.row());
    sink.replace(&request_key(Table::Control, live.id()), None, live.control.row());
    for (spec, job) in jobs_with_rows(live) {
        sink.replace(&job_key(live.id(), spec.id), None, Some(job));
    }
    for (sequence, progress) in &live.sequences {
        sink.replace(&sequence_key(live.id(), *sequence), None, Some(progress));
    }
    for (parallel, progress) in &live.parallels {
        sink.replace(&parallel_key(live.id(), *parallel), None, Some(progress));
    }
    for (of, host) in &live.hosts {
        sink.replace(&host_key(live.id(), *of), None, Some(host));
    }
}

/// The jobs that have a row.
fn jobs_with_rows(live: &LiveRequest) -> impl Iterator<Item = (&JobSpec, &Job)> {
    let chain = live.chain();
    chain.places().filter_map(move |place| Some((chain.job(place), job_row(live, place)?)))
}

/// The row of a job; `None` until something has happened to it.
fn job_row(live: &LiveRequest, place: JobPlace) -> Option<&Job> {
    let job = live.job_at(place);
    (*job != Job::new(live.chain().parents(place))).then_some(job)
}

fn contradiction(request: RequestId, what: &str) -> LoadError {
    LoadError::Contradiction { reason: format!("request {request} has {what}") }
}

fn request_key(table: Table, request: RequestId) -> Key {
    Key::new(table).fixed(&request.0)
}

fn sequence_key(request: RequestId, sequence: SequencePlace) -> Key {
    Key::new(Table::Sequence).fixed(&request.0).u32(sequence.0)
}

fn parallel_key(request: RequestId, parallel: ParallelPlace) -> Key {
    Key::new(Table::Parallel).fixed(&request.0).u32(parallel.0)
}

fn host_key(request: RequestId, of: HostOf) -> Key {
    let (kind, place) = of.numbers();
    Key::new(Table::Host).fixed(&request.0).u32(kind).u32(place)
}

fn job_key(request: RequestId, job: JobId) -> Key {
    Key::new(Table::Job).fixed(&request.0).fixed(&job.0)
}
