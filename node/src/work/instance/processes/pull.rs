//! Pulls the image of an instance, as a step outside its limits.
//!
//! The guardian reports held output only at the end of a process. So the process appends its progress to a
//! file, which the node copies to the output of the instance and to its own status.

use std::{collections::BTreeSet, convert::Infallible, path::Path, time::Duration};

use capstan_container::{
    PROGRAM,
    request::{ImageRequest, PulledImage},
};
use capstan_guardian::protocol::instance::{InstanceSpec, ProcessPlacement};
use capstan_types::Image;
use tokio::time::sleep;

use super::{ContainerContents, HostDriver};
use crate::work::{
    images::{Images, last_line, pulls::ListedPull},
    instance::{
        actions::Scope,
        driver::{DriverError, StepId, Stream},
    },
};

/// The interval at which the node reads the progress.
const POLL_EVERY: Duration = Duration::from_millis(500);

/// Reads the lines that a pull adds to its file.
struct Progress<'a> {
    driver: &'a HostDriver,
    scope: &'a Scope,
    file: &'a Path,
    listed: ListedPull<'a>,
    lines_read: usize,
}

impl HostDriver {
    /// Pulls the image of a container, and the images that hold its files. Returns the container's own image.
    pub(super) async fn pull_all(
        &self,
        contents: &ContainerContents,
        scope: &Scope,
    ) -> Result<PulledImage, DriverError> {
        let images = self.images()?;
        let pulled = self.pull(images, &contents.image, &scope.at(StepId::ROOT.named("pull"))).await?;
        for reference in BTreeSet::from_iter(contents.extras.images()) {
            let image = reference.parse().map_err(|fault| DriverError::Rootfs(reference.into(), fault))?;
            self.pull(images, &image, &scope.at(StepId::ROOT.named(reference))).await?;
        }
        Ok(pulled)
    }

    /// Pulls one image with a helper process, and copies its progress to the output of the instance meanwhile.
    async fn pull(&self, images: &Images, image: &Image, scope: &Scope) -> Result<PulledImage, DriverError> {
        let failed = |reason: &dyn ToString| DriverError::Pull {
            image: image.to_string(),
            reason: reason.to_string(),
        };
        // An instance may need several images of the store, so each has its own progress file.
        let progress_name = match image.digest.as_deref() {
            Some(digest) if image.is_stored() => digest,
            _ => "pull",
        };
        let file = self
            .create_shared_file(progress_name, Vec::new(), 0o622)
            .await
            .map_err(|error| failed(&error))?;

        let request = ImageRequest::Pull {
            store: images.store.clone(),
            image: image.to_string(),
            progress: Some(file.clone()),
        };
        let spec = self.spec(PROGRAM, request.invocation(), images.user.name.clone());

        let listed = images.pulls.add(self.id, image.to_string());
        let mut progress = Progress { driver: self, scope, file: &file, listed, lines_read: 0 };
        let result = tokio::select! {
            biased;
            result = self.run(InstanceSpec { place: ProcessPlacement::Beside, ..spec }, scope) => result,
            never = progress.follow() => match never {},
        };
        progress.read().await;

        // The last line of the output is the pulled image as JSON, or the error message.
        let (exit_code, output) = result?;
        match exit_code {
            0 => serde_json::from_str(last_line(&output)).map_err(|error| failed(&error)),
            _ if output.is_empty() => Err(failed(&format!("exit status {exit_code}"))),
            _ => Err(DriverError::Process(last_line(&output).to_owned())),
        }
    }
}

impl Progress<'_> {
    async fn follow(&mut self) -> Infallible {
        loop {
            sleep(POLL_EVERY).await;
            self.read().await;
        }
    }

    /// Copies the new, complete lines of the file to the output of the instance and to the status of the node.
    async fn read(&mut self) {
        // A read error is ignored, because the pull does not depend on its progress file.
        let bytes = tokio::fs::read(self.file).await.unwrap_or_default();
        let text = String::from_utf8_lossy(&bytes);
        for line in text.split_inclusive('\n').filter(|line| line.ends_with('\n')).skip(self.lines_read) {
            self.scope.say(self.driver, Stream::Stdout, line, &format!("line {}", self.lines_read));
            self.listed.note(line.trim_end());
            self.lines_read += 1;
        }
    }
}
