//! `/cluster/v1/audit`: the records of changes, newest first.

use capstan_model::auth::{
    Operation,
    audit::{self, Record, Wanted},
};
use capstan_types::cluster::{AuditPage, AuditRecord};
use http::StatusCode;

use crate::{
    context::{archive, read},
    http::{
        answer::{self, Answer, at_index},
        call::Head,
        error::{ApiError, InputError},
        query,
        times::utc,
    },
    service::Inner,
};

/// The largest page, and the default.
const PAGE_MAX: usize = 1_000;

pub(crate) async fn list(api: &Inner, head: &Head<'_>) -> Result<Answer, ApiError> {
    let (wanted, limit) = (wanted(head.query)?, query::limit(head.query, PAGE_MAX)?);
    let view = read::view(&api.parts.cluster, head).await?;
    let index = view.index();
    let page = archive::read(view, move |view| audit::page(view, &wanted, limit)).await?;
    let records = page.records.into_iter().map(shown).collect();
    Ok(at_index(answer::json(StatusCode::OK, &AuditPage { records, next: page.next }), index))
}

/// Reads the parameters `caller`, `operation` and `after`.
///
/// # Errors
/// [`InputError::Query`].
pub(crate) fn wanted(query: &str) -> Result<Wanted, InputError> {
    let operation = query::first(query, "operation").map(|name| operation(&name)).transpose()?;
    let after = query::first(query, "after").map(|text| number(&text)).transpose()?;
    Ok(Wanted { caller: query::first(query, "caller").map(String::from), operation, after })
}

fn operation(name: &str) -> Result<Operation, InputError> {
    Operation::named(name).ok_or_else(|| {
        let known = Operation::ALL.map(Operation::name).join(", ");
        query::refused("operation", name, &format!("is none of {known}"))
    })
}

fn number(text: &str) -> Result<u64, InputError> {
    text.parse().map_err(|_| query::refused("after", text, "is not the number of a record"))
}

pub(crate) fn shown(record: Record) -> AuditRecord {
    AuditRecord {
        number: record.number,
        index: record.index,
        at: utc(record.at),
        caller: record.caller.to_string(),
        token: record.token.map(|id| id.to_string()),
        operation: record.operation.name().to_owned(),
        what: record.what.to_string(),
    }
}
