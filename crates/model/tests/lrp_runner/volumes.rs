//! The commands and queries of scripts about volumes and networks.

use std::{error::Error, fmt::Write};

use capstan_model::{
    cluster::members::{MembersCommand, Role},
    ids::NodeId,
    machine::command::Command as ModelCommand,
    processes::{
        lrp::{
            guid::Guid,
            network,
            sandbox::{Mount, MountOrigin, Sandbox},
        },
        volumes::{
            self, Users, VolumeCommand,
            transfer::{TransferKind, TransferProgress},
        },
    },
};

use super::{Runner, Transcript};

/// `volumes` is a list with commas.
pub(super) fn sandbox(volumes: Option<&str>, cell: Option<u64>) -> Result<Sandbox, Box<dyn Error>> {
    let mut sandbox = Sandbox { cell: cell.map(NodeId), ..Sandbox::default() };
    for name in volumes.into_iter().flat_map(|names| names.split(',')) {
        sandbox.volumes.push(Mount {
            source: MountOrigin::Volume(name.parse()?),
            path: name.into(),
            read_only: false,
        });
    }
    Ok(sandbox)
}

impl Runner {
    /// `number` is a node, or the revision in a report. That is the present one by default.
    pub(super) fn volume(&mut self, verb: &str, name: &str, number: Option<u64>) -> Transcript {
        let present = self.replica.state.volumes.get(name).map(|volume| volume.revision);
        let transfer = self.replica.state.volumes.get(name).and_then(|volume| volume.transfer);
        let name = name.parse()?;
        let node = NodeId(number.unwrap_or_default());
        let revision = number.or(present).unwrap_or_default();
        let begin = |name, kind| VolumeCommand::BeginTransfer { name, kind, ticket: 7, is_for_host: false };
        let advance = |name, progress| VolumeCommand::AdvanceTransfer {
            name,
            revision: transfer.map_or(0, |it| it.revision),
            node,
            progress,
        };
        let command = match verb {
            "export" => begin(name, TransferKind::Export),
            "live" => begin(name, TransferKind::LiveExport),
            "import" => begin(name, TransferKind::Import),
            "recover" => begin(name, TransferKind::Recover { to: node }),
            "import_new" => begin(name, TransferKind::Create { to: node }),
            "copy" => begin(name, TransferKind::Move { to: node }),
            "closed" => advance(name, TransferProgress::Closed),
            "received" => advance(name, TransferProgress::Received),
            "installed" => advance(name, TransferProgress::Installed),
            "discarded" => advance(name, TransferProgress::Discarded),
            "create" => VolumeCommand::Create { name, node },
            "used" => VolumeCommand::MarkUsed { name, revision },
            "rm" => VolumeCommand::Remove { name },
            "removed" => VolumeCommand::Removed { name, revision },
            "move" => VolumeCommand::Move { name, to: node },
            _ => return Err(format!("volumes have no command {verb}").into()),
        };
        Ok(self.apply(ModelCommand::Volume(command)))
    }

    pub(super) fn remove_node(&mut self, node: NodeId, lost: bool, lose_volumes: bool) -> String {
        self.apply(ModelCommand::Members(if lost {
            MembersCommand::Remove { node, seen: None, by: "ann".into(), lose_volumes }
        } else {
            MembersCommand::SetRole { node, role: Role::Leaving, seen: None, lose_volumes }
        }))
    }

    pub(super) fn volumes(&self) -> String {
        let state = &self.replica.state;
        let mut text = String::new();
        for (name, volume) in state.volumes.iter() {
            let Users { lrps, tasks, .. } = volumes::users(state, name);
            let users: Vec<&str> = lrps.iter().chain(&tasks).map(Guid::as_str).collect();
            let volume = format!("{volume:?}")
                .replace(", is_attached: false", "")
                .replace(", was_left: false", "")
                .replace(", is_imported: false", "")
                .replace(", transfer: None", "");
            writeln!(text, "{name}: {volume}, users {users:?}").unwrap();
        }
        if text.is_empty() { "none\n".to_owned() } else { text }
    }

    pub(super) fn network(&self, name: &str) -> String {
        let mut text = String::new();
        for (name, peers) in network::members(&self.replica.state.lrps, name) {
            let tunnel_ports: Vec<_> =
                peers.iter().map(|peer| format!("{}:{}", peer.address, peer.tunnel_port.port)).collect();
            writeln!(text, "{name}: {tunnel_ports:?}").unwrap();
        }
        if text.is_empty() { "none\n".to_owned() } else { text }
    }
}
