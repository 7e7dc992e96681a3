//! Caches the attributes of the origins of lines. The cluster may forget an origin before the collector is back, and a
//! worker must go on while no server responds.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::forwarding::{OutputOrigin, ResourceAttributes};

use super::ForwardingLink;
use crate::{net::link::LinkError, work::instance::processes::output_name};

/// Beyond this many origins, the idle ones are forgotten.
const KNOWN_MAX: usize = 10_000;

#[derive(Default)]
pub(super) struct Origins {
    known: BTreeMap<OutputOrigin, ResourceAttributes>,
    /// Those that have been quiet. Other work may have their names when they write again.
    idle: BTreeSet<OutputOrigin>,
}

impl Origins {
    /// Marks origins as idle. If the cache is over its limit, evicts all idle origins.
    pub(super) fn note_idle(&mut self, mut origins: BTreeSet<OutputOrigin>) {
        self.idle.append(&mut origins);
        if self.known.len() > KNOWN_MAX {
            for origin in std::mem::take(&mut self.idle) {
                self.known.remove(&origin);
            }
        }
    }

    /// Fetches the attributes of new origins. Also refreshes those of idle origins that write again, because other work
    /// may have taken their names. A failed fetch is only an error if an origin has no cached attributes.
    pub(super) async fn fetch_attributes(
        &mut self,
        origins: BTreeSet<&OutputOrigin>,
        link: &dyn ForwardingLink,
    ) -> Result<(), LinkError> {
        let mut to_fetch = Vec::new();
        for origin in origins {
            let was_idle = self.idle.remove(origin);
            if was_idle || !self.known.contains_key(origin) {
                to_fetch.push(origin.clone());
            }
        }
        if to_fetch.is_empty() {
            return Ok(());
        }
        let with_full_guids = to_fetch.iter().map(|origin| with_full_guid(origin, link)).collect();
        match link.describe(with_full_guids).await {
            Ok(attributes) => self.known.extend(to_fetch.into_iter().zip(attributes)),
            Err(_) if to_fetch.iter().all(|origin| self.known.contains_key(origin)) => {}
            Err(error) => return Err(error),
        }
        Ok(())
    }

    /// Returns the cached attributes of an origin, or those of the access log for `None`.
    pub(super) fn attributes(&self, origin: Option<&OutputOrigin>) -> ResourceAttributes {
        match origin {
            Some(origin) => self.known.get(origin).cloned().unwrap_or_default(),
            None => ResourceAttributes::new("access", "capstan"),
        }
    }
}

/// Looks up the guid of an origin in the assignment, because the directory of a very long guid has a hash as its name.
fn with_full_guid(origin: &OutputOrigin, link: &dyn ForwardingLink) -> OutputOrigin {
    let mut origin = origin.clone();
    if let OutputOrigin::Instance { guid, .. } | OutputOrigin::Task { guid } = &mut origin {
        let assignment = link.assignment();
        let instance_guids = assignment.instances.values().map(|instance| &instance.key.guid);
        let mut assigned_guids = instance_guids.chain(assignment.tasks.keys());
        // Only the directory at the start of the path is compared, so any index will do.
        if let Some(full_guid) =
            assigned_guids.find(|assigned| output_name(assigned.as_str(), 0).starts_with(&*guid))
        {
            *guid = full_guid.to_string();
        }
    }
    origin
}
