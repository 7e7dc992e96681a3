//! `/cluster/v1/compose`: the records of compose stacks, and their releases.

pub(crate) mod releases;

use capstan_model::{
    auth::projects::ObjectKind,
    machine::{budget::StatePart, command::Command, rejection::Rejection},
    processes::compose::{
        PutCompose,
        releases::{Project, project, projects},
    },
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
        json_body, query,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::lrps::{apply::author, generate},
};

/// The estimate for showing one stack with its releases.
const ONE_STACK_BYTES: usize = 8 * 1024 * 1024;

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let includes_removed = query::flag(head.query, "all")?;
    let view = read::view(&api.parts.cluster, head).await?;
    let visible = VisibleObjects::objects(&view, head);
    let listed = api.build(head, bytes_to_show(view.state(), StatePart::Other), move || {
        let mut list = ComposeList::default();
        let all = projects(view.state(), |name| visible.has(ObjectKind::Domain, name));
        list.projects =
            all.iter().filter(|it| includes_removed || !it.is_removed()).map(Project::summary).collect();
        at_index(response::json(StatusCode::OK, &list), view.index())
    });
    listed.await
}

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    let name = decode_segment(name)?.into_owned();
    let view = read::view(&api.parts.cluster, head).await?;
    let shown = api.build(head, ONE_STACK_BYTES, move || {
        let project = project(view.state(), &name)?.detail();
        Ok::<_, Rejection>(at_index(response::json(StatusCode::OK, &project), view.index()))
    });
    let response = shown.await?;
    Ok(response?)
}

pub(crate) async fn put(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let name = decode_segment(name)?.into();
    let record = json_body::read(body)?;
    // The record names the revision that the caller has read. This node must know all releases up to that revision.
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let command = Command::PutCompose(PutCompose::of(view.state(), name, author(api, head)?, record));
    auth::commands::check(api, head, &command, auth::NO_ACL).await?;
    // `compose down` writes the record too, and must work on a full disk.
    let options = ProposeOptions { frees_space: true, ..auth::options(head, body)? };
    let index = api.commit(command, options).await?;
    Ok(at_index(response::empty(StatusCode::NO_CONTENT), index))
}

/// Rolls a stack back directly, for the CLI of 0.5.0. Each LRP gets commands of its own. If the node fails
/// between them, the release stays unfinished, and the same rollback completes it.
pub(crate) async fn rollback(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: &[u8],
) -> Result<Response, ApiError> {
    let name = decode_segment(name)?;
    let rollback = json_body::read(body)?;
    let by = author(api, head)?;
    let view = api.parts.cluster.read(Consistency::Linearizable).await?;
    let commands = project(view.state(), &name)
        .and_then(|project| project.direct_rollback(&rollback, &by, || generate(&*api.parts.entropy)))
        .map_err(Rejection::from)?;
    for command in &commands {
        auth::commands::check(api, head, command, auth::NO_ACL).await?;
    }
    let mut last_index = view.index();
    for command in commands {
        last_index = api.commit(command, auth::options_without_key(head)).await?;
    }
    Ok(at_index(response::empty(StatusCode::ACCEPTED), last_index))
}
