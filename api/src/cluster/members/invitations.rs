//! `/cluster/v1/invitations`: tokens with which machines join. Only the response to a creation has the token.

use capstan_model::{
    command::Command,
    ids::NodeId,
    members::{InvitationId, Invite, JoinToken, MembersCommand},
    rejection::Rejection,
    reply::CommandOutput,
    state::State,
};
use capstan_raft_store::{
    handle::{Committed, Consistency},
    ports::Entropy,
};
use capstan_types::cluster::{InvitationCreate, InvitationCreated};
use http::StatusCode;

use crate::{
    cluster::refused,
    context::{Context, auth},
    http::{
        error::{ApiError, members::Refusal},
        json_body,
        quote::excerpt,
        request::Head,
        response::{self, Response, at_index},
        times::utc,
    },
    ops::status::members::address,
};

/// The lifetime of a token unless the caller chooses another.
const LIFETIME_SECS: u64 = 3_600;
/// The most addresses in a token.
const ADDRESSES_MAX: usize = 3;

pub(crate) async fn create(api: &Context, head: &Head<'_>, body: &[u8]) -> Result<Response, ApiError> {
    let InvitationCreate { uses, expires_in_seconds, learner, replaces } = json_body::read_or_default(body)?;
    let mut token = draw(&*api.parts.entropy);
    let invite = Invite {
        id: token.id,
        hash: token.hash(),
        lifetime_secs: expires_in_seconds.unwrap_or(LIFETIME_SECS),
        uses: uses.unwrap_or(1),
        learner,
        replaces: replaces.map(NodeId),
    };
    let (cluster, command) = (&api.parts.cluster, Command::Members(MembersCommand::Invite(invite)));
    let Committed { reply, index } = cluster.propose(command, auth::options(head, body)?).await?;
    let CommandOutput::Invited { id } = reply? else { unreachable!("an invitation is answered as one") };
    if id != token.id {
        return Err(Refusal::TokenShown { id }.into());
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

pub(crate) async fn withdraw(api: &Context, head: &Head<'_>, id: &str) -> Result<Response, ApiError> {
    let id = invitation_id(id)?;
    let command = Command::Members(MembersCommand::Withdraw { id });
    let options = auth::options(head, b"")?;
    let Committed { reply, index } = api.parts.cluster.propose(command, options).await?;
    Ok(match reply {
        Ok(_) => at_index(response::empty(StatusCode::NO_CONTENT), index),
        Err(Rejection::NoSuchToken { .. }) => {
            refused(Refusal::NoSuchInvitation { id: id.to_string() }, index)
        }
        Err(rejection) => refused(rejection, index),
    })
}

/// A token without addresses.
fn draw(entropy: &dyn Entropy) -> JoinToken {
    let id = InvitationId(entropy.u64().to_be_bytes());
    JoinToken { id, secret: entropy.u128().to_be_bytes(), addresses: Vec::new() }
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
fn invitation_id(segment: &str) -> Result<InvitationId, Refusal> {
    segment.parse().map_err(|_| Refusal::NoSuchInvitation { id: excerpt(segment) })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_is_found_under_its_shown_id() {
        let id = InvitationId([0, 1, 2, 3, 0xfc, 0xfd, 0xfe, 0xff]);
        assert_eq!(invitation_id(&id.to_string()).unwrap(), id);
        for text in ["0", "+001020304050607", "0001020304050607ff", "000102030405060g"] {
            assert!(matches!(invitation_id(text), Err(Refusal::NoSuchInvitation { .. })), "{text}");
        }
    }
}
