//! The short forms of manifests: `name`, `image`, `run`, `user`, `node`, `per_node`, and `env` as a map.
//!
//! A reader takes [`ShortForms`] and the long form from the same object, and then expands the first into the
//! second. So both report mistakes at their positions in the user's text, and `routes` stays as it was sent.
//! The cluster stores and shows only the long form.

mod read;
mod shell;
#[cfg(test)]
mod tests;
pub mod yaml;

use serde::Deserialize;

pub use self::read::without_env_map;
use crate::{Action, Container, DesiredLrpCreate, EnvironmentVariable, Image, Run, TaskCreate};

/// The `rootfs` of a host process.
pub const HOST_ROOTFS: &str = "preloaded:host";
/// The domain of a manifest that names none.
pub const DEFAULT_DOMAIN: &str = "default";
/// Every machine has this user, and every cell allows it. A cell that is not root ignores the name.
const DEFAULT_USER: &str = "nobody";

/// The shorthand fields of a manifest, which expand into its long form.
#[derive(Debug, Clone, Default, PartialEq, Eq, Deserialize)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema))]
#[serde(default)]
pub struct ShortForms {
    /// Short for `process_guid` or `task_guid`.
    pub name: Option<String>,
    /// The image of a container, such as `postgres:16`; short for `rootfs`. Without both, a host process runs.
    pub image: Option<String>,
    /// A command for `/bin/sh`, or a program and its arguments; short for `action`. With an image it replaces
    /// `ENTRYPOINT` and `CMD`.
    pub run: Option<CommandLine>,
    /// The user of all actions that name none, or `container.user`. The default is `nobody`, or the image's user.
    pub user: Option<String>,
    /// Environment variables of every process: a map, or a list of names and values. Numbers and booleans become
    /// strings as they are written.
    pub env: EnvMap,
    /// The only node that may run it: its name or id. It is stored as `cell`.
    pub node: Option<String>,
    /// The most instances of an LRP on one node. It is stored as `per_cell`.
    pub per_node: Option<u32>,
}

/// A command as people write it.
#[derive(Debug, Clone, PartialEq, Eq)]
#[cfg_attr(feature = "schemas", derive(schemars::JsonSchema), schemars(untagged, inline))]
pub enum CommandLine {
    /// A script for `/bin/sh`.
    Shell(String),
    /// A program and its arguments.
    Program(Vec<String>),
}

/// The variables of an `env` that is a map, in their order. Empty if `env` is a list, which the long form reads.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct EnvMap(Vec<EnvironmentVariable>);

/// Why short forms cannot be expanded. The message names the fields.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct InvalidShortForm {
    /// The short field, such as `image`.
    pub field: &'static str,
    /// What is wrong, and what to do.
    pub message: String,
}

/// The fields that LRPs and tasks have in common.
struct LongForm<'a> {
    guid_field: &'static str,
    guid: &'a mut String,
    domain: &'a mut String,
    rootfs: &'a mut String,
    cell: &'a mut String,
    env: &'a mut Vec<EnvironmentVariable>,
    container: &'a mut Option<Container>,
    action: &'a mut Option<Action>,
    other_actions: Vec<&'a mut Action>,
    /// Whether something happens in the container before or after the command, which then cannot be process 1.
    needs_action: bool,
}

impl ShortForms {
    /// Writes these fields and the defaults of domain, root file system and user into an LRP.
    ///
    /// # Errors
    /// A short field is invalid, or contradicts a long one.
    pub fn expand_lrp(self, lrp: &mut DesiredLrpCreate) -> Result<(), InvalidShortForm> {
        if let Some(per_node) = self.per_node {
            if lrp.per_cell.is_some() {
                return Err(both_forms_error("per_node", "per_cell"));
            }
            lrp.per_cell = Some(per_node);
        }
        let DesiredLrpCreate {
            process_guid,
            domain,
            rootfs,
            cell,
            env,
            container,
            action,
            setup,
            monitor,
            ..
        } = lrp;
        // `setup` runs before the command, which then cannot be process 1 of the container.
        let needs_action = setup.is_some();
        let guid_field = "process_guid";
        let other_actions = setup.iter_mut().chain(monitor).collect();
        self.expand(LongForm {
            guid_field,
            guid: process_guid,
            domain,
            rootfs,
            cell,
            env,
            container,
            action,
            other_actions,
            needs_action,
        })
    }

    /// The same for a task.
    ///
    /// # Errors
    /// As [`Self::expand_lrp`].
    pub fn expand_task(self, task: &mut TaskCreate) -> Result<(), InvalidShortForm> {
        if self.per_node.is_some() {
            return Err(invalid("per_node", "a task runs once, so it has no per_node; remove it".to_owned()));
        }
        // The result file is read after the command, which then cannot be process 1 of the container.
        let needs_action = !task.result_file.is_empty();
        let TaskCreate { task_guid: guid, domain, rootfs, cell, env, container, action, .. } = task;
        let guid_field = "task_guid";
        let other_actions = Vec::new();
        self.expand(LongForm {
            guid_field,
            guid,
            domain,
            rootfs,
            cell,
            env,
            container,
            action,
            other_actions,
            needs_action,
        })
    }

