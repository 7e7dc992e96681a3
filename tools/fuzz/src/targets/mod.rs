//! The targets, one in each file. Several of them start from the values in `messages` and `world`.

mod messages;
mod worker_wire;
mod world;

pub(crate) mod backup;
pub(crate) mod backup_index;
pub(crate) mod certificate;
pub(crate) mod commands;
pub(crate) mod compose;
pub(crate) mod cron;
pub(crate) mod dns_query;
pub(crate) mod dockerfile;
pub(crate) mod event_stream;
pub(crate) mod exec_message;
pub(crate) mod expression;
pub(crate) mod from_worker;
pub(crate) mod guardian_frame;
pub(crate) mod http_api;
pub(crate) mod id_token;
pub(crate) mod image_archive;
pub(crate) mod image_manifest;
pub(crate) mod layer;
pub(crate) mod log_entry;
pub(crate) mod node_config;
pub(crate) mod peer_frame;
pub(crate) mod peer_hello;
pub(crate) mod plugin_manifest;
pub(crate) mod raft_message;
pub(crate) mod result_file;
pub(crate) mod short_manifest;
pub(crate) mod snapshot;
pub(crate) mod spec_yaml;
pub(crate) mod step_outputs;
pub(crate) mod steps_yaml;
pub(crate) mod stored_rows;
pub(crate) mod texts;
pub(crate) mod to_worker;
