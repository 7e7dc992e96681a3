//! The places that a sweep must reach. A check proves nothing if its case never occurs.
//!
//! `sometimes!` and `buggify!` mark places in the product and in the simulator. Each kind of fault and each
//! failpoint counts too.

use std::collections::BTreeMap;

use serde::Serialize;

use crate::{faults, plan::Area, probes::Counts};

/// Smaller sweeps may miss places.
pub const JUDGED_FROM: u64 = 400;
/// Only sweeps of this size must reach the rare places: about one seed in a hundred does, or fewer.
const RARE_JUDGED_FROM: u64 = 5_000;
const RARE: &[&str] = &[
    "an incarnation reports just before it is declared lost",
    "a stale read misses the end of a request",
    "install: not adopted",
    "install: not live",
    "a removed node asks for votes",
    "the answer to a machine that has joined is lost",
    "a damaged state is replaced by the snapshot of another node",
    "a new cluster was complete when its disk failed",
    "a node runs on a state that is damaged in part",
    "a snapshot is taken for a node with a damaged state",
    "a silent cell announces a restart",
    "a disk is rolled back",
    "a worker needs a token to find its servers",
    "a child starts after a stop of its parent",
    "a gateway refuses a foreign image",
    "a node does not start, because its guardian cannot",
    "a plan foresees an instance without a cell",
    "a reader misses a part of a log",
    "a schedule has missed several due times",
    "a schedule is fired that is not due",
    "an idempotency key may be forgotten during a run",
    "an incident gets worse",
    "an old program stops, because the cluster has a version that it does not know",
    "an old version of the specs is dropped",
    "fault: all-move-before-votes",
    "install: not switched to",
    "one node is the only link between two halves",
    "restart: away, not left",
    "takeover: committed",
];

/// How often a sweep reached a place.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize)]
pub struct Reached {
    /// The number of seeds that reached it.
    pub seeds: u64,
    /// The number of times in all seeds.
    pub times: u64,
}

/// The places that a sweep has reached.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
#[serde(transparent)]
pub struct Coverage {
    reached: BTreeMap<&'static str, Reached>,
}

/// All expected places, none of them reached.
impl Default for Coverage {
    fn default() -> Self {
        Self { reached: expected().map(|name| (name, Reached::default())).collect() }
    }
}

impl Coverage {
    /// Adds the counts of a run.
    pub fn add(&mut self, counts: &Counts) {
        for (name, times) in counts {
            let reached = self.reached.entry(name).or_default();
            reached.seeds += 1;
            reached.times += times;
        }
    }

    /// All expected or reached places, by name.
    pub fn iter(&self) -> impl Iterator<Item = (&'static str, Reached)> {
        self.reached.iter().map(|(name, reached)| (*name, *reached))
    }

    /// Returns the coverage probes that a sweep of `seeds` seeds must reach, but did not. Only large sweeps must reach
    /// the rare probes.
    pub fn missed(&self, seeds: u64) -> Vec<&'static str> {
        let is_due = |name: &str| seeds >= RARE_JUDGED_FROM || !RARE.contains(&name);
        self.iter()
            .filter(|(name, reached)| reached.times == 0 && is_due(name))
            .map(|(name, _)| name)
            .collect()
    }

    /// Returns the [missed](Self::missed) places that only these areas reach, if enough of the seeds belong to them.
    pub fn missed_in(&self, areas: &[Area], seeds: u64) -> Vec<&'static str> {
        let pipelines = [Area::Steps, Area::Locks, Area::Secrets, Area::Triggers];
        // Each group has its areas, the number of their seeds from which it is judged, and its places.
        let groups: [(&[Area], u64, Vec<&str>); 6] = [
            (&pipelines, 200, [OF_PIPELINES, faults::OF_PIPELINES].concat()),
            (&[Area::Workers], 200, OF_WORKERS.iter().copied().chain(faults::names_of_workers()).collect()),
            (&[Area::Volumes], 100, OF_VOLUMES.to_vec()),
            (&[Area::Blobs], 100, OF_BLOBS.to_vec()),
            (&[Area::Stacks], 100, OF_STACKS.to_vec()),
            (&[Area::Restores], 100, OF_RESTORES.to_vec()),
        ];
        let total_share = |areas: &[Area]| areas.iter().map(|area| area.share() as u64).sum::<u64>();
        let judged_groups = groups.into_iter().filter(|(group_areas, seeds_min, _)| {
            let are_all_run = group_areas.iter().all(|area| areas.contains(area));
            // The group gets `seeds * its share / the share of all areas` of the seeds. This avoids the division.
            let has_enough_seeds = seeds * total_share(group_areas) >= seeds_min * total_share(areas);
            are_all_run && has_enough_seeds
        });
        let missed = self.missed(seeds);
        judged_groups.flat_map(|(_, _, places)| places).filter(|place| missed.contains(place)).collect()
    }

    /// The places that were reached and are not in the list below. Add them: otherwise no sweep would miss
    /// them.
    pub fn unexpected(&self) -> Vec<&'static str> {
        let names: Vec<&str> = expected().collect();
        self.iter().map(|(name, _)| name).filter(|name| !names.contains(name)).collect()
    }
}