    /// Writes the short fields and the defaults into the long form. It fails if a field is set in both forms. `run`
    /// becomes the entrypoint of the container if possible, and otherwise the action.
    fn expand(self, long: LongForm<'_>) -> Result<(), InvalidShortForm> {
        let Self { name, image, run, user, env, node, per_node: _ } = self;
        if let Some(node) = node {
            if !long.cell.is_empty() {
                return Err(both_forms_error("node", "cell"));
            }
            *long.cell = node;
        }
        if let Some(name) = name {
            if !long.guid.is_empty() && *long.guid != name {
                return Err(both_forms_error("name", long.guid_field));
            }
            *long.guid = name;
        }
        if let Some(image) = image {
            if !long.rootfs.is_empty() {
                return Err(both_forms_error("image", "rootfs"));
            }
            let parsed = image.parse::<Image>();
            let parsed = parsed.map_err(|error| {
                invalid("image", format!("image is no reference such as shop/web:1.8: {error}"))
            })?;
            *long.rootfs = parsed.rootfs();
        }
        set_default(long.domain, DEFAULT_DOMAIN);
        set_default(long.rootfs, HOST_ROOTFS);
        long.env.extend(env.0);

        if run.is_some() && long.action.is_some() {
            return Err(both_forms_error("run", "action"));
        }
        if user.as_deref() == Some("") {
            return Err(invalid("user", "user is empty; name a user, or remove the field".to_owned()));
        }
        let mut command = run.map(CommandLine::into_program).transpose()?;
        let has_image = Image::from_rootfs(long.rootfs).is_some();
        let runs_as_action = long.needs_action || !has_image;
        if runs_as_action && let Some((path, args)) = command.take() {
            *long.action =
                Some(Action { run: Some(Run { path, args, ..Run::default() }), ..Action::default() });
        }
        if has_image {
            return expand_container(long.container, command, user);
        }
        for action in long.action.iter_mut().chain(long.other_actions) {
            set_default_user(action, user.as_deref().unwrap_or(DEFAULT_USER));
        }
        Ok(())
    }
}

impl CommandLine {
    /// The program and its arguments.
    fn into_program(self) -> Result<(String, Vec<String>), InvalidShortForm> {
        match self {
            Self::Shell(script) if !script.trim().is_empty() => {
                Ok(("/bin/sh".to_owned(), vec!["-c".to_owned(), shell::with_exec(script)]))
            }
            Self::Program(mut words) if words.first().is_some_and(|program| !program.is_empty()) => {
                Ok((words.remove(0), words))
            }
            _ => Err(invalid("run", "run is empty; write a command, or remove the field".to_owned())),
        }
    }
}

/// Writes the command (a program and its arguments) and the user into `container`. The command becomes the
/// entrypoint, so that it is process 1 and gets the stop signal.
fn expand_container(
    container: &mut Option<Container>,
    command: Option<(String, Vec<String>)>,
    user: Option<String>,
) -> Result<(), InvalidShortForm> {
    if let Some((program, args)) = command {
        let container = container.get_or_insert_default();
        if container.entrypoint.is_some() {
            return Err(both_forms_error("run", "container.entrypoint"));
        }
        if container.args.is_some() {
            return Err(both_forms_error("run", "container.args"));
        }
        container.entrypoint = Some([program].into_iter().chain(args).collect());
    }
    if let Some(user) = user {
        let container = container.get_or_insert_default();
        if !container.user.is_empty() && container.user != user {
            return Err(both_forms_error("user", "container.user"));
        }
        container.user = user;
    }
    Ok(())
}

/// Sets `user` in the action and in all actions nested in it, wherever no user is named yet.
fn set_default_user(action: &mut Action, user: &str) {
    let Action { download, upload, run, timeout, emit_progress, try_, parallel, serial, codependent } =
        action;
    let users = [
        download.as_mut().map(|download| &mut download.user),
        upload.as_mut().map(|upload| &mut upload.user),
        run.as_mut().map(|run| &mut run.user),
    ];
    for user_field in users.into_iter().flatten() {
        set_default(user_field, user);
    }

    let wrapped = [
        timeout.as_mut().and_then(|timeout| timeout.action.as_deref_mut()),
        emit_progress.as_mut().and_then(|progress| progress.action.as_deref_mut()),
        try_.as_mut().and_then(|tried| tried.action.as_deref_mut()),
    ];
    let lists = [parallel, serial, codependent].into_iter().flatten();
    let listed = lists.flat_map(|list| list.actions.iter_mut().flatten());
    for inner in wrapped.into_iter().flatten().chain(listed) {
        set_default_user(inner, user);
    }
}

fn set_default(field: &mut String, default: &str) {
    if field.is_empty() {
        default.clone_into(field);
    }
}

/// Returns the error for a manifest that sets both a short field and its long form.
fn both_forms_error(short: &'static str, long: &str) -> InvalidShortForm {
    invalid(short, format!("{short} is short for {long}, which is set too; remove one of them"))
}

fn invalid(field: &'static str, message: String) -> InvalidShortForm {
    InvalidShortForm { field, message }
}
