//! Properties that must hold at every moment, one in each file. `capstan-invariants` has those that
//! read only the log.

mod acknowledged_are_kept;
mod applied_grows;
mod approvals_are_decided;
mod artifacts_are_kept;
mod assignments_are_true;
mod blobs_are_kept;
mod budget_is_kept;
mod cells_report_truly;
mod certificates_are_kept;
mod chain;
mod children_follow_parents;
mod committed_agreement;
mod committed_is_kept;
pub(crate) mod convergence_leaves_nothing;
mod crashed_instances_restart;
mod cursors_are_honoured;
pub(crate) mod data_backups;
mod deadlines;
mod election_safety;
mod ends_are_true;
mod ends_fire_once;
mod events_are_true;
mod events_arrive;
mod events_in_order;
mod finally_runs_once;
mod former_lives_run_nothing;
mod free_of_bugs;
mod healthy_instances_stay;
mod held_runs_nothing;
mod impaired_are_avoided;
mod incidents_follow_problems;
mod indexes_keep_their_past;
pub(crate) mod instances_match_desires;
mod jobs_find_images;
mod kept_units_continue;
mod last_copies_are_kept;
mod lease_faults;
mod locks_are_fair;
mod locks_exclude;
mod log_matching;
mod log_time_is_true;
mod logs_survive;
mod lost_nodes_have_no_lease;
pub(crate) mod memberships;
mod networks_are_private;
mod new_clusters_keep_data;
mod new_voters_respond;
mod newest_apply_wins;
mod newest_request_wins;
mod no_event_is_missed;
mod nodes_return;
mod nothing_before_its_version;
mod old_programs_stop;
mod on_sound_disks;
mod orders_are_sparing;
mod orders_are_timely;
mod pauses_last;
mod positions_in_order;
pub(crate) mod ready_nodes_replicate;
mod releases;
mod requests_end;
mod requests_keep_their_specs;
mod schedules_fire_once;
mod secrets_stay_secret;
mod sites_stay_online;
mod sound_disks_read_true;
mod sound_state;
mod stalls;
mod steps_get_their_resources;
mod steps_get_what_was_sent;
mod steps_match_reference;
mod steps_see_their_inputs;
mod steps_survive;
mod stop_is_final;
mod stopped_are_not_complete;
mod stops_are_told;
mod streams_begin_exactly;
mod streams_begin_now;
#[cfg(test)]
mod testing;
mod tries_are_accounted;
mod tries_are_apart;
mod tries_start_claimed;
mod units_start_claimed;
pub(crate) mod updates_end;
mod updates_keep_copies;
mod volumes_have_one_writer;
pub(crate) mod volumes_keep_their_data;
mod voters_have_caught_up;
mod votes_grow;
mod votes_move_by_rule;
mod what_is_kept_stays;
mod wishes_are_done_once;
mod worker_leases_are_true;
mod workers_see_only_their_work;
mod workspaces_are_adopted;
mod workspaces_stay;

use self::on_sound_disks::OnSoundDisks;
use crate::oracle::Observation;

/// A property of all observations so far.
pub trait Invariant: Send {
    /// The property, as a sentence.
    fn name(&self) -> &'static str;

    /// Takes the next observation. The error describes the violation.
    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String>;
}

/// An invariant of the committed log.
struct OfLog(Box<dyn capstan_invariants::Invariant>);

impl Invariant for OfLog {
    fn name(&self) -> &'static str {
        self.0.name()
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::Committed(committed) => self.0.observe(committed),
            _ => Ok(()),
        }
    }
}

/// The invariants that hold whatever clients send.
pub(crate) fn of_any_run() -> Vec<Box<dyn Invariant>> {
    of_nodes().into_iter().chain(deadlines::all()).chain(of_log()).collect()
}

/// Returns the invariants that rely on the names and arguments of the random loads. They do not apply to scenarios,
/// which use other names.
pub(crate) fn of_loads() -> Vec<Box<dyn Invariant>> {
    let of_others: Vec<Box<dyn Invariant>> = vec![
        Box::<steps_see_their_inputs::StepsSeeTheirInputs>::default(),
        Box::<secrets_stay_secret::SecretsStaySecret>::default(),
        Box::<schedules_fire_once::SchedulesFireOnce>::default(),
        Box::<ends_fire_once::EndsFireOnce>::default(),
        Box::<wishes_are_done_once::WishesAreDoneOnce>::default(),
    ];
    of_others.into_iter().chain(releases::all()).collect()
}

