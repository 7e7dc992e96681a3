//! The new constructors, conversions and methods of arguments, results and errors.

use std::error::Error;

use capstan_client::{
    CallError, Container, Extended, Extras, Image, Mount, PathOptions, PushError,
    attention::Attention,
    cluster::{
        ArtifactEntry, BlobStoreStatus, BlobUpload, CertificateIssuer, ClusterStatus, HookDelivery,
        HostCertificate, ImageDefaults, ImageEntry, ImageList, ImagePush, IngressConfig, IngressRoute,
        IssuerConfig, IssuerGrant, JobOutputLine, LrpManifest, LrpPlan, LrpSummary, LrpUpdate, LrpVersion,
        OpenUpdate, OutlineItem, PastEvent, PlacementError, PlacementErrorKind, PlannedJob, ProjectCreate,
        ProjectEffect, ProjectEntry, ProjectHandover, ProjectList, ProjectUpdate, RequestOutline, SsoFlow,
        SsoStart, TokenExchange, TriggerEntry, TriggerMiss, UpdateFailure, VolumeEntry, VolumeTransferKind,
        VolumeTransferStart, VolumeTransferStarted,
    },
    doctor::{Finding, NextStep, Problem},
    receptor::{OutputEvent, OutputLine, OutputStream, TaskCreate},
    spin_cycle::UtcTime,
    words::events::{Part, Sentence},
};

use crate::{any, is};

pub fn defaults() {
    is::<(Extended<TaskCreate>, Extras, PathOptions, PlannedJob, VolumeTransferStarted)>(Default::default());
    is::<(ArtifactEntry, BlobStoreStatus, BlobUpload, ImageDefaults, ImageList)>(Default::default());
    is::<(CertificateIssuer, HostCertificate, IngressConfig, IngressRoute)>(Default::default());
    is::<(IssuerConfig, IssuerGrant, SsoFlow, SsoStart, TokenExchange)>(Default::default());
    is::<(ProjectCreate, ProjectUpdate)>(Default::default());
    is::<(ProjectEffect, ProjectEntry, ProjectHandover, ProjectList)>(Default::default());
}

pub fn constructors() {
    is::<fn(Vec<Finding>, Vec<OpenUpdate>, Vec<LrpSummary>, Vec<TriggerEntry>) -> Attention>(Attention::of);
    is::<fn(UtcTime, u16, Result<String, String>) -> HookDelivery>(HookDelivery::new);
    is::<fn(String, String, UtcTime) -> ImageEntry>(ImageEntry::new);
    is::<fn(OutputStream, String) -> JobOutputLine>(JobOutputLine::new);
    is::<fn(OutputStream, String) -> JobOutputLine>(JobOutputLine::note);
    is::<fn(PlacementErrorKind, Vec<String>) -> PlacementError>(PlacementError::new);
    is::<fn(u32, Option<PlacementError>, bool) -> UpdateFailure>(UpdateFailure::new);
    is::<fn(VolumeTransferKind, Option<String>, u64) -> VolumeTransferStart>(VolumeTransferStart::new);
}

pub fn extras<T>(volumes: &[Mount], container: Option<&Container>) {
    is::<Extended<T>>(Extended::new(any::<T>(), any::<Extras>()));
    is::<Extended<T>>(Extended::from(any::<T>()));
    is::<&T>(any::<&Extended<T>>());
    is::<&mut T>(any::<&mut Extended<T>>());
    is::<bool>(any::<&Extras>().is_empty());
    is::<Option<&str>>(any::<&Extras>().images().next());
    is::<Vec<&str>>(any::<&Extras>().kept_paths(volumes, container));
    is::<Option<u32>>(any::<&PathOptions>().permissions());
    is::<Extended<LrpManifest>>(any::<&LrpVersion>().extended());
    is::<Option<Extended<LrpManifest>>>(any::<&LrpPlan>().extended_before());
    is::<Extended<LrpManifest>>(any::<&LrpPlan>().extended_after());
}

pub fn images<E>(name: &str, blob: &[u8], read: impl Fn(&str) -> Result<String, E>) {
    is::<bool>(any::<&Image>().is_stored());
    is::<bool>(Image::runs_on(name, name));
    is::<Option<&str>>(Image::hex_of(name));
    is::<serde_json::Result<ImageDefaults>>(ImageDefaults::read(any::<String>(), blob));
    is::<Result<ImagePush, E>>(ImagePush::read(name, read));
    is::<PushError>(PushError::from(any::<CallError>()));
    is::<Box<dyn Error + Send + Sync>>(Box::new(any::<PushError>()));
}

pub fn findings<S: Into<String>>(next: impl Into<NextStep>) {
    is::<Finding>(Finding::new(any::<Problem>(), any::<S>(), any::<S>(), next));
    is::<NextStep>(NextStep::run(any::<S>()));
    is::<NextStep>(NextStep::from(any::<S>()));
    is::<NextStep>(any::<NextStep>().after(any::<S>()));
    is::<String>(any::<&NextStep>().to_string());
}

pub fn methods_of_results(name: &str) {
    is::<String>(any::<&ArtifactEntry>().remark(name));
    is::<&'static str>(any::<CertificateIssuer>().name());
    is::<String>(any::<&ClusterStatus>().name_of(any::<u64>()));
    is::<String>(any::<&ClusterStatus>().names_of(any::<&[u64]>()));
    is::<&'static str>(any::<&JobOutputLine>().ending());
    is::<Option<UpdateFailure>>(any::<&LrpUpdate>().cause(name, any::<u32>()));
    is::<Option<OutputEvent>>(any::<&OutputLine>().event_or_inferred());
    is::<Option<&OutlineItem>>(any::<&RequestOutline>().jobs().next());
    is::<Vec<Part>>(any::<&Sentence>().gist(any::<&PastEvent>()));
    is::<Option<&TriggerMiss>>(any::<&TriggerEntry>().open_miss());
    is::<&'static str>(any::<&VolumeEntry>().activity());
}
