//! The instances of an LRP as a table.

use capstan_client::{
    receptor::{ActualLrp, ActualLrpState},
    spin_cycle::UtcTime,
    words::events::ports,
};

use crate::{
    console::Shade,
    text::{
        table::{Cell, Table},
        time::ago,
    },
};

/// Builds the table of instances. It has a version column if `version` returns a version for any instance. `name`
/// returns the name of an instance's machine; if it returns `None`, the cell id is shown.
pub(super) fn table(
    instances: &[ActualLrp],
    version: &dyn Fn(&ActualLrp) -> Option<u32>,
    name: &dyn Fn(&ActualLrp) -> Option<String>,
    now: UtcTime,
) -> Table {
    let has_versions = instances.iter().any(|instance| version(instance).is_some());
    let columns = ["STATE", "NODE", "ADDRESS", "PORTS", "CRASHES", "SINCE", "WHY"];
    let first: &[&str] = if has_versions { &["INDEX", "VERSION"] } else { &["INDEX"] };
    let mut table = Table::new(&[first, &columns].concat());
    for instance in instances {
        let why = if instance.placement_error.is_empty() {
            &instance.crash_reason
        } else {
            &instance.placement_error
        };
        let mut row = vec![Cell::number(instance.index)];
        if has_versions {
            row.push(Cell::maybe(version(instance)));
        }
        row.extend([
            Cell::text(state(instance)).shaded(shade_of(instance.state)),
            Cell::text(name(instance).as_ref().unwrap_or(&instance.cell_id)).or_dash(),
            Cell::text(&instance.address).or_dash(),
            Cell::text(ports(instance)).or_dash(),
            Cell::number(instance.crash_count),
            Cell::maybe(time_of_nanos(instance.since).map(|since| ago(since, now))),
            Cell::text(why),
        ]);
        table.row(row);
    }
    table
}

fn name_of(state: ActualLrpState) -> &'static str {
    match state {
        ActualLrpState::Unclaimed => "UNCLAIMED",
        ActualLrpState::Claimed => "CLAIMED",
        ActualLrpState::Running => "RUNNING",
        ActualLrpState::Crashed => "CRASHED",
        ActualLrpState::Invalid => "INVALID",
    }
}

pub(super) fn shade_of(state: ActualLrpState) -> Shade {
    match state {
        ActualLrpState::Running => Shade::Good,
        ActualLrpState::Claimed => Shade::Busy,
        ActualLrpState::Crashed => Shade::Bad,
        ActualLrpState::Unclaimed | ActualLrpState::Invalid => Shade::Plain,
    }
}

pub(super) fn time_of_nanos(unix_nanos: i64) -> Option<UtcTime> {
    u64::try_from(unix_nanos).ok().map(UtcTime::from_unix_nanos)
}

fn state(instance: &ActualLrp) -> String {
    let name = name_of(instance.state);
    if instance.evacuating { format!("{name}, evacuating") } else { name.to_owned() }
}