/// Returns the invariants that hold for a restored or recovered cluster. The others are left out, because they compare
/// with the calls, nodes and clocks of the old cluster, or need a log without gaps.
pub(crate) fn of_new_cluster() -> Vec<Box<dyn Invariant>> {
    let of_nodes: Vec<Box<dyn Invariant>> = vec![
        Box::<election_safety::ElectionSafety>::default(),
        Box::<OnSoundDisks<votes_grow::VotesGrow>>::default(),
        Box::<log_matching::LogMatching>::default(),
        Box::<OnSoundDisks<positions_in_order::PositionsInOrder>>::default(),
        Box::<OnSoundDisks<logs_survive::LogsSurvive>>::default(),
        Box::<acknowledged_are_kept::AcknowledgedAreKept>::default(),
        Box::<committed_agreement::CommittedAgreement>::default(),
        Box::<applied_grows::AppliedGrows>::default(),
        Box::<sound_state::SoundState>::default(),
        Box::<free_of_bugs::FreeOfBugs>::default(),
        Box::<tries_start_claimed::TriesStartClaimed>::default(),
        Box::<ends_are_true::EndsAreTrue>::default(),
        Box::<stop_is_final::StopIsFinal>::default(),
        Box::<requests_end::RequestsEnd>::default(),
        Box::<tries_are_apart::TriesAreApart>::default(),
        Box::<former_lives_run_nothing::FormerLivesRunNothing>::default(),
        Box::<nodes_return::NodesReturn>::default(),
        Box::<instances_match_desires::InstancesMatchDesires>::default(),
        Box::<units_start_claimed::UnitsStartClaimed>::default(),
        Box::<kept_units_continue::KeptUnitsContinue>::default(),
        Box::<updates_end::UpdatesEnd>::default(),
        Box::<held_runs_nothing::HeldRunsNothing>::default(),
        Box::<new_clusters_keep_data::NewClustersKeepData>::default(),
        Box::<children_follow_parents::ChildrenFollowParents>::default(),
        Box::<finally_runs_once::FinallyRunsOnce>::default(),
        Box::<locks_are_fair::LocksAreFair>::default(),
        Box::new(newest_request_wins::NewestRequestWins),
        Box::<locks_exclude::LocksExclude>::default(),
    ];
    of_nodes.into_iter().chain(of_log()).collect()
}

fn of_log() -> impl Iterator<Item = Box<dyn Invariant>> {
    capstan_invariants::all().into_iter().map(|invariant| Box::new(OfLog(invariant)) as Box<dyn Invariant>)
}