fn expected() -> impl Iterator<Item = &'static str> {
    let places = [
        EXPECTED,
        OF_PIPELINES,
        faults::OF_PIPELINES,
        OF_VOLUMES,
        OF_BLOBS,
        OF_WORKERS,
        OF_STACKS,
        OF_RESTORES,
    ];
    places.into_iter().flatten().copied().chain(faults::names()).chain(faults::names_of_workers())
}

/// Only runs with pipelines reach these.
const OF_PIPELINES: &[&str] = &[
    "a child is started for a try that has one, or has ended",
    "a child starts after a stop of its parent",
    "a compose step deploys its files",
    "a node shuts down under a step",
    "a step finds its workspace lost",
    "a step gets the artifacts of several items",
    "a step waits for the adoption of its workspace",
    "a step outlives the loss of its node",
    "a guardian kills a step at the end of its grace period",
    "a try is adopted",
    "fault: kill-idle-host",
    "a try has ended before its adoption",
    "a workspace is adopted",
    "detached work expires",
    "detached work is lost with its guardian",
    "a step reads an output that a retry has kept",
    "a step reads the outputs of several items",
    "a try that did not complete keeps its artifacts",
    "finally runs after a stop",
    "work of a higher priority overtakes older work",
    "a lock passes a waiter that cannot run",
    "a newer request supersedes an older one",
    "a node loses the keys of its secrets",
    "a process gets a secret",
    "a certificate is renewed",
    "an interrupted order is repeated",
    "the CA refuses an order",
    "the CA refuses a renewal",
    "the CA moves a renewal",
    "the expiry shortens a back-off",
    "the leader is killed during an order",
    "a worker receives a secret",
    "a secret is encrypted with a new key",
    "a secret was sealed with a key that is no longer current",
    "a schedule has missed several due times",
    "a schedule is fired that is not due",
    "a schedule is too late",
    "a schedule skips a start",
    "a webhook is delivered twice",
    "an incident begins",
    "an incident ends",
    "an incident gets worse",
    "the request of a trigger fires another one",
];

/// Only runs with volumes reach these.
const OF_VOLUMES: &[&str] = &[
    "a cell deletes the directory of a removed volume",
    "a build step completes",
    "a job with an image gets a machine",
    "a pull fails",
    "a cell prepares an update before it stops the old instance",
    "a cell restarts an instance without the servers",
    "a node returns, and keeps an instance that nothing has replaced",
    "a step with services gets a machine",
    "a step mounts a volume",
    "a step of a workspace waits for memory",
    "a volume moves",
    "a volume moves with its data",
    "the copy of a volume is interrupted",
    "a failed import leaves no volume",
    "an instance waits for the end of one with its volume or its port",
    "the directory of a used volume is missing",
    "the usual address of an index is taken",
];

/// Only runs with a compose stack reach these.
const OF_STACKS: &[&str] = &[
    "a command supersedes a running release",
    "a command takes the expired lock of a stack",
    "a failed release is undone",
    "a rollback of a stack succeeds",
    "a running release is cancelled",
    "a volume of a stack changes hands",
    "an attempt continues a release that another one has begun",
    "the caller of a running release vanishes",
];

/// Only runs with a repository of backups reach these.
const OF_RESTORES: &[&str] = &[
    "a backup expires",
    "a backup freezes the writers of a volume",
    "a backup makes way for a command of its stack",
    "a backup shares a volume with an earlier one",
    "a restore commits several volumes",
    "a restore fails after it has stopped services",
    "a stack is restored",
    "an attempt continues a backup job that another one has begun",
    "the command of a volume prints a truncated archive",
    "the repository gets an old backup",
];

/// Runs with the clients of blobs and logs reach these.
const OF_BLOBS: &[&str] = &[
    "a blob is stored",
    "the transfer of a blob is interrupted",
    "the quota refuses a blob",
    "a disk has no room for a blob",
    "a server finds a damaged blob",
    "a server fetches a blob that it lacks",
    "a server with blobs leaves",
    "a server loses its power between a copy and its commit",
    "a gateway refuses a foreign blob",
    "a gateway refuses a foreign image",
    "an image is pushed",
    "an unused image expires",
    "a reader joins a log with the tail of a running try",
    "a reader misses a part of a log",
    "the log of a try is pruned",
];

