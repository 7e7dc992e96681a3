//! Artifacts: the files that steps keep.

use serde::{Deserialize, Serialize};

/// One element of the body of `GET /cluster/v1/requests/{id}/artifacts`, which is ordered by name.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[non_exhaustive]
pub struct ArtifactEntry {
    /// The step with its items, such as `test-3.12`. It is unique in the list, and can name a file.
    pub name: String,
    /// The name of the step.
    pub step: String,
    /// The request in which the step ran: an earlier one if a retry has kept the step.
    pub request: String,
    /// The id of the job in that request.
    pub job: String,
    /// The try, counted from 1.
    #[serde(rename = "try")]
    pub try_no: u32,
    /// Whether the step has had another try since.
    pub superseded: bool,
    /// The size of the archive.
    pub bytes: u64,
    /// The SHA-256 of the archive, in hexadecimal.
    pub sha256: String,
    /// False if it has expired, or was lost.
    pub available: bool,
}

impl ArtifactEntry {
    /// Returns the note to show beside this artifact in the list of `request`. It is empty for most artifacts.
    pub fn remark(&self, request: &str) -> String {
        let remarks = [
            (!self.available).then(|| "no longer stored".to_owned()),
            self.superseded.then(|| "of an earlier try".to_owned()),
            (self.request != request).then(|| format!("kept from request {}", self.request)),
        ];
        remarks.into_iter().flatten().collect::<Vec<_>>().join(", ")
    }
}
