//! `capstan isolate`: moves the work of an existing node to a user of its own.

use std::{
    fs::{self, Permissions},
    io,
    os::unix::fs::{MetadataExt, PermissionsExt, chown},
    path::{Path, PathBuf},
    process::Command,
};

use nix::unistd::{Uid, User};

use crate::{
    config::{DataDirectoryError, FileError, Settings, UNITS_CONFIG, data_directory, directory, home},
    os::work_user::default_user,
};

#[derive(Debug, Clone, Default, clap::Args)]
pub struct IsolateArgs {
    /// Directories with files of jobs; the work user gets those that belong to the user of the node
    #[arg(value_name = "DIR")]
    pub directories: Vec<PathBuf>,
    /// Data directory of the node [default: that of the systemd units, which this command restarts]
    #[arg(long, env = "CAPSTAN_NODE_DATA", value_name = "DIR", value_parser = home::parser())]
    pub data: Option<PathBuf>,
    /// Configuration file of the node, which names the data directory if --data does not
    #[arg(long, short, env = "CAPSTAN_CONFIG", value_name = "FILE", value_parser = home::parser())]
    pub config: Option<PathBuf>,
    /// User for the work [default: work.user, or capstan-work, or nobody]
    #[arg(long, env = "CAPSTAN_WORK_USER", value_name = "NAME")]
    pub user: Option<String>,
}

/// The error of `capstan isolate`, which moves a node's work to a separate Unix user.
#[derive(Debug, thiserror::Error)]
pub enum IsolateError {
    #[error(transparent)]
    NoDirectory(#[from] DataDirectoryError),
    #[error(transparent)]
    Config(#[from] FileError),
    #[error("{}: {source}", path.display())]
    File { path: PathBuf, source: io::Error },
    #[error("{0}")]
    Other(String),
}

/// Notes the work user in the data directory, and gives it the files of jobs. Restarts the systemd units if
/// they run this node. It can be repeated.
///
/// # Errors
/// An argument is wrong, and nothing was changed; or the error names the step that failed.
pub fn run(args: &IsolateArgs) -> Result<(), IsolateError> {
    let uses_units_config = args.data.is_none() && args.config.is_none() && Path::new(UNITS_CONFIG).exists();
    let config = if uses_units_config { Some(Path::new(UNITS_CONFIG)) } else { args.config.as_deref() };
    let data = data_directory(args.data.as_deref(), config)?;
    let data = data.canonicalize().map_err(file_error(&data))?;
    if !directory::has_owner(&data).map_err(file_error(&data))? {
        return Err(IsolateError::Other(format!(
            "no node has used {}: name its directory with --data",
            data.display()
        )));
    }
    let settings = config.map(Settings::read).transpose()?.unwrap_or_default();
    if settings.work.isolate == Some(false) {
        return Err(IsolateError::Other(
            "the configuration has work.isolate = false: remove that line".to_owned(),
        ));
    }
    // The owner of the data directory is the user of the node.
    let data_metadata = fs::metadata(&data).map_err(file_error(&data))?;
    let name = args.user.clone().or(settings.work.user).unwrap_or_else(default_user);
    let user = work_user(&name, Uid::from_raw(data_metadata.uid()))?;
    let directories = args.directories.iter().map(|directory| check_outside_data(directory, &data));
    let directories = directories.collect::<Result<Vec<_>, _>>()?;

    let apply_isolation = || {
        if uses_units_config && let Some(directory) = config.and_then(Path::parent) {
            // The configuration may hold passwords and the key of a certificate.
            chown(directory, None, Some(data_metadata.gid())).map_err(file_error(directory))?;
            fs::set_permissions(directory, Permissions::from_mode(0o750)).map_err(file_error(directory))?;
        }
        for directory in &directories {
            // GNU chown follows no symlink below the directory, even if work replaces one meanwhile.
            let from = format!("--from={}", data_metadata.uid());
            let to = format!("{}:{}", user.uid, user.gid);
            run_checked(Command::new("chown").args(["-R", "-P", "-h", &from, &to, "--"]).arg(directory))?;
        }
        directory::note_work_user(&data, &user.name).map_err(file_error(&data))
    };
    let systemctl = |args: &[&str]| run_checked(Command::new("systemctl").args(args));
    let has_systemd = uses_units_config && Path::new("/run/systemd/system").exists();
    if has_systemd && systemctl(&["is-active", "--quiet", "capstan-guardian"]).is_ok() {
        // The node first moves its work to other nodes. Only a new guardian gets the capabilities.
        systemctl(&["stop", "capstan-guardian"])?;
        let changed = apply_isolation();
        // Start the node again even if the change has failed.
        let started = systemctl(&["start", "capstan"]);
        changed.and(started)?;
        println!("restarted the node: its work now runs as {}", user.name);
    } else {
        apply_isolation()?;
        println!("from its next start, the node runs its work as {}", user.name);
        println!(
            "next: restart the node and its guardian, as root, with the systemd units or in the container"
        );
    }
    if settings.cell.allow_root {
        println!("next: set cell.allow_root = false, or instances can still run as root and read the keys");
    }
    Ok(())
}

/// Looks up a user by name or numeric id. Rejects root and the node's own user, because they can read its keys.
fn work_user(name: &str, node_uid: Uid) -> Result<User, IsolateError> {
    let lookup = match name.parse() {
        Ok(id) => User::from_uid(Uid::from_raw(id)),
        Err(_) => User::from_name(name),
    };
    match lookup.ok().flatten() {
        None => Err(IsolateError::Other(format!(
            "there is no user {name}: create it, or name another with --user"
        ))),
        Some(user) if user.uid.is_root() || user.uid == node_uid => Err(IsolateError::Other(format!(
            "the user {name} can read the keys of the node: name another with --user"
        ))),
        Some(user) => Ok(user),
    }
}

/// Returns the canonical path of `directory`. Fails if it contains the node's data directory, or is inside it.
fn check_outside_data(directory: &Path, data: &Path) -> Result<PathBuf, IsolateError> {
    let directory = directory.canonicalize().map_err(file_error(directory))?;
    if directory.starts_with(data) || data.starts_with(&directory) {
        let directory = directory.display();
        return Err(IsolateError::Other(format!(
            "{directory} overlaps the data directory: move the files of jobs elsewhere"
        )));
    }
    Ok(directory)
}

fn run_checked(command: &mut Command) -> Result<(), IsolateError> {
    let words = [command.get_program()].into_iter().chain(command.get_args());
    let line = words.map(|word| word.to_string_lossy()).collect::<Vec<_>>().join(" ");
    match command.status() {
        Ok(status) if status.success() => Ok(()),
        Ok(status) => Err(IsolateError::Other(format!("{line} failed ({status})"))),
        Err(error) => Err(IsolateError::Other(format!("cannot run {line}: {error}"))),
    }
}

fn file_error(path: &Path) -> impl Fn(io::Error) -> IsolateError {
    move |source| IsolateError::File { path: path.to_owned(), source }
}
