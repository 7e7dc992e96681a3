//! The errors of drivers.

use std::io;

use capstan_guardian::client::InstanceRefused;
use capstan_model::processes::{lrp::action::UnknownVariable, volumes::VolumeName};
use capstan_types::InvalidImage;

use super::{
    actions::ActionFailure,
    driver::{OpenError, UploadError},
    ports::NoPorts,
};
use crate::os::work_user::ProgramFailed;

/// Why a cell cannot create, prepare, run or check an instance or a task. Its owner gets the message.
#[derive(Debug, thiserror::Error)]
pub enum DriverError {
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Guardian(#[from] InstanceRefused),
    #[error(transparent)]
    Ports(#[from] NoPorts),
    #[error(transparent)]
    Program(#[from] ProgramFailed),
    /// The output of a helper process that has failed, or the reason for its end.
    #[error("{0}")]
    Process(String),
    /// The operation, and its error.
    #[error("{0}: {1}")]
    Setup(&'static str, io::Error),
    #[error("the instance has not started yet")]
    NotStarted,
    #[error("the command is empty")]
    EmptyCommand,
    #[error("the instance has ended")]
    Ended,
    #[error("running as root is not allowed on this node")]
    RootForbidden,
    #[error("the instance has no port {0}")]
    NoSuchPort(u16),
    #[error("port {0}: {1}")]
    TcpCheck(u16, io::Error),
    #[error("GET {0}: status {1}")]
    HttpStatus(String, u16),
    #[error("GET {0}: {1}")]
    HttpCheck(String, io::Error),
    #[error("the image's command needs an image")]
    NoImage,
    #[error("this node runs no images: set cell.images = true")]
    ImagesDisabled,
    #[error("cannot pull {image}: {reason}")]
    Pull { image: String, reason: String },
    #[error("the variable {0} is not in secrets")]
    NoSecret(#[from] UnknownVariable),
    #[error(
        "cannot create its files: {0}; its user must be able to enter the data directory of the \
         node and all directories above it, and to write to its volumes"
    )]
    FilesDenied(String),
    #[error("cannot create its files: {0}")]
    Files(String),
    #[error("cannot lock a volume: {0}")]
    VolumeLock(String),
    #[error("volume {0}: {1}")]
    Volume(VolumeName, Box<Self>),
    #[error("the host path {0} is not allowed on this node: add it to cell.folders")]
    HostPathForbidden(String),
    #[error("the host path {0}: {1}")]
    HostPath(String, io::Error),
    #[error("rootfs {0} is not a valid image: {1}")]
    Rootfs(String, InvalidImage),
    #[error("the instance does not run on this node")]
    NotOnCell,
    #[error("the device {0} is not allowed on this node: add it to cell.devices")]
    DeviceForbidden(String),
    #[error("on a node with cell.netns, publish needs an image")]
    PublishNeedsImage,
    #[error("this node runs no commands")]
    NoExec,
    #[error("no address is free: enlarge cell.container_range")]
    NoAddress,
    #[error("volume {0} is not on {1}")]
    VolumeElsewhere(VolumeName, String),
    #[error("cannot record its first use")]
    UseNotRecorded,
    #[error(
        "the directory of volume {0} is missing on {1}; restore it in cell.volumes, or remove the volume and \
         create it again to start empty"
    )]
    VolumeMissing(VolumeName, String),
}

impl From<DriverError> for ActionFailure {
    fn from(error: DriverError) -> Self {
        Self::plain(error.to_string())
    }
}

impl From<DriverError> for OpenError {
    fn from(error: DriverError) -> Self {
        Self::Failed(error.to_string())
    }
}

impl From<DriverError> for UploadError {
    fn from(error: DriverError) -> Self {
        Self::Call(error.to_string())
    }
}
