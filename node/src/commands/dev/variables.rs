//! Chooses the environment variables that the nodes inherit from `capstan dev`.

use std::ffi::OsString;

use clap::{Args, Command};

use crate::config::ServerArgs;

/// Settings that `capstan dev` sets for each node.
const SET_PER_NODE: [&str; 13] = [
    "CAPSTAN_NODE_ID",
    "CAPSTAN_NODE_NAME",
    "CAPSTAN_NODE_DATA",
    "CAPSTAN_HTTP_LISTEN",
    "CAPSTAN_PEER_LISTEN",
    "CAPSTAN_PEER_ADDRESS",
    "CAPSTAN_PEER_DIAL",
    "CAPSTAN_PEER_MEMBERS",
    "CAPSTAN_PEER_SECRET",
    "CAPSTAN_VOTER",
    "CAPSTAN_CELL_PORTS",
    "CAPSTAN_CELL_VOLUMES",
    "CAPSTAN_ENDPOINTS_DNS",
];

/// Settings that `capstan dev` reads itself and writes to the configuration files of the nodes.
const READ_BY_DEV: [&str; 3] = ["CAPSTAN_CONFIG", "CAPSTAN_SPECS_DIRECTORY", "CAPSTAN_JOBS_DIRECTORY"];

/// The variables that the nodes do not inherit.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct WithheldVariables {
    /// Includes the variables for client commands.
    pub(super) all: Vec<OsString>,
    /// Settings of a node that have no effect under `capstan dev`.
    pub(super) without_effect: Vec<String>,
}

impl WithheldVariables {
    /// Selects the variables that the nodes must not inherit: those that `capstan dev` sets or reads itself, and any
    /// `CAPSTAN_*` variable that is not a setting of a server.
    pub(super) fn among(names: impl Iterator<Item = OsString>) -> Self {
        let server = ServerArgs::augment_args(Command::new("server"));
        let settings: Vec<_> = server.get_arguments().filter_map(|arg| arg.get_env()).collect();
        let mut withheld = Self::default();
        for name in names {
            let text = name.to_string_lossy();
            let is_set_per_node = SET_PER_NODE.contains(&&*text);
            if is_set_per_node {
                withheld.without_effect.push(text.to_string());
            }
            let reaches_nodes = !text.starts_with("CAPSTAN_") || settings.contains(&&*name);
            if is_set_per_node || READ_BY_DEV.contains(&&*text) || !reaches_nodes {
                withheld.all.push(name);
            }
        }
        withheld.without_effect.sort();
        withheld
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nodes_get_the_settings_that_can_be_the_same_for_all() {
        let names = [
            "PATH",
            "CAPSTAN_CELL_NETNS",
            "CAPSTAN_RECEPTOR_PASSWORD",
            "CAPSTAN_NODE_ID",
            "CAPSTAN_JOBS_DIRECTORY",
            "CAPSTAN_ADDR",
        ];
        let withheld = WithheldVariables::among(names.map(OsString::from).into_iter());
        assert_eq!(withheld.all, ["CAPSTAN_NODE_ID", "CAPSTAN_JOBS_DIRECTORY", "CAPSTAN_ADDR"]);
        assert_eq!(withheld.without_effect, ["CAPSTAN_NODE_ID"]);
    }

    #[test]
    fn every_setting_named_here_exists() {
        let server = ServerArgs::augment_args(Command::new("server"));
        for name in SET_PER_NODE.iter().chain(&READ_BY_DEV) {
            assert!(server.get_arguments().any(|arg| arg.get_env() == Some(name.as_ref())), "{name}");
        }
    }
}
