//! The arguments that take names, and the names that a cluster has for them.

use std::time::Duration;

use capstan_client::{
    CallError, Client, Consistency, MachineQuery, ReadOptions, spin_cycle::RequestFilter, words::is_invisible,
};
use clap::Arg;

use crate::{
    CallOptions,
    context::{LOCAL, Store},
    text::escape,
};

/// The longest time for which a shell waits for names.
const WAIT_MAX: Duration = Duration::from_millis(1_500);
/// The number of newest requests whose ids are offered.
const REQUESTS_MAX: u64 = 100;

/// The kind of name that the shell completes for an argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Kind {
    Context,
    RequestType,
    RequestId,
    Process,
    MachineName,
}

impl Kind {
    /// Returns the kind of name that `arg` takes, or `None` if it takes no name. `path` has the names of the
    /// subcommands that lead to `arg`. An option that is added here must also be listed in `names.fish`.
    pub(super) fn of(path: &[&str], arg: &Arg) -> Option<Self> {
        let value = arg.get_value_names()?.first()?.as_str();
        Some(match (path, arg.get_long(), value) {
            (_, Some("context"), _) | (["context", _], None, _) => Self::Context,
            (["request", "start"], None, "NAME") | (["request", _], Some("type"), _) => Self::RequestType,
            (["request", _], None, "ID") | (["event", _], Some("request"), _) => Self::RequestId,
            (["lrp" | "event", _], None | Some("guid" | "process"), "NAME") | (["exec"], None, "NAME") => {
                Self::Process
            }
            (_, _, "NODE") => Self::MachineName,
            _ => return None,
        })
    }
}

/// Returns a completion line for each name that starts with `prefix`: the name, then a tab and a description if there
/// is one. Returns no lines if the cluster does not respond in time.
pub(super) async fn list(kind: Kind, prefix: &str, options: &CallOptions, store: &Store) -> Vec<String> {
    let names = if kind == Kind::Context {
        let stored = store.read().unwrap_or_default().contexts.into_iter();
        let stored = stored.map(|(name, context)| (name, context.addresses.into_iter().next()));
        stored.chain([(LOCAL.to_owned(), Some("this machine".to_owned()))]).collect()
    } else if let Ok(client) = options.fail_fast_client(WAIT_MAX) {
        let read = tokio::time::timeout(WAIT_MAX, read(kind, &client)).await;
        read.ok().and_then(Result::ok).unwrap_or_default()
    } else {
        Vec::new()
    };
    let is_offered =
        |name: &str| name.starts_with(prefix) && !name.contains(|c: char| c.is_control() || is_invisible(c));
    let line = |(name, about): (String, Option<String>)| match about {
        Some(about) => format!("{name}\t{}", escape::line(&about)),
        None => name,
    };
    names.into_iter().filter(|(name, _)| is_offered(name)).map(line).collect()
}

/// Fetches the names of one kind from the cluster, each with an optional description.
async fn read(kind: Kind, client: &Client) -> Result<Vec<(String, Option<String>)>, CallError> {
    // A stale read needs no leader.
    let stale = ReadOptions { consistency: Consistency::Stale, at_least: None };
    Ok(match kind {
        // Contexts are stored on this machine, and `list` reads them itself.
        Kind::Context => Vec::new(),
        Kind::RequestType => {
            client.request_list().await?.into_iter().map(|entry| (entry.name, None)).collect()
        }
        Kind::RequestId => {
            let newest = RequestFilter { limit: REQUESTS_MAX, ..RequestFilter::default() };
            let requests = client.requests(&newest, stale).await?.into_iter();
            requests
                .map(|request| (request.id, Some(format!("{} {}", request.kind, request.state))))
                .collect()
        }
        Kind::Process => {
            let only_problems = false;
            client
                .lrp_summaries(only_problems)
                .await?
                .into_iter()
                .map(|lrp| (lrp.process_guid, None))
                .collect()
        }
        Kind::MachineName => {
            let machines = client.machines(&MachineQuery::default(), stale).await?.machines.into_iter();
            machines.map(|machine| (machine.name, Some(format!("node {}", machine.id)))).collect()
        }
    })
}
