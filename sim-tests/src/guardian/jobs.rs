//! The processes of jobs. They end with the lease and with their node, or their grace period later.

use std::{sync::atomic::Ordering, time::Duration};

use capstan_guardian::{
    captured::CapturedOutput,
    protocol::{End, EndReport, KillReason, StartResponse},
};
use capstan_invariants::claims::Try;
use capstan_model::{ids::NodeId, mutant, requests::json::JsonMap, sometimes, time::Timestamp};
use capstan_node::work::executor::{
    Outcome, ProcessKey, StartSpec, outcome::Context, result_file::ResultFile,
};
use capstan_raft_store::ports::Clock;
use rand::RngExt;
use tokio::time::Instant;

use super::{
    Guardian, KILLED_MAX, Post, SIGKILL, SIGNAL_DELAY_MAX, SIGTERM, START_MAX, ignores_lease, launcher,
    program, stand_in,
};
use crate::processes::Process;

/// A process that has not ended.
pub(super) struct Child {
    number: u64,
    pub(super) tried: Try,
    program: String,
    started_at: Timestamp,
    stdout: String,
    /// The number of bytes that it wrote before `stdout`.
    flooded: u64,
    ignores_sigterm: bool,
    job_data: JsonMap,
    pub(super) ends_at: Instant,
    end: End,
    cut: Option<KillReason>,
    pub(super) kill_at: Option<Instant>,
}

impl Guardian {
    /// Starts the process of a try, unless it is known already, no incarnation has begun, or the lease is over. Its
    /// behaviour and its end are decided here, in advance.
    pub(super) fn start(&mut self, spec: &StartSpec) -> StartResponse {
        let ProcessKey::Try(key) = spec.key else {
            unreachable!("calls are not simulated");
        };
        if let Err(response) = self.register.check_vacant(&spec.key) {
            return response;
        }
        let Some(owner) = self.owner else { return StartResponse::NotBegun };
        if self.is_killing_jobs() || !self.has_lease() {
            sometimes!("a process start is refused without a lease");
            return StartResponse::LeaseOver;
        }
        self.kept.enter(spec);
        let grace = spec.grace;

        // Decide what the process does.
        let Post { node, processes, clock, scarcity, oracle, stand_ins, .. } = &self.post;
        let (spec, launch) = &launcher::unwrap(spec);
        let given = launcher::given(spec, launch);
        let is_spawned = !self.rng.random_ratio(scarcity.load(Ordering::Relaxed), 1_000);
        let behaviour = match stand_ins {
            _ if !is_spawned => Err(program::spawn_failure(&mut self.rng)),
            Some(stand_ins) => Ok(stand_in::step_course(stand_ins, oracle, key, launch, &mut self.rng)),
            None => program::course(spec)
                .map(|behaviour| launcher::add_launcher_effects(key, launch, &given, behaviour)),
        };
        let ignores_sigterm = behaviour.as_ref().is_ok_and(|behaviour| behaviour.ignores_sigterm);
        let startup_time = self.rng.random_range(Duration::ZERO..START_MAX);
        let lifetime = startup_time
            + behaviour.as_ref().map_or(Duration::ZERO, |behaviour| behaviour.runs + behaviour.lingers);

        let micros_since_start = |at: Instant| {
            u64::try_from((at - self.post.start).as_micros()).expect("a run is shorter than 500 years")
        };
        let ends_at = Instant::now() + lifetime;
        let started_us = micros_since_start(Instant::now());
        let foreseen_us = micros_since_start(ends_at);
        let number = processes.started(Process {
            key,
            node: *node,
            incarnation_no: owner.incarnation_no,
            incarnation: owner.incarnation,
            started_us,
            foreseen_us,
            heeds: !ignores_sigterm,
            grace,
            is_stopped: false,
            given,
        });
        let tried = (key.request, key.job, key.try_no);

        // `chatty` writes a log while it runs.
        if spec.program == "chatty" && is_spawned && stand_ins.is_none() {
            self.post.logs.begin(tried, spec.args[2].parse().expect("it is the id of the root request"));
        }
        let child = Child {
            number,
            tried,
            program: spec.program.clone(),
            started_at: clock.wall(),
            stdout: behaviour.as_ref().map(|behaviour| behaviour.stdout.clone()).unwrap_or_default(),
            flooded: behaviour.as_ref().map_or(0, |behaviour| behaviour.flooded),
            ignores_sigterm,
            job_data: behaviour.as_ref().map(|behaviour| behaviour.job_data.clone()).unwrap_or_default(),
            ends_at,
            end: behaviour.map_or_else(End::NotStarted, |behaviour| behaviour.end),
            cut: None,
            kill_at: None,
        };
        self.register.enter(spec.key, child);
        StartResponse::Started
    }

