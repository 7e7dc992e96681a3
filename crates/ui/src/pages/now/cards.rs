//! One card for each failure. A failed deploy shows as a failed request, a failed update and crashing
//! instances. The card of the process stands for all of them.

use capstan_types::cluster::UpdateStage;

use super::{ListedLrp, ListedUpdate, Now};
use crate::pages::{crash::FailedDeploy, requests::ListedRequest, updates};

pub(super) struct Cards<'a> {
    pub(super) updates: Vec<UpdateCard<'a>>,
    pub(super) lrps: Vec<LrpCard<'a>>,
    /// The failed requests that belong to no other card.
    pub(super) failed: Vec<&'a ListedRequest>,
}

pub(super) struct UpdateCard<'a> {
    pub(super) listed: &'a ListedUpdate,
    /// The process, if the failed version keeps its instances down.
    pub(super) lrp: Option<&'a ListedLrp>,
    /// The requests that failed to deploy the version, the newest first.
    pub(super) requests: Vec<&'a ListedRequest>,
}

pub(super) struct LrpCard<'a> {
    pub(super) listed: &'a ListedLrp,
    /// The requests that failed to deploy its target version, the newest first.
    pub(super) requests: Vec<&'a ListedRequest>,
}

impl<'a> Cards<'a> {
    pub(super) fn of(shown: &'a Now) -> Self {
        let mut cards = Self { updates: vec![], lrps: vec![], failed: shown.failed.first.iter().collect() };
        let mut lrps: Vec<&ListedLrp> = shown.lrps.first.iter().collect();
        for listed in &shown.updates.first {
            let (guid, update) = (&listed.process_guid, &listed.update);
            let mut card = UpdateCard { listed, lrp: None, requests: vec![] };
            if let Some(failed) = updates::failure(update) {
                card.requests = cards.take_requests(guid, failed.version);
                // After a complete revert, a problem of the good version is another failure.
                if update.stage != UpdateStage::Complete {
                    card.lrp = lrps.extract_if(.., |lrp| lrp.summary.process_guid == *guid).next();
                }
            }
            cards.updates.push(card);
        }
        for listed in lrps {
            let requests = cards.take_requests(&listed.summary.process_guid, listed.version);
            cards.lrps.push(LrpCard { listed, requests });
        }
        cards
    }

    fn take_requests(&mut self, guid: &str, version: u32) -> Vec<&'a ListedRequest> {
        let has_deployed = |request: &mut &ListedRequest| {
            let instance = deploy(request).map(|deploy| &deploy.instance);
            instance.is_some_and(|of| of.guid == guid && of.version.is_none_or(|of| of == version))
        };
        self.failed.extract_if(.., has_deployed).collect()
    }

    /// The number of items without a card of their own.
    pub(super) fn merged(&self) -> usize {
        let of_updates =
            self.updates.iter().map(|card| card.requests.len() + usize::from(card.lrp.is_some()));
        of_updates.chain(self.lrps.iter().map(|card| card.requests.len())).sum()
    }
}

pub(super) fn deploy(request: &ListedRequest) -> Option<&FailedDeploy> {
    request.failure.as_ref()?.deploy.as_ref()
}