/// The oracle learns of the brake from this place.
pub(crate) const BRAKED_AUCTION: &str = "an auction leaves out the workers";
/// Without this place, hardly any simulated message has several pieces.
pub(crate) const SMALL_PIECE: &str = "buggify: a piece of a message is small";
/// Runs with workers and their clients reach these.
const OF_WORKERS: &[&str] = &[
    BRAKED_AUCTION,
    SMALL_PIECE,
    "a connection breaks between a commit and its response",
    "a connection of a worker displaces an older one",
    "a gateway lacks the state that its worker has seen",
    "a gateway without a current state closes its connections",
    "a host runs a placed try",
    "a machine wants a name that is taken",
    "a part continues on another host",
    "a part fails because no machine matches",
    "a placed try is lost with its host",
    "an open offer moves",
    "a rebalance moves an instance",
    "a server calls a worker",
    "a system LRP follows a new cell",
    "a system LRP leaves a cell",
    "a waiting job loses its host",
    "a worker asks again to join and keeps its node id",
    "a worker connects while its former incarnation seems connected",
    "a worker is forgotten",
    "a worker learns that it was removed, and ends",
    "a worker loses its labels between an auction and its commit",
    "a worker needs a token to find its servers",
    "a worker receives the mark of its work",
    "a worker reconnects and keeps its assignment",
    "a worker returns after it was declared lost",
    "a worker sends nonsense",
    "an instance leaves a cell whose labels have changed",
    "buggify: a gateway follows the state late",
    "no machine matches a part",
    "placed tries continue while their request changes its owner",
    "the cell of a worker is unreachable",
    "the copy of a worker gives up",
    "the leader stops judging workers",
    "the lie of a worker is refused",
    "the placement of a part is out of date",
    "the window of a worker's connection is full",
];

