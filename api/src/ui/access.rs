//! `/ui/access`: the reader's rights and the rules; with `?view=`, the tokens or the audit log.

use std::{borrow::Cow, collections::BTreeSet};

use capstan_model::{
    auth::{Acl, Operation, audit as model, token::TokenId},
    machine::rows::LoadError,
};
use capstan_raft_store::handle::View;
use capstan_types::cluster::AuditPage;
use capstan_ui::{
    page::Page,
    pages::access::{self as ui, Access, Audit, NewToken, ROWS_MAX, Records, Right, Tokens, View as Screen},
};

use super::PageInput;
use crate::{
    context::archive,
    http::{
        error::{ApiError, InputError},
        query,
    },
    ops::{audit, auth},
};

/// # Errors
/// Failed reads, and [`InputError::Name`] for an `after` that is not the id of a token.
pub(super) async fn page(input: &PageInput) -> Result<Page, ApiError> {
    let refused = input.missing_role(Operation::Administer, None, None);
    let view = match (&*parameter(input, "view"), &refused) {
        ("tokens", None) => Screen::Tokens(Ok(tokens(input)?)),
        ("tokens", Some(refused)) => Screen::Tokens(Err(refused.clone())),
        ("audit", None) => Screen::Audit(Ok(audit(input).await?)),
        ("audit", Some(refused)) => Screen::Audit(Err(refused.clone())),
        _ => Screen::You,
    };
    let status = auth::to_wire(input.view.state().auth.policy(), &input.caller, None);
    let rights = Operation::ALL.map(|operation| right(input, operation)).into();
    Ok(ui::page(&Access { status, rights, refused, view, now: input.now }))
}

fn parameter(input: &PageInput, name: &str) -> String {
    query::first(&input.query, name).map(Cow::into_owned).unwrap_or_default()
}

/// Describes whether the reader may do `operation` in the whole cluster, and in which projects.
fn right(input: &PageInput, operation: Operation) -> Right {
    // Assume an empty ACL, because the specs of most requests have none.
    let acl = Acl::default();
    let refused = input.missing_role(operation, Some(&acl), None);
    let project_names = input.policy().projects.iter().map(|(name, _)| name.to_string());
    let projects =
        project_names.filter(|name| input.may(operation, Some(&acl), Some(name.as_str()))).collect();
    Right { operation: operation.name().to_owned(), refused, projects }
}

/// Reads a page of tokens, and fills the form for a new token from the query.
fn tokens(input: &PageInput) -> Result<Tokens, InputError> {
    let after = parameter(input, "after");
    let is_later = !after.is_empty();
    let after = if is_later { Some(after.parse::<TokenId>().map_err(InputError::Name)?) } else { None };
    let role_parameters = query::parameters(&input.query).filter(|(name, _)| name == "role");
    let roles: BTreeSet<String> = role_parameters
        .flat_map(|(_, roles)| roles.split(',').map(|role| role.trim().to_owned()).collect::<Vec<_>>())
        .filter(|role| !role.is_empty())
        .collect();
    let name = parameter(input, "name").trim().to_owned();
    Ok(Tokens {
        list: auth::page(&input.view.state().auth, after, ROWS_MAX),
        is_later,
        new: NewToken { name, roles: roles.into_iter().collect(), days: parameter(input, "days") },
    })
}

async fn audit(input: &PageInput) -> Result<Audit, ApiError> {
    let caller = parameter(input, "caller");
    let operation = parameter(input, "operation");
    let found = match parse_audit_query(&input.query) {
        Ok((wanted, first)) => {
            Ok(archive::read(input.view.clone(), move |view| records(view, &wanted, first)).await?)
        }
        Err(error) => Err(error.to_string()),
    };
    Ok(Audit { caller, operation, found })
}

/// The filters, and the number of the first record on a page that began with the newest.
fn parse_audit_query(query: &str) -> Result<(model::AuditFilter, Option<u64>), InputError> {
    Ok((audit::wanted(query)?, query::parsed(query, "first", "is not the number of a record")?))
}

/// Reads a page of the audit log, newest first. `first` is the top record that an open first page already shows. The
/// page keeps starting there, and newer records are only counted.
fn records(view: &View, wanted: &model::AuditFilter, first: Option<u64>) -> Result<Records, LoadError> {
    let is_first = wanted.after.is_none();
    let mut found = model::page(view, wanted, ROWS_MAX)?;
    let mut newer = 0;
    if is_first && let Some(first) = first {
        newer = found.records.iter().take_while(|record| record.number > first).count();
        if newer > 0 {
            let wanted = model::AuditFilter { after: first.checked_add(1), ..wanted.clone() };
            found = model::page(view, &wanted, ROWS_MAX)?;
        }
    }
    let records = found.records.into_iter().map(audit::to_wire).collect();
    let page = AuditPage { records, next: found.next };
    Ok(Records { page, is_first, newer })
}
