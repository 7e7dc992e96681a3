//! The Rust type of the values in each table, from which a test derives [the schema](crate::machine::schema).

use std::sync::Arc;

use serde::de::DeserializeOwned;

use super::{ArchiveRow, LiveRow, Table};
use crate::{
    auth, backups, blobs, certificates,
    cluster::{self, members, workers},
    history,
    ids::{NodeId, RequestId},
    machine::{idempotency, session, state},
    processes::{compose, lrp, task, volumes},
    requests::{self, run, triggers},
    secrets,
    time::Timestamp,
    variables,
};

/// A function of a type.
pub trait TypeVisitor {
    type Output;

    fn visit<V: DeserializeOwned>(self) -> Self::Output;
}

impl Table {
    /// Calls the visitor with the type of this table's values; `None` for the rows of the store.
    pub fn visit_value_type<T: TypeVisitor>(self, visitor: T) -> Option<T::Output> {
        Some(match self {
            Self::Store => return None,
            Self::Tick => visitor.visit::<LiveRow<state::Tick>>(),
            Self::Cluster => visitor.visit::<LiveRow<cluster::Cluster>>(),
            Self::Setting => visitor.visit::<LiveRow<cluster::settings::Setting>>(),
            Self::Node => visitor.visit::<LiveRow<cluster::nodes::NodeRecord>>(),
            Self::Session => visitor.visit::<LiveRow<session::SessionRow>>(),
            Self::SessionReplies => visitor.visit::<LiveRow<Vec<session::NumberedReply>>>(),
            Self::Variable => visitor.visit::<LiveRow<variables::Variable>>(),
            Self::Idempotency => visitor.visit::<LiveRow<idempotency::IdempotentReply>>(),
            Self::History => visitor.visit::<LiveRow<history::History>>(),
            Self::Archive => visitor.visit::<LiveRow<requests::archive::Archive>>(),
            Self::Member => visitor.visit::<LiveRow<members::Member>>(),
            Self::Invitation => visitor.visit::<LiveRow<members::Invitation>>(),
            Self::Unreleased => visitor.visit::<LiveRow<cluster::new_cluster::ClusterHold>>(),
            Self::Worker => visitor.visit::<LiveRow<workers::Worker>>(),
            Self::HighestWorker => visitor.visit::<LiveRow<NodeId>>(),
            Self::Request => visitor.visit::<LiveRow<requests::request::RequestProgress>>(),
            Self::Chain => visitor.visit::<LiveRow<requests::command::CreateRequest>>(),
            Self::Job => visitor.visit::<LiveRow<requests::job::Job>>(),
            Self::Sequence => visitor.visit::<LiveRow<run::sequence::SequenceProgress>>(),
            Self::Parallel => visitor.visit::<LiveRow<run::parallel::ParallelProgress>>(),
            Self::Terms => visitor.visit::<LiveRow<requests::policy::RequestPolicy>>(),
            Self::Control => visitor.visit::<LiveRow<run::control::Control>>(),
            Self::Host => visitor.visit::<LiveRow<requests::placement::hosts::Host>>(),
            Self::LrpDefinition => visitor.visit::<LiveRow<lrp::definition::Definition>>(),
            Self::LrpChangeable => visitor.visit::<LiveRow<lrp::desired::ChangeableRow>>(),
            Self::ActualLrp | Self::StrandedLrp => {
                visitor.visit::<lrp::actual::ActualRow<lrp::actual::ActualRecord>>()
            }
            Self::Domain => visitor.visit::<LiveRow<Option<Timestamp>>>(),
            Self::Cell => visitor.visit::<LiveRow<lrp::cell::Cell>>(),
            Self::LrpVersion => visitor.visit::<LiveRow<lrp::version::LrpVersion>>(),
            Self::Rollout => visitor.visit::<LiveRow<lrp::rollout::Rollout>>(),
            Self::Restart => visitor.visit::<LiveRow<lrp::restart::Restart>>(),
            Self::TaskDefinition => visitor.visit::<LiveRow<task::definition::TaskDefinition>>(),
            Self::Task => visitor.visit::<LiveRow<task::TaskRow>>(),
            Self::AuthPolicy => visitor.visit::<LiveRow<auth::policy::AuthPolicy>>(),
            Self::Token => visitor.visit::<LiveRow<auth::token::Token>>(),
            Self::AuditTrail => visitor.visit::<LiveRow<auth::audit::AuditRange>>(),
            Self::SpecVersion => visitor.visit::<LiveRow<requests::spec_store::VersionRecord>>(),
            Self::SpecText => visitor.visit::<LiveRow<Arc<str>>>(),
            Self::Authority => visitor.visit::<LiveRow<members::Authority>>(),
            Self::TokenOrigin => visitor.visit::<LiveRow<auth::sign_in::SessionOrigin>>(),
            Self::Secret => visitor.visit::<LiveRow<secrets::Secret>>(),
            Self::SecretKeys => visitor.visit::<LiveRow<secrets::KeyIds>>(),
            Self::Triggers => visitor.visit::<LiveRow<triggers::Head>>(),
            Self::Trigger => visitor.visit::<LiveRow<triggers::Trigger>>(),
            Self::PendingTrigger => visitor.visit::<LiveRow<triggers::PendingStart>>(),
            Self::Volume => visitor.visit::<LiveRow<volumes::Volume>>(),
            Self::Labels => visitor.visit::<LiveRow<cluster::labels::Labels>>(),
            Self::RemovedName => visitor.visit::<LiveRow<Arc<str>>>(),
            Self::Blob => visitor.visit::<LiveRow<blobs::Blob>>(),
            Self::Image => visitor.visit::<LiveRow<blobs::StoredImage>>(),
            Self::Ingress => visitor.visit::<LiveRow<certificates::Setup>>(),
            Self::Certificate => visitor.visit::<LiveRow<certificates::HostRecord>>(),
            Self::Compose => visitor.visit::<LiveRow<compose::RecordRow>>(),
            Self::Release => visitor.visit::<LiveRow<compose::Release>>(),
            Self::Manifest => visitor.visit::<LiveRow<compose::manifest::SizedManifest>>(),
            Self::StackHolder => visitor.visit::<LiveRow<compose::Holder>>(),
            Self::BackupRepository => visitor.visit::<LiveRow<backups::Repository>>(),
            Self::Backup => visitor.visit::<LiveRow<backups::catalog::BackupRecord>>(),
            Self::BackupSubject => visitor.visit::<LiveRow<backups::SubjectStatus>>(),
            Self::BackupPolicy => visitor.visit::<LiveRow<backups::PolicyRow>>(),
            Self::BackupJob => visitor.visit::<LiveRow<backups::job::RepositoryJob>>(),
            Self::Incident => visitor.visit::<LiveRow<triggers::IncidentReason>>(),
            Self::RetainedPause => visitor.visit::<LiveRow<triggers::RetainedPause>>(),
            Self::FinishedRequest => visitor.visit::<ArchiveRow<requests::FinishedRow>>(),
            Self::FinishedChain => visitor.visit::<ArchiveRow<requests::command::CreateRequest>>(),
            Self::FinishedJobs => visitor.visit::<ArchiveRow<Vec<requests::FinishedJob>>>(),
            Self::JobLog => visitor.visit::<ArchiveRow<requests::JobLogRow>>(),
            Self::FinishedTerms => visitor.visit::<ArchiveRow<requests::FinishedTermsRow>>(),
            Self::Decision => visitor.visit::<ArchiveRow<run::approval::ApprovalRecord>>(),
            Self::FinishedData => visitor.visit::<ArchiveRow<requests::FinishedDataRow>>(),
            Self::Try => visitor.visit::<ArchiveRow<requests::TryRow>>(),
            Self::Child => visitor.visit::<ArchiveRow<requests::ChildRow>>(),
            Self::ByCreation | Self::ByType | Self::ByUser | Self::ByState | Self::ByArg => {
                visitor.visit::<ArchiveRow<requests::Fingerprint>>()
            }
            Self::ByLength => visitor.visit::<ArchiveRow<(requests::Fingerprint, Timestamp)>>(),
            Self::ByEnd => visitor.visit::<ArchiveRow<RequestId>>(),
            Self::ByRetryOf => visitor.visit::<ArchiveRow<()>>(),
            Self::Event => visitor.visit::<ArchiveRow<history::EventRow>>(),
            Self::Audit => visitor.visit::<ArchiveRow<auth::audit::RecordRow>>(),
        })
    }
}
