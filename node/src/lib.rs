//! One node: everything around the store and the API.
//!
//! Each layer uses only those below it, which `tests/layers.rs` checks.
//!
//! | layer | has |
//! |---|---|
//! | [`commands`] | the subcommands that act on this machine, such as `dev` and `recover` |
//! | [`server`] | the start and the shutdown of a server or a worker |
//! | [`rpc`] | reads and commands that reach work on any node |
//! | [`actors`] | the loops that compare the replicated state with what runs |
//! | [`work`] | jobs, instances and tasks as processes |
//! | [`net`] | connections, keys and DNS |
//! | [`config`] | settings, the files that decide a start, logging |
//! | [`os`] | clock, entropy, directories, the work user |
//!
//! The rules are in `capstan-model`. The guardian, which starts all processes, is `capstan-guardian`.

pub mod actors;
pub mod commands;
pub mod config;
pub mod net;
pub mod os;
pub mod rpc;
pub mod server;
pub mod work;
