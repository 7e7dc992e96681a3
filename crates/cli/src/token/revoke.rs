//! `capstan token revoke ID`.

use capstan_client::{
    CallError, Client, ReadOptions,
    spin_cycle::{Request, RequestFilter, State},
};
use serde_json::json;

use crate::{console::Console, failure::Failure, options::CallOptions, text::escape};

#[derive(Debug, clap::Args)]
pub struct Revoke {
    /// Id of the token, as `token ls` shows it
    id: String,
}

/// Revokes a token, and lists the pending requests of its owner, which will still start.
pub(super) async fn run(
    revoke: &Revoke,
    options: &CallOptions,
    console: &mut Console,
) -> Result<(), Failure> {
    let client = options.client()?;
    // This read comes first: a revoked token has no owner, and it may be the token of this command.
    let pending = pending_of_owner(&client, &revoke.id).await;
    client.revoke_token(&revoke.id).await.map_err(|error| {
        let next = match error.status() {
            Some(400 | 404) => "capstan token ls lists the tokens",
            Some(409) => {
                "capstan token create --name NAME --role admin for another one, or capstan auth set --required false"
            }
            _ => return Failure::from(error),
        };
        Failure::from(error).suggesting(next)
    })?;

    let pending_ids =
        pending.as_ref().ok().map(|requests| requests.iter().map(|request| &request.id).collect::<Vec<_>>());
    let json = json!({ "id": revoke.id, "revoked": true, "pending_requests": pending_ids });
    options.output.print(&json, format!("revoked {}", revoke.id), console)?;
    match pending {
        Ok(pending) if pending.is_empty() => {}
        Ok(pending) => {
            for Request { id, kind, user, .. } in pending {
                console.note(&escape::line(&format!(
                    "{kind} request {id} of {user} is pending, and will still start"
                )))?;
            }
            console.note("next: capstan request stop ID cancels one")?;
        }
        Err(error) => console
            .note(&escape::line(&format!("cannot list the scheduled requests of its owner: {error}")))?,
    }
    Ok(())
}

/// The requests of a token's owner that wait for their time, or for their turn.
async fn pending_of_owner(client: &Client, id: &str) -> Result<Vec<Request>, CallError> {
    let Some(token) = client.tokens().await?.into_iter().find(|token| token.id == id) else {
        return Ok(Vec::new());
    };
    let filter =
        RequestFilter { user: Some(token.name), states: vec![State::Pending], ..RequestFilter::default() };
    client.requests(&filter, ReadOptions::default()).await
}
