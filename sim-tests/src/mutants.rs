//! Planted bugs, which show that the checks of the simulator work.
//!
//! Each is a mistake that a programmer could make. `capstan_model::mutant!("name")` marks its place, in the
//! product or in a simulated disk, guardian or client. The macro is false in all other builds. In the
//! simulator it is true on threads with that bug. So one build serves all bugs.

pub mod catches;
pub mod hunt;

use rand::{SeedableRng, rngs::SmallRng, seq::index};
use xxhash_rust::xxh3::xxh3_64;

use crate::plan::Area;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Mutant {
    /// Its name in `mutant!`.
    pub name: &'static str,
    /// A hunt tries the seeds of these areas.
    pub areas: &'static [Area],
    /// The mistake, as a sentence.
    pub wrong: &'static str,
}

/// The areas that reach some bugs, and the name and the mistake of each.
type Group = (&'static [Area], &'static [(&'static str, &'static str)]);

#[rustfmt::skip]
const TABLE: &[Group] = &[
    // Data that must survive a crash
    (&[Area::Mixed, Area::Snapshots], &[
        ("sync-reported-early", "The disk reports a sync at once, and the data becomes durable a little later."),
        ("sync-never-durable", "The disk reports syncs, but makes nothing durable."),
        ("files-never-durable", "Syncs of files and folders do nothing."),
        ("flusher-answers-late-syncs", "A sync that starts during another one is answered with it."),
        ("sync-error-passed-over", "A failed sync counts as a temporary problem."),
        ("vote-not-synced", "A vote is given before it is durable."),
        ("purged-not-stored", "After a restart the node does not know how far it has purged the log."),
        ("truncated-in-memory-only", "Replaced entries are back after a restart."),
        ("flushed-noted-at-write", "Entries count as durable when they are written."),
        ("position-written-apart", "Rows and the index that they reach are written in two batches."),
        ("membership-not-stored", "The membership is not written with the rows."),
        ("boot-count-not-stored", "The boot count is raised in memory only."),
        ("log-behind-state-kept", "A node continues with a log that ends before its state."),
        ("job-rows-left-behind", "The rows of a request's jobs stay after its end."),
    ]),
    // The part of the log that is durable
    (&[Area::Flushes], &[
        ("flushed-not-lowered", "Truncated entries still count as durable."),
        ("install-not-flushed", "A node switches to a new database before that is durable."),
    ]),
    // Snapshots and their installation
    (&[Area::Mixed, Area::Snapshots], &[
        ("snapshot-not-synced", "A snapshot is offered before it is durable."),
        ("snapshot-not-compared", "The received files of a snapshot are not compared with its manifest."),
        ("oldest-snapshot-taken", "The oldest of several snapshots counts as the newest."),
        ("newer-snapshot-not-installed", "A starting node ignores a snapshot that is newer than its state."),
    ]),
    // The use of Raft, and elections
    (&[Area::Mixed, Area::Takeovers], &[
        ("led-before-applied", "A leader acts before it has applied its own first entry."),
    ]),
    // Each command is executed once
    (&[Area::Mixed, Area::Approvals, Area::Snapshots], &[
        ("settled-too-early", "A proposer reports commands as settled while it still waits for their replies."),
        ("session-repeats-executed", "A repeated command is executed again."),
        ("settled-taken-back", "A late message about settled commands opens the window again."),
        ("session-replies-not-stored", "The replies that a session remembers are not stored."),
        ("session-newest-not-loaded", "After a restart a session has none of its replies."),
    ]),
    // Each call is executed once
    (&[Area::Mixed, Area::Snapshots, Area::Clocks], &[
        ("idempotency-key-lost", "`Idempotency-Key` is lost on the way to the node."),
        ("refusal-not-remembered", "Refusals are not remembered under their key, so a repeat may succeed."),
        ("idempotency-expired-early", "Keys are forgotten after as many seconds as there should be hours."),
        ("idempotency-not-stored", "Keys are remembered in memory only."),
        ("body-not-compared", "A used key with another body gets the first answer."),
        ("key-scope-without-path", "Equal keys of different paths count as one."),
    ]),
    // The memory of the state
    (&[Area::Budget], &[
        ("budget-ignored", "A full state accepts further variables."),
    ]),
    // The index of a read
    (&[Area::Reads], &[
        ("read-before-first-commit", "A new leader confirms reads before its first commit."),
        ("read-index-skipped", "A node gets a read index without a quorum."),
        ("any-vote-confirms-reads", "A vote for another leader confirms the reads of the old one."),
        ("late-read-joins-round", "A read that arrives during a round uses its result."),
    ]),
    // Reads
    (&[Area::Mixed], &[
        ("read-index-not-awaited", "A read does not wait until its index is applied here."),
        ("at-least-ignored", "A stale read does not wait for the index in its call."),
    ]),
    // Conditions and revisions
    (&[Area::Mixed], &[
        ("if-revision-ignored", "A write succeeds even if its condition names another revision."),
        ("revision-reused", "Each variable counts its own revisions, and starts again after a deletion."),
        ("revision-not-loaded", "Revisions start again after a restart."),
    ]),
    // Responses to clients
    (&[Area::Mixed, Area::Approvals, Area::Claims], &[
        ("unknown-answered-503", "An unknown outcome is answered as if nothing had happened."),
        ("sent-taken-for-waiting", "A command that was sent without an answer counts as not sent."),
        ("earlier-unknown-forgotten", "After a refusal the node forgets an earlier copy without an answer."),
        ("dropped-entry-taken-for-refused", "An entry with an unknown outcome counts as refused."),
        ("stop-of-ended-refused", "A stop of a finished request is refused."),
        ("answered-own-id", "A repeated creation gets the id that was drawn for the repeat."),
    ]),
    // All nodes apply alike
    (&[Area::Mixed, Area::Claims, Area::Pauses], &[
        ("failing-sequences-not-rebuilt", "After a restart the node does not know which sequences it must reset."),
    ]),
    // The time in the log
    (&[Area::Mixed, Area::Clocks], &[
        ("stamped-by-wall-clock", "Entries get the time of the leader's wall clock."),
        ("median-without-majority", "Log time jumps to the median of the known clocks, however few they are."),
    ]),
    (&[Area::Scenarios], &[
        ("election-delays-timers", "After an election, the time since the last write does not count."),
    ]),
    // The right to run a job
    (&[Area::Mixed, Area::Claims, Area::Takeovers], &[
        ("stale-report-accepted", "A report is accepted with any try, epoch and owner."),
        ("stale-try-accepted", "A report is accepted with any try."),
        ("epoch-kept", "A new owner keeps the old epoch of a request."),
        ("leftovers-kept", "Processes survive their node, and its next incarnation starts beside them."),
        ("reported-before-begun", "A node reports before the processes of its earlier incarnation are dead."),
    ]),
    // The time for which a node may run jobs
    (&[Area::Mixed, Area::Leases], &[
        ("lease-ignored", "A guardian lets processes run after the lease has ended."),
        ("lease-renewed-unacknowledged", "A heartbeat without an answer renews the lease."),
        ("lease-renewed-by-refusal", "A refused heartbeat renews the lease."),
        ("lag-ignored", "A node that lacks committed entries stays ready, and keeps its lease."),
        ("lease-end-taken-for-stop", "A process that ends with its lease counts as stopped."),
    ]),
    // Leases that must not be granted
    (&[Area::Leases], &[
        ("lease-unlimited-at-start", "A node without any acknowledged heartbeat runs jobs."),
        ("acknowledged-without-quorum", "A leader without a quorum acknowledges heartbeats."),
        ("given-up-acknowledged", "A leader acknowledges an incarnation that it is about to declare lost."),
        ("lost-incarnation-acknowledged", "A leader acknowledges an incarnation that was declared lost."),
    ]),
    // Lost nodes, and their work
    (&[Area::Mixed, Area::Leases, Area::Takeovers], &[
        ("stale-term-accepted", "A leader of an earlier term may still declare nodes lost."),
        ("lost-too-soon", "A node is declared lost after half the silence."),
        ("new-leader-judges-at-once", "A new leader counts nodes as silent before it could hear them."),
        ("missed-reports-ignored", "A leader that could not hear the other nodes counts them as silent."),
        ("lost-tries-not-ended", "The tries of a lost node stay active under the next owner."),
        ("lost-try-run-again", "Every lost try runs again, without a limit."),
        ("suspended-forgotten", "A request that no node could run stays suspended for ever."),
    ]),
    // Drained and leaving nodes
    (&[Area::Mixed, Area::Drains], &[
        ("drained-node-starts", "A drained node starts new jobs."),
        ("handed-over-while-running", "A drained node hands over requests whose jobs still run."),
        ("undrain-resumes-nothing", "Jobs that waited for the end of a drain wait for ever."),
        ("drain-forgotten-at-restart", "A drained node is no longer drained after a restart."),
        ("leave-kept-over-restart", "A node that has left gets no work after it has started again."),
    ]),
    // The number of jobs at a time
    (&[Area::Mixed, Area::Claims], &[
        ("slots-off-by-one", "A node runs one job more than it has slots."),
        ("slot-not-handed-out", "No waiting job gets a free slot."),
        ("parallel-off-by-one", "One expansion more runs at a time than the spec allows."),
        ("failed-expansion-ignored", "Further expansions begin after one has failed."),
    ]),
    // The order of jobs
    (&[Area::Mixed, Area::Claims], &[
        ("any-parent-suffices", "A job starts as soon as one of its parents is complete."),
        ("parent-data-lost", "A job does not get the data of its parents."),
        ("missed-ends-ignored", "An actor that was too slow never learns of the end of a process."),
        ("refused-start-not-repeated", "A start that was refused for a temporary reason is not repeated."),
        ("report-sent-once", "A report that finds no leader is not repeated."),
    ]),
    // Stopped requests
    (&[Area::Mixed, Area::Claims], &[
        ("stop-checked-at-enqueue", "A stop removes the waiting jobs, but later ones still start."),
        ("stop-forgets-retries", "A stop does not remove jobs that wait for a retry."),
        ("stop-not-passed-on", "A stop does not reach the running processes."),
        ("stop-not-checked-at-start", "A process starts although its request was stopped meanwhile."),
        ("stopped-taken-for-complete", "A process that exits with 0 after SIGTERM counts as complete."),
        ("stop-hides-failure", "A request with a failed job counts as stopped."),
    ]),
    // Retried jobs
    (&[Area::Mixed, Area::Claims], &[
        ("retry-off-by-one", "A job has one try more than its spec allows."),
        ("retry-started-before-commit", "The process of a retry starts before the retry is committed."),
        ("retry-wait-zero", "A retry does not wait."),
        ("wait-does-not-grow", "All waits between the tries of a job are as long as the first."),
        ("retries-not-renewed", "In the next try of a sequence, its jobs have only the remaining retries of the last one."),
    ]),
    // Retried sequences
    (&[Area::Mixed, Area::Claims], &[
        ("sequence-retry-off-by-one", "A sequence has one try more than its spec allows."),
        ("inner-sequence-not-reset", "In the next try of a sequence, inner sequences have only the remaining retries of the last one."),
    ]),
    // Finished requests as rows
    (&[Area::Mixed, Area::Claims], &[
        ("archive-index-missed", "A finished request is missing in one of the lists."),
        ("stopped-try-not-logged", "A stopped try has no log."),
    ]),
    // The placement of instances and tasks
    (&[Area::Mixed, Area::Drains], &[
        ("place-not-checked", "A placement succeeds on a full cell."),
        ("stale-placement-accepted", "A placement succeeds although the index has changed since the auction."),
        ("instances-not-spread", "An auction ignores where the other instances of an LRP are."),
        ("auction-ignores-memory", "An auction ignores the free memory of cells."),
    ]),
    // An instance, from its start to its end
    (&[Area::Mixed, Area::Drains], &[
        ("backoff-off-by-one", "An instance restarts three times without a wait."),
        ("crash-forgotten-by-any-run", "The count of crashes restarts after any run, however short."),
        ("restart-before-its-time", "An instance restarts 20 s too early."),
        ("stale-instance-accepted", "A report is accepted with any instance."),
        ("cell-stop-not-passed-on", "A cell does not end instances that are to stop."),
        ("unwanted-work-kept", "A cell does not end instances that are not recorded for it."),
        ("cell-reports-once", "A report of a cell that finds no leader is not repeated."),
    ]),
    // Changes of instances without a call
    (&[Area::Mixed, Area::Drains], &[
        ("lost-cells-kept", "Instances on a lost cell are not replaced."),
        ("reporting-cell-stays-silent", "A cell that reports again still counts as silent."),
        ("drained-cell-takes-more", "The cell of a drained node is not evacuated."),
        ("evacuated-before-another-runs", "An evacuating instance ends before another copy runs."),
        ("evacuating-never-reaped", "An evacuating instance stays after another copy runs."),
        ("index-not-begun-anew", "An index gets no new instance when its old one is gone."),
        ("surplus-not-retired", "Indexes beyond the desired number stay."),
        ("first-missing-not-created", "The first of several new indexes is not created."),
    ]),
    // Nodes that restart while their instances run on
    (&[Area::Restarts], &[
        ("kept-not-announced", "The instances that a guardian has kept start again after the restart of their node."),
        ("kept-twice", "The cluster replaces instances while the guardian still keeps them for their node."),
        ("leaf-started-again", "A restarted node starts the steps of a kept instance again."),
    ]),
    // Services during outages
    (&[Area::Scenarios], &[
        ("cell-never-heals", "A crashed instance stays down while its cell cannot reach a majority."),
        ("cell-heals-without-backoff", "A cell that cannot reach a majority restarts an instance without its backoff."),
        ("pause-lost-with-trigger", "A trigger that a revert brings back is no longer paused."),
        ("flapping-not-folded", "A problem that comes and goes fires a trigger each time."),
        ("worse-incident-silent", "An open incident that gets worse fires no trigger."),
        ("consequence-not-folded", "The loss of a node fires a trigger once more for each LRP that waits for it."),
        ("stranded-not-restored", "A returning node stops the instances that nothing has replaced."),
        ("stopped-before-pull", "An update stops an instance before its cell has the next image."),
        ("stranded-always-listed", "Callers are sent to an unreachable cell although another instance serves."),
    ]),
    // New versions of LRPs
    (&[Area::Updates], &[
        ("old-copy-ended-early", "An update ends the old copy of an index before a new one is healthy."),
        ("revert-restarts-good", "A revert starts new copies although old ones of the good version still run."),
        ("older-apply-wins", "A manifest has no effect while the update before it is unfinished."),
        ("canary-blocks-drain", "The instances of an LRP stay on a drained cell while its update waits for a promotion."),
    ]),
    // Calls of owners of LRPs
    (&[Area::Mixed, Area::Drains], &[
        ("lrp-tag-ignored", "A change of an LRP succeeds even if its condition names another tag."),
        ("domain-outlives-its-time", "A domain stays fresh after its time is over."),
        ("domain-fresh-for-minutes", "A domain is fresh for as many minutes as there should be seconds."),
    ]),
    // Tasks
    (&[Area::Mixed, Area::Drains, Area::Restarts], &[
        ("stale-task-report-accepted", "A report of a task is accepted from any cell."),
        ("lost-tasks-kept", "A task on a lost cell still counts as running."),
    ]),
    // Streams of events
    (&[Area::Mixed], &[
        ("event-cursor-inclusive", "A resumed stream repeats the last event."),
        ("event-ordinal-ignored", "A stream that resumes in the middle of an entry skips the rest of it."),
        ("event-floor-ignored", "A stream resumes although its next events are deleted."),
        ("event-above-floor-removed", "One event too many is deleted."),
        ("event-ordinals-count-private", "Private events take numbers among the public ones of an entry."),
        ("event-wakeup-lost", "A reader with events left to read sleeps until the next entry."),
        ("event-filter-skips-to-end", "A stream that finds no matching event in a page jumps to the newest one."),
        ("event-page-skips-one", "One row between two pages is left out."),
        ("event-not-awaited", "A node that lacks the last event of a stream resumes at its own end."),
        ("stream-begins-stale", "A new stream starts at the state of its node, even if that is old."),
        ("events-lost-at-install", "A snapshot is installed without its events."),
    ]),
    // Open pages of the web UI
    (&[Area::Mixed], &[
        ("open-page-misses-changes", "An open page stays as it is when its data change."),
        ("any-version-is-changed", "A slow browser gets the changes from another version than it shows."),
    ]),
    // Timeouts of tries and requests
    (&[Area::Mixed, Area::Approvals, Area::Pauses], &[
        ("request-timeouts-not-noticed", "A request continues after its timeout."),
        ("overdue-try-may-complete", "A try can still complete after its timeout."),
        ("overdue-not-passed-on", "A timeout does not reach the running process."),
        ("timed-out-counts-as-stopped", "A request that timed out counts as stopped by a user."),
    ]),
    // Approvals
    (&[Area::Mixed, Area::Approvals], &[
        ("approval-lost-with-owner", "An approval ends with the node that owned its request."),
        ("rejected-is-asked-again", "A rejected approval is retried."),
        ("sequence-of-rejected-tried-again", "A sequence is retried although an approval in it was rejected."),
        ("decision-not-kept", "The name of the person who decided is not stored."),
        ("named-try-ignored", "A decision ends the waiting try even if it names another one."),
    ]),
    // Paused requests
    (&[Area::Mixed, Area::Pauses], &[
        ("pause-checked-nowhere", "Jobs of a paused request start."),
        ("paused-waits-in-line", "Jobs of a paused request still wait for a slot."),
        ("pause-ends-request", "A paused request ends as soon as none of its jobs runs."),
        ("pause-not-stored", "Pauses and rejections are kept in memory only."),
        ("resume-starts-nothing", "Jobs that became ready during a pause do not start at its end."),
    ]),
    // Retried requests
    (&[Area::Mixed, Area::Approvals, Area::Pauses], &[
        ("kept-job-runs-again", "A retried request runs its complete jobs again."),
        ("kept-data-lost", "A retried request starts without its job data."),
        ("retried-by-missed", "A finished request does not name its retries."),
    ]),
    // The request specs of the cluster
    (&[Area::Mixed], &[
        ("specs-cas-ignored", "A push succeeds even if its condition names another version."),
        ("stale-build-accepted", "A request is stored even if it was built from old specs."),
        ("revert-keeps-files", "A revert stores the older version id, but keeps the current files."),
        ("specs-in-use-not-compared", "A node builds requests from the first specs that it loaded, under the id of the current ones."),
        ("specs-listed-stale", "The list of versions may be as old as the state of its node."),
    ]),
    // The rights of callers
    (&[Area::Access], &[
        ("author-not-checked-in-apply", "The rights of a caller are checked at the call, but not in apply."),
        ("answered-before-denied", "A repeated call under a key gets its answer even without the right to it."),
        ("expired-token-counts", "An expired token is valid until it is deleted."),
        ("policy-change-takes-all", "A change of the policy that does not name `strict` ends it."),
        ("secret-not-compared", "A token is valid with any secret."),
        ("acl-not-carried", "A command does not carry the ACL of its request."),
        ("role-counts-in-any-project", "A scoped role also applies to the objects of other projects."),
        ("removed-project-unscoped", "A role of a removed project counts as unscoped."),
        ("code-works-again", "A code opens a session each time that it is used."),
    ]),
    // Lists of finished requests, and their deletion
    (&[Area::Mixed], &[
        ("one-too-many-trimmed", "One finished request too many is deleted."),
        ("trimmed-index-left", "A deleted request stays in one of the indexes."),
        ("trimmed-number-left", "A deleted request keeps its place in the order of ends."),
        ("list-cursor-inclusive", "A page repeats the last request of the page before."),
    ]),
    // The members of the cluster, and their votes
    (&[Area::Members, Area::Votes, Area::Growth], &[
        ("node-id-reused", "A new node gets the id of a removed one."),
        ("removed-key-admitted", "A removed node may join again with its old key."),
        ("token-used-twice", "A join token admits more nodes than it should."),
        ("vote-dropped-for-silence", "A silent node loses its vote even if no other node can take it."),
        ("joint-not-finished", "A change of voters stays half done if its leader fails."),
        ("removed-nodes-listed", "The status of the cluster still lists removed nodes."),
    ]),
    // A cluster that began with one server
    (&[Area::Growth], &[
        ("promoted-while-behind", "A node gets a vote before it has the log."),
        ("quorum-of-founders", "Clocks and checksums are compared among the first voters, even after votes have moved."),
        ("moved-members-not-sought", "A leader does not look for members that have moved."),
    ]),
    // The version of the cluster
    (&[Area::Versions], &[
        ("founded-as-newest", "A new cluster begins at the newest version of its founder's program."),
        ("new-command-ungated", "A node proposes commands that the version of the cluster does not allow."),
        ("default-changed", "A node has another default for a setting than the others."),
        ("raise-not-checked", "The version is raised although a node does not know it."),
    ]),
    // Backups, and clusters made of them
    (&[Area::Backups], &[
        ("last-frame-not-required", "A backup that ends too early counts as complete."),
        ("vote-not-restored", "A new cluster begins without a vote for its entries."),
        ("index-not-raised", "The log of a new cluster continues directly after that of the old one."),
        ("revisions-not-raised", "A new cluster uses revisions that the old one may also have used."),
        ("cluster-id-kept", "A new cluster keeps the id of the old one."),
        ("hold-ignored", "A held cluster runs jobs, instances and tasks."),
        ("history-floor-forgotten", "A stream of the old cluster resumes in the new one."),
    ]),
    // Moments that the random loads seldom reach
    (&[Area::Scenarios], &[
        ("retry-keeps-no-artifacts", "The artifacts of a request expire while its retry is live."),
        ("failed-renewal-drops-certificate", "A host loses its certificate when a renewal fails."),
        ("retries-renewed-by-loss", "A job that runs again after the loss of its node gets all its retries back."),
        ("failing-sequence-starts", "Jobs of a sequence that is about to be reset still start."),
        ("kept-expansions-forgotten", "A retried request counts its expansions from zero."),
        ("time-without-owner-counts", "The time without an owner counts against the timeout of a request."),
        ("backoff-not-doubled", "All waits after crashes are as long as the first."),
        ("away-for-ever", "The cluster waits without a limit for a node that restarts."),
        ("members-not-compared", "A change of members succeeds even if its condition names another revision."),
    ]),
    // Steps, and their child requests
    (&[Area::Steps], &[
        ("child-started-twice", "A try that has a child request gets another one."),
        ("stop-misses-child", "The stop of a request does not reach its children."),
        ("finally-lost-at-takeover", "After a takeover, a failure or a stop skips the steps of finally."),
        ("artifact-of-failed-step-lost", "Later steps do not get the artifacts of a step that has failed."),
        ("output-of-failed-try", "Later steps see the outputs of a try that did not complete."),
        ("workspace-continued-elsewhere", "After the loss of a workspace, its steps continue in an empty one."),
        ("any-guardian-adopts", "After a reboot, a node adopts the steps that its new guardian does not know."),
        ("adopted-before-commit", "The lease of a new incarnation extends tries that the cluster has not given to it."),
        ("adopted-try-prepared-again", "A node treats an adopted try as one that has not started."),
        ("adopted-try-never-stopped", "A stop or a timeout after an adoption does not reach the process."),
        ("workspaces-removed-before-adoption", "A node removes the workspaces that its first assignment lacks."),
        ("restart-stops-steps", "A node stops its steps before it restarts."),
        ("detached-try-lost-at-once", "A try with a grace period fails with the incarnation of its host."),
        ("expired-too-soon", "The leader waits for only a part of a grace period."),
        ("shortest-grace-expires-all", "All detached tries of a machine expire with the first one."),
        ("grace-without-service", "A step with a grace period starts on a machine whose guardian cannot keep it."),
        ("drain-waits-for-any-workspace", "A drained owner keeps a request whose workspace is on another machine."),
        ("idempotent-ignores-grace", "An idempotent step ignores its grace period."),
        ("idle-workspace-not-adopted", "A restarted node adopts its workspaces only if a step runs there."),
        ("grace-never-ends", "A guardian lets a step run after its grace period."),
    ]),
    // Locks of jobs, and limits of requests
    (&[Area::Locks], &[
        ("lock-kept-by-retry", "A job holds its lock while it waits for its next try."),
        ("lock-waits-for-first", "A free lock waits for a job that no machine can run."),
        ("limit-leaks", "A stopped request never frees its place in the limit."),
        ("supersede-ignored", "A new request leaves the older ones with its limit alone."),
    ]),
    // Secrets, and their keys
    (&[Area::Secrets], &[
        ("sealed-with-dropped-key", "A value is accepted with a key that a rotation has replaced."),
        ("orders-do-not-back-off", "The wait after a failed order of a certificate does not grow."),
        ("retry-after-ignored", "An order is repeated before the time that the CA has asked for."),
        ("waits-beyond-expiry", "The wait after a failed renewal ends after the expiry of the certificate."),
        ("drain-stops-proxy", "A drain stops the proxy of the ingress, as it does other system instances."),
        ("revert-keeps-new-hosts", "The hosts of a failed update stay after its revert."),
    ]),
    // Schedules and other triggers
    (&[Area::Triggers], &[
        ("fired-twice", "A schedule starts a request for a time that is no longer due."),
        ("next-not-moved", "A schedule keeps its due time after the start."),
        ("pending-trigger-lost", "The entry with an end does not store the triggers that wait for it."),
    ]),
    // Releases of compose stacks
    (&[Area::Stacks], &[
        ("good-releases-displaced", "Only the newest releases are kept, even if none of them is good."),
        ("stack-lock-ignored", "A second `up` ends the running release instead of waiting."),
        ("cancelled-attempt-continues", "The attempt that deploys a release may still report during its undo."),
        ("task-start-not-recorded", "The start of a task is not stored, so the next leader starts it again."),
        ("giver-keeps-running", "A service keeps running while another one starts with its volume."),
        ("dependencies-ignored", "A release starts all services at once."),
        ("undo-does-not-wait", "An undo begins while the migration still runs."),
        ("first-start-has-no-deadline", "A release waits for ever for a new service that never becomes healthy."),
    ]),
    // Backups and restores of stacks
    (&[Area::Restores], &[
        ("shared-part-forgotten", "A prune deletes a part that a listed backup shares with an expired one."),
        ("last-backup-before-a-loss-expires", "The last backup before a volume was replaced expires as any other."),
        ("backup-ignores-a-release", "A backup begins while a release of its stack runs."),
        ("volumes-of-a-service-paused-apart", "Each volume of a service gets a pause of its own."),
        ("uploads-saved-before-the-database", "A backup takes the volumes in the reverse order."),
        ("pauses-continue-after-an-overrun", "A volume gets more pauses after one that was too short."),
        ("early-thaw-ignored", "A copy counts although its writers were thawed before its end."),
        ("writer-starts-during-a-pause", "A new instance starts while its volume is being copied."),
        ("idle-volume-read-beside-a-writer", "A copy without a pause counts although a writer has started meanwhile."),
        ("truncated-dump-saved", "The output of a command counts although its archive has no end."),
        ("checksum-of-a-part-ignored", "A restore takes a part that differs from its checksum."),
        ("restore-begins-during-a-prune", "A restore does not interrupt the running prune."),
        ("prune-runs-during-a-restore", "A prune begins while a restore runs."),
        ("restore-commits-a-mounted-volume", "A restore replaces a volume that somebody has mounted again."),
        ("services-start-before-all-data-is-there", "A restore submits its release before the cells have installed the volumes."),
        ("failed-restore-leaves-services-stopped", "A cancelled restore does not start the services again."),
        ("replaced-data-not-recorded", "The directory that a restore replaces becomes no volume."),
    ]),
    // Images, volumes, pins and fixed ports
    (&[Area::Volumes], &[
        ("pinned-replaced", "A pinned instance is replaced when its cell is silent."),
        ("started-before-old-ended", "A cell starts an instance while an old one has its volume or port."),
        ("address-given-twice", "Two instances get the same address in their network."),
        ("port-given-twice", "Two instances on one cell get the same fixed port."),
        ("empty-volume-made", "A cell replaces the missing directory of a used volume by an empty one."),
        ("volume-leaves-unreachable-cell", "A volume moves away from an unreachable cell."),
        ("partial-import-used", "A volume gets the data of an interrupted copy."),
        ("own-volume-not-awaited", "A single instance leaves its own volume as soon as its node is away."),
        ("step-ignores-pin", "A step starts on a machine without its volume."),
        ("step-is-no-user", "A volume is moved or removed while a step mounts it."),
        ("step-memory-not-counted", "A machine starts more steps than its memory holds."),
        ("freed-memory-not-handed-out", "A step still waits after an instance has freed its memory."),
        ("built-image-not-pushed", "A build step completes before the servers have its image."),
        ("services-need-no-images", "A host step with services starts on a machine without images."),
        ("job-on-node-without-images", "A job in an image starts on a machine without images."),
    ]),
    // TLS and egress rules of containers
    (&[Area::Networks], &[
        ("plain-tunnels-refused-early", "Launchers refuse plain tunnels while older ones still need them."),
        ("policy-not-sent", "A worker does not learn of a changed network policy."),
        ("rules-placed-anywhere", "A container with egress rules is placed on a worker that ignores them."),
    ]),
    // Workers, labels and placed jobs
    (&[Area::Workers], &[
        ("older-assignment-accepted", "A worker takes an older assignment from a gateway that lags."),
        ("report-answered-before-assignment", "A worker gets the response to a report before the assignment that shows it."),
        ("placed-try-takes-owner-epoch", "A placed try has the epoch of its request, so a new owner starts it again."),
        ("gateway-acknowledges-alone", "A gateway that reaches no leader renews the leases of its workers."),
        ("lease-from-answer", "The lease of a worker counts from the response to its heartbeat."),
        ("revoke-ends-at-once", "The jobs of a revoked worker move before its lease has ended."),
        ("stop-not-in-difference", "The difference between two assignments leaves out the stops."),
        ("half-assignment-used", "A worker acts on an assignment of which it has only some pieces."),
        ("whole-chain-sent", "A worker gets the args of all jobs of a request."),
        ("reserved-ignored", "A reserved worker takes work that names none of its labels."),
        ("report-sender-unchecked", "A report counts as one of the machine that has the work."),
        ("worker-token-admits-member", "The token of a worker admits a server."),
        ("labels-not-rechecked", "An instance is placed although its cell has lost a label since the auction."),
        ("part-labels-not-rechecked", "A part starts on a machine without its labels."),
        ("offer-started-unaccepted", "A host starts a try without accepting its offer."),
        ("offer-not-withdrawn", "A try fails with a machine that has never accepted it."),
        ("impaired-slot-handed-on", "A machine with a full disk gets the next job whenever one ends there."),
        ("slots-counted-on-owner", "A placed try takes a slot of its request's owner, and none of its host."),
        ("per-cell-ignored", "A cell gets more instances of an LRP than per_cell allows."),
        ("relabelled-not-evacuated", "An instance stays on a cell that no longer has its labels."),
        ("take-over-ends-placed-tries", "The loss of an owner ends the tries of its request on other machines."),
        ("gateway-loss-counts-as-silence", "The workers of a failed gateway get no extra time to reconnect."),
        ("system-index-not-retired", "A system LRP keeps its index for a cell that is gone or no longer matches."),
    ]),
    // The blob store
    (&[Area::Blobs], &[
        ("blob-not-synced", "A copy of a blob counts before its content is durable."),
        ("failed-copy-counted", "A voter that could not copy a blob counts for its majority."),
        ("blobs-not-repaired", "A server never fetches the blobs that it lacks."),
        ("damaged-blob-served", "A server sends a chunk without checking it."),
        ("used-blob-expires", "A blob expires while its request is live."),
        ("used-image-removed", "An image is removed while a live request names it."),
        ("lagging-server-deletes-blobs", "A restarted server deletes the blobs that its old state does not list."),
        ("server-leaves-with-blobs", "A server is removed before a majority of the others has its blobs."),
        ("blob-quota-ignored", "A full blob store accepts further blobs."),
        ("blobs-fill-the-disk", "Blobs take the room that the log needs."),
        ("full-server-fails-upload", "An upload fails at a server without room, although a majority has some."),
        ("any-blob-served", "A gateway serves blobs that no try of the worker uses."),
    ]),
    // The logs of tries
    (&[Area::Blobs], &[
        ("child-log-sought-under-root", "A server asks for the log of a step in a group by the id of the root request."),
        ("tail-repeats-log", "A reader repeats the lines that both the log and the tail have."),
        ("finished-log-pruned", "The log of a try is removed as soon as its request has ended."),
        ("worker-logs-kept", "The leader prunes the logs of servers only."),
    ]),
];

