//! One node: everything around the store and the API.
//!
//! | part | modules |
//! |---|---|
//! | a whole node | [`server`], [`config`], [`telemetry`]; [`dev`]: several on one machine; [`recover`] |
//! | the work of a node, from the replicated state | [`actors`]; [`link`]: their assignment and their reports |
//! | jobs | [`jobs`]: their types; [`executor`]: their processes |
//! | the process that outlives a node | [`guardian`] |
//! | helper processes | [`internal`]: all of them; [`launch`]: secrets, files and outputs of a program |
//! | process 1 of a container | [`init`] |
//! | the move of work to a user of its own | [`isolate`] |
//! | instances and tasks | [`cell`]: those of this node; [`instance`]: a single one; [`callbacks`] |
//! | containers, and the files of the work user | [`images`], [`work_user`] |
//! | other nodes | [`peer_net`]: connections; [`peer_calls`], [`peers_answered`]: calls and answers |
//! | machines without a Raft log | [`worker`]; [`gateway`]: their connections on a server |
//! | status and output of running work, on any node | [`live_status`], [`instance_output`], [`job_output`] |
//! | the status of other nodes | [`node_status`] |
//! | the resources that instances use, on any node | [`instance_usage`]; [`usage_history`]: the last hour |
//! | commands in instances and the digests of tags, on any node | [`exec`], [`image_tags`] |
//! | healthy instances by name, for resolvers | [`dns`] |
//! | specs | [`specs_dir`], [`specs_seed`], [`spec_tools`] |
//! | keys and certificates | [`tls`] |
//! | traces of finished requests | `traces` |
//! | the end of a node | [`leave`], [`lost`] |
//! | the machine | [`clock`], [`entropy`] |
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
