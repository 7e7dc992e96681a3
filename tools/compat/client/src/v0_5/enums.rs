//! Every variant of the new enums. The enums may gain variants, but their variants may not gain fields.

use capstan_client::{
    cluster::{ComposeVolumeKind, DeploymentFailure, ExplainedRecord, ReleaseResult},
    spin_cycle::TryCause,
};

use crate::{any, is};

pub fn with_fields() {
    match any::<DeploymentFailure>() {
        DeploymentFailure::Crashed(record) => is::<Box<ExplainedRecord>>(record),
        DeploymentFailure::NoMachine(reason) | DeploymentFailure::Update(reason) => is::<String>(reason),
        DeploymentFailure::Replaced => {}
        _ => {}
    }
}

pub fn without_fields() {
    is::<&[ComposeVolumeKind]>(&[
        ComposeVolumeKind::Anonymous,
        ComposeVolumeKind::Declared,
        ComposeVolumeKind::Directory,
        ComposeVolumeKind::External,
        ComposeVolumeKind::Instance,
        ComposeVolumeKind::Named,
        ComposeVolumeKind::Unknown,
    ]);
    is::<&[ReleaseResult]>(&[ReleaseResult::Failed, ReleaseResult::Succeeded, ReleaseResult::Unfinished]);
    is::<&[TryCause]>(&[TryCause::InnerStep, TryCause::NodeLost, TryCause::Unknown]);
}
