//! `capstan cell`: show and evacuate cells, which host instances and tasks.

mod evacuate;
pub(crate) mod evacuation;
mod ls;
mod show;
#[cfg(test)]
mod tests;

use capstan_client::{
    CallError,
    cluster::{CellRestart, CellState, CellStatus},
    spin_cycle::UtcTime,
};

use crate::{
    console::{Console, Shade},
    failure::Failure,
    machines::MachineFilter,
    options::CallOptions,
    text::time::ago,
};

#[derive(Debug, clap::Subcommand)]
pub enum CellCommand {
    /// List nodes with the resources in use
    Ls(MachineFilter),
    /// Show a node with its instances and tasks
    Show(show::Show),
    /// Drain a cell's node: each instance keeps running until another cell runs a new one
    Evacuate(evacuate::Evacuate),
}

pub(crate) async fn run(
    command: CellCommand,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    match command {
        CellCommand::Ls(filter) => ls::run(&filter, options, console).await,
        CellCommand::Show(show) => show::run(&show, options, console).await,
        CellCommand::Evacuate(evacuate) => evacuate::run(&evacuate, options, console).await,
    }
}

fn suggest_cell_ls(error: CallError) -> Failure {
    let missing = error.is_not_found();
    Failure::from(error).suggesting_if(missing, "capstan cell ls lists the nodes")
}

fn shade_of(state: CellState) -> Shade {
    match state {
        CellState::Open => Shade::Good,
        CellState::Silent => Shade::Bad,
        CellState::Evacuating | CellState::Away => Shade::Busy,
        CellState::Unknown => Shade::Plain,
    }
}

/// The last restart of a cell's node, as in `its node restarted 40 s ago and kept all 14`; empty if there is
/// nothing to report.
fn restart(cell: &CellStatus, now: UtcTime) -> String {
    if cell.state == CellState::Away {
        return "its node restarts".to_owned();
    }
    let Some(CellRestart { at, kept, lost }) = cell.restarted else { return String::new() };
    let total = kept.saturating_add(lost);
    let suffix = if total == 0 {
        String::new()
    } else if kept == total {
        format!(" and kept all {total}")
    } else {
        format!(" and kept {kept} of {total}")
    };
    format!("its node restarted {}{suffix}", ago(at, now))
}

/// The use of memory, disk and containers, as in `100 of 1024 MiB`.
fn used(cell: &CellStatus) -> [String; 3] {
    let used = &cell.used;
    let capacity = &cell.capacity;
    [
        format!("{} of {} MiB", used.memory_mb, capacity.memory_mb),
        format!("{} of {} MiB", used.disk_mb, capacity.disk_mb),
        format!("{} of {}", used.containers, capacity.containers),
    ]
}