    /// Sends SIGTERM to a process, unless it was signalled before, and schedules SIGKILL after the grace period.
    pub(super) fn stop(&mut self, key: &ProcessKey, grace: Duration) {
        let exit_delay = self.rng.random_range(Duration::ZERO..SIGNAL_DELAY_MAX);
        let Some(child) = self.register.running_mut(key) else { return };
        let now = Instant::now();
        if child.cut.is_none() {
            child.cut = Some(KillReason::Stopped);
            self.post.processes.stopped(child.number);
            if !child.ignores_sigterm && now + exit_delay < child.ends_at {
                // After SIGTERM some programs exit with 0, in the middle of their work.
                let exits_with_zero = child.number.is_multiple_of(2);
                let end = if exits_with_zero { End::Exited(0) } else { End::Signalled(SIGTERM) };
                child.ends_at = now + exit_delay;
                child.end = end;
            }
        }
        let grace_end = now + grace;
        child.kill_at = Some(child.kill_at.map_or(grace_end, |known| known.min(grace_end)));
    }

    /// Kills the processes of jobs whose deadlines have passed. With `has_node_ended`, also kills those that the
    /// guardian does not keep for the next incarnation.
    pub(super) fn kill_expired_jobs(&mut self, has_node_ended: bool) {
        let now = self.now();
        for (key, child) in self.register.all_running_mut().filter(|(_, child)| !child.is_condemned()) {
            let is_kept = self.kept.contains(&key);
            let bug_ignores_deadline = if is_kept { mutant!("grace-never-ends") } else { ignores_lease() };
            let is_late =
                self.kept.deadline(&key, &self.lease).is_some_and(|at| at <= now) && !bug_ignores_deadline;
            sometimes!("a lease ends while processes run", is_late && !is_kept);
            sometimes!("a guardian kills a step at the end of its grace period", is_late && is_kept);
            let ends_with_node = has_node_ended && !is_kept;
            if is_late || ends_with_node {
                let killed_at = Instant::now() + self.rng.random_range(Duration::ZERO..KILLED_MAX);
                child.kill(KillReason::LeaseOver, killed_at);
            }
        }
    }

    /// Whether it is killing jobs. Until they have ended, it starts none.
    pub(super) fn is_killing_jobs(&self) -> bool {
        self.register.running().any(|(_, child)| child.is_condemned())
    }

    /// Records the end of a process, and reports its outcome to the node. The outcome of a kept try may have to wait
    /// for its adoption.
    pub(super) fn report(&mut self, key: ProcessKey, child: Child) {
        self.post.processes.ended(child.number, child.end);
        // A process writes its result as it exits.
        let has_exited = matches!(child.end, End::Exited(_));
        let result = has_exited.then(|| ResultFile { job_data: child.job_data, ..ResultFile::default() });
        let printed = CapturedOutput { bytes: child.stdout.into_bytes(), dropped: child.flooded };
        let report = EndReport {
            end: child.end,
            cut: child.cut,
            started_at: child.started_at,
            finished_at: self.post.clock.wall(),
            stdout: self.post.logs.end(child.tried).unwrap_or(printed),
            stderr: CapturedOutput::default(),
            is_scratch_removed: false,
        };

        let context = Context { node: NodeId(self.post.node), program: &child.program, directory: "" };
        if let Some(outcome) = self.kept.note_end(&key, Outcome::decide(&context, report, Ok(result))) {
            self.reports.ended(key, outcome);
        }
    }
}

impl Child {
    pub(super) fn is_condemned(&self) -> bool {
        self.cut == Some(KillReason::LeaseOver)
    }

    pub(super) fn due(&self) -> Instant {
        self.kill_at.map_or(self.ends_at, |at| at.min(self.ends_at))
    }

    /// Simulates SIGKILL: the process ends at `dies_at`, unless it ends earlier anyway.
    pub(super) fn kill(&mut self, reason: KillReason, dies_at: Instant) {
        // If there are several reasons, the strongest one is reported.
        self.cut = self.cut.max(Some(reason));
        self.kill_at = None;
        if dies_at < self.ends_at {
            self.ends_at = dies_at;
            self.end = End::Signalled(SIGKILL);
        }
    }
}
