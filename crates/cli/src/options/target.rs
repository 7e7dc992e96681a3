//! Chooses the cluster that a command calls: the addresses that the user gave, or a context.

use clap::{ArgMatches, parser::ValueSource};

use super::{ADMIN_TOKEN_FILE, CallOptions, Password, runs_inside_workload};
use crate::{
    context::{Context, LOCAL, Store},
    failure::{self, Exit, Failure, Message},
    text::quoted,
};

/// The context (a saved cluster with its credentials) that a command has selected.
#[derive(Debug, Clone, Default)]
pub(super) enum Target {
    #[default]
    NoContext,
    Named(String, Context),
    /// The context or the ID token cannot be used. Commands that call no cluster work all the same.
    Unusable(Message),
}

/// The origins of the values of some options: a flag, a variable, or the default.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sources {
    pub(crate) addresses: Option<ValueSource>,
    pub(crate) context: Option<ValueSource>,
    token: Option<ValueSource>,
    token_file: Option<ValueSource>,
    id_token: Option<ValueSource>,
    ca: Option<ValueSource>,
}

impl Sources {
    /// The variables that win over the current context.
    pub(crate) fn overriding_variables(self) -> Vec<&'static str> {
        let variables = [
            (self.addresses, "CAPSTAN_ADDR"),
            (self.context, "CAPSTAN_CONTEXT"),
            (self.token, "CAPSTAN_TOKEN"),
            (self.token_file, "CAPSTAN_TOKEN_FILE"),
            (self.id_token, "CAPSTAN_ID_TOKEN"),
            (self.ca, "CAPSTAN_CA"),
        ];
        variables.into_iter().filter(|(source, _)| is_variable(*source)).map(|(_, name)| name).collect()
    }
}

fn is_variable(source: Option<ValueSource>) -> bool {
    source == Some(ValueSource::EnvVariable)
}

impl clap::FromArgMatches for Sources {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        let [addresses, context, token, token_file, id_token, ca] =
            ["addresses", "context", "token", "token_file", "id_token", "ca"]
                .map(|id| matches.value_source(id));
        Ok(Self { addresses, context, token, token_file, id_token, ca })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        *self = Self::from_arg_matches(matches)?;
        Ok(())
    }
}

impl clap::Args for Sources {
    fn augment_args(command: clap::Command) -> clap::Command {
        command
    }

    fn augment_args_for_update(command: clap::Command) -> clap::Command {
        command
    }
}

impl CallOptions {
    /// Lets the context supply the addresses, the CA and the token that flags and variables do not give.
    pub(crate) fn select_context(&mut self, store: &Store) {
        self.target = match self.target_in(store) {
            Ok(target) => target,
            Err(Failure::Message(message)) => Target::Unusable(Message { exit: Exit::Usage, ..message }),
            Err(Failure::Shown(_) | Failure::Io(_)) => unreachable!("reading contexts fails with a message"),
        };
        // With `--context`, ignore the credentials in environment variables: they belong to the cluster that this
        // shell normally uses.
        if self.sources.context == Some(ValueSource::CommandLine) && self.selected_context().is_some() {
            if is_variable(self.sources.token) {
                self.token = None;
            }
            if is_variable(self.sources.token_file) {
                self.token_file = None;
            }
            if is_variable(self.sources.id_token) {
                self.id_token = None;
            }
            if is_variable(self.sources.ca) {
                self.ca = None;
            }
        }
    }

    /// Exchanges the given ID token for the token of this command, and returns a client with that token. If the
    /// exchange fails, it stores the failure in `target`, so that making a client reports it.
    pub(crate) async fn exchange_id_token(&mut self) -> Option<capstan_client::Client> {
        let id_token = self.given_id_token()?;
        // If this fails, the command gets the same error when it makes its own client, and reports it.
        let client = self.client().ok()?;
        let exchanged = client.exchange_id_token(id_token).await;
        match exchanged.map_err(Failure::from) {
            Ok(created) => self.token = Some(Password(created.token)),
            // The outcome of the exchange is unknown, but the command itself has not run, so nothing has changed.
            Err(Failure::Message(message)) if message.exit == Exit::Unknown => {
                self.target = Target::Unusable(Message { exit: Exit::Unavailable, ..message });
            }
            Err(Failure::Message(message)) => self.target = Target::Unusable(message),
            Err(Failure::Shown(_) | Failure::Io(_)) => unreachable!("a call fails with a message"),
        }
        self.client().ok()
    }

