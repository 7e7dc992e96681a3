//! `capstan context`: the clusters that `capstan login` has stored, and the one that commands call.

mod store;
#[cfg(test)]
mod tests;

use serde::{Deserialize, Serialize};
use serde_json::json;

pub(crate) use self::store::Store;
use crate::{
    console::Console,
    failure::{Exit, Failure},
    options::{CallOptions, DEFAULT_ADDRESSES, Output, Password, runs_inside_workload},
    text::{
        escape,
        table::{Cell, Table},
    },
};

/// The context that always exists: the default addresses, without a token.
pub(crate) const LOCAL: &str = "local";

/// A cluster, and the credentials for it.
#[derive(Debug, Clone, Default, Serialize, Deserialize)]
pub(crate) struct Context {
    /// The URLs of the nodes, as `Client::addresses` writes them. No other address gets the token.
    pub(crate) addresses: Vec<String>,
    /// The fingerprint of the CA, or its certificate in PEM. `None` trusts the CAs of this machine.
    pub(crate) ca: Option<String>,
    pub(crate) token: Option<Password>,
    /// The name of the token.
    pub(crate) user: Option<String>,
    /// The issuer at which the user has signed in.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) sso: Option<String>,
}

impl Context {
    pub(crate) fn local() -> Self {
        let addresses = DEFAULT_ADDRESSES.split(',').map(|address| format!("http://{address}"));
        Self { addresses: addresses.collect(), ..Self::default() }
    }

    /// Finds the URL of this context that matches `address`, which is a URL or a `host:port`.
    pub(crate) fn url_of(&self, address: &str) -> Option<&String> {
        let address = address.trim().trim_end_matches('/');
        let matches_without_scheme =
            |url: &str| url.split_once("://").is_some_and(|(_, bare)| bare == address);
        self.addresses.iter().find(|url| *url == address || matches_without_scheme(url))
    }
}

#[derive(Debug, clap::Subcommand)]
pub enum ContextCommand {
    /// List the contexts, and mark the current one
    Ls,
    /// Choose the context that later commands use
    Use {
        /// Name of the context; local is this machine, with the nodes of capstan dev
        name: String,
    },
    /// Delete a context and its token from this machine
    Rm {
        /// Name of the context
        name: String,
    },
}

pub(crate) fn run(
    command: ContextCommand,
    options: &CallOptions,
    store: &Store,
    console: &mut Console,
) -> Result<(), Failure> {
    let output = options.output;
    match command {
        ContextCommand::Ls => list(store, output, console)?,
        ContextCommand::Use { name } => {
            store.update(|stored| {
                if name != LOCAL {
                    // Fails if there is no such context.
                    stored.get(&name)?;
                }
                stored.current = if name == LOCAL { None } else { Some(name.clone()) };
                Ok(())
            })?;
            let line = format!("the current context is {}", escape::line(&name));
            output.print(&json!({ "current": name }), line, console)?;
        }
        ContextCommand::Rm { name } => return remove(&name, store, output, console),
    }
    note_overrides(options, console)
}

fn list(store: &Store, output: Output, console: &mut Console) -> Result<(), Failure> {
    let stored = store.read()?;
    let current = stored.current.as_deref().unwrap_or(LOCAL);
    let all = [(LOCAL.to_owned(), Context::local())].into_iter().chain(stored.contexts);
    if output == Output::Json {
        let entries = all.map(|(name, Context { addresses, ca, user, .. })| {
            json!({ "name": name, "current": name == current, "addresses": addresses, "ca": ca, "user": user })
        });
        return Ok(console.json(&entries.collect::<Vec<_>>())?);
    }
    let mut table = Table::new(&["CURRENT", "NAME", "USER", "ADDRESS"]);
    for (name, context) in all {
        let first = context.addresses.first().map_or("-", String::as_str);
        table.row([
            Cell::text(if name == current { "*" } else { "" }),
            Cell::text(name),
            Cell::maybe(context.user),
            match context.addresses.len() {
                0 | 1 => Cell::text(first),
                count => Cell::text(format!("{first} and {} more", count - 1)),
            },
        ]);
    }
    Ok(console.line(table.render(console))?)
}

/// Deletes a context. If it was the current one, [`LOCAL`] takes its place. Does not revoke its token.
fn remove(name: &str, store: &Store, output: Output, console: &mut Console) -> Result<(), Failure> {
    if name == LOCAL {
        let message = format!("the context {LOCAL} is built in, and cannot be deleted");
        return Err(Failure::new(Exit::Usage, message, "capstan context ls"));
    }
    let (token, was_current) = store.update(|stored| {
        let token = stored.get(name)?.token.clone();
        stored.contexts.remove(name);
        let was_current = stored.current.as_deref() == Some(name);
        if was_current {
            stored.current = None;
        }
        Ok((token, was_current))
    })?;
    output.print(&json!({ "name": name }), format!("deleted {}", escape::line(name)), console)?;
    if was_current {
        console.note(&format!("the current context is {LOCAL}"))?;
    }
    // A token has the form `ID.SECRET`.
    if let Some((id, _secret)) = token.as_ref().and_then(|token| token.0.split_once('.')) {
        let id = escape::line(id);
        console.note(&format!("its token stays valid; an admin ends it with: capstan token revoke {id}"))?;
    }
    Ok(())
}

/// Warns if later commands will ignore the current context, because they run inside a workload or because environment
/// variables override it.
pub(crate) fn note_overrides(options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    if runs_inside_workload() {
        console.note("! jobs, tasks and instances ignore the current context: add --context to commands")?;
    } else if let variables @ [_, ..] = &options.sources.overriding_variables()[..] {
        for variable in variables {
            console.note(&format!("! {variable} is set, and wins over the current context"))?;
        }
        console.note(&format!("next: unset {}", variables.join(" ")))?;
    }
    Ok(())
}

/// The name of the user's current context, unless commands call this machine by default.
pub fn current_context() -> Option<String> {
    let named = std::env::var("CAPSTAN_CONTEXT").ok().filter(|name| !name.is_empty());
    named.or_else(|| Store::of_process().read().ok()?.current).filter(|name| name != LOCAL)
}
