//! Calls about steps, triggers and secrets. Clusters before version 4 refuse them.

use bytes::Bytes;
use reqwest::{
    Method,
    header::{CONTENT_TYPE, HeaderValue},
};

use super::{
    CallError, Client, ReadOptions,
    call::{HttpRequest, Repeat},
    segment,
};
use crate::cluster::{
    RequestDetail, RunFile, ScheduleRequest, SecretList, SecretPut, SecretsRotated, TriggerEntry, TriggerList,
};

impl Client {
    /// Runs a file in the steps format without a push.
    pub async fn run_file(&self, file: &RunFile) -> Result<RequestDetail, CallError> {
        self.call(&self.idempotent_write(Method::POST, "/cluster/v1/runs".to_owned()).with_json(file))
            .await?
            .json()
    }

    /// Creates a request that is pending until a time.
    pub async fn schedule_request(&self, request: &ScheduleRequest) -> Result<RequestDetail, CallError> {
        self.call(
            &self
                .idempotent_write(Method::POST, "/cluster/v1/requests/scheduled".to_owned())
                .with_json(request),
        )
        .await?
        .json()
    }

    /// Stops a request, and skips or stops the steps of its `finally`. The status is 409 if it has ended.
    pub async fn force_stop_request(&self, id: &str) -> Result<RequestDetail, CallError> {
        self.call(
            &self.idempotent_write(Method::PUT, format!("/cluster/v1/requests/{}/force-stop", segment(id)?)),
        )
        .await?
        .json()
    }

    /// Lists all triggers, each with its next time.
    pub async fn triggers(&self, options: ReadOptions) -> Result<TriggerList, CallError> {
        self.read_json("/cluster/v1/triggers".to_owned(), Vec::new(), options).await
    }

    /// Reads a trigger with its next five times. The status is 404 if there is none.
    pub async fn trigger(
        &self,
        request: &str,
        name: &str,
        options: ReadOptions,
    ) -> Result<TriggerEntry, CallError> {
        self.read_json(trigger_path(request, name)?, Vec::new(), options).await
    }

    /// Pauses or resumes a trigger.
    pub async fn pause_trigger(
        &self,
        request: &str,
        name: &str,
        paused: bool,
    ) -> Result<TriggerEntry, CallError> {
        let path = format!("{}/{}", trigger_path(request, name)?, if paused { "pause" } else { "resume" });
        self.call(&self.idempotent_write(Method::POST, path)).await?.json()
    }

    /// Starts the request of a trigger now.
    pub async fn run_trigger(&self, request: &str, name: &str) -> Result<RequestDetail, CallError> {
        self.call(&self.idempotent_write(Method::POST, format!("{}/run", trigger_path(request, name)?)))
            .await?
            .json()
    }

    /// Lists all secrets without their values.
    pub async fn secrets(&self, options: ReadOptions) -> Result<SecretList, CallError> {
        self.read_json("/cluster/v1/secrets".to_owned(), Vec::new(), options).await
    }

    /// Sets a secret.
    pub async fn put_secret(&self, name: &str, value: impl Into<Bytes>) -> Result<SecretPut, CallError> {
        self.send_secret(name, value.into(), false).await
    }

    /// Sets a secret, unless it has this value already. It keeps its revision then.
    pub async fn put_secret_if_changed(
        &self,
        name: &str,
        value: impl Into<Bytes>,
    ) -> Result<SecretPut, CallError> {
        self.send_secret(name, value.into(), true).await
    }

    async fn send_secret(&self, name: &str, value: Bytes, if_changed: bool) -> Result<SecretPut, CallError> {
        let mut call = self.idempotent_write(Method::PUT, secret_path(name)?);
        if if_changed {
            call.query.push(("if_changed", "true".to_owned()));
        }
        call.body = value;
        call.headers.insert(CONTENT_TYPE, HeaderValue::from_static("application/octet-stream"));
        self.call(&call).await?.json()
    }

    /// Deletes a secret. The status is 404 if there is none, and 409 while something uses it.
    pub async fn delete_secret(&self, name: &str) -> Result<(), CallError> {
        self.call(&self.idempotent_write(Method::DELETE, secret_path(name)?)).await.map(drop)
    }

    /// Begins or continues a rotation of the key. Call it again while secrets are left.
    pub async fn rotate_secrets(&self) -> Result<SecretsRotated, CallError> {
        self.call(&HttpRequest::new(Method::POST, "/cluster/v1/secrets/rotate".to_owned(), Repeat::Harmless))
            .await?
            .json()
    }
}

fn trigger_path(request: &str, name: &str) -> Result<String, CallError> {
    Ok(format!("/cluster/v1/triggers/{}/{}", segment(request)?, segment(name)?))
}

fn secret_path(name: &str) -> Result<String, CallError> {
    Ok(format!("/cluster/v1/secrets/{}", segment(name)?))
}
