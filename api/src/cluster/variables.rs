//! `/cluster/v1/variables`: named values of any bytes.

use bytes::Bytes;
use capstan_model::{
    ids::VariableName,
    machine::{command::Command, reply::CommandOutput},
};
use capstan_raft_store::handle::CommittedReply;
use capstan_types::cluster::VariablePut;
use http::{StatusCode, header::ETAG};

use super::refused;
use crate::{
    context::{Context, VisibleObjects, auth, read},
    http::{
        error::{ApiError, InputError},
        headers, query,
        request::{RequestHead, decode_segment},
        response::{self, Response, at_index},
    },
    ops::variables::page,
};

/// The largest page, and the default. A larger limit counts as this one.
const PAGE_MAX: usize = 1_000;

/// Stores the body as the value of a variable, if the conditional headers allow it. The response has the new revision
/// as its ETag.
pub(crate) async fn put(
    api: &Context,
    head: &RequestHead<'_>,
    name: &str,
    body: Bytes,
) -> Result<Response, ApiError> {
    let name = variable_name(name)?;
    let condition = headers::condition(head.headers)?;
    let options = auth::options(head, &body)?;
    let command = Command::PutVariable { name: name.clone(), value: body, condition };
    let CommittedReply { reply, index } = api.parts.cluster.propose(command, options).await?;
    let (revision, created) = match reply {
        Ok(CommandOutput::VariablePut { revision, created }) => (revision, created),
        Ok(_) => unreachable!("a put is answered as one"),
        Err(rejection) => return Ok(refused(api, rejection, index)),
    };
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    let mut response = response::json(status, &VariablePut { name: name.as_str().to_owned(), revision });
    response.headers_mut().insert(ETAG, headers::etag(revision));
    Ok(at_index(response, index))
}

pub(crate) async fn get(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    let name = variable_name(name)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let Some(variable) = view.state().variables.get(&name) else {
        let missing = InputError::NoSuchVariable { name: name.as_str().to_owned() };
        return Ok(refused(api, missing, view.index()));
    };
    let mut response = response::with_body(StatusCode::OK, response::OCTETS, variable.value.clone());
    response.headers_mut().insert(ETAG, headers::etag(variable.revision));
    Ok(at_index(response, view.index()))
}

pub(crate) async fn delete(api: &Context, head: &RequestHead<'_>, name: &str) -> Result<Response, ApiError> {
    let name = variable_name(name)?;
    let condition = headers::condition(head.headers)?;
    let options = auth::options(head, b"")?;
    let command = Command::DeleteVariable { name, condition };
    let CommittedReply { reply, index } = api.parts.cluster.propose(command, options).await?;
    Ok(match reply {
        Ok(_) => at_index(response::empty(StatusCode::NO_CONTENT), index),
        Err(rejection) => refused(api, rejection, index),
    })
}

pub(crate) async fn list(api: &Context, head: &RequestHead<'_>) -> Result<Response, ApiError> {
    let limit = query::limit(head.query, PAGE_MAX)?;
    let prefix = query::first(head.query, "prefix").unwrap_or_default();
    let after = query::first(head.query, "after");
    let view = read::view(&api.parts.cluster, head).await?;
    let list = page(
        &view.state().variables,
        &VisibleObjects::objects(&view, head),
        &prefix,
        after.as_deref(),
        limit,
    );
    Ok(at_index(response::json(StatusCode::OK, &list), view.index()))
}

fn variable_name(segment: &str) -> Result<VariableName, InputError> {
    Ok(decode_segment(segment)?.parse()?)
}
