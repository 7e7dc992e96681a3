//! The fields of a manifest that Capstan accepts, but does not enforce.

use capstan_model::processes::lrp::egress::EgressRule;
use http::{HeaderName, HeaderValue};

use crate::http::response::Response;

/// Lists these fields, so that callers do not rely on them.
const NOT_ENFORCED: HeaderName = HeaderName::from_static("x-capstan-not-enforced");

/// The fields of a manifest that a cell may not enforce.
pub(crate) struct Requirements<'a> {
    pub(crate) disk_mb: u32,
    pub(crate) egress_rules: &'a [EgressRule],
    pub(crate) privileged: bool,
}

/// Adds the header if the manifest requires any of these fields, or has some that were `ignored`.
pub(crate) fn name_unenforced(
    mut response: Response,
    required: &Requirements<'_>,
    ignored: impl IntoIterator<Item = &'static str>,
) -> Response {
    let fields = [
        ("disk_mb", required.disk_mb > 0),
        ("egress_rules", !required.egress_rules.is_empty()),
        ("privileged", required.privileged),
    ];
    let names =
        Vec::from_iter(fields.into_iter().filter_map(|(name, is_set)| is_set.then_some(name)).chain(ignored));
    if !names.is_empty() {
        let value = HeaderValue::try_from(names.join(", ")).expect("names of fields are legal in a header");
        response.headers_mut().insert(NOT_ENFORCED, value);
    }
    response
}
