//! Runs OCI images without a daemon and without root. Knows neither the replicated state nor Raft.
//!
//! A node describes what it needs as a [`request`], and lets the guardian run the request's `invocation()` as the
//! work user. [`run_process`] is the other end.
//!
//! | process | request | does |
//! |---|---|---|
//! | `__image` | [`request::ImageRequest`] | resolves, pulls, unpacks and deletes images |
//! | `__volume` | [`transfer::TransferRequest`] | packs and unpacks volumes |
//! | `__build` | [`request::Build`] | builds an image with buildah, in a container |
//! | `__container` | [`request::Launch`], [`trial`] | runs one container with crun, and is its network |
//! | `__enter` | [`request::Enter`] | runs a further program in that container |
//!
//! The last two exit with the status of their program, or with 128 plus its signal. If it cannot start, they
//! write the reason to standard error, and exit with [`EXIT_FAILED`], [`EXIT_NOT_EXECUTABLE`] or
//! [`EXIT_NOT_FOUND`], as Docker does.

pub mod dns_query;
pub mod http_client;
pub mod image;
pub mod relay;
pub mod request;
pub mod transfer;
pub mod volume;

mod channel;
mod enter;
mod failure;
mod invocation;
mod launcher;
mod network;
mod sockets;
mod streams;
mod tools;
mod userns;

pub use self::{
    failure::{EXIT_FAILED, EXIT_NOT_EXECUTABLE, EXIT_NOT_FOUND},
    invocation::{PROGRAM, run_process, trial},
    launcher::{SHARING_NOTE, build::has_buildah, is_lent, note_new_files},
    network::{AddressRange, PrivateNetwork},
    sockets::Sockets,
    userns::{enter_launcher_namespace, has_id_range},
};