/// The invariants that need more than the log.
fn of_nodes() -> Vec<Box<dyn Invariant>> {
    vec![
        Box::<election_safety::ElectionSafety>::default(),
        Box::<OnSoundDisks<votes_grow::VotesGrow>>::default(),
        Box::<log_matching::LogMatching>::default(),
        Box::<committed_is_kept::CommittedIsKept>::default(),
        Box::<OnSoundDisks<positions_in_order::PositionsInOrder>>::default(),
        Box::<OnSoundDisks<logs_survive::LogsSurvive>>::default(),
        Box::<OnSoundDisks<sound_disks_read_true::SoundDisksReadTrue>>::default(),
        Box::<acknowledged_are_kept::AcknowledgedAreKept>::default(),
        Box::<committed_agreement::CommittedAgreement>::default(),
        Box::<applied_grows::AppliedGrows>::default(),
        Box::<sound_state::SoundState>::default(),
        Box::<free_of_bugs::FreeOfBugs>::default(),
        Box::<tries_start_claimed::TriesStartClaimed>::default(),
        Box::<ends_are_true::EndsAreTrue>::default(),
        Box::<stop_is_final::StopIsFinal>::default(),
        Box::<requests_end::RequestsEnd>::default(),
        Box::<tries_are_apart::TriesAreApart>::default(),
        Box::<tries_are_accounted::TriesAreAccounted>::default(),
        Box::<former_lives_run_nothing::FormerLivesRunNothing>::default(),
        Box::<lost_nodes_have_no_lease::LostNodesHaveNoLease>::default(),
        Box::<stops_are_told::StopsAreTold>::default(),
        Box::<stopped_are_not_complete::StoppedAreNotComplete>::default(),
        Box::<approvals_are_decided::ApprovalsAreDecided>::default(),
        Box::<log_time_is_true::LogTimeIsTrue>::default(),
        Box::<nodes_return::NodesReturn>::default(),
        Box::<instances_match_desires::InstancesMatchDesires>::default(),
        Box::<healthy_instances_stay::HealthyInstancesStay>::default(),
        Box::<pauses_last::PausesLast>::default(),
        Box::<crashed_instances_restart::CrashedInstancesRestart>::default(),
        Box::<last_copies_are_kept::LastCopiesAreKept>::default(),
        Box::<units_start_claimed::UnitsStartClaimed>::default(),
        Box::<cells_report_truly::CellsReportTruly>::default(),
        Box::<events_in_order::EventsInOrder>::default(),
        Box::<no_event_is_missed::NoEventIsMissed>::default(),
        Box::<cursors_are_honoured::CursorsAreHonoured>::default(),
        Box::<streams_begin_exactly::StreamsBeginExactly>::default(),
        Box::<streams_begin_now::StreamsBeginNow>::default(),
        Box::<events_are_true::EventsAreTrue>::default(),
        Box::<events_arrive::EventsArrive>::default(),
        Box::<requests_keep_their_specs::RequestsKeepTheirSpecs>::default(),
        Box::<what_is_kept_stays::WhatIsKeptStays>::default(),
        Box::<votes_move_by_rule::VotesMoveByRule>::default(),
        Box::<voters_have_caught_up::VotersHaveCaughtUp>::default(),
        Box::<new_voters_respond::NewVotersRespond>::default(),
        Box::<incidents_follow_problems::IncidentsFollowProblems>::default(),
        Box::<kept_units_continue::KeptUnitsContinue>::default(),
        Box::<convergence_leaves_nothing::ConvergenceLeavesNothing>::default(),
        Box::<newest_apply_wins::NewestApplyWins>::default(),
        Box::<updates_keep_copies::UpdatesKeepCopies>::default(),
        Box::<updates_end::UpdatesEnd>::default(),
        Box::<blobs_are_kept::BlobsAreKept>::default(),
        Box::<budget_is_kept::BudgetIsKept>::default(),
        Box::<nothing_before_its_version::NothingBeforeItsVersion>::default(),
        Box::<old_programs_stop::OldProgramsStop>::default(),
        Box::<children_follow_parents::ChildrenFollowParents>::default(),
        Box::<finally_runs_once::FinallyRunsOnce>::default(),
        Box::<workspaces_stay::WorkspacesStay>::default(),
        Box::<workspaces_are_adopted::WorkspacesAreAdopted>::default(),
        Box::<steps_get_what_was_sent::StepsGetWhatWasSent>::default(),
        Box::<artifacts_are_kept::ArtifactsAreKept>::default(),
        Box::<certificates_are_kept::CertificatesAreKept>::default(),
        Box::<steps_match_reference::StepsMatchReference>::default(),
        Box::<steps_survive::StepsSurvive>::default(),
        Box::<locks_are_fair::LocksAreFair>::default(),
        Box::new(newest_request_wins::NewestRequestWins),
        Box::<locks_exclude::LocksExclude>::default(),
        Box::<orders_are_sparing::OrdersAreSparing>::default(),
        Box::<orders_are_timely::OrdersAreTimely>::default(),
        Box::<sites_stay_online::SitesStayOnline>::default(),
        Box::<steps_get_their_resources::StepsGetTheirResources>::default(),
        Box::<volumes_have_one_writer::VolumesHaveOneWriter>::default(),
        Box::<volumes_keep_their_data::VolumesKeepTheirData>::default(),
        Box::<indexes_keep_their_past::IndexesKeepTheirPast>::default(),
        Box::<jobs_find_images::JobsFindImages>::default(),
        Box::<impaired_are_avoided::ImpairedAreAvoided>::default(),
        Box::<assignments_are_true::AssignmentsAreTrue>::default(),
        Box::<networks_are_private::NetworksArePrivate>::default(),
        Box::<worker_leases_are_true::WorkerLeasesAreTrue>::default(),
        Box::<workers_see_only_their_work::WorkersSeeOnlyTheirWork>::default(),
    ]
}
