//! Operations on requests.

pub(crate) mod approvals;
pub(crate) mod artifacts;
pub(crate) mod create;
pub(crate) mod create_body;
pub(crate) mod detail;
pub(crate) mod filters;
pub(crate) mod outline;
pub(crate) mod shapes;
mod steps;
pub(crate) mod tries;
pub(crate) mod types;

use capstan_model::{ids::RequestId, machine::rows::LoadError, requests::archive};
use capstan_raft_store::handle::View;
use capstan_types::cluster::RequestDetail;

/// A request in full.
pub(crate) fn detail(view: &View, request: RequestId) -> Result<Option<RequestDetail>, LoadError> {
    let Some(detail) = archive::request(view.state(), view, request)? else { return Ok(None) };
    let extras = archive::extras(view.state(), view, request)?;
    let superseded_by = archive::superseded_by(view.state(), view, &detail.summary)?;
    Ok(Some(detail::detail(&detail, &extras, superseded_by, view.state())))
}
