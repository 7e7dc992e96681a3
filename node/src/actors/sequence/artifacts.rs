//! Downloads the inputs of a try before its start, and uploads its artifacts before its report.
//!
//! So a step that counts as complete has its artifacts on a majority of the servers.

use std::{sync::Arc, time::Duration};

use capstan_model::{
    blobs::BlobError,
    requests::{command::TryEnd, steps::StepRun},
    sometimes,
};
use tokio::time::{Instant, sleep};

use super::{TRY_AGAIN, TryTools, prepare::Obstacle};
use crate::{
    net::{blobs, link::blob_caller},
    work::{
        executor::{Outcome, TryKey, artifacts::ArtifactError},
        launch::StagedInput,
    },
};

/// Downloads the artifacts that a step takes as inputs, and stages them for its try. Fails if the try is taken away.
pub(super) async fn download(
    tools: &TryTools,
    key: TryKey,
    run: &StepRun,
) -> Result<Vec<StagedInput>, Obstacle> {
    let mut inputs = Vec::new();
    for (step, ids) in run.inputs() {
        let mut archives = Vec::new();
        for id in ids {
            let stage = async {
                let chunks = blobs::get(blob_caller(Arc::clone(&tools.host.link)), id);
                tools.staged.borrow_mut().insert(key);
                tools.host.executor.stage_input(key, id, chunks).await
            };
            archives.push(while_assigned(tools, key, stage).await.map_err(|error| obstacle(step, &error))?);
        }
        inputs.push(StagedInput { step: Arc::clone(step), archives });
    }
    Ok(inputs)
}

fn obstacle(step: &str, error: &ArtifactError) -> Obstacle {
    let reason = format!("inputs: cannot get the artifacts of step {step}: {error}");
    match error {
        ArtifactError::Blob(BlobError::Expired | BlobError::Lost) => {
            Obstacle::Permanent(format!("{reason}; start a new request"))
        }
        _ => Obstacle::Transient(reason),
    }
}

/// Uploads the artifacts of a try, and adds their blob to the outcome, or the reason why there is none. It retries
/// through outages for at most `grace`.
pub(super) async fn upload(tools: &TryTools, key: TryKey, grace: Duration, outcome: &mut Outcome) {
    let upload = async {
        let archive = tools.host.executor.packed_artifacts(key).await?;
        let put = || blobs::put(blob_caller(Arc::clone(&tools.host.link)), key.request, Arc::clone(&archive));
        retry_while_unavailable(grace, put).await
    };
    let is_complete = outcome.end == TryEnd::Complete;
    match while_assigned(tools, key, upload).await {
        Ok(blob) => {
            sometimes!("a try that did not complete keeps its artifacts", !is_complete);
            outcome.artifact = Some(Box::new(blob));
        }
        // Only a try that has run to completion must have packed its artifacts.
        Err(ArtifactError::NotPacked) if !is_complete || outcome.skipped => {}
        Err(error) => outcome.fail(&format!("artifacts: cannot store them: {error}")),
    }
}

/// Repeats an upload while the servers are unavailable, for at most `grace`.
pub(super) async fn retry_while_unavailable<T, F: Future<Output = Result<T, BlobError>>>(
    grace: Duration,
    put: impl Fn() -> F,
) -> Result<T, ArtifactError> {
    let began = Instant::now();
    loop {
        match put().await {
            Err(BlobError::Unavailable(_)) if began.elapsed() < grace => sleep(TRY_AGAIN).await,
            stored => return Ok(stored?),
        }
    }
}

/// Cancels a transfer when the cluster takes its try away.
pub(super) async fn while_assigned<T>(
    tools: &TryTools,
    key: TryKey,
    transfer: impl Future<Output = Result<T, ArtifactError>>,
) -> Result<T, ArtifactError> {
    let taken_away = async {
        while tools.snapshot().job(tools.id(key)).is_some() {
            sleep(TRY_AGAIN).await;
        }
    };
    tokio::select! {
        biased;
        () = taken_away => Err(BlobError::NotAssigned.into()),
        result = transfer => result,
    }
}
