//! `/cluster/v1/invitations`: tokens with which machines join. Only the response to a creation has the token.

use capstan_model::{
    cluster::{
        members::{self, InvitationId, Invite, JoinToken, MembersCommand},
        workers::{InviteWorkers, WorkerTerms, WorkersCommand},
    },
    ids::NodeId,
    machine::{command::Command, rejection::Rejection, reply::CommandOutput, state::State},
};
use capstan_raft_store::{
    handle::{CommittedReply, Consistency},
    ports::Entropy,
};
use capstan_types::cluster::{InvitationCreate, InvitationCreated};
use http::StatusCode;

use crate::{
    cluster::refused,
    context::{Context, auth},
    http::{
        error::{ApiError, members::MemberRefusal},
        json_body,
        quote::excerpt,
        request::RequestHead,
        response::{self, Response, at_index},
        times::utc,
    },
    ops::status::members::address,
};

/// The lifetime of a token unless the caller chooses another.
const LIFETIME_SECS: u64 = 3_600;
/// The most addresses in a token.
const ADDRESSES_MAX: usize = 3;

/// Creates an invitation, and responds with its join token. The cluster stores only the token's hash, so it can be
/// shown only once.
pub(crate) async fn create(api: &Context, head: &RequestHead<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let create: InvitationCreate = json_body::read_or_default(body)?;
    let cluster = &api.parts.cluster;
    let mut token = JoinToken { is_worker: create.worker, ..generate(&*api.parts.entropy) };
    let command = command(cluster.view().state(), create, &token)?;
    let CommittedReply { reply, index } = cluster.propose(command, auth::options(head, body)?).await?;
    let CommandOutput::Invited { id } = reply? else { unreachable!("an invitation is answered as one") };
    // A repeat with the same idempotency key gets the id of the first call.
    if id != token.id {
        return Err(MemberRefusal::TokenShown { id }.into());
    }
    let view = cluster.read(Consistency::AtLeast(index)).await?;
    let state = view.state();
    token.addresses = addresses(state, cluster.node_id());
    // Another caller may have withdrawn the invitation already.
    let expires_at =
        state.members.invitation(id).map_or(state.log_time(), |invitation| invitation.expires_at);
    let created =
        InvitationCreated { id: id.to_string(), token: token.to_string(), expires_at: utc(expires_at) };
    Ok(at_index(response::json(StatusCode::CREATED, &created), index))
}

/// Builds the command that invites workers or servers. Refuses fields that apply only to the other kind.
fn command(state: &State, create: InvitationCreate, token: &JoinToken) -> Result<Command, ApiError> {
    let InvitationCreate { uses, expires_in_seconds, learner, replaces, worker, labels, reserved } = create;
    let id = token.id;
    let hash = token.hash();
    let replaces = replaces.map(NodeId);
    let lifetime_secs = expires_in_seconds.unwrap_or(LIFETIME_SECS);
    let uses = uses.unwrap_or(1);
    if worker {
        if learner || replaces.is_some() {
            return Err(MemberRefusal::OnlyFor { fields: "learner and replaces", kind: "servers" }.into());
        }
        let labels = labels.into_iter().map(|(key, value)| (key.into(), value.into())).collect();
        let terms = WorkerTerms { labels, is_reserved: reserved };
        let invite = InviteWorkers { id, hash, lifetime_secs, uses, terms };
        return Ok(Command::Workers(WorkersCommand::Invite(Box::new(invite))));
    }
    if reserved || !labels.is_empty() {
        return Err(MemberRefusal::OnlyFor { fields: "labels and reserved", kind: "workers" }.into());
    }
    members::check_room(state, replaces)?;
    Ok(Command::Members(MembersCommand::Invite(Invite { id, hash, lifetime_secs, uses, learner, replaces })))
}

pub(crate) async fn withdraw(api: &Context, head: &RequestHead<'_>, id: &str) -> Result<Response, ApiError> {
    let id = invitation_id(id)?;
    let command = Command::Members(MembersCommand::Withdraw { id });
    let options = auth::options(head, b"")?;
    let CommittedReply { reply, index } = api.parts.cluster.propose(command, options).await?;
    Ok(match reply {
        Ok(_) => at_index(response::empty(StatusCode::NO_CONTENT), index),
        Err(Rejection::NoSuchToken { .. }) => {
            refused(api, MemberRefusal::NoSuchInvitation { id: id.to_string() }, index)
        }
        Err(rejection) => refused(api, rejection, index),
    })
}

/// A token without addresses.
fn generate(entropy: &dyn Entropy) -> JoinToken {
    let id = InvitationId(entropy.u64().to_be_bytes());
    JoinToken { id, secret: entropy.u128().to_be_bytes(), addresses: Vec::new(), is_worker: false }
}

/// The addresses at which a new machine finds the cluster: that of the called node, then those of other
/// members, available ones first.
fn addresses(state: &State, called: NodeId) -> Vec<String> {
    let is_available = |node: &NodeId| state.nodes.get(node).is_some_and(|record| record.is_available());
    let mut members: Vec<_> = state.members.present().collect();
    members.sort_by_key(|(node, _)| (*node != called, !is_available(node)));
    members.into_iter().take(ADDRESSES_MAX).map(|(node, member)| address(state, node, member)).collect()
}

/// The id of an invitation in a path. A malformed id is an unknown one.
fn invitation_id(segment: &str) -> Result<InvitationId, MemberRefusal> {
    segment.parse().map_err(|_| MemberRefusal::NoSuchInvitation { id: excerpt(segment) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_is_found_under_its_shown_id() {
        let id = InvitationId([0, 1, 2, 3, 0xfc, 0xfd, 0xfe, 0xff]);
        assert_eq!(invitation_id(&id.to_string()).unwrap(), id);
        for text in ["0", "+001020304050607", "0001020304050607ff", "000102030405060g"] {
            assert!(matches!(invitation_id(text), Err(MemberRefusal::NoSuchInvitation { .. })), "{text}");
        }
    }
}
