//! The way in which a node starts: as the owner of its data directory, as one of the configured voters, as
//! the bootstrap node of a cluster, perhaps with the content of another one, as a new member, or as a worker.

use std::path::PathBuf;

use capstan_model::{backups::RepositoryAccess, cluster::members::JoinToken, ids::NodeId, time::Timestamp};

use super::{Voter, directory::Directory};

/// The id of a node that bootstraps a cluster alone.
const FOUNDER: NodeId = NodeId(1);

/// The ways for a node without a cluster.
const WAYS: &str = "\
next: choose how this node begins:
  --bootstrap              bootstraps a new cluster with this node
  --join TOKEN             joins a cluster; capstan node invite prints the token
  --restore PATH           bootstraps a new cluster with the content of a backup
  [[voter]] and node.id    bootstrap a cluster together with the other voters
before the first start, --check needs one of these too: --check --bootstrap changes nothing";

/// How a node starts.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Start {
    /// As this node: the owner of the data directory, or one of the configured voters.
    Node(NodeId),
    /// As this worker, the owner of the data directory.
    Worker(NodeId),
    /// It bootstraps a cluster alone, or completes that after a crash.
    Found,
    /// It joins a cluster, which chooses its id. The token says whether it becomes a server or a worker.
    Join(JoinToken),
    /// It bootstraps a cluster with the content of another one, and gets an id that no node had there.
    Restore(RestoreSource),
}

/// Why a node has no way to start.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum StartError {
    #[error("node.id = {0}: the data directory belongs to worker {1}: leave it out")]
    OtherWorker(NodeId, NodeId),
    #[error(
        "the data directory has a log, but its file `identity` is missing: \
         restore that file, or empty the directory; after an interrupted --restore, run the \
         same command again"
    )]
    NoIdentity,
    #[error("node.id = {0}: the cluster chooses the id of a node that joins: leave it out")]
    JoinWithId(NodeId),
    #[error("--bootstrap starts a single-node cluster: leave out either --bootstrap or every [[voter]]")]
    BootstrapWithVoters,
    #[error("node.id = {0}: a node that bootstraps a cluster gets id {FOUNDER}: leave it out")]
    BootstrapWithId(NodeId),
    #[error("node.id = {0}: a restored cluster gets a new id for its node: leave it out")]
    RestoreWithId(NodeId),
    #[error("--restore bootstraps a single-node cluster: leave out every [[voter]]")]
    RestoreWithVoters,
    #[error("there is no [[voter]], and node.id is missing\n{WAYS}")]
    NoVotersOrId,
    #[error("there is no [[voter]]\n{WAYS}")]
    NoVoters,
    #[error("node.id is missing: set the id that this node has among the voters")]
    NoId,
    #[error(
        "node.id = {0} is not among the voters ({1}): add a [[voter]] for it on every node of a new \
         cluster; to join one that runs, leave node.id out and use a token from capstan node invite"
    )]
    NotAVoter(NodeId, String),
}

/// The content for a new cluster.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RestoreSource {
    /// A backup, a directory with backups and their logs, or a repository of restic.
    pub from: PathBuf,
    /// Leaves out later changes.
    pub until: Option<Timestamp>,
    /// The first digits of the id of a backup in a repository.
    pub backup: Option<String>,
}

/// The parts of the command line that are not settings.
#[derive(Debug, Default)]
pub(super) struct StartFlags {
    pub(super) insecure: bool,
    pub(super) found: bool,
    pub(super) join: Option<JoinToken>,
    pub(super) restore: Option<RestoreSource>,
}

impl RestoreSource {
    /// Whether the backup comes from standard input.
    pub fn is_stdin(&self) -> bool {
        self.from.as_os_str() == "-"
    }

    /// Whether the source of the restore is a restic repository. An existing file whose name looks like the address
    /// of a remote repository counts as a file.
    pub fn is_repository(&self) -> bool {
        let is_remote = RepositoryAccess::is_remote(&self.from.to_string_lossy()) && !self.from.exists();
        let is_local = || self.from.join("config").is_file() && self.from.join("snapshots").is_dir();
        is_remote || is_local()
    }
}

