//! Calls about variables.

use bytes::Bytes;
use http::{HeaderValue, Method, StatusCode, header};

use super::{
    Client, ReadOptions,
    call::{HttpRequest, HttpResponse, Repeat},
    error::CallError,
};
use crate::cluster::{VariableList, VariablePut};

/// The value of a variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Variable {
    /// The bytes as stored.
    pub value: Bytes,
    /// The revision of the value, for a later [`Precondition::Revision`]; 0 if the response has none.
    pub revision: u64,
    /// The log index of the state that was read.
    pub index: Option<u64>,
}

/// The result of setting a variable.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Written {
    /// The variable's new revision.
    pub revision: u64,
    /// Whether the variable is new. After a lost response this may be false although the call created the
    /// variable.
    pub created: bool,
    /// The log index of the write, for a later [`ReadOptions::at_least`].
    pub index: Option<u64>,
}

/// The condition of a write. The status is 412 if it does not hold.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum Precondition {
    /// The write always happens.
    #[default]
    None,
    /// The variable has this revision.
    Revision(u64),
    /// The variable does not exist.
    Absent,
}

/// Selects variables.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct VariableQuery {
    /// Only names with this prefix.
    pub prefix: String,
    /// Only names after this one: the `next` of the page before.
    pub after: Option<String>,
    /// The most variables, up to 1,000, which is also the default.
    pub limit: Option<u64>,
}

impl Client {
    /// Reads a variable. The status is 404 if there is none.
    pub async fn get_variable(&self, name: &str, options: ReadOptions) -> Result<Variable, CallError> {
        let response = self.call(&HttpRequest::read(path(name)?, options)).await?;
        Ok(Variable {
            revision: revision(&response).unwrap_or(0),
            index: response.index(),
            value: response.body,
        })
    }

    /// Writes a variable. If a response is lost, the client repeats the write only if it has no precondition: a
    /// repeated conditional write would fail if the first attempt had succeeded. The outcome of a conditional write is
    /// then unknown, so read the variable to find out.
    pub async fn put_variable(
        &self,
        name: &str,
        value: impl Into<Bytes>,
        precondition: Precondition,
    ) -> Result<Written, CallError> {
        let mut call = conditional(Method::PUT, path(name)?, precondition);
        call.body = value.into();
        call.headers.insert(header::CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        let response = self.call(&call).await?;
        let put: VariablePut = response.json()?;
        Ok(Written {
            revision: put.revision,
            created: response.status == StatusCode::CREATED,
            index: response.index(),
        })
    }

    /// Deletes a variable, and returns the log index of the write. The status is 404 if there is no such variable.
    pub async fn delete_variable(
        &self,
        name: &str,
        precondition: Precondition,
    ) -> Result<Option<u64>, CallError> {
        let call = conditional(Method::DELETE, path(name)?, precondition);
        let outcome = self.call_reporting_retries(&call).await;
        match outcome.result {
            // An earlier attempt deleted the variable, and its response was lost.
            Err(error) if outcome.repeated && error.is_not_found() => Ok(None),
            result => Ok(result?.index()),
        }
    }

    /// Lists one page of variables, ordered by name.
    pub async fn list_variables(
        &self,
        query: &VariableQuery,
        options: ReadOptions,
    ) -> Result<VariableList, CallError> {
        let mut call = HttpRequest::read("/cluster/v1/variables".to_owned(), options);
        if !query.prefix.is_empty() {
            call.query.push(("prefix", query.prefix.clone()));
        }
        call.query.extend(query.after.iter().map(|after| ("after", after.clone())));
        call.query.extend(query.limit.iter().map(|limit| ("limit", limit.to_string())));
        self.call(&call).await?.json()
    }
}

/// Builds a write with the header for its precondition. A conditional write is not safe to repeat, because the
/// repetition would fail on the change of the first attempt.
fn conditional(method: Method, path: String, precondition: Precondition) -> HttpRequest {
    let repeat = if precondition == Precondition::None { Repeat::Harmless } else { Repeat::Harmful };
    let mut call = HttpRequest::new(method, path, repeat);
    match precondition {
        Precondition::None => {}
        Precondition::Revision(revision) => call = call.if_match(Some(revision)),
        Precondition::Absent => {
            call.headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static("*"));
        }
    }
    call
}

fn revision(response: &HttpResponse) -> Option<u64> {
    response.header(&header::ETAG)?.trim_matches('"').parse().ok()
}

fn path(name: &str) -> Result<String, CallError> {
    Ok(format!("/cluster/v1/variables/{}", super::segment(name)?))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_never_leaves_its_segment() {
        assert_eq!(path("a.b_c-9").expect("legal"), "/cluster/v1/variables/a.b_c-9");
        assert_eq!(path("a/b?c").expect("the server refuses it"), "/cluster/v1/variables/a%2Fb%3Fc");
        for name in ["", ".", ".."] {
            assert!(matches!(path(name), Err(CallError::InvalidName { .. })), "{name:?}");
        }
    }

    #[test]
    fn a_conditional_write_is_not_repeated() {
        let cases = [
            (Precondition::None, Repeat::Harmless),
            (Precondition::Revision(7), Repeat::Harmful),
            (Precondition::Absent, Repeat::Harmful),
        ];
        for (precondition, repeat) in cases {
            assert_eq!(
                conditional(Method::PUT, String::new(), precondition).repeat,
                repeat,
                "{precondition:?}"
            );
        }
    }
}
