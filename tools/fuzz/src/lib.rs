//! Fuzz targets for every decoder of bytes from outside.
//!
//! A [`Target`] is a function of bytes that panics if the decoder breaks one of its promises. `fuzzer/` runs
//! it with libFuzzer. `tests/corpus.rs` runs it with the files in `corpus/`, which include every input that
//! once broke a target.

mod runtime;
mod targets;
mod verdict;

pub use verdict::Verdict;

/// A decoder, or several with one subject.
pub struct Target {
    /// Also the name of its directory in `corpus/`.
    pub name: &'static str,
    pub run: fn(&[u8]) -> Verdict,
    /// Encoded from real values. [`Self::run`] understands all of them.
    pub seeds: fn() -> Vec<Seed>,
}

impl Target {
    /// Whether this process may run it.
    pub fn can_run(&self) -> bool {
        self.name != targets::layer::TARGET.name || nix::unistd::geteuid().is_root()
    }
}

/// An input from which the fuzzer starts.
pub struct Seed {
    /// Unique within its target.
    pub name: &'static str,
    pub bytes: Vec<u8>,
}

impl Seed {
    pub fn new(name: &'static str, bytes: impl Into<Vec<u8>>) -> Self {
        Self { name, bytes: bytes.into() }
    }
}

/// In the order of their names.
pub const TARGETS: &[Target] = &[
    targets::backup::TARGET,
    targets::backup_index::TARGET,
    targets::commands::TARGET,
    targets::compose::TARGET,
    targets::certificate::TARGET,
    targets::cron::TARGET,
    targets::image_manifest::TARGET,
    targets::dns_query::TARGET,
    targets::dockerfile::TARGET,
    targets::event_stream::TARGET,
    targets::exec_message::TARGET,
    targets::expression::TARGET,
    targets::from_worker::TARGET,
    targets::guardian_frame::TARGET,
    targets::http_api::TARGET,
    targets::id_token::TARGET,
    targets::image_archive::TARGET,
    targets::layer::TARGET,
    targets::log_entry::TARGET,
    targets::node_config::TARGET,
    targets::peer_frame::TARGET,
    targets::peer_hello::TARGET,
    targets::plugin_manifest::TARGET,
    targets::raft_message::TARGET,
    targets::result_file::TARGET,
    targets::short_manifest::TARGET,
    targets::snapshot::TARGET,
    targets::spec_yaml::TARGET,
    targets::step_outputs::TARGET,
    targets::steps_yaml::TARGET,
    targets::stored_rows::TARGET,
    targets::texts::TARGET,
    targets::to_worker::TARGET,
];

pub fn target(name: &str) -> Option<&'static Target> {
    TARGETS.iter().find(|target| target.name == name)
}