/// A simulation hardly ever shows these, because other code makes up for the code that they break. `README.md` gives
/// the reasons. Instead, a test plants each and catches it with `assert_caught`.
const MASKED: &[&str] = &[
    "dropped-entry-taken-for-refused",
    "reported-before-begun",
    "stale-term-accepted",
    "missed-reports-ignored",
    "stale-placement-accepted",
    "place-not-checked",
    "stale-task-report-accepted",
];

/// All bugs, in the order of the table.
pub fn all() -> impl Iterator<Item = Mutant> {
    TABLE.iter().flat_map(|(areas, rows)| rows.iter().map(|(name, wrong)| Mutant { name, areas, wrong }))
}

/// Finds a bug by name. The error lists similar names.
pub fn find(name: &str) -> Result<Mutant, String> {
    if let Some(found) = all().find(|mutant| mutant.name == name) {
        return Ok(found);
    }
    let words: Vec<&str> = name.split('-').filter(|word| word.len() > 2).collect();
    let is_alike = |mutant: &Mutant| words.iter().any(|word| mutant.name.contains(word));
    let alike: Vec<&str> = all().filter(is_alike).map(|mutant| mutant.name).collect();
    let hint = match alike.as_slice() {
        [] => String::new(),
        alike => format!(" (perhaps {})", alike.join(", ")),
    };
    Err(format!("no bug has this name{hint}; `sim mutants --list` shows all"))
}

