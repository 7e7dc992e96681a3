//! `capstan node invite` and `capstan node withdraw ID`.

use capstan_client::cluster::{InvitationCreate, is_loopback};
use capstan_model::cluster::members::JoinToken;
use serde_json::json;

use super::{
    label::{by_key, key_value},
    node_failure,
};
use crate::{
    console::Console,
    failure::Failure,
    machines::NamedNode,
    options::{CallOptions, Output},
    text::{escape, time},
};

#[derive(Debug, clap::Args)]
pub struct Invite {
    /// Number of machines that may join
    #[arg(long, value_name = "NUMBER", default_value_t = 1)]
    uses: u32,
    /// Time until the invitation expires, in whole seconds
    #[arg(long, value_name = "DURATION", default_value = "1h", value_parser = whole_seconds)]
    expires: u64,
    /// Let the new nodes run work, but never vote
    #[arg(long)]
    learner: bool,
    /// Name or id of a node that the new one replaces
    #[arg(long, value_name = "NODE")]
    replaces: Option<String>,
    /// Invite workers, which have no Raft log and see only their own work
    #[arg(long, conflicts_with_all = ["learner", "replaces"])]
    worker: bool,
    /// Label of the new workers; may be repeated
    #[arg(long, value_name = "KEY=VALUE", requires = "worker", value_parser = key_value)]
    label: Vec<(String, String)>,
    /// Let the new workers take only work whose `where` names one of their labels
    #[arg(long, requires = "label")]
    reserved: bool,
}

#[derive(Debug, clap::Args)]
pub struct Withdraw {
    /// Id of the invitation, or its join token
    #[arg(value_name = "ID")]
    invitation: String,
}

/// Creates an invitation, and prints the command with which a new machine joins.
pub(super) async fn invite(
    invite: &Invite,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    let replaces = match &invite.replaces {
        Some(node) => Some(NamedNode::resolve(&client, node).await?.id),
        None => None,
    };
    let create = InvitationCreate {
        uses: Some(invite.uses),
        expires_in_seconds: Some(invite.expires),
        learner: invite.learner,
        replaces,
        worker: invite.worker,
        labels: by_key(&invite.label)?,
        reserved: invite.reserved,
    };
    let created = client.invite(&create).await.map_err(node_failure)?;
    let addresses = created.token.parse::<JoinToken>().map(|token| token.addresses);
    if addresses.is_ok_and(|addresses| addresses.iter().all(|address| is_loopback(address))) {
        console.note(
            "warning: the servers advertise only loopback addresses, so no other machine can use this token; \
             for that, restart them with an --address that it can reach, and invite it again",
        )?;
    }

    if options.output == Output::Json {
        return Ok(console.json(&created)?);
    }
    let token = escape::line(&created.token);
    console.line(format!("capstan server --join {token} --data /var/lib/capstan"))?;
    let machines = if invite.uses == 1 {
        "the new machine".to_owned()
    } else {
        format!("up to {} machines", invite.uses)
    };
    let until = time::when(created.expires_at, (console.now)());
    console.note(&format!("next: run this command on {machines} before {until}"))?;
    let id = escape::line(&created.id);
    console.note(&format!("to withdraw the invitation: capstan node withdraw {id}"))?;
    Ok(())
}

pub(super) async fn withdraw(
    withdraw: &Withdraw,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let given = withdraw.invitation.trim();
    // Of a join token, only the id is sent and printed, because the token is a secret.
    let id = given.parse::<JoinToken>().map_or_else(|_| given.to_owned(), |token| token.id.to_string());
    options.client()?.withdraw_invitation(&id).await.map_err(|error| {
        let is_missing = error.is_not_found() && error.code() != Some("no_such_route");
        Failure::from(error).suggesting_if(is_missing, "nothing: nobody can join with this invitation")
    })?;
    options.output.print(&json!({ "id": id, "withdrawn": true }), format!("withdrew {id}"), console)
}

fn whole_seconds(text: &str) -> Result<u64, String> {
    let time = humantime::parse_duration(text).map_err(|error| error.to_string())?;
    if time.subsec_nanos() == 0 {
        Ok(time.as_secs())
    } else {
        Err("it is not a whole number of seconds".to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_invitation_expires_after_whole_seconds() {
        assert_eq!(whole_seconds("30d"), Ok(30 * 24 * 3_600));
        assert!(whole_seconds("1500ms").is_err() && whole_seconds("soon").is_err());
    }
}
