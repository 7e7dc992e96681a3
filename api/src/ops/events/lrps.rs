//! The events of LRPs, as Diego writes them.

use capstan_model::processes::lrp::event::LrpEvent;
use capstan_types::{
    receptor::{self as wire, ActualLrpChange, ActualLrpEvent, DesiredLrpChange, DesiredLrpEvent},
    spin_cycle::UtcTime,
};
use serde::Serialize;

use crate::{
    http::go_escape::escape,
    ops::{events::EventFrame, lrps::shapes},
};

/// Encodes an event in Diego's format, or returns `None` if Diego has no such event. Only streams under `/cluster/v1`
/// pass the time of the event as `at`.
pub(crate) fn to_wire(event: &LrpEvent, at: Option<UtcTime>) -> Option<EventFrame> {
    Some(match event {
        LrpEvent::DesiredCreated(desired) => {
            frame(wire::DESIRED_LRP_CREATED, &DesiredLrpEvent { at, desired_lrp: shapes::desired(desired) })
        }
        LrpEvent::DesiredRemoved(desired) => {
            frame(wire::DESIRED_LRP_REMOVED, &DesiredLrpEvent { at, desired_lrp: shapes::desired(desired) })
        }
        LrpEvent::DesiredChanged { before, after } => {
            let desired_lrp_before = shapes::desired(before);
            let desired_lrp_after = shapes::desired(after);
            frame(wire::DESIRED_LRP_CHANGED, &DesiredLrpChange { at, desired_lrp_before, desired_lrp_after })
        }
        LrpEvent::ActualCreated { key, presence, actual } => {
            let actual_lrp = shapes::actual(key, *presence, actual);
            frame(wire::ACTUAL_LRP_CREATED, &ActualLrpEvent { at, actual_lrp })
        }
        LrpEvent::ActualRemoved { key, presence, actual } => {
            let actual_lrp = shapes::actual(key, *presence, actual);
            frame(wire::ACTUAL_LRP_REMOVED, &ActualLrpEvent { at, actual_lrp })
        }
        LrpEvent::ActualChanged { key, presence, before, after } => {
            let actual_lrp_before = shapes::actual(key, *presence, before);
            let actual_lrp_after = shapes::actual(key, *presence, after);
            frame(wire::ACTUAL_LRP_CHANGED, &ActualLrpChange { at, actual_lrp_before, actual_lrp_after })
        }
        // Diego has no updates.
        LrpEvent::Updated(_)
        | LrpEvent::StopAsked { .. }
        | LrpEvent::DomainFresh { .. }
        | LrpEvent::DomainExpired { .. }
        | LrpEvent::CellChanged(_)
        | LrpEvent::CellEnded { .. }
        | LrpEvent::VersionChanged { .. }
        | LrpEvent::RolloutChanged { .. }
        | LrpEvent::Adopted { .. }
        | LrpEvent::Attached { .. }
        | LrpEvent::CrashedAgain { .. }
        | LrpEvent::Stranded { .. }
        | LrpEvent::Prepared { .. }
        | LrpEvent::Restarted { .. } => return None,
    })
}

fn frame(name: &'static str, data: &impl Serialize) -> EventFrame {
    let data = serde_json::to_vec(data).expect("wire types are plain data with text keys");
    EventFrame { name, data: escape(data) }
}
