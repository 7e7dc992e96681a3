//! The filter of a list of requests, and the indexes that serve it.

use std::{collections::BTreeSet, sync::Arc, time::Duration};

use super::{index_list::IndexList, place::ArchiveCursor, sorted::SortedList};
use crate::{
    machine::rows::RowReader,
    requests::{
        ArgTerm, Index, LENGTH_CLASSES, WantedFingerprint,
        command::RequestArg,
        policy::RequestPolicy,
        request::{LiveRequest, RequestState},
    },
    time::Timestamp,
};

/// Selects the requests of a list. All conditions must hold.
#[derive(Debug, Clone, Default)]
pub struct Filter {
    pub request_type: Option<String>,
    /// Compared without regard to case.
    pub user: Option<String>,
    /// One of these states; empty for any.
    pub states: Vec<RequestState>,
    /// Args that are strings of exactly these values.
    pub args: Vec<(String, String)>,
    /// Not finished, or finished after this.
    pub since: Option<Timestamp>,
    /// Created before this.
    pub until: Option<Timestamp>,
    /// Of one of these projects. There is no index, so this reads a row of each candidate.
    pub projects: Option<BTreeSet<Arc<str>>>,
}

impl Filter {
    /// The first place that it can match; `None` if it matches nothing.
    pub(super) fn first(&self) -> Option<ArchiveCursor> {
        self.until.map_or(Some(ArchiveCursor::FIRST), ArchiveCursor::before)
    }

    /// Whether a live root request matches the filter. The caller checks the request's position in the list.
    pub(super) fn matches_live(&self, live: &LiveRequest) -> bool {
        let created = &live.created;
        live.policy.parent.is_none()
            && self.request_type.as_deref().is_none_or(|wanted| wanted == &*created.request_type)
            && self.user.as_deref().is_none_or(|wanted| wanted.to_lowercase() == created.user.to_lowercase())
            && (self.states.is_empty() || self.states.contains(&live.state()))
            && self.matches_args(&created.args)
            && self.matches_project(&live.policy)
    }

    pub(super) fn matches_project(&self, policy: &RequestPolicy) -> bool {
        self.projects
            .as_ref()
            .is_none_or(|wanted| policy.project.as_ref().is_some_and(|own| wanted.contains(own)))
    }

    /// Whether it matches a request with these args.
    pub(super) fn matches_args(&self, args: &[RequestArg]) -> bool {
        self.args.iter().all(|(name, value)| {
            args.iter()
                .any(|arg| arg.given && *arg.name == **name && arg.value.to_text().as_ref() == Some(value))
        })
    }

    /// The fingerprints of the finished requests that it matches.
    pub(super) fn fingerprint(&self) -> WantedFingerprint {
        WantedFingerprint::of(&self.states, self.request_type.as_deref(), self.user.as_deref())
    }

    /// Builds the list of finished requests that may match, as the intersection of one index list for each condition.
    /// `None` if the filter only accepts states that no finished request has.
    pub(super) fn finished<'a>(&self, indexes: Indexes<'a>) -> Option<SortedList<'a>> {
        let mut conditions = Vec::new();
        if let Some(wanted) = self.request_type.as_deref() {
            conditions.push(indexes.of(Index::Type(wanted)));
        }
        if let Some(wanted) = self.user.as_deref() {
            conditions.push(indexes.of(Index::User(wanted)));
        }
        let end_states = RequestState::ALL.into_iter().filter(|state| state.is_end());
        let (wanted, unwanted): (Vec<_>, Vec<_>) = end_states.partition(|state| self.states.contains(state));
        // A filter that accepts all end states needs no state index.
        if !self.states.is_empty() && !unwanted.is_empty() {
            if wanted.is_empty() {
                return None;
            }
            let state_lists = wanted.into_iter().map(|state| indexes.of(Index::State(state)));
            conditions.push(SortedList::Any(state_lists.collect()));
        }
        conditions.extend(self.args.iter().map(|(name, value)| indexes.with_arg(name, value)));
        if let Some(since) = self.since {
            conditions.push(indexes.ended_after(since));
        }
        Some(if conditions.is_empty() { indexes.of(Index::Creation) } else { SortedList::All(conditions) })
    }
}

/// The indexes of finished requests, and the fingerprints to look for in each.
#[derive(Clone, Copy)]
pub(super) struct Indexes<'a> {
    pub(super) rows: &'a dyn RowReader,
    pub(super) fingerprint: &'a WantedFingerprint,
}

impl<'a> Indexes<'a> {
    fn list(self, index: Index<'_>) -> IndexList<'a> {
        IndexList::new(self.rows, index.prefix(), self.fingerprint)
    }

    fn of(self, index: Index<'_>) -> SortedList<'a> {
        SortedList::Index(Box::new(self.list(index)))
    }

    /// Lists the requests that may have this arg. Only the first args of a request are indexed, so all requests with
    /// further args are included as possible false positives. So are the matches of a hashed arg.
    fn with_arg(self, name: &str, value: &str) -> SortedList<'a> {
        let term = ArgTerm::of(name, value);
        let list = |term: &ArgTerm| self.list(Index::Arg(term));
        let indexed = match &term {
            ArgTerm::Text(..) => list(&term),
            ArgTerm::Hash(_) | ArgTerm::More => list(&term).with_false_positives(),
        };
        let lists = [indexed, list(&ArgTerm::More).with_false_positives()];
        SortedList::Any(lists.into_iter().map(|list| SortedList::Index(Box::new(list))).collect())
    }

    /// Lists the requests that ended after `moment`. Each duration class has an index by creation time. A request
    /// that was created more than the longest duration of its class before `moment` has ended earlier, so the scan
    /// stops there.
    fn ended_after(self, moment: Timestamp) -> SortedList<'a> {
        let of_class = |class: u8| {
            let longest = Duration::from_secs(4_u64.pow(class.into()));
            let list = self.list(Index::Length(class));
            SortedList::Index(Box::new(list.ended_after(moment, moment.before(longest))))
        };
        SortedList::Any((0..LENGTH_CLASSES).map(of_class).collect())
    }
}
