//! Decides on commands about tokens and the policy, and whether a command's author still has the permission.

use std::{sync::Arc, time::Duration};

use super::{
    Auth, AuthCommand, AuthEvent, AuthPolicy, Author, Caller, CreateToken, Denial, DeniedBecause, Operation,
    PolicyChange, issuers,
    policy::{check_role, checked_roles, invalid},
    projects, sign_in,
    token::{DROPPED_MAX, LIFETIME_SECS_MAX, TOKENS_MAX, Token, TokenId},
};
use crate::{
    machine::{
        command::Command,
        rejection::Rejection,
        reply::{CommandOutput, Decision},
        state::State,
    },
    time::Timestamp,
};

/// Accepts a command if its author still has the permission for it.
pub(crate) fn admit(state: &State, author: &Author, command: &Command) -> Result<(), Rejection> {
    let auth = &state.auth;
    let caller = state.caller(author);
    sometimes!("a caller is unknown when the command is applied", caller.is_err());
    let caller = caller?;
    // If the project to which the caller has narrowed its roles is missing, `ROLE@PROJECT` would count as unscoped.
    if let Some(name) = author.project.clone().filter(|name| auth.policy().projects.get(name).is_none()) {
        return Err(Rejection::NoSuchProject { name });
    }

    // A command without an operation is one that only the cluster itself may propose.
    let Some(operation) = Operation::needed(state, command) else {
        let because = DeniedBecause::Internal;
        return Err(Denial { caller: caller.name, operation: Operation::Administer, because }.into());
    };
    let authorised = projects::authorise_command(state, &caller, operation, author.acl.as_ref(), command);
    sometimes!("a caller has lost a permission when the command is applied", authorised.is_err());
    authorised?;
    if let Command::Auth(AuthCommand::ChangePolicy(change)) = command {
        check_no_admin_lockout(auth, change, &caller)?;
    }
    Ok(())
}

/// Refuses a change with which an administrator would lose the admin role while authentication is required.
/// Otherwise a misspelt role, or one that many callers have, could become the only admin role. The handler
/// refuses changes that leave no administrator at all.
fn check_no_admin_lockout(auth: &Auth, change: &PolicyChange, caller: &Caller) -> Result<(), Rejection> {
    let changed = change.apply_to(auth.policy())?;
    let is_locked_out = changed.required && auth.policy().is_admin(caller) && !changed.is_admin(caller);
    // If no permanent admin token would remain, `change_policy` refuses the change with its own error.
    if is_locked_out && auth.has_permanent_admin_token(&changed, None) {
        Err(Rejection::LocksOut)
    } else {
        Ok(())
    }
}

/// Validates a command about tokens or the policy, and returns its output and events.
pub(crate) fn handle(state: &State, now: Timestamp, command: &AuthCommand) -> Decision<AuthEvent> {
    let auth = &state.auth;
    match command {
        AuthCommand::ChangeProject(change) => {
            let changed = AuthPolicy { projects: change.of(state)?, ..auth.policy().clone() };
            Ok((CommandOutput::Done, vec![AuthEvent::PolicyChanged(changed)]))
        }
        AuthCommand::CreateToken(create) => create_token(auth, now, create),
        AuthCommand::RevokeToken { id } => revoke_token(auth, *id),
        AuthCommand::ChangePolicy(change) => change_policy(auth, change),
        AuthCommand::DropExpired => {
            let dropped = auth.expired(now).take(DROPPED_MAX).map(|id| AuthEvent::TokenRemoved { id });
            Ok((CommandOutput::Done, dropped.collect()))
        }
        AuthCommand::SetIssuers(all) => issuers::set(auth, all),
        AuthCommand::Exchange(exchange) => exchange.decide(auth, now),
        AuthCommand::CreateCode(create) => sign_in::create_code(auth, now, create),
        AuthCommand::OpenSession(open) => sign_in::open_session(auth, now, open),
        // These only add a record to the audit log, which needs no event.
        AuthCommand::RecordExec(_) | AuthCommand::RecordDenial(_) => Ok((CommandOutput::Done, Vec::new())),
    }
}

fn create_token(auth: &Auth, now: Timestamp, create: &CreateToken) -> Decision<AuthEvent> {
    check_role("the caller's name", &create.caller)?;
    let roles = checked_roles("roles of a token", &create.roles)?;
    projects::check_scopes(auth.policy(), &roles)?;
    if create.lifetime_secs.is_some_and(|secs| secs == 0 || secs > LIFETIME_SECS_MAX) {
        return Err(invalid(
            "the life of a token",
            &format!("it must be between a second and {} days", LIFETIME_SECS_MAX / (24 * 3_600)),
        ));
    }
    if auth.token(create.id).is_some() {
        return Err(Rejection::TokenExists { id: create.id });
    }
    if auth.tokens_len() >= TOKENS_MAX {
        return Err(Rejection::too_many("tokens", TOKENS_MAX));
    }
    let token = Token {
        id: create.id,
        caller: Arc::clone(&create.caller),
        roles: roles.into(),
        hash: create.hash,
        created_at: now,
        created_by: Arc::clone(&create.created_by),
        expires_at: create.lifetime_secs.map(|secs| now.after(Duration::from_secs(secs))),
        issuer: None,
    };
    Ok((CommandOutput::TokenCreated { id: create.id }, vec![AuthEvent::TokenCreated(Arc::new(token))]))
}

/// Removes a token with its sessions. While authentication is required, an admin's token that never expires
/// must remain.
fn revoke_token(auth: &Auth, id: TokenId) -> Decision<AuthEvent> {
    if auth.token(id).is_none() {
        return Err(Rejection::NoSuchToken { id });
    }
    if auth.policy().required && !auth.has_permanent_admin_token(auth.policy(), Some(id)) {
        return Err(Rejection::NoAdminLeft);
    }
    Ok((CommandOutput::Done, auth.removal_events(&[id].into())))
}

fn change_policy(auth: &Auth, change: &PolicyChange) -> Decision<AuthEvent> {
    let changed = change.apply_to(auth.policy())?;
    if changed.required && !auth.has_permanent_admin_token(&changed, None) {
        return Err(Rejection::NoAdminLeft);
    }
    let is_change = changed != *auth.policy();
    let events = if is_change { vec![AuthEvent::PolicyChanged(changed)] } else { Vec::new() };
    Ok((CommandOutput::Done, events))
}
