//! Tokens that the node makes for itself or for its operator, each in a file that only its user can read.

use std::{
    fs::{self, File},
    io::{self, Write},
    os::unix::fs::OpenOptionsExt,
    path::{Path, PathBuf},
    time::Duration,
};

use capstan_api::GeneratedToken;
use capstan_model::{
    auth::{AuthCommand, CreateToken},
    machine::{command::Command, rejection::Rejection, reply::Reply, state::State},
};
use capstan_raft_store::handle::{ClusterHandle, Consistency, ProposeOptions};
use tokio::{task::spawn_blocking, time::sleep};

/// The pause after an attempt that found no leader.
const RETRY_WAIT: Duration = Duration::from_millis(500);

/// Creates a token in the cluster, as soon as there is a leader. `token` describes it for the newest state,
/// always with the same id.
pub(super) async fn create(
    cluster: &ClusterHandle,
    token: impl Fn(&State) -> CreateToken,
) -> Result<(), Rejection> {
    let created = commit(cluster, |state| Command::Auth(AuthCommand::CreateToken(Box::new(token(state)))));
    match created.await {
        // An earlier attempt with an unknown outcome had succeeded.
        Ok(_) | Err(Rejection::TokenExists { .. }) => Ok(()),
        Err(rejection) => Err(rejection),
    }
}

/// Proposes a command until its outcome is known. `command` makes it from the newest state for each attempt.
pub(super) async fn commit(cluster: &ClusterHandle, command: impl Fn(&State) -> Command) -> Reply {
    loop {
        match attempt(cluster, &command).await {
            Ok(reply) => return reply,
            Err(reason) => {
                tracing::debug!(reason, "a command of the node itself is not committed yet");
                sleep(RETRY_WAIT).await;
            }
        }
    }
}

/// Proposes the command once. `Err` means that its outcome is unknown.
async fn attempt(cluster: &ClusterHandle, command: &impl Fn(&State) -> Command) -> Result<Reply, String> {
    let view = cluster.read(Consistency::Linearizable).await.map_err(|error| error.to_string())?;
    let command = command(view.state());
    let made = cluster.propose(command, ProposeOptions::client()).await.map_err(|error| error.to_string())?;
    Ok(made.reply)
}

/// Writes a token to a file. Do so before creating it in the cluster: without the file its secret would be
/// lost.
pub(super) async fn write(path: PathBuf, token: &GeneratedToken) -> io::Result<()> {
    let text = token.text();
    spawn_blocking(move || write_text(&path, &text)).await.map_err(io::Error::other).flatten()
}

fn write_text(path: &Path, text: &str) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    let mut file = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    writeln!(file, "{text}")?;
    file.sync_all()
}

/// Reads the token that an earlier incarnation wrote. `None` if there is none.
pub(super) fn read(path: &Path) -> Option<GeneratedToken> {
    let text = fs::read_to_string(path).ok()?;
    let (id, secret) = text.trim().split_once('.')?;
    Some(GeneratedToken { id: id.parse().ok()?, secret: secret.to_owned() })
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;
    use crate::os::entropy::SystemEntropy;

    #[tokio::test]
    async fn a_token_is_read_as_it_was_written() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("token");
        assert!(read(&path).is_none());
        for _ in 0..2 {
            let token = GeneratedToken::generate(&SystemEntropy);
            write(path.clone(), &token).await.unwrap();
            assert_eq!(read(&path).unwrap().text(), token.text());
            assert_eq!(fs::metadata(&path).unwrap().permissions().mode() & 0o777, 0o600);
        }
        fs::write(&path, "nothing").unwrap();
        assert!(read(&path).is_none());
    }
}
