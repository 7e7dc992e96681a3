//! The new API calls of `Client`, with the types of their parameters and results.

use std::{collections::BTreeMap, path::Path};

use bytes::Bytes;
use capstan_client::{
    ArtifactStream, Client, JobOutputQuery, JobOutputStream, PushError, ReadOptions,
    cluster::{
        ArtifactEntry, HostCertificate, ImageEntry, IngressConfig, IngressRoute, IssuerConfig, Issuers,
        LrpApplied, LrpManifest, LrpPlan, ProjectCreate, ProjectEffect, ProjectEntry, ProjectUpdate, SsoFlow,
        TokenCreated, VolumeTransferStart, VolumeTransferStarted,
    },
    receptor::TaskCreate,
};

use super::extended;
use crate::{any, is, returns};

pub fn access(client: &Client, name: &str) {
    returns::<Issuers>(client.issuers());
    returns::<Vec<String>>(client.set_issuers(any::<&Issuers>()));
    is::<BTreeMap<String, IssuerConfig>>(any::<Issuers>());
    returns::<TokenCreated>(client.exchange_id_token(name));
    returns::<SsoFlow>(client.start_sso(name, name));
    returns::<TokenCreated>(client.finish_sso(any::<&SsoFlow>(), name));
}

pub fn projects(client: &Client, name: &str) {
    is::<Client>(any::<Client>().for_project(name));
    returns::<Vec<ProjectEntry>>(client.projects());
    returns::<ProjectEffect>(client.create_project(any::<&ProjectCreate>(), true));
    returns::<ProjectEffect>(client.update_project(name, any::<&ProjectUpdate>()));
    returns::<ProjectEffect>(client.remove_project(name, true));
}

pub fn ingress(client: &Client, name: &str) {
    returns::<Vec<IngressRoute>>(client.ingress_routes());
    returns::<Option<IngressConfig>>(client.ingress_config());
    returns::<()>(client.set_ingress_config(any::<&IngressConfig>()));
    returns::<()>(client.delete_ingress_config());
    returns::<Vec<HostCertificate>>(client.ingress_certificates());
    returns::<()>(client.retry_certificate(name));
    returns::<String>(client.ingress_ca());
}

pub fn requests(client: &Client, name: &str, options: ReadOptions, query: JobOutputQuery) {
    returns::<Vec<ArtifactEntry>>(client.artifacts(name, options));
    returns::<ArtifactStream>(client.artifact(name, name));
    returns::<Option<Bytes>>(any::<&mut ArtifactStream>().next());
    returns::<JobOutputStream>(client.search_job_output(name, name, query, name, any::<u32>()));
}

pub fn workloads(client: &Client, version: Option<u32>, origin: Option<(&str, Option<&str>)>) {
    returns::<(LrpApplied, Vec<String>)>(client.apply_extended_lrp(
        extended::<LrpManifest, _>(),
        version,
        origin,
    ));
    returns::<LrpPlan>(client.plan_extended_lrp(extended::<LrpManifest, _>(), version));
    returns::<()>(client.create_extended_task(extended::<TaskCreate, _>()));
}

pub fn storage(client: &Client, name: &str) {
    returns::<Vec<ImageEntry>>(client.images());
    returns::<()>(client.remove_image(name));
    returns::<VolumeTransferStarted>(client.start_volume_transfer(name, any::<&VolumeTransferStart>()));
}

pub fn push_image(
    client: &Client,
    name: &str,
    dir: &Path,
    progress: impl FnMut(u64, u64) + Send,
) -> impl Future<Output = Result<ImageEntry, PushError>> + Send {
    client.push_image(name, dir, progress)
}
