//! Commands in running instances. The client repeats each of these calls after a lost response.

use http::Method;
use serde::{Serialize, de::DeserializeOwned};

use super::{
    Client,
    call::{HttpRequest, Repeat},
    error::CallError,
    segment,
};
use crate::cluster::{EXEC_WAIT_MAX, ExecAccepted, ExecInput, ExecOutput, ExecRead, ExecStart, ExecStarted};

impl Client {
    /// Creates a session in an instance of an LRP. Its command starts with the first call for input or
    /// output. The session ends after [`crate::cluster::EXEC_IDLE_MAX`] without a call.
    pub async fn start_exec(&self, guid: &str, start: &ExecStart) -> Result<ExecStarted, CallError> {
        self.call_exec(format!("/cluster/v1/lrps/{}/exec", segment(guid)?), start).await
    }

    /// Sends input. The cell accepts only a part of it if the command reads slowly.
    pub async fn write_exec(&self, session: &str, input: &ExecInput) -> Result<ExecAccepted, CallError> {
        self.call_exec(format!("/cluster/v1/exec/{}/input", segment(session)?), input).await
    }

    /// Waits for the output after `offset`, for at most [`EXEC_WAIT_MAX`].
    pub async fn read_exec(&self, session: &str, offset: u64) -> Result<ExecOutput, CallError> {
        self.call_exec(format!("/cluster/v1/exec/{}/output", segment(session)?), &ExecRead { offset }).await
    }

    async fn call_exec<T: DeserializeOwned>(
        &self,
        path: String,
        body: &impl Serialize,
    ) -> Result<T, CallError> {
        let mut call = HttpRequest::new(Method::POST, path, Repeat::Harmless).with_json(body);
        call.extra_time = EXEC_WAIT_MAX;
        self.call(&call).await?.json()
    }
}
