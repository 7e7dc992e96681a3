//! The key `build`: a job of the type [`BUILD`], whose args are an [`ImageBuild`]
//! (`docs/design/adr/0062-buildah-in-a-container.md`).

use std::{collections::BTreeMap, sync::Arc};

use capstan_types::Image;

use super::{Action, StepError};
use crate::requests::json::{JsonMap, JsonText};

/// Only nodes that run images and have buildah offer this job type.
pub const BUILD: &str = "step/build";

/// The args of a `build` step, which builds a container image.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ImageBuild {
    pub name: String,
    /// Relative to the working directory.
    pub context: String,
    /// Relative to the context.
    pub dockerfile: Option<String>,
    pub target: Option<String>,
    pub args: BTreeMap<String, String>,
}

impl ImageBuild {
    /// The output with the reference of the image.
    pub const OUTPUT: &str = "image";
    /// The path of the step's only cache.
    pub const CACHE: &str = "/capstan/layers";

    /// Reads and checks the args of the job. A null value counts as missing.
    ///
    /// # Errors
    /// The name or a path is invalid.
    pub fn new(args: &JsonMap) -> Result<Self, StepError> {
        let plain = |value: &JsonText| (value.as_str() != "null").then(|| value.to_plain());
        let [name, context, dockerfile, target] =
            ["name", "context", "dockerfile", "target"].map(|key| args.get(key).and_then(plain));
        let args = args.get("args").and_then(JsonText::fields).unwrap_or_default();
        let args: BTreeMap<_, _> =
            args.iter().filter_map(|(name, value)| Some((name.to_string(), plain(value)?))).collect();

        let has_nul =
            args.values().chain(&context).chain(&dockerfile).chain(&target).any(|text| text.contains('\0'));
        if has_nul {
            return Err(StepError::Nul);
        }
        let name = name.unwrap_or_default();
        Self::check_name(&name)?;
        context.iter().chain(&dockerfile).try_for_each(|path| Self::check_path(path))?;
        Ok(Self { name, context: context.unwrap_or_else(|| ".".to_owned()), dockerfile, target, args })
    }

    pub fn default_name(request_type: &str, step: &str) -> String {
        // Truncate both names, so that the result fits into an image reference.
        let both = format!("{request_type:.100} {step:.100}").to_ascii_lowercase();
        let words = both.split(|c: char| !c.is_ascii_alphanumeric()).filter(|word| !word.is_empty());
        Vec::from_iter(words).join("-")
    }

    /// Checks that `name` is a valid repository name in the cluster's image store, without a tag or a digest.
    pub fn check_name(name: &str) -> Result<(), StepError> {
        let image = format!("{}/{name}", Image::STORE).parse::<Image>();
        let is_valid = image.is_ok_and(|image| image.repository == name);
        if is_valid { Ok(()) } else { Err(StepError::BuildName(name.to_owned())) }
    }

    /// Rejects a path that is empty, absolute, or the address of a remote repository.
    pub fn check_path(path: &str) -> Result<(), StepError> {
        if path.is_empty() || path.starts_with('/') || path.starts_with("git@") || path.contains("://") {
            return Err(StepError::BuildPath(path.to_owned()));
        }
        Ok(())
    }

    /// The name of its layer cache. The items of a step may build different images, and each keeps only its own layers.
    pub fn cache_name(&self, of_step: &str) -> Arc<str> {
        serde_json::json!([of_step, self.name, self.context, self.dockerfile, self.target]).to_string().into()
    }
}

impl Action {
    pub fn is_build(&self) -> bool {
        matches!(self, Self::Job { job_type, .. } if **job_type == *BUILD)
    }
}
