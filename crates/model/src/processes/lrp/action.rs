//! The actions of instances and tasks in their stored form: a tree of nine kinds.
//!
//! postcard encodes these types by position, so a released field or variant is never moved, changed or
//! removed.

use std::{collections::BTreeMap, sync::Arc};

use capstan_types as wire;
use serde::{Deserialize, Serialize};

use super::convert::{Convert, both_ways};
use crate::machine::{encoding::added, versions};

/// The algorithms of checksums, with the lengths of their hashes. All but the first need cluster version 7.
pub const CHECKSUM_DIGITS: [(&str, usize); 3] = [("sha256", 64), ("sha1", 40), ("md5", 32)];

/// What an instance or a task does, such as running a program or downloading an archive. Exactly one kind of action, as
/// a rule. A caller may send several: the first counts, and the others are only stored and shown.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Action {
    /// In the order of [`ActionKind`]'s variants, at most one of each.
    pub kinds: Vec<ActionKind>,
}

/// The kind of an action. If a caller sends several kinds, the one that comes first here counts.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ActionKind {
    /// Fetches an archive and unpacks it into the instance.
    Download(Download),
    /// Sends a file out of the instance.
    Upload(Upload),
    /// Runs a process until it exits.
    Run(Run),
    /// Cancels the inner action after a time.
    Timeout(Timeout),
    /// Writes to the output when the inner action starts and when it ends.
    EmitProgress(EmitProgress),
    /// Succeeds even if the inner action fails.
    Try(Try),
    /// Runs all actions at once and waits for all.
    Parallel(List),
    /// Runs one action after the other, up to the first that fails.
    Serial(List),
    /// Runs all actions at once. When one ends, the others are cancelled, and this action has failed.
    Codependent(List),
}

/// An action that downloads an archive and unpacks it in an instance.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Download {
    /// The name of the archive in the output; if it is empty, the download is not mentioned there.
    pub artifact: Arc<str>,
    /// The URL of a tgz or zip archive.
    pub from: Arc<str>,
    /// A directory in the instance.
    pub to: Arc<str>,
    /// The cell keeps the archive under this key for the next download; empty keeps nothing.
    pub cache_key: Arc<str>,
    /// The owner of the unpacked files.
    pub user: Arc<str>,
    /// Names the source of the output.
    pub log_source: Arc<str>,
    /// One of [`CHECKSUM_DIGITS`], a colon and the hash of the archive in lower-case hex; empty accepts any archive.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub checksum: Arc<str>,
    /// See [`Download::headers_with`].
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub headers: BTreeMap<String, String>,
}

/// An action that uploads a file of an instance to a URL.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upload {
    /// The name of the file in the output; if it is empty, the upload is not mentioned there.
    pub artifact: Arc<str>,
    /// A file in the instance.
    pub from: Arc<str>,
    /// The URL that receives the file with a POST.
    pub to: Arc<str>,
    /// The user that reads the file.
    pub user: Arc<str>,
    pub log_source: Arc<str>,
}

/// An action that runs a program in an instance or a task.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Run {
    /// The program; empty for the command of an image.
    pub path: Arc<str>,
    pub args: Vec<Arc<str>>,
    /// The working directory; empty is the instance's own directory.
    pub dir: Arc<str>,
    /// Added to the environment of the instance.
    pub env: Vec<EnvVar>,
    pub resource_limits: ResourceLimits,
    pub user: Arc<str>,
    pub log_source: Arc<str>,
    /// Only Diego's API sets it. Since version 7.
    #[serde(default, skip_serializing_if = "added::is_unset", with = "added")]
    pub suppress_log_output: bool,
}

/// The rlimits of the process that a run action starts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceLimits {
    /// The most open files; `None` is the cell's own limit.
    pub nofile: Option<u64>,
}

/// An action that runs another with a time limit.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeout {
    pub action: Option<Box<Action>>,
    pub timeout_ns: i64,
    pub log_source: Arc<str>,
}

/// An action that runs another, and logs messages about its start and its result.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EmitProgress {
    pub action: Option<Box<Action>>,
    pub start_message: Arc<str>,
    pub success_message: Arc<str>,
    /// Stands before the cause of a failure.
    pub failure_message_prefix: Arc<str>,
    pub log_source: Arc<str>,
}

/// Wraps an action whose failure is ignored.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Try {
    pub action: Option<Box<Action>>,
    pub log_source: Arc<str>,
}

/// The inner actions of a composite action.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct List {
    /// `None` where a caller sent `null`. Validation refuses it, unless another kind counts instead of this
    /// list.
    pub actions: Vec<Option<Action>>,
    pub log_source: Arc<str>,
}

/// A variable of an environment.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct EnvVar {
    pub name: Arc<str>,
    pub value: Arc<str>,
}

impl Action {
    /// The kind that counts. Only an action that was never validated has none.
    pub fn kind(&self) -> Option<&ActionKind> {
        self.kinds.first()
    }

    /// Whether this action, or one inside it, is of such a kind.
    pub fn has(&self, is_wanted: &impl Fn(&ActionKind) -> bool) -> bool {
        let has_inside = |kind: &ActionKind| match kind {
            ActionKind::Download(_) | ActionKind::Upload(_) | ActionKind::Run(_) => false,
            ActionKind::Timeout(Timeout { action, .. })
            | ActionKind::EmitProgress(EmitProgress { action, .. })
            | ActionKind::Try(Try { action, .. }) => {
                action.as_ref().is_some_and(|inner| inner.has(is_wanted))
            }
            ActionKind::Parallel(list) | ActionKind::Serial(list) | ActionKind::Codependent(list) => {
                list.actions.iter().flatten().any(|inner| inner.has(is_wanted))
            }
        };
        self.kinds.iter().any(|kind| is_wanted(kind) || has_inside(kind))
    }