/// Plants a bug into all later runs on this thread; `None` removes it.
pub fn plant(mutant: Option<Mutant>) {
    capstan_model::mutants::plant(mutant.map(|mutant| mutant.name));
}

impl Mutant {
    /// Whether other code hides it from a simulation, so that a direct test has to catch it.
    pub fn is_masked(&self) -> bool {
        MASKED.contains(&self.name)
    }
}

/// Chooses `count` bugs at random, except those that a simulation cannot catch. `date` is only the seed of the choice,
/// so it may be any string.
pub fn of_the_day(date: &str, count: usize) -> Vec<Mutant> {
    let all: Vec<Mutant> = all().filter(|mutant| !mutant.is_masked()).collect();
    let mut rng = SmallRng::seed_from_u64(xxh3_64(date.as_bytes()));
    let mut picked = index::sample(&mut rng, all.len(), count.min(all.len())).into_vec();
    picked.sort_unstable();
    picked.into_iter().map(|place| all[place]).collect()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_date_draws_some_and_always_the_same() {
        assert_eq!(of_the_day("2026-11-20", 5), of_the_day("2026-11-20", 5));
        // As many draws as there are bugs reach about 63 % of them.
        let days = (0..all().count() / 5).map(|day| format!("day {day}"));
        let drawn: BTreeSet<&str> =
            days.flat_map(|day| of_the_day(&day, 5)).map(|mutant| mutant.name).collect();
        assert!(drawn.len() > all().count() / 2, "different days draw different bugs");
        assert_eq!(
            of_the_day("2026-11-20", 1_000).len(),
            all().count() - MASKED.len(),
            "each is in the table"
        );
    }

    #[test]
    fn names_are_unique_and_descriptions_are_sentences() {
        let names: BTreeSet<&str> = all().map(|mutant| mutant.name).collect();
        assert_eq!(names.len(), all().count());
        for mutant in all() {
            assert!(mutant.wrong.ends_with('.') && !mutant.wrong.contains(". "), "{}", mutant.wrong);
        }
    }

    #[test]
    fn a_name_that_is_not_there_is_answered_with_those_like_it() {
        let refusal = find("lease-forgotten").expect_err("there is none");
        assert!(refusal.contains("lease-ignored") && !refusal.contains("retry-off-by-one"), "{refusal}");
        assert!(find("no").expect_err("there is none").starts_with("no bug has this name; "));
    }
}
