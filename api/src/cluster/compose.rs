//! `/cluster/v1/compose`: the records of compose stacks, and rollbacks to their releases.

use std::sync::Arc;

use capstan_model::{
    auth::projects::ObjectKind,
    machine::{budget::StatePart, command::Command, rejection::Rejection},
    processes::compose::{PutCompose, releases},
};
use capstan_raft_store::handle::{Consistency, ProposeOptions};
use capstan_types::cluster::ComposeList;
use http::StatusCode;

use crate::{
    context::{
        Context,
        auth::{self, visible::VisibleObjects},
        build::bytes_to_show,
        read,
    },
    http::{
        error::ApiError,
        json_body,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::lrps::{apply::author, generate},
};

/// The estimate for showing one stack with its releases.
const ONE_STACK_BYTES: usize = 8 * 1024 * 1024;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let listed = api.build(head, bytes_to_show(view.state(), StatePart::Other), move || {
        let mut list = ComposeList::default();
        for project in releases::projects(view.state(), |name| visible.has(ObjectKind::Domain, name)) {
            let mut shown = project.summary();
            shown.record.releases = Vec::from_iter(shown.record.releases.pop());
            list.projects.push(shown);
        }
        at_index(response::json(StatusCode::OK, &list), view.index())
    });
    listed.await
}

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    let (name, view) = (decode_segment(name)?.into_owned(), read::view(&api.parts.cluster, head).await?);
    let shown = api.build(head, ONE_STACK_BYTES, move || {
        let project = releases::project(view.state(), &name)?.detail();
        Ok::<_, Rejection>(at_index(response::json(StatusCode::OK, &project), view.index()))
    });
    Ok(shown.await??)
}

pub(crate) async fn put(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let record = Arc::new(json_body::read(body)?);
    let command = Command::PutCompose(PutCompose {
        project: decode_segment(name)?.into(),
        by: author(api, head)?,
        record,
    });
    auth::commands::check(api, head, &command, None).await?;
    // `compose down` writes the record too.
    let options = ProposeOptions { frees_space: true, ..auth::options(head, body)? };
    let index = api.commit(command, options).await?;
    Ok(at_index(response::empty(StatusCode::NO_CONTENT), index))
}

/// Each LRP gets commands of its own. If the node fails between them, the release stays unfinished, and the same
/// rollback completes it.
pub(crate) async fn rollback(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let (name, wish, by) = (decode_segment(name)?, json_body::read(body)?, author(api, head)?);
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let commands = releases::project(view.state(), &name)
        .and_then(|project| project.rollback(&wish, &by, || generate(&*api.parts.entropy)))
        .map_err(Rejection::from)?;
    for command in &commands {
        auth::commands::check(api, head, command, None).await?;
    }
    let mut last = view.index();
    for command in commands {
        last = api.commit(command, auth::options_for(head, None, None)).await?;
    }
    Ok(at_index(response::empty(StatusCode::ACCEPTED), last))
}
