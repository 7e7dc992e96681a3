//! Selects and shows records of the audit log.

use capstan_model::auth::{
    Operation,
    audit::{AuditFilter, AuditRow},
};
use capstan_types::{cluster::AuditRecord, legacy};

use crate::http::{error::InputError, query, times::utc};

/// Reads the parameters `caller`, `operation` and `after`.
///
/// # Errors
/// [`InputError::Query`].
pub(crate) fn wanted(query: &str) -> Result<AuditFilter, InputError> {
    let operation = query::first(query, "operation").map(|name| operation(&name)).transpose()?;
    let after = query::parsed(query, "after", "is not the number of a record")?;
    Ok(AuditFilter { caller: query::first(query, "caller").map(String::from), operation, after })
}

fn operation(name: &str) -> Result<Operation, InputError> {
    Operation::named(name).ok_or_else(|| {
        let known = Operation::ALL.map(Operation::name).join(", ");
        query::refused("operation", name, &format!("is none of {known}"))
    })
}

pub(crate) fn to_wire(record: AuditRow) -> AuditRecord {
    // A record without the field `request` may still name one in its description.
    let request_in_text =
        || legacy::audit_words(&record.what).find(|(_, is_id)| *is_id).map(|(id, _)| id.to_owned());
    AuditRecord {
        request: record.request.map(|id| id.to_string()).or_else(request_in_text),
        number: record.number,
        index: record.index,
        at: utc(record.at),
        caller: record.caller.to_string(),
        token: record.token.map(|id| id.to_string()),
        operation: record.operation.name().to_owned(),
        what: record.with_names.unwrap_or(record.what).to_string(),
    }
}
