//! The new constructors, conversions and methods of arguments, results and errors.

use std::collections::{BTreeMap, BTreeSet};

use capstan_client::{
    CallError, OneOff, VolumeComparison,
    cluster::{
        ComposeBuild, ComposeList, ComposeMount, ComposeProject, ComposeRecord, ComposeRelease,
        ComposeRollback, ComposeService, ComposeTask, ComposeVolume, ComposeVolumeKind, Deployment,
        DiskSpace, DiskUsage, ExplainedDesire, ExplainedRecord, LrpExplanation, MachineFacts, Outage,
        ReleaseResult, ReleasedService, RollbackPlan, VolumeLeftEvent,
    },
    doctor::Finding,
    spin_cycle::UtcTime,
};

use crate::{any, is};

pub fn defaults() {
    is::<(ComposeBuild, ComposeList, ComposeMount, ComposeProject, ComposeRecord)>(Default::default());
    is::<(ComposeRelease, ComposeRollback, ComposeService, ComposeTask)>(Default::default());
    is::<(ComposeVolume, ComposeVolumeKind, ReleaseResult, ReleasedService)>(Default::default());
    is::<(MachineFacts, OneOff, Outage, RollbackPlan, VolumeComparison, VolumeLeftEvent)>(Default::default());
}

pub fn constructors() {
    is::<fn(&str, &str, &str) -> ComposeMount>(ComposeMount::new);
    is::<fn(u32, u64, bool) -> ComposeRollback>(ComposeRollback::new);
    is::<fn(ComposeVolumeKind, &str) -> ComposeVolume>(ComposeVolume::new);
    is::<fn(LrpExplanation, u32) -> Option<Deployment>>(Deployment::of);
    is::<fn(DiskSpace) -> DiskUsage>(DiskUsage::from);
}

pub fn releases(record: &mut ComposeRecord, release: &ComposeRelease, number: u32) {
    is::<u32>(record.add_release(any::<ComposeRelease>()));
    is::<[Option<&ComposeRelease>; 3]>([
        record.good_before(number),
        record.previous(),
        record.release(number),
    ]);
    is::<String>(release.description());
    is::<BTreeSet<String>>(release.differences(any::<&BTreeMap<String, ReleasedService>>()));
    is::<fn(ReleaseResult) -> &'static str>(ReleaseResult::name);
}

pub fn diagnosis(deployment: &Deployment, guid: &str, version: u32) {
    is::<Option<(String, Option<u32>)>>(deployment.describe_failure(guid, version));
    is::<String>(deployment.next_step(guid, version));
    is::<fn(&CallError) -> bool>(CallError::is_unavailable);
    is::<fn(&DiskSpace) -> bool>(DiskSpace::is_nearly_full);
    is::<fn(ExplainedDesire) -> Option<String>>(ExplainedDesire::lack_of_machines);
    is::<fn(&ExplainedRecord, Option<UtcTime>) -> bool>(ExplainedRecord::has_just_restarted);
    is::<fn(&MachineFacts) -> bool>(MachineFacts::show_problem);
    is::<fn(&Outage) -> Finding>(Outage::finding);
}
