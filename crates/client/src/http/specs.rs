//! Calls about the cluster's request specs.

use http::{HeaderValue, Method, header};

use super::{Client, ReadOptions, call::HttpRequest, error::CallError, segment};
use crate::cluster::{SpecsContent, SpecsList, SpecsPush, SpecsPushed};

const PATH: &str = "/cluster/v1/specs";

impl Client {
    /// Lists the stored versions, newest first.
    pub async fn specs(&self, options: ReadOptions) -> Result<SpecsList, CallError> {
        self.read_json(PATH.to_owned(), Vec::new(), options).await
    }

    /// Reads a version with its files. `version` is `current`, an id, or the first digits of only one id. The
    /// status is 404 if there is none.
    pub async fn specs_version(
        &self,
        version: &str,
        options: ReadOptions,
    ) -> Result<SpecsContent, CallError> {
        self.read_json(path(version)?, Vec::new(), options).await
    }

    /// Replaces the current specs. The status is 412 unless `expected` is the current version, or is `None` and there
    /// are no specs. The status is 400 if the new specs have errors.
    pub async fn push_specs(
        &self,
        push: &SpecsPush,
        expected: Option<&str>,
    ) -> Result<SpecsPushed, CallError> {
        let call = self.conditional(Method::PUT, PATH.to_owned(), expected)?.with_json(push);
        self.call(&call).await?.json()
    }

    /// Removes all specs, if `expected` is still the current version.
    pub async fn remove_specs(&self, expected: Option<&str>) -> Result<SpecsPushed, CallError> {
        let mut call = self.conditional(Method::PUT, PATH.to_owned(), expected)?;
        call.query.push(("allow_empty", "true".to_owned()));
        self.call(&call.with_json(&SpecsPush { files: Vec::new() })).await?.json()
    }

    /// Makes the files of a stored version current again, if `expected` is still the current version.
    pub async fn revert_specs(&self, version: &str, expected: &str) -> Result<SpecsPushed, CallError> {
        let path = format!("{}/revert", path(version)?);
        self.call(&self.conditional(Method::POST, path, Some(expected))?).await?.json()
    }

    /// A write that requires `expected` to be the current version. Its `Idempotency-Key` makes it safe to
    /// repeat: without the key, a repetition would fail because the first attempt changed the version.
    fn conditional(
        &self,
        method: Method,
        path: String,
        expected: Option<&str>,
    ) -> Result<HttpRequest, CallError> {
        let mut call = self.idempotent_write(method, path);
        match expected {
            None => call.headers.insert(header::IF_NONE_MATCH, HeaderValue::from_static("*")),
            Some(version) => {
                let tag = HeaderValue::try_from(format!("\"{version}\""));
                let tag = tag.map_err(|_| CallError::InvalidName { name: version.to_owned() })?;
                call.headers.insert(header::IF_MATCH, tag)
            }
        };
        Ok(call)
    }
}

fn path(version: &str) -> Result<String, CallError> {
    Ok(format!("{PATH}/{}", segment(version)?))
}
