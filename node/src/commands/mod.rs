//! The subcommands that run on a machine itself, except `server`. Those that call a cluster are in `capstan-cli`.

pub mod dev;
pub mod guardian;
pub mod init;
pub mod isolate;
pub mod local_node;
pub mod recover;
pub mod spec_tools;