    /// Decides whether the command uses a context. With given addresses, it does only if all belong to the context. Any
    /// other address is an error, unless the addresses have precedence over the context.
    fn target_in(&self, store: &Store) -> Result<Target, Failure> {
        let given_addresses = self.given_addresses();
        let context_name = self.context.as_ref().filter(|name| !name.is_empty());
        let find_context = || -> Result<Option<(String, Context)>, Failure> {
            match context_name {
                Some(name) if name == LOCAL => return Ok(Some((name.clone(), Context::local()))),
                // A job, task or instance may run as a user who has logged in, but never gets that login by default.
                None if runs_inside_workload() => return Ok(None),
                _ => {}
            }
            let stored = store.read()?;
            let Some(name) = context_name.or(stored.current.as_ref()) else { return Ok(None) };
            Ok(Some((name.clone(), stored.get(name)?.clone())))
        };

        // A flag wins over a variable, and both win over the current context.
        let outranks_context = context_name.is_none() || self.sources.addresses > self.sources.context;
        let addresses_win = !given_addresses.is_empty() && outranks_context;
        let named_context = if addresses_win { find_context().unwrap_or_default() } else { find_context()? };
        let Some((name, context)) = named_context else { return Ok(Target::NoContext) };
        let foreign_address = given_addresses.iter().find(|address| context.url_of(address).is_none());
        match foreign_address {
            None => Ok(Target::Named(name, context)),
            Some(_) if addresses_win => Ok(Target::NoContext),
            Some(foreign) => {
                let is_flag = self.sources.addresses == Some(ValueSource::CommandLine);
                let next = if is_flag { "leave out --addr or --context" } else { "unset CAPSTAN_ADDR" };
                let message = format!("{foreign} is not an address of the context {}", quoted(&name));
                Err(Failure::new(Exit::Usage, message, next))
            }
        }
    }

    /// The addresses from the command line or the environment. Empty ones do not count, because a variable
    /// may be empty, and a list may end with a comma.
    pub(super) fn given_addresses(&self) -> Vec<String> {
        let is_given = self.sources.addresses > Some(ValueSource::DefaultValue);
        if !is_given {
            return Vec::new();
        }
        self.addresses.iter().filter(|address| !address.trim().is_empty()).cloned().collect()
    }

    pub(super) fn selected_context(&self) -> Option<&Context> {
        match &self.target {
            Target::Named(_, context) => Some(context),
            Target::NoContext | Target::Unusable(_) => None,
        }
    }

    /// Whether the nodes are those that `capstan login` found. Some of them may have been removed since.
    pub(crate) fn has_stored_nodes(&self) -> bool {
        self.selected_context().is_some() && self.given_addresses().is_empty()
    }

    /// Adapts a failure to reach the cluster, or to authenticate, to where the addresses and the token came from. It
    /// recognizes these failures by their suggested next step.
    pub(crate) fn explain(&self, mut failure: Failure) -> Failure {
        let Failure::Message(Message { exit, text, next }) = &mut failure else { return failure };
        let is_unreachable = [failure::CHECK_NODES, failure::CHECK_ADDRESSES].contains(&next.as_str());
        let is_unauthenticated = next == failure::GIVE_TOKEN;
        match &self.target {
            Target::Named(name, context) if name != LOCAL => {
                let url = quoted(context.addresses.first().map_or("URL", String::as_str));
                let sso = context.sso.as_ref().map(|issuer| format!(" --sso {}", quoted(issuer)));
                let login = format!("capstan login {url} --name {}{}", quoted(name), sso.unwrap_or_default());
                if is_unreachable {
                    *next = format!(
                        "check that its nodes run; capstan context use {LOCAL} switches to this machine; after \
                         a change of nodes or CA: {login}"
                    );
                } else if is_unauthenticated && self.given_token().is_ok_and(|token| token.is_some()) {
                    *next = "a flag or variable wins over the stored token: unset CAPSTAN_TOKEN \
                             CAPSTAN_TOKEN_FILE"
                        .to_owned();
                } else if is_unauthenticated {
                    *next = login;
                }
                if is_unreachable || is_unauthenticated || *exit == Exit::Unavailable {
                    *text = format!("{text}\nthe command called the context {}", quoted(name));
                }
            }
            _ if is_unreachable && self.given_addresses().is_empty() => {
                next.push_str(if runs_inside_workload() {
                    "; a worker has no API, so set CAPSTAN_ADDR and CAPSTAN_CA in env"
                } else {
                    "; for a cluster on other machines: capstan login URL"
                });
            }
            _ if is_unauthenticated && runs_inside_workload() => {
                "store a token as a secret, and add secrets: {CAPSTAN_TOKEN: SECRET} to the step or manifest"
                    .clone_into(next);
            }
            _ if is_unauthenticated && matches!(self.given_token(), Ok(None)) => {
                *text = format!(
                    "{text}\nthe first admin token is in {ADMIN_TOKEN_FILE}, only on the node that bootstrapped \
                     the cluster"
                );
            }
            _ => {}
        }
        failure
    }
}
