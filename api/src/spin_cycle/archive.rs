use capstan_model::{
    ids::RequestId,
    requests::{archive, view::RequestDetail},
};
use capstan_raft_store::handle::View;

pub(super) use crate::context::archive::read;
use crate::http::error::ArchiveError;

/// A live or finished request.
pub(super) async fn request(view: View, id: RequestId) -> Result<Option<RequestDetail>, ArchiveError> {
    match view.state().requests.get(&id) {
        Some(live) => Ok(Some(live.detail())),
        None => read(view, move |view| archive::finished_request(view, id)).await,
    }
}
