//! Domains, and the time for which each is fresh.
//!
//! In Diego freshness protects instances while a consumer has written only a part of its desired LRPs. Here
//! each command takes full effect at once, so no instance is ever left over. Capstan stores and shows
//! freshness, but nothing depends on it.

use std::{sync::Arc, time::Duration};

use imbl::{OrdMap, OrdSet};

use super::{Lrps, event::LrpEvent, handle::LrpDecision};
use crate::{
    machine::rejection::{Rejection, check_size},
    time::Timestamp,
};

pub const DOMAINS_MAX: usize = 10_000;
pub const DOMAIN_BYTES_MAX: usize = 1_024;
/// The most domains that expire with one entry. An entry has fewer commands, so expired domains never fill
/// the table.
const EXPIRED_PER_ENTRY_MAX: usize = 2_048;

/// The domains (named groups of LRPs) that clients have marked as fresh, each with its expiry.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Domains {
    /// The time at which each domain expires; `None` is never.
    by_name: OrdMap<Arc<str>, Option<Timestamp>>,
    /// The domains that expire, in that order.
    by_time: OrdSet<(Timestamp, Arc<str>)>,
}

impl Domains {
    /// The time at which a domain expires. The outer `None` is an unknown domain, the inner one is never.
    pub fn get(&self, domain: &str) -> Option<Option<Timestamp>> {
        self.by_name.get(domain).copied()
    }

    /// The fresh domains by name. An expired one stays in State until the next entry.
    pub fn fresh(&self, at: Timestamp) -> impl Iterator<Item = &Arc<str>> {
        let is_fresh = move |until: &Option<Timestamp>| until.is_none_or(|until| at < until);
        self.by_name.iter().filter(move |(_, until)| is_fresh(until)).map(|(name, _)| name)
    }

    /// Every domain with the time at which it expires.
    pub(super) fn iter(&self) -> impl Iterator<Item = (&Arc<str>, &Option<Timestamp>)> {
        self.by_name.iter()
    }

    pub(super) fn len(&self) -> usize {
        self.by_name.len()
    }

    /// The expired domains, as many as one entry removes.
    pub(super) fn expired(&self, at: Timestamp) -> impl Iterator<Item = &Arc<str>> {
        let due = self.by_time.iter().take_while(move |(until, _)| *until <= at);
        due.map(|(_, name)| name).take(EXPIRED_PER_ENTRY_MAX)
    }

    /// Marks a domain as fresh until the time `until`, or for ever if that is `None`. Returns the previous `until`,
    /// if the domain had an entry.
    pub(super) fn set(&mut self, domain: &Arc<str>, until: Option<Timestamp>) -> Option<Option<Timestamp>> {
        let before = self.remove(domain);
        if let Some(until) = until {
            self.by_time.insert((until, domain.clone()));
        }
        self.by_name.insert(domain.clone(), until);
        before
    }

    pub(super) fn remove(&mut self, domain: &Arc<str>) -> Option<Option<Timestamp>> {
        let before = self.by_name.remove(domain)?;
        if let Some(until) = before {
            self.by_time.remove(&(until, domain.clone()));
        }
        Some(before)
    }

    pub(super) fn index_matches(&self) -> bool {
        let mut rebuilt = Self::default();
        for (name, until) in self.iter() {
            rebuilt.set(name, *until);
        }
        rebuilt == *self
    }
}

/// Marks a domain as fresh for `ttl`, or for ever without one.
pub(super) fn upsert(lrps: &Lrps, at: Timestamp, domain: &Arc<str>, ttl: Option<Duration>) -> LrpDecision {
    check_size("the name of a domain", domain, DOMAIN_BYTES_MAX)?;
    if lrps.domains.get(domain).is_none() && lrps.domains.len() >= DOMAINS_MAX {
        return Err(Rejection::too_many("domains", DOMAINS_MAX));
    }
    sometimes!("a domain is fresh for longer before it expires", lrps.domains.get(domain).is_some());
    let mut until = ttl.map(|ttl| at.after(ttl));
    mutant!("domain-fresh-for-minutes", until = ttl.map(|ttl| at.after(ttl * 60)));
    Ok(vec![LrpEvent::DomainFresh { domain: domain.clone(), until }])
}