impl StartFlags {
    /// The flag that has no effect on this start, with the remedy. The server checks a join token later,
    /// because only the cluster that issued it knows whether the node is a member.
    pub(super) fn ignored_flag(&self, start: &Start) -> Option<&'static str> {
        match start {
            Start::Node(_) | Start::Worker(_) | Start::Found if self.restore.is_some() => Some(
                "--restore: the data directory is in use, so the backup is NOT restored: to restore it, stop \
                 the node and empty the directory; otherwise leave the flag out",
            ),
            Start::Node(_) | Start::Worker(_) if self.found => Some(
                "--bootstrap: the data directory is in use, so no new cluster is bootstrapped: to get one, \
                 stop the node and empty the directory; otherwise leave the flag out",
            ),
            Start::Found if self.join.is_some() => Some(
                "--join: this node has begun to bootstrap its own cluster: to join another cluster, stop the \
                 node and empty the data directory",
            ),
            Start::Node(_) if self.join.as_ref().is_some_and(|token| token.is_worker) => Some(
                "--join: the token is for a worker, and the data directory is a server's: to make it a worker, \
                 remove the node from its cluster and empty the directory",
            ),
            Start::Worker(_) if self.join.as_ref().is_some_and(|token| !token.is_worker) => Some(
                "--join: the token is for a server, and the data directory is a worker's: to make it a server, \
                 remove the node from its cluster and empty the directory",
            ),
            _ => None,
        }
    }
}

impl Start {
    /// Whether the node only restores a cluster from its repository, and then exits.
    pub(crate) fn is_from_repository(&self) -> bool {
        matches!(self, Self::Restore(source) if source.is_repository())
    }

    /// `None` before the node has joined, or has restored its cluster.
    pub fn node(&self) -> Option<NodeId> {
        match self {
            Self::Node(node) | Self::Worker(node) => Some(*node),
            Self::Found => Some(FOUNDER),
            Self::Join(_) | Self::Restore(_) => None,
        }
    }

    /// Whether the node is a worker, or joins as one.
    pub fn is_worker(&self) -> bool {
        matches!(self, Self::Worker(_) | Self::Join(JoinToken { is_worker: true, .. }))
    }

    /// Decides how a node starts. On a directory in use, requests to bootstrap, join or restore have no effect:
    /// see [`StartFlags::ignored_flag`].
    ///
    /// # Errors
    /// The node has no way to start, or two that exclude each other, or its directory is damaged.
    pub(super) fn choose(
        id: Option<NodeId>,
        voters: &[Voter],
        directory: &Directory,
        flags: &StartFlags,
    ) -> Result<Self, StartError> {
        if let Some(worker) = directory.worker {
            return match id {
                Some(id) if id != worker => Err(StartError::OtherWorker(id, worker)),
                _ => Ok(Self::Worker(worker)),
            };
        }
        if directory.is_bootstrapping {
            return Ok(Self::Found);
        }
        if let Some(restoration) = &flags.restore
            && !directory.has_state
        {
            // The directory may have an owner already, if an earlier restore was interrupted.
            return start_by_restore(id, voters, restoration);
        }
        if let Some(owner) = directory.owner {
            // The store refuses another id than the owner's.
            return Ok(Self::Node(id.unwrap_or(owner)));
        }

        // The directory has no owner. Flags win over its marker files, and a join token wins over a bootstrap marker.
        let join = if flags.found { None } else { flags.join.as_ref().or(directory.join.as_ref()) };
        let bootstraps_by_marker = directory.wants_to_found && join.is_none();
        let bootstraps = flags.found || bootstraps_by_marker;
        let starts_as_voter = !bootstraps && join.is_none() && !voters.is_empty();
        if directory.is_incomplete && !starts_as_voter {
            return Err(StartError::NoIdentity);
        }
        match (join, id) {
            (Some(token), None) => Ok(Self::Join(token.clone())),
            (Some(_), Some(id)) => Err(StartError::JoinWithId(id)),
            (None, id) if bootstraps => start_by_bootstrap(id, voters),
            (None, id) => start_as_voter(id, voters),
        }
    }
}

