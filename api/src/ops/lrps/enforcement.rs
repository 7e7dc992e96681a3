//! The fields of a manifest that Capstan stores and shows, but does not enforce.

use capstan_model::processes::lrp::egress::EgressRule;
use http::{HeaderName, HeaderValue};

use crate::http::response::Response;

/// Lists these members, so that callers do not rely on them.
const NOT_ENFORCED: HeaderName = HeaderName::from_static("x-capstan-not-enforced");

pub(crate) struct Requirements<'a> {
    pub(crate) disk_mb: u32,
    pub(crate) egress_rules: &'a [EgressRule],
    pub(crate) privileged: bool,
}

/// Adds the header if the manifest requires any of these members.
pub(crate) fn name_unenforced(mut response: Response, required: &Requirements<'_>) -> Response {
    let members = [
        ("disk_mb", required.disk_mb > 0),
        ("egress_rules", !required.egress_rules.is_empty()),
        ("privileged", required.privileged),
    ];
    let names: Vec<&str> =
        members.into_iter().filter(|(_, is_required)| *is_required).map(|(name, _)| name).collect();
    if !names.is_empty() {
        let value = HeaderValue::try_from(names.join(", ")).expect("names of members are legal in a header");
        response.headers_mut().insert(NOT_ENFORCED, value);
    }
    response
}
