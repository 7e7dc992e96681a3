//! The things that can belong to a project.

use std::{borrow::Cow, fmt, path::Path};

use capstan_types::{Image, TIME_ZONE_PATHS};
use serde::{Deserialize, Serialize};

use crate::{blobs::parse_digest, machine::state::State, processes::lrp::sandbox::MountOrigin};

/// A name with its kind, such as `volume shop-data`.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Object<'a> {
    pub kind: ObjectKind,
    pub name: Cow<'a, str>,
}

/// The kind of an [`Object`]. Stored in replies: new variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum ObjectKind {
    Lrp,
    Task,
    Domain,
    Volume,
    Network,
    Endpoint,
    /// In the store of the cluster, by its name without the digest.
    Image,
    Secret,
    Variable,
    HostName,
    RequestType,
    Trigger,
    Lock,
    Cache,
    SpecFile,
    /// By its id. It stores its project, so it needs [`super::authorise_in`].
    Request,
    /// Anything that needs [`super::Project::allow_host`]. The name describes it: `a host process`.
    HostAccess,
}

impl ObjectKind {
    pub fn named<'a>(self, name: impl Into<Cow<'a, str>>) -> Object<'a> {
        Object { kind: self, name: name.into() }
    }

    pub fn noun(self) -> &'static str {
        match self {
            Self::Lrp => "LRP",
            Self::Task => "task",
            Self::Domain => "domain",
            Self::Volume => "volume",
            Self::Network => "network",
            Self::Endpoint => "endpoint",
            Self::Image => "image",
            Self::Secret => "secret",
            Self::Variable => "variable",
            Self::HostName => "host name",
            Self::RequestType => "request type",
            Self::Trigger => "trigger",
            Self::Lock => "lock",
            Self::Cache => "cache",
            Self::SpecFile => "spec file",
            Self::Request => "request",
            Self::HostAccess => "host access",
        }
    }
}

impl Object<'_> {
    /// The object that a mount references; `None` for the time zone, which everybody may mount.
    pub(crate) fn of_mount(source: &MountOrigin) -> Option<Self> {
        match source {
            MountOrigin::Volume(name) => Some(ObjectKind::Volume.named(name.to_string())),
            MountOrigin::Host(path)
                if TIME_ZONE_PATHS.iter().any(|zone| Path::new(&**path).starts_with(zone)) =>
            {
                None
            }
            MountOrigin::Host(path) => Some(ObjectKind::HostAccess.named(format!("the host path {path}"))),
        }
    }

    /// Returns the stored images that an image reference can resolve to: the one with its name, and one with its
    /// digest, because a machine finds a cached image by the digest alone. Prefers an image of `project` there.
    pub(crate) fn of_image(state: &State, project: Option<&str>, image: &Image) -> Vec<Self> {
        let named = |name: &str| ObjectKind::Image.named(name.to_owned());
        let sha256 = image.digest.as_deref().and_then(parse_digest);
        let same_digest =
            state.blobs.images().filter(|(id, _)| Some(id.sha256) == sha256).map(|(id, _)| named(&id.name));
        // `false` sorts first, so an image of the project wins.
        let by_digest =
            same_digest.min_by_key(|object| state.auth.policy().projects.owner(object) != project);
        let by_name = image.is_stored().then(|| named(&image.repository));
        by_name.into_iter().chain(by_digest).collect()
    }

    pub fn to_static(&self) -> Object<'static> {
        self.kind.named(self.name.to_string())
    }
}

impl fmt::Display for Object<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.kind != ObjectKind::HostAccess {
            write!(f, "{} ", self.kind.noun())?;
        }
        write!(f, "{}", self.name.escape_debug())
    }
}
