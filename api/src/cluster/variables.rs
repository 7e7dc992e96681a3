//! `/cluster/v1/variables`: named values of any bytes.

use bytes::Bytes;
use capstan_model::{command::Command, ids::VariableName, reply::Answer as Reply};
use capstan_raft_store::handle::Committed;
use capstan_types::cluster::VariablePut;
use http::{StatusCode, header::ETAG};

use super::refused;
use crate::{
    context::{Context, auth, read},
    http::{
        answer::{self, Answer, at_index},
        call::{Head, decode_segment},
        error::{ApiError, InputError},
        headers, query,
    },
    ops::variables::page,
};

/// The largest page, and the default. A larger limit counts as this one.
const PAGE_MAX: usize = 1_000;

/// The body is the value.
pub(crate) async fn put(api: &Context, head: &Head<'_>, name: &str, body: Bytes) -> Result<Answer, ApiError> {
    let (name, condition) = (variable_name(name)?, headers::condition(head.headers)?);
    let options = auth::options(head, &body)?;
    let command = Command::PutVariable { name: name.clone(), value: body, condition };
    let Committed { reply, index } = api.parts.cluster.propose(command, options).await?;
    let reply = match reply {
        Ok(reply) => reply,
        Err(rejection) => return Ok(refused(rejection, index)),
    };
    let Reply::VariablePut { revision, created } = reply else { unreachable!("a put is answered as one") };
    let status = if created { StatusCode::CREATED } else { StatusCode::OK };
    let mut answer = answer::json(status, &VariablePut { name: name.as_str().to_owned(), revision });
    answer.headers_mut().insert(ETAG, headers::etag(revision));
    Ok(at_index(answer, index))
}

pub(crate) async fn get(api: &Context, head: &Head<'_>, name: &str) -> Result<Answer, ApiError> {
    let name = variable_name(name)?;
    let view = read::view(&api.parts.cluster, head).await?;
    let Some(variable) = view.state().variables.get(&name) else {
        let missing = InputError::NoSuchVariable { name: name.as_str().to_owned() };
        return Ok(refused(missing, view.index()));
    };
    let mut answer = answer::with_body(StatusCode::OK, answer::OCTETS, variable.value.clone());
    answer.headers_mut().insert(ETAG, headers::etag(variable.revision));
    Ok(at_index(answer, view.index()))
}

pub(crate) async fn delete(api: &Context, head: &Head<'_>, name: &str) -> Result<Answer, ApiError> {
    let (name, condition) = (variable_name(name)?, headers::condition(head.headers)?);
    let options = auth::options(head, b"")?;
    let command = Command::DeleteVariable { name, condition };
    let Committed { reply, index } = api.parts.cluster.propose(command, options).await?;
    Ok(match reply {
        Ok(_) => at_index(answer::empty(StatusCode::NO_CONTENT), index),
        Err(rejection) => refused(rejection, index),
    })
}

pub(crate) async fn list(api: &Context, head: &Head<'_>) -> Result<Answer, ApiError> {
    let limit = query::limit(head.query, PAGE_MAX)?;
    let prefix = query::first(head.query, "prefix").unwrap_or_default();
    let after = query::first(head.query, "after");
    let view = read::view(&api.parts.cluster, head).await?;
    let list = page(&view.state().variables, &prefix, after.as_deref(), limit);
    Ok(at_index(answer::json(StatusCode::OK, &list), view.index()))
}

fn variable_name(segment: &str) -> Result<VariableName, InputError> {
    Ok(decode_segment(segment)?.parse()?)
}