fn start_by_bootstrap(id: Option<NodeId>, voters: &[Voter]) -> Result<Start, StartError> {
    match id {
        _ if !voters.is_empty() => Err(StartError::BootstrapWithVoters),
        Some(id) if id != FOUNDER => Err(StartError::BootstrapWithId(id)),
        _ => Ok(Start::Found),
    }
}

fn start_by_restore(
    id: Option<NodeId>,
    voters: &[Voter],
    restoration: &RestoreSource,
) -> Result<Start, StartError> {
    match id {
        Some(id) => Err(StartError::RestoreWithId(id)),
        None if !voters.is_empty() => Err(StartError::RestoreWithVoters),
        None => Ok(Start::Restore(restoration.clone())),
    }
}

/// Starts as one of the voters that bootstrap a cluster together.
fn start_as_voter(id: Option<NodeId>, voters: &[Voter]) -> Result<Start, StartError> {
    match id {
        None if voters.is_empty() => Err(StartError::NoVotersOrId),
        Some(_) if voters.is_empty() => Err(StartError::NoVoters),
        None => Err(StartError::NoId),
        Some(id) if voters.iter().any(|voter| voter.id == id) => Ok(Start::Node(id)),
        Some(id) => {
            let known: Vec<_> = voters.iter().map(|voter| voter.id.to_string()).collect();
            Err(StartError::NotAVoter(id, known.join(", ")))
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::cluster::members::InvitationId;

    use super::*;

    fn token() -> JoinToken {
        JoinToken {
            id: InvitationId([1; 8]),
            secret: [2; 16],
            addresses: vec!["a:1".to_owned()],
            is_worker: false,
        }
    }

    fn restoration() -> RestoreSource {
        RestoreSource { from: "/srv/backup".into(), until: None, backup: None }
    }

    fn voters(ids: &[u64]) -> Vec<Voter> {
        let voter = |id: &u64| Voter { id: NodeId(*id), peer: format!("n{id}:1"), http: format!("n{id}:2") };
        ids.iter().map(voter).collect()
    }

    #[test]
    fn an_empty_directory_needs_one_way_to_start() {
        let nothing = StartFlags::default;
        let found = || StartFlags { found: true, ..StartFlags::default() };
        let join = || StartFlags { join: Some(token()), ..StartFlags::default() };
        let restore = || StartFlags { restore: Some(restoration()), ..StartFlags::default() };
        let wanted = || Directory { wants_to_found: true, ..Directory::default() };
        let invited = || Directory { join: Some(token()), ..Directory::default() };
        let incomplete = || Directory { is_incomplete: true, ..Directory::default() };
        let worker = || Directory { worker: Some(NodeId(9)), ..Directory::default() };
        let cases = [
            (None, &[][..], Directory::default(), nothing(), Err("--join TOKEN")),
            (Some(1), &[], Directory::default(), nothing(), Err("there is no [[voter]]\nnext: choose")),
            (None, &[1, 2], Directory::default(), nothing(), Err("node.id is missing")),
            (Some(2), &[1, 2], Directory::default(), nothing(), Ok(Start::Node(NodeId(2)))),
            (Some(3), &[1, 2], Directory::default(), nothing(), Err("is not among the voters (1, 2)")),
            (None, &[], Directory::default(), found(), Ok(Start::Found)),
            (Some(1), &[], Directory::default(), found(), Ok(Start::Found)),
            (Some(2), &[], Directory::default(), found(), Err("gets id 1")),
            (Some(1), &[1], Directory::default(), found(), Err("leave out either --bootstrap")),
            (None, &[], wanted(), nothing(), Ok(Start::Found)),
            (None, &[], Directory::default(), join(), Ok(Start::Join(token()))),
            (None, &[1, 2], Directory::default(), join(), Ok(Start::Join(token()))),
            (Some(4), &[], Directory::default(), join(), Err("the cluster chooses the id")),
            (None, &[], invited(), nothing(), Ok(Start::Join(token()))),
            (None, &[], wanted(), join(), Ok(Start::Join(token()))),
            (None, &[], invited(), found(), Ok(Start::Found)),
            (None, &[], incomplete(), found(), Err("`identity` is missing")),
            (None, &[], incomplete(), join(), Err("`identity` is missing")),
            (None, &[], incomplete(), nothing(), Err("run the same command again")),
            (None, &[], Directory::default(), restore(), Ok(Start::Restore(restoration()))),
            (None, &[], incomplete(), restore(), Ok(Start::Restore(restoration()))),
            (Some(1), &[], Directory::default(), restore(), Err("leave it out")),
            (None, &[1], Directory::default(), restore(), Err("leave out every [[voter]]")),
            (None, &[], worker(), nothing(), Ok(Start::Worker(NodeId(9)))),
            (None, &[], worker(), restore(), Ok(Start::Worker(NodeId(9)))),
            (Some(1), &[1], worker(), nothing(), Err("belongs to worker 9")),
        ];
        for (number, (id, ids, directory, flags, expected)) in cases.into_iter().enumerate() {
            match (Start::choose(id.map(NodeId), &voters(ids), &directory, &flags), expected) {
                (Err(error), Err(expected)) => {
                    assert!(error.to_string().contains(expected), "{number}: {error}");
                }
                (Ok(start), Ok(expected)) => assert_eq!(start, expected, "{number}"),
                (chosen, expected) => panic!("{number}: {chosen:?}, not {expected:?}"),
            }
        }
    }

    #[test]
    fn a_flag_without_effect_is_named() {
        let found = StartFlags { found: true, ..StartFlags::default() };
        let join = StartFlags { join: Some(token()), ..StartFlags::default() };
        let restore = StartFlags { restore: Some(restoration()), ..StartFlags::default() };
        for (flags, start, flag) in [
            (&restore, Start::Node(NodeId(3)), Some("--restore")),
            (&restore, Start::Found, Some("--restore")),
            (&restore, Start::Restore(restoration()), None),
            (&found, Start::Node(NodeId(3)), Some("--bootstrap")),
            (&found, Start::Found, None),
            (&join, Start::Found, Some("--join")),
            (&join, Start::Node(NodeId(3)), None),
            (&join, Start::Worker(NodeId(3)), Some("--join")),
        ] {
            assert_eq!(flags.ignored_flag(&start).and_then(|text| text.split(':').next()), flag, "{start:?}");
        }
    }

    #[test]
    fn a_directory_in_use_starts_its_owner_whatever_is_asked() {
        let owner = Some(NodeId(3));
        let used = Directory { owner, has_state: true, wants_to_found: true, ..Directory::default() };
        for flags in [
            StartFlags::default(),
            StartFlags { found: true, ..StartFlags::default() },
            StartFlags { join: Some(token()), ..StartFlags::default() },
            StartFlags { restore: Some(restoration()), ..StartFlags::default() },
        ] {
            for ids in [&[][..], &[1, 2]] {
                assert_eq!(
                    Start::choose(None, &voters(ids), &used, &flags),
                    Ok(Start::Node(NodeId(3))),
                    "{flags:?} {ids:?}"
                );
            }
        }
        let founding = Directory { is_bootstrapping: true, ..used };
        assert_eq!(Start::choose(None, &[], &founding, &StartFlags::default()), Ok(Start::Found));
        let interrupted = Directory { owner, is_incomplete: true, ..Directory::default() };
        let again = StartFlags { restore: Some(restoration()), ..StartFlags::default() };
        let expected = Ok(Start::Restore(restoration()));
        assert_eq!(Start::choose(None, &[], &interrupted, &again), expected, "it has no state yet");
    }
}
