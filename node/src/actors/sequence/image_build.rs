//! Prepares the try of a `build` step, and stores its image before its report.
//!
//! So a later step can run that image on any machine.

use std::{collections::BTreeMap, mem, sync::Arc, time::Duration};

use capstan_container::request::Build;
use capstan_model::{
    placement::assignment::AssignedJob,
    requests::{
        command::TryEnd,
        json::JsonMap,
        steps::{ImageBuild, JobImage, Process, StepError},
    },
};
use capstan_types::Image;

use super::{
    TryTools,
    artifacts::{retry_while_unavailable, while_assigned},
};
use crate::{
    net::{blobs, link::blob_caller},
    work::{
        executor::{Outcome, TryKey},
        launch::JobLaunch,
    },
};

/// Turns the launch of a step into an image build. No variable of the step reaches buildah, because it could change how
/// that isolates a `RUN`.
pub(super) fn prepare(
    args: &JsonMap,
    job: &AssignedJob,
    launch: &mut JobLaunch,
    process: Process,
) -> Result<Process, StepError> {
    let build = ImageBuild::new(args)?;
    if let Some(caches) = &mut launch.caches {
        caches.paths =
            caches.paths.iter().map(|(name, path)| (build.cache_name(name), Arc::clone(path))).collect();
    }
    // The build gets all secrets as files.
    for (name, value) in mem::take(&mut launch.secrets.variables) {
        launch.secrets.files.entry(name).or_insert_with(|| value.into_bytes());
    }
    let ImageBuild { name, context, dockerfile, target, args } = build;
    let image = format!("{}/{name}", Image::STORE);
    let base_images = job.base_images.clone();
    launch.build = Some(Build { image, context, dockerfile, target, args, base_images, ..Build::default() });
    Ok(Process { image: Some(JobImage::new("scratch", None)?), env: BTreeMap::new(), ..process })
}

/// Uploads the image that a complete try has built. If that fails, so does the outcome.
pub(super) async fn push(tools: &TryTools, key: TryKey, grace: Duration, outcome: &mut Outcome) {
    capstan_model::mutant!("built-image-not-pushed", return);
    if outcome.end != TryEnd::Complete || outcome.skipped {
        return;
    }
    let image_in_outputs =
        outcome.job_data.values().find_map(|output| output.to_plain().parse::<Image>().ok());
    let Some(image) = image_in_outputs else {
        return outcome.fail("build: the name of the image contains a secret; choose another");
    };
    let host = &tools.host;
    let put = || {
        blobs::put_image(
            blob_caller(Arc::clone(&host.link)),
            &image.repository,
            host.executor.built_image(key),
        )
    };
    if let Err(error) = while_assigned(tools, key, retry_while_unavailable(grace, put)).await {
        outcome.job_data.clear();
        outcome.fail(&format!("build: cannot store the image: {error}"));
    }
}
