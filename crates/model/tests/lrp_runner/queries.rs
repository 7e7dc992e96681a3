//! The queries of scripts about LRPs, cells and tasks.

use std::fmt::Write;

use capstan_model::{
    ids::Incarnation,
    placement::auction::{self, Auction, AuctionResult, CellRating, Item},
    processes::{
        lrp::{Summary, actual::ActualKey, convergence},
        task::{self, convergence::TaskConvergenceStep},
    },
    time::Timestamp,
};

use super::{
    Runner,
    describe::{describe_group, describe_step, describe_task},
};

impl Runner {
    pub(crate) fn explain(&self, key: &ActualKey) -> String {
        let state = &self.replica.state;
        let Some(work) = auction::AuctionWork::of_index(state, key) else {
            return "not desired\n".to_owned();
        };
        let verdicts = auction::explain(&Auction::about(state, std::slice::from_ref(&work)), &work);
        let mut text = String::new();
        for CellRating { incarnation, zone, in_zone, mates, reason } in verdicts {
            let node = incarnation.node;
            writeln!(text, "{node} in {zone} ({in_zone} there, {mates} here): {reason:?}").unwrap();
        }
        text
    }

    pub(crate) fn plan_drain(&self, cell: Incarnation) -> String {
        let mut text = String::new();
        for AuctionResult { item, result } in auction::after_drain(&self.replica.state, cell) {
            let Item::Instance { key, .. } = item else { panic!("tasks do not move") };
            match result {
                Ok(cell) => writeln!(text, "{key} on {}.{}", cell.node, cell.boot).unwrap(),
                Err(error) => writeln!(text, "{key}: {error}").unwrap(),
            }
        }
        if text.is_empty() { "nothing to move\n".to_owned() } else { text }
    }

    pub(crate) fn tasks(&self) -> String {
        let state = &self.replica.state;
        let mut text = String::new();
        for task in state.tasks.iter() {
            writeln!(text, "{}", describe_task(task)).unwrap();
        }
        for step in task::convergence::steps(state, state.log_time()) {
            let (step, task) = match step {
                TaskConvergenceStep::Lost(task) => ("lost", task),
                TaskConvergenceStep::NotStarted(task) => ("not started", task),
                TaskConvergenceStep::Forget(task) => ("forget", task),
                TaskConvergenceStep::CallAgain(task) => ("call again", task),
            };
            writeln!(text, "{step} {}", task.guid).unwrap();
        }
        if let Some(due) = task::convergence::next_due(state) {
            assert!(task::convergence::steps(state, due).next().is_some(), "nothing is due at {due}");
        }
        let callbacks: Vec<&str> = state.callbacks().map(|task| task.guid.as_str()).collect();
        writeln!(text, "to call: {callbacks:?}").unwrap();
        text
    }

    pub(crate) fn steps(&self) -> String {
        let state = &self.replica.state;
        let mut text = String::new();
        for step in convergence::steps(state, state.log_time()) {
            writeln!(text, "{}", describe_step(&step)).unwrap();
        }
        if let Some(at) = convergence::next_due(state, state.log_time()) {
            writeln!(text, "next step at {} s", at.as_secs()).unwrap();
        }
        if text.is_empty() { "nothing to do\n".to_owned() } else { text }
    }

    pub(crate) fn show(&self) -> String {
        let lrps = &self.replica.state.lrps;
        let mut text = String::new();
        for desired in lrps.all_desired() {
            let changes = desired.tag.index;
            writeln!(text, "{}: {} instances, tag {changes}", desired.guid, desired.instances()).unwrap();
        }
        for (key, group) in lrps.groups() {
            writeln!(text, "{key} {}", describe_group(group)).unwrap();
        }
        if text.is_empty() { "nothing\n".to_owned() } else { text }
    }

    pub(crate) fn on(&self, cell: Incarnation) -> String {
        let mut text = String::new();
        for record in self.replica.state.lrps.on_cell(cell) {
            let verb = record.actual.stopping().map_or("run".to_owned(), |cause| format!("stop ({cause:?})"));
            let instance = record.actual.instance().unwrap().instance_guid;
            writeln!(text, "{verb} {} i{instance} {:?}", record.key, record.presence).unwrap();
        }
        if text.is_empty() { "nothing\n".to_owned() } else { text }
    }

    pub(crate) fn problems(&self, at: Timestamp) -> String {
        let lrps = &self.replica.state.lrps;
        let mut text = String::new();
        for desired in lrps.down_after(None) {
            let Summary { running, crashed, unplaced, problem } = lrps.summary(desired, at);
            let guid = &desired.guid;
            let wanted = desired.instances();
            let worst = problem.map_or(String::new(), |record| format!("; look at {}", record.key));
            let counts = format!("{running} of {wanted} run, {crashed} crashed, {unplaced} unplaced");
            writeln!(text, "{guid}: {counts}{worst}").unwrap();
        }
        text
    }

    pub(crate) fn cells(&self) -> String {
        let lrps = &self.replica.state.lrps;
        let mut text = String::new();
        for (node, cell) in lrps.cells() {
            let used = lrps.used(cell.incarnation);
            let silent = if cell.silent { ", silent" } else { "" };
            let evacuating = if cell.evacuating { ", evacuating" } else { "" };
            writeln!(
                text,
                "{node}: {} of {} MiB, {} of {} containers{silent}{evacuating}",
                used.memory_mb, cell.capacity.memory_mb, used.containers, cell.capacity.containers
            )
            .unwrap();
        }
        if text.is_empty() { "none\n".to_owned() } else { text }
    }
}