    /// The version that the cluster and a worker need for its checksums and its options.
    pub(crate) fn since(&self) -> u32 {
        let is_new = |kind: &ActionKind| match kind {
            ActionKind::Download(download) => {
                !download.checksum.is_empty() && !download.checksum.starts_with("sha256:")
            }
            ActionKind::Run(run) => run.suppress_log_output,
            _ => false,
        };
        if self.has(&is_new) { versions::V7 } else { versions::FIRST }
    }

    /// Whether the manifest has an image and no action, so that the command of the image runs.
    pub fn is_image_command(&self) -> bool {
        matches!(self.kind(), Some(ActionKind::Run(run)) if run.is_image_command())
    }
}

impl ActionKind {
    /// The field of a manifest that holds this kind.
    pub fn name(&self) -> &'static str {
        match self {
            Self::Download(_) => "download",
            Self::Upload(_) => "upload",
            Self::Run(_) => "run",
            Self::Timeout(_) => "timeout",
            Self::EmitProgress(_) => "emit_progress",
            Self::Try(_) => "try",
            Self::Parallel(_) => "parallel",
            Self::Serial(_) => "serial",
            Self::Codependent(_) => "codependent",
        }
    }
}

impl Run {
    /// See [`Action::is_image_command`]. Validation refuses a `run` without a path that a caller has sent.
    pub fn is_image_command(&self) -> bool {
        self.path.is_empty()
    }
}

/// The name of a variable that a header uses, and that has no value.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UnknownVariable(pub String);

impl Download {
    /// The headers of the HTTP request, with `variable(NAME)` in place of each `${NAME}`.
    ///
    /// # Errors
    /// The first name for which `variable` has no value.
    pub fn headers_with(
        &self,
        variable: impl Fn(&str) -> Option<String>,
    ) -> Result<Vec<(String, String)>, UnknownVariable> {
        let expanded = |mut rest: &str| {
            let mut value = String::new();
            while let Some((before, after)) = rest.split_once("${")
                && let Some((name, after)) = after.split_once('}')
            {
                value += before;
                value += &variable(name).ok_or_else(|| UnknownVariable(name.to_owned()))?;
                rest = after;
            }
            Ok::<_, UnknownVariable>(value + rest)
        };
        self.headers.iter().map(|(name, value)| Ok((name.clone(), expanded(value)?))).collect()
    }
}

impl Convert<Action> for wire::Action {
    fn convert(&self) -> Action {
        let kinds = [
            self.download.as_ref().map(|action| ActionKind::Download(action.convert())),
            self.upload.as_ref().map(|action| ActionKind::Upload(action.convert())),
            self.run.as_ref().map(|action| ActionKind::Run(action.convert())),
            self.timeout.as_ref().map(|action| ActionKind::Timeout(action.convert())),
            self.emit_progress.as_ref().map(|action| ActionKind::EmitProgress(action.convert())),
            self.try_.as_ref().map(|action| ActionKind::Try(action.convert())),
            self.parallel.as_ref().map(|list| ActionKind::Parallel(list.convert())),
            self.serial.as_ref().map(|list| ActionKind::Serial(list.convert())),
            self.codependent.as_ref().map(|list| ActionKind::Codependent(list.convert())),
        ];
        Action { kinds: kinds.into_iter().flatten().collect() }
    }
}

impl Convert<wire::Action> for Action {
    fn convert(&self) -> wire::Action {
        let mut shown = wire::Action::default();
        for kind in &self.kinds {
            match kind {
                ActionKind::Download(action) => shown.download = Some(action.convert()),
                ActionKind::Upload(action) => shown.upload = Some(action.convert()),
                ActionKind::Run(action) => shown.run = Some(action.convert()),
                ActionKind::Timeout(action) => shown.timeout = Some(action.convert()),
                ActionKind::EmitProgress(action) => shown.emit_progress = Some(action.convert()),
                ActionKind::Try(action) => shown.try_ = Some(action.convert()),
                ActionKind::Parallel(list) => shown.parallel = Some(list.convert()),
                ActionKind::Serial(list) => shown.serial = Some(list.convert()),
                ActionKind::Codependent(list) => shown.codependent = Some(list.convert()),
            }
        }
        shown
    }
}

both_ways! {
    Download = Download { artifact, from, to, cache_key, user, log_source, checksum, headers }
    Upload = Upload { artifact, from, to, user, log_source }
    Run = Run { path, args, dir, env, resource_limits, user, log_source; - suppress_log_output }
    Timeout = Timeout { action, timeout_ns, log_source }
    EmitProgress = EmitProgress {
        action, start_message, success_message, failure_message_prefix, log_source
    }
    Try = Try { action, log_source }
    List = List { actions, log_source }
    EnvVar = EnvironmentVariable { name, value }
}

/// No action means the command of the image. Validation refuses that without an image.
impl Convert<Action> for Option<wire::Action> {
    fn convert(&self) -> Action {
        self.as_ref()
            .map_or_else(|| Action { kinds: vec![ActionKind::Run(Run::default())] }, Convert::convert)
    }
}

impl Convert<Option<wire::Action>> for Action {
    fn convert(&self) -> Option<wire::Action> {
        (!self.is_image_command()).then(|| self.convert())
    }
}

impl Convert<ResourceLimits> for Option<wire::ResourceLimits> {
    fn convert(&self) -> ResourceLimits {
        ResourceLimits { nofile: self.and_then(|limits| limits.nofile) }
    }
}

impl Convert<Option<wire::ResourceLimits>> for ResourceLimits {
    fn convert(&self) -> Option<wire::ResourceLimits> {
        self.nofile.map(|nofile| wire::ResourceLimits { nofile: Some(nofile) })
    }
}
