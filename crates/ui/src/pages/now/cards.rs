//! One card for each failure. A failed deploy shows as a failed request, a failed update and crashing
//! instances. The card of the process stands for all of them.

use super::{ListedLrp, ListedUpdate, Now};
use crate::pages::{crash::FailedDeploy, requests::ListedRequest, updates};

/// The cards of the overview page.
pub(super) struct Cards<'a> {
    pub(super) updates: Vec<UpdateCard<'a>>,
    pub(super) lrps: Vec<LrpCard<'a>>,
    /// The failed requests that belong to no other card.
    pub(super) failed: Vec<&'a ListedRequest>,
}

/// A card on the overview page for an update that has failed or waits for a person.
pub(super) struct UpdateCard<'a> {
    pub(super) listed: &'a ListedUpdate,
    /// The requests that failed to deploy the version, the newest first.
    pub(super) requests: Vec<&'a ListedRequest>,
}

/// A card on the overview page for a long-running process with a problem.
pub(super) struct LrpCard<'a> {
    pub(super) listed: &'a ListedLrp,
    /// The requests that failed to deploy its target version, the newest first.
    pub(super) requests: Vec<&'a ListedRequest>,
}

impl<'a> Cards<'a> {
    /// Builds the cards. Each failed deploy moves from the failed requests to the card of its update or its process.
    pub(super) fn of(shown: &'a Now) -> Self {
        let mut cards = Self { updates: vec![], lrps: vec![], failed: shown.failed.first.iter().collect() };
        for listed in &shown.updates.first {
            let failed = updates::failure(&listed.update);
            let requests = failed.map(|failed| cards.take_requests(&listed.process_guid, failed.version));
            cards.updates.push(UpdateCard { listed, requests: requests.unwrap_or_default() });
        }
        for listed in &shown.lrps.first {
            let requests = cards.take_requests(&listed.summary.process_guid, listed.version);
            cards.lrps.push(LrpCard { listed, requests });
        }
        cards
    }

    /// Removes the requests that failed to deploy this version of a process from `self.failed`, and returns them.
    fn take_requests(&mut self, guid: &str, version: u32) -> Vec<&'a ListedRequest> {
        let is_deploy_of_version = |request: &mut &ListedRequest| {
            let Some(deploy) = failed_deploy(request) else { return false };
            let instance = &deploy.instance;
            instance.guid == guid && instance.version.is_none_or(|deployed| deployed == version)
        };
        self.failed.extract_if(.., is_deploy_of_version).collect()
    }
}

pub(super) fn failed_deploy(request: &ListedRequest) -> Option<&FailedDeploy> {
    request.failure.as_ref()?.deploy.as_ref()
}