/// Every large sweep must reach these, and every kind of fault.
const EXPECTED: &[&str] = &[
    "one node is the only link between two halves",
    "the doctor examines a healthy cluster",
    "a disk is rolled back",
    "batch given up before it was appended",
    "client refused because a disk is nearly full",
    "a connection breaks while calls wait for answers",
    "damaged value detected",
    "disk has room again",
    "a disk hangs",
    "entries of a deposed leader truncated",
    "forwarded batch had no answer",
    "forwarded batch not applied within its deadline",
    "another node answers at an address, and is refused",
    "leader deposed with a forwarded batch in flight",
    "leader deposed with a proposal in flight",
    "leadership handed away",
    "log purged past its end",
    "log purged to its tip",
    "node of another cluster refused",
    "a power cut takes unsynced batches",
    "a power cut leaves a part of a file",
    "pre-vote denied",
    "restored directory refused by its boot count",
    "state taken from a snapshot at the start",
    "two candidates in one term",
    "undecodable raft message refused",
    "unfinished snapshot replaced by another",
    "a chunk of a snapshot is repeated",
    "a heartbeat gets the late reply to an earlier one",
    "a damaged row is read",
    "an answered call is delivered again",
    "a heartbeat is answered before a sync has ended",
    "a vote takes longer than the shortest election timeout",
    "wiped directory refused under its node id",
    "a batch arrives at a former leader",
    "a repeated call gets its first answer",
    "a full state refuses a command",
    "a repeated call gets an answer after an unknown outcome",
    "a call through two nodes at once is answered by both",
    "a client's command of unknown outcome is kept when others are refused",
    "a command comes after its session ended or has settled it",
    "a repeated command gets its first reply",
    "a command is answered by an installed snapshot",
    "a caller stops waiting for a command that may commit",
    "a caller stops waiting for a command that was never sent",
    "a command that was sent in doubt turns out to be committed",
    "a lease ends while processes run",
    "an incarnation reports just before it is declared lost",
    "an incarnation reports after it was declared lost",
    "an incarnation reports while it is being declared lost",
    "a living node hands a request over",
    "a machine is paused while processes run on it",
    "a new incarnation waits for processes of an earlier one",
    "a node does not start, because its guardian cannot",
    "an undrained node starts the jobs that waited",
    "a node is gone while its processes run",
    "a node joins anew before it is missed",
    "a node stops before it has handed all work over",
    "a node that was lost joins anew",
    "a process start is refused without a lease",
    "a process gets a stop signal",
    "a process outlives its grace period",
    "a proposer waits for its node to be admitted",
    "a read does not reach its index",
    "a read round fails",
    "a report is sent again after a snapshot was installed",
    "a report is refused",
    "no node can run a request",
    "a request is stopped twice",
    "the end of a try is reported twice",
    "a retry is woken that is not due",
    "a second leader declares an incarnation lost",
    "another node retries a sequence",
    "a stale read misses a request that was acknowledged",
    "a stale read misses the end of a request",
    "a start is refused for a passing reason",
    "a stop ends a request without running jobs",
    "a stop finds tries that run",
    "a takeover ends tries that ran",
    "a takeover finds no try that ran",
    "a try ends while its node is drained",
    "a try is stopped before it is started",
    "a try is taken away while it runs",
    "a timer job is stopped",
    "an idempotency key may be forgotten during a run",
    "ends of processes are missed",
    "no leader acknowledges a node that stops",
    "no other voter is fit to lead",
    "no node can take over a request",
    "the report of a try finds no leader",
    "the report of a try is refused",
    "two nodes regard themselves as the leader",
    "a report of an incarnation that owns the request no longer is refused",
    "a report from before a takeover is refused",
    "a report of an earlier try is refused",
    "buggify: a batch leaves before it is full",
    "buggify: a batch leaves late",
    "buggify: a batch that came back goes out late",
    "buggify: a batch that was taken is sent again",
    "buggify: a call is taken up late",
    "buggify: a change of leadership is noticed late",
    "buggify: a chunk of a snapshot is small",
    "buggify: a hint is lost",
    "buggify: a hint is told twice",
    "buggify: a hint names no request",
    "buggify: a leader doubts that a quorum hears it",
    "buggify: a leader has no room for its own clients",
    "buggify: a leader takes no batch of its own",
    "buggify: a lease reaches the executor late",
    "buggify: a read has a round to itself",
    "buggify: a read of the log ends early",
    "buggify: a read round begins late",
    "buggify: a reader wakes up late",
    "buggify: a report is early",
    "buggify: a report is late",
    "buggify: a retry is woken early",
    "buggify: a retry is woken late",
    "buggify: a session is settled late",
    "buggify: a snapshot is not prepared",
    "buggify: a snapshot is taken early",
    "buggify: a snapshot is taken late",
    "buggify: a start is put off",
    "buggify: an answer leaves late",
    "buggify: apply is slow",
    "buggify: ends of processes are heard late",
    "buggify: entries are applied one by one",
    "buggify: entries go ahead of the others",
    "buggify: liveness does not look",
    "buggify: one append is under way",
    "buggify: one batch makes an entry",
    "buggify: the cache of the log misses",
    "buggify: the report of a try is late",
    "a repeated call about an LRP gets an answer after an unknown outcome",
    "a callback is due again",
    "a cell announces itself while its node is drained",
    "a cell stops an instance or a task",
    "a cell gets work that was stopped before its start",
    "a domain expires",
    "a domain is fresh for longer before it expires",
    "an index returns to the good version after the loss of its old copy",
    "an evacuating instance is lost with its cell",
    "a lost cell's instance is replaced",
    "a node is gone while instances run on it",
    "a placement comes too late for its index",
    "a placement finds its cell full or gone",
    "a report names an instance that is not current",
    "a report of a cell finds no leader",
    "a report of a cell is refused",
    "a silent cell reports after its instances were replaced",
    "a silent cell reports before its instances are replaced",
    "a task finds no cell",
    "a task is cancelled while a cell does it",
    "an LRP has another tag than its owner asks for",
    "an LRP is removed while an index evacuates",
    "an evacuating copy crashes",
    "an evacuating copy goes when another one runs",
    "an evacuating copy outlives its cell's drain",
    "an index finds no cell",
    "an index leaves its volume because of labels",
    "an index is stopped that runs nowhere",
    "an instance cannot start a process",
    "an instance ends by itself just before its stop",
    "an instance ignores SIGTERM",
    "an instance is evacuated before it runs",
    "an instance is evacuated while it runs",
    "an instance is started again after its wait",
    "an instance waits after a crash",
    "the cell of a task is lost",
    "the report of a task comes too late",
    "a stream cannot resume, because its next events are deleted",
    "a reader is so late that its next events are gone",
    "a stream starts long before the newest event",
    "an open page changes",
    "an open page ends because its node is drained or stops",
    "two readers share an open page",
    "a stream resumes at another node",
    "a stream resumes in the middle of an entry",
    "a stream has gone silent",
    "a stream ends because its node is drained or stops",
    "a stream ends because no leader acknowledges its node",
    "a stream resumes after an event that its node has not applied",
    "a node closes a stalled stream",
    "a stream has an event that came with a snapshot",
    "a filter drops a whole page of events",
    "a list of past events has several pages",
    "old events are removed",
    "the connection of a stream is reset",
    "buggify: few events are read at a time",
    "buggify: old events are looked for early",
    "buggify: a convergence is put off",
    "buggify: work leaves before it gathers",
    "expected work does not come",
    "a commit travels with the next entry",
    "a read round asks all voters",
    "a vote for another leader confirms no read",
    "a voter's question for an index confirms it",
    "a decision comes too late",
    "a paused request changes its owner",
    "a retry keeps complete jobs",
    "a request times out",
    "a request is paused while its jobs run",
    "a request that is resumed has something to start",
    "a try times out",
    "an approval is decided in a paused request",
    "an approval is rejected",
    "an approval waits while its request changes its owner",
    "an approval times out",
    "a known caller lacks a permission",
    "a scoped role writes in its project",
    "a denied write is recorded",
    "a denied caller is checked against the newest state",
    "a caller is unknown when the command is applied",
    "a caller is unknown to the cluster",
    "an ID token is exchanged",
    "a changed issuer revokes its tokens",
    "a client reads with a token after its end",
    "a caller has lost a permission when the command is applied",
    "a client reads a list by pages while requests are deleted",
    "a push finds newer specs than its sender knew",
    "two projects push from the same version",
    "a request is built again, because other specs are in use",
    "a client reads a deleted request",
    "a request is built from a directory when the cluster has specs",
    "a version of the specs has the content of an older one",
    "an old version of the specs is dropped",
    "another node was first to give the cluster its specs",
    "requests to trim were removed already",
    "a change of voters outlives its leader",
    "a leader finishes the change of voters that another one began",
    "a machine loses its disk before it knows its node id",
    "a machine loses its power before it knows its node id",
    "a machine loses its power while it notes its node id",
    "a member asks again to join and keeps its node id",
    "a new node receives no entries before its vote",
    "a node goes back to the old program",
    "a node holds a command back, because the version does not allow it",
    "a node learns that it was removed, and ends",
    "a node loses its vote because it was silent",
    "a removed node asks for votes",
    "a removed node asks to join",
    "a removed node does not learn that, and is switched off",
    "a removed node starts again",
    "a vote moves to another node",
    "an old program stops, because the cluster has a version that it does not know",
    "an operator changes members that have changed meanwhile",
    "an operator chooses the leader",
    "the answer to a machine that has joined is lost",
    "the clock of a founder is wrong, and others vote",
    "the vote of a lost node moves to the machine that replaces it",
    "two operators let a node leave at the same time",
    "a backup is compared with the log",
    "a backup is restored with the entries after it",
    "a damaged state is replaced by a snapshot and the log",
    "a damaged state is replaced by the snapshot of another node",
    "a new cluster completes the work of the old one",
    "a new cluster was complete when its disk failed",
    "a node has not found its damaged data",
    "a node has replaced its damaged data",
    "a node runs on a state that is damaged in part",
    "a recovery is cut short, and begins anew",
    "a restore is cut short, and begins anew",
    "a restored cluster is released",
    "a snapshot is taken for a node with a damaged state",
    "a guardian ends the instances of a node that stays away",
    "a guardian keeps instances or tasks while its node is gone",
    "a node is killed before it announces what its guardian has kept",
    "a node restarts and keeps a task",
    "a node restarts and keeps an instance",
    "a node returns after its instances were replaced",
    "a restart gives a node no more time",
    "a restarted node continues a step that runs",
    "a restarted node continues an instance or a task",
    "a restarted node ends an instance that the cluster has replaced",
    "a restarted node learns how a step has ended",
    "a silent cell announces a restart",
    "a list of endpoints is not empty",
    "a newer manifest replaces an unfinished update",
    "a plan foresees a wait for a promotion",
    "a plan foresees an instance without a cell",
    "an LRP leads to another version than its owner asks for",
    "an old copy continues because its version is wanted again",
    "an old copy stays for a while beside the new one",
    "an update does what its plan says",
    "an update ends the old copy first",
    "an update fails and stays as it is",
    "an update replaces an index that does not run",
    "an update returns to the good version",
];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sweep_of_some_areas_must_reach_their_places_once_it_has_enough_of_their_seeds() {
        let nothing = Coverage::default();
        assert_eq!(nothing.missed_in(&[Area::Volumes], 100), OF_VOLUMES);
        assert!(nothing.missed_in(&[Area::Volumes, Area::Mixed], 100).is_empty());
        assert!(nothing.missed_in(&[Area::Steps], 1_000).is_empty());
    }
}
