//! Calls about members, invitations, the certificate authority and the cluster version.

use http::Method;

use super::{
    Client, ReadOptions,
    call::{HttpRequest, HttpResponse, Repeat},
    error::CallError,
    segment,
};
use crate::cluster::{
    InvitationCreate, InvitationCreated, LabelsChange, Machine, NodeLead, NodeRemoval, VersionChange,
    VersionChanged,
};

const INVITATIONS: &str = "/cluster/v1/invitations";

impl Client {
    /// Creates a token with which new machines join. The status is 409 if the first response was lost, because
    /// a repeated call cannot show the token again.
    pub async fn invite(&self, create: &InvitationCreate) -> Result<InvitationCreated, CallError> {
        let call = self.idempotent_write(Method::POST, INVITATIONS.to_owned()).with_json(create);
        self.call(&call).await?.json()
    }

    /// Withdraws an invitation. The status is 404 if there is none.
    pub async fn withdraw_invitation(&self, id: &str) -> Result<(), CallError> {
        let call =
            HttpRequest::new(Method::DELETE, format!("{INVITATIONS}/{}", segment(id)?), Repeat::Harmless);
        let outcome = self.call_reporting_retries(&call).await;
        match outcome.result {
            // An earlier attempt withdrew the invitation, and its response was lost.
            Err(error) if outcome.repeated && error.is_not_found() => Ok(()),
            result => result.map(drop),
        }
    }

    /// Removes a node. It first hands over its work and its vote, unless it is `lost`. If the members have
    /// changed since the revision `seen`, the status is 412. If the node has volumes, it is 409.
    pub async fn remove_node(
        &self,
        node: u64,
        lost: bool,
        seen: Option<u64>,
    ) -> Result<NodeRemoval, CallError> {
        self.call(&self.removal_request(node, lost, seen)).await?.json()
    }

    /// Removes a node as [`Self::remove_node`] does, even if it has volumes. The LRPs that use those volumes wait until
    /// somebody moves the volumes.
    pub async fn remove_node_losing_volumes(
        &self,
        node: u64,
        lost: bool,
        seen: Option<u64>,
    ) -> Result<NodeRemoval, CallError> {
        let mut call = self.removal_request(node, lost, seen);
        call.query.push(("lose_volumes", "true".to_owned()));
        self.call(&call).await?.json()
    }

    /// Removes a worker, and refuses its key at once. Its jobs move when their leases have ended.
    pub async fn revoke_worker(&self, node: u64, lose_volumes: bool) -> Result<NodeRemoval, CallError> {
        let mut call = self.removal_request(node, false, None);
        call.query.push(("now", "true".to_owned()));
        if lose_volumes {
            call.query.push(("lose_volumes", "true".to_owned()));
        }
        self.call(&call).await?.json()
    }

    /// Changes the name and the labels of a server or a worker. The status is 409 if the name is taken.
    pub async fn label_node(&self, node: u64, change: &LabelsChange) -> Result<Machine, CallError> {
        let call = self.idempotent_write(Method::PATCH, format!("/cluster/v1/nodes/{node}/labels"));
        self.call(&call.with_json(change)).await?.json()
    }

    fn removal_request(&self, node: u64, lost: bool, seen: Option<u64>) -> HttpRequest {
        let mut call = self.idempotent_write(Method::DELETE, format!("/cluster/v1/nodes/{node}"));
        if lost {
            call.query.push(("lost", "true".to_owned()));
        }
        call.if_match(seen)
    }

    /// Makes a node the leader. Returns before it leads. The status is 409 if the node cannot lead now.
    pub async fn lead_node(&self, node: u64) -> Result<NodeLead, CallError> {
        let path = format!("/cluster/v1/nodes/{node}/lead");
        self.call(&HttpRequest::new(Method::POST, path, Repeat::Harmless)).await?.json()
    }

    /// Reads the certificates of the cluster's authority, in PEM. The status is 404 before version 2.
    pub async fn ca(&self) -> Result<String, CallError> {
        let call = HttpRequest::read("/cluster/v1/ca.pem".to_owned(), ReadOptions::default());
        Ok(text(&self.call(&call).await?))
    }

    /// Replaces the certificate authority, and returns the certificates that clients trust from now on.
    pub async fn rotate_ca(&self) -> Result<String, CallError> {
        let call = self.idempotent_write(Method::POST, "/cluster/v1/ca/rotate".to_owned());
        Ok(text(&self.call(&call).await?))
    }

    /// Finalizes or holds the next cluster version. Returns before the cluster has it. The status is 409 if a
    /// node does not support it.
    pub async fn change_version(&self, change: VersionChange) -> Result<VersionChanged, CallError> {
        let call = HttpRequest::new(Method::PUT, "/cluster/v1/version".to_owned(), Repeat::Harmless);
        self.call(&call.with_json(&change)).await?.json()
    }
}

fn text(response: &HttpResponse) -> String {
    String::from_utf8_lossy(&response.body).into_owned()
}
