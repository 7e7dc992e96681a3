//! The fields of a manifest that Capstan accepts, but does not enforce.

use std::sync::Arc;

use capstan_model::{
    machine::state::State,
    processes::lrp::{
        command::Apply,
        enforcement::{DiegoFields, Reason, lost_to_manifest},
    },
};
use capstan_types::cluster::UnenforcedField;
use http::{HeaderName, HeaderValue};

use crate::http::response::Response;

/// Lists these fields, so that callers do not rely on them.
const NOT_ENFORCED: HeaderName = HeaderName::from_static("x-capstan-not-enforced");

/// Lists the unenforced fields of an LRP or a task, with the ones that were `dropped` at its creation.
pub(crate) fn unenforced(
    state: &State,
    guid: &str,
    fields: impl Into<DiegoFields>,
    dropped: &[Arc<str>],
) -> Vec<UnenforcedField> {
    fields.into().unenforced(state, guid, dropped).into_iter().map(to_wire).collect()
}

/// Lists the unenforced fields of a manifest that is not applied yet.
pub(crate) fn of_manifest(state: &State, apply: &Apply) -> Vec<UnenforcedField> {
    let guid = apply.guid.as_str();
    let mut fields = unenforced(state, guid, &*apply.definition, &[]);
    fields.extend(lost_to_manifest(state, guid).map(to_wire));
    fields
}

fn to_wire((field, reason): (&str, Reason)) -> UnenforcedField {
    let mut shown = UnenforcedField::default();
    shown.field = field.to_owned();
    shown.reason = reason.to_string();
    shown
}

/// Adds the header, unless there are no such fields.
pub(crate) fn add_unenforced_header(mut response: Response, fields: &[UnenforcedField]) -> Response {
    let names = Vec::from_iter(fields.iter().map(|it| &*it.field));
    if !names.is_empty() {
        let value = HeaderValue::try_from(names.join(", ")).expect("names of fields are legal in a header");
        response.headers_mut().insert(NOT_ENFORCED, value);
    }
    response
}
