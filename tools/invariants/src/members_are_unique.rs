//! A node id belongs to one server or worker for ever, and so does the key of a server. A join token admits
//! only its kind of machine, and no more than it has uses. A caller changes members only if they are still as
//! it saw them.

use std::collections::{BTreeMap, BTreeSet};

use capstan_model::{
    cluster::{
        members::{Admit, InvitationId, KeyHash, Member, MembersCommand, MembersEvent},
        workers::WorkersCommand,
    },
    ids::{CommandId, NodeId},
    machine::{command::Command, event::Event, reply::CommandOutput},
};

use crate::{Committed, Invariant, Sent, verdicts::judged};

#[derive(Default)]
pub(crate) struct MembersAreUnique {
    /// Every key that was ever admitted.
    keys: BTreeMap<KeyHash, NodeId>,
    /// Every node that ever joined or was a member.
    nodes: BTreeSet<NodeId>,
    removed: BTreeSet<NodeId>,
    /// Every worker that was ever admitted. Its key may return under another id after it was forgotten.
    workers: BTreeMap<NodeId, KeyHash>,
    forgotten: BTreeSet<NodeId>,
    uses_left: BTreeMap<InvitationId, (Kind, u32)>,
    /// The log index at which a member was last added or removed.
    changed: u64,
    /// The commands that are not repeats.
    executed: BTreeSet<CommandId>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Server,
    Worker,
}

impl Invariant for MembersAreUnique {
    fn name(&self) -> &'static str {
        "ids, keys and uses of join tokens are given once, and members change only as their callers saw them"
    }

    /// Checks the accepted commands that join, admit or change servers and workers, and that no forgotten worker joins.
    /// For an entry without commands, checks its events instead.
    fn observe(&mut self, committed: &Committed) -> Result<(), String> {
        let index = committed.index;
        for (sent, (command, reply)) in committed.sent.iter().zip(&committed.commands) {
            let result = match (command, reply) {
                (Command::NodeJoined(joined), Ok(_)) => self.check_join(joined.node()),
                (Command::Members(command), Ok(response)) => {
                    self.observe_server_command(index, sent, command, response)
                }
                (Command::Workers(command), Ok(output)) => self.observe_worker_command(sent, command, output),
                _ => Ok(()),
            };
            result.map_err(|violation| format!("at {index}: {violation}: {command:?}"))?;
        }

        for event in &committed.events {
            match event {
                Event::WorkerChanged { node, new_value: None } => _ = self.forgotten.insert(*node),
                Event::NodeJoined(joined) if self.forgotten.contains(&joined.node()) => {
                    return Err(format!("at {index}: a forgotten worker has joined: {event:?}"));
                }
                _ => {}
            }
        }

        if committed.commands.is_empty() {
            for event in &committed.events {
                self.observe_commandless_event(index, event)
                    .map_err(|violation| format!("at {index}: {violation}: {event:?}"))?;
            }
        }
        Ok(())
    }
}

impl MembersAreUnique {
    /// Tracks the members and join tokens that an entry without commands changes: the first members come with the
    /// cluster version, and a new cluster has other members than the old one. Fails if a key changes its node, or a
    /// removed node returns.
    fn observe_commandless_event(&mut self, index: u64, event: &Event) -> Result<(), &'static str> {
        match event {
            Event::Members(MembersEvent::Changed { node, member }) => {
                self.changed = index;
                self.nodes.insert(*node);
                let earlier_owner = self.keys.insert(member.key(), *node);
                if earlier_owner.is_some_and(|owner| owner != *node) {
                    return Err("the key belongs to another node");
                }
                match **member {
                    Member::Removed(_) => _ = self.removed.insert(*node),
                    Member::Present(_) if self.removed.contains(node) => {
                        return Err("a removed node is a member");
                    }
                    Member::Present(_) => {}
                }
            }
            Event::Members(MembersEvent::InvitationEnded { id }) => _ = self.uses_left.remove(id),
            _ => {}
        }
        Ok(())
    }

    fn check_join(&mut self, node: NodeId) -> Result<(), &'static str> {
        self.nodes.insert(node);
        if self.removed.contains(&node) { Err("a removed node has joined") } else { Ok(()) }
    }

    /// Records an accepted command about servers. Fails if an admission is illegal, or if a change rests on an outdated
    /// view of the members.
    fn observe_server_command(
        &mut self,
        index: u64,
        sent: &Sent,
        command: &MembersCommand,
        response: &CommandOutput,
    ) -> Result<(), &'static str> {
        match (command, response) {
            (MembersCommand::Invite(invite), CommandOutput::Invited { id }) => {
                self.record_invitation(sent, *id, Kind::Server, invite.uses);
            }
            (MembersCommand::Admit(admit), CommandOutput::Admitted { node }) => {
                return self.check_admission(index, admit, *node);
            }
            (MembersCommand::SetRole { seen, .. }, _) => return self.check_revision(sent, *seen),
            (MembersCommand::Remove { node, seen, .. }, _) => {
                self.check_revision(sent, *seen)?;
                if self.removed.insert(*node) {
                    self.changed = index;
                }
            }
            _ => {}
        }
        Ok(())
    }

    /// Records the admission of a server, and spends a use of its join token. Fails if its id or key was used before.
    fn check_admission(&mut self, index: u64, admit: &Admit, node: NodeId) -> Result<(), &'static str> {
        if self.removed.contains(&node) {
            return Err("a removed node was admitted");
        }
        match self.keys.insert(admit.key, node) {
            // The same machine has repeated its request, which uses up nothing.
            Some(known) if known == node => return Ok(()),
            Some(_) => return Err("the key belongs to another node"),
            None => {}
        }
        if !self.nodes.insert(node) {
            return Err("another node had this id");
        }
        self.changed = index;
        self.use_invitation(admit.invitation, Kind::Server)
    }

    /// Records an accepted invitation or admission of workers. Fails if an admission reuses a node id, or if its join
    /// token does not allow it.
    fn observe_worker_command(
        &mut self,
        sent: &Sent,
        command: &WorkersCommand,
        output: &CommandOutput,
    ) -> Result<(), &'static str> {
        match (command, output) {
            (WorkersCommand::Invite(invite), CommandOutput::Invited { id }) => {
                self.record_invitation(sent, *id, Kind::Worker, invite.uses);
                Ok(())
            }
            (WorkersCommand::Admit(admit), CommandOutput::Admitted { node }) => {
                let earlier_key = self.workers.insert(*node, admit.key);
                let is_repeat = earlier_key == Some(admit.key);
                if is_repeat && !self.forgotten.contains(node) {
                    return Ok(());
                }
                if !self.nodes.insert(*node) {
                    return Err("another node had this id");
                }
                self.use_invitation(admit.invitation, Kind::Worker)
            }
            _ => Ok(()),
        }
    }

    /// Records how often a join token may be used. If the command may be a repeat of an earlier one, a known token
    /// keeps its remaining uses.
    fn record_invitation(&mut self, sent: &Sent, id: InvitationId, kind: Kind, uses: u32) {
        if self.record_first_copy(sent) {
            self.uses_left.insert(id, (kind, uses));
        } else {
            self.uses_left.entry(id).or_insert((kind, uses));
        }
    }

    fn use_invitation(&mut self, invitation: InvitationId, by: Kind) -> Result<(), &'static str> {
        judged();
        match self.uses_left.get_mut(&invitation) {
            Some((kind, _)) if *kind != by => Err("the join token is for the other kind of machine"),
            Some((_, left)) if *left > 0 => {
                *left -= 1;
                Ok(())
            }
            _ => Err("the join token has no use left"),
        }
    }

    /// Fails if the members have changed since the log index at which the caller saw them. A possible repeat passes.
    fn check_revision(&mut self, sent: &Sent, seen: Option<u64>) -> Result<(), &'static str> {
        let is_outdated = seen.is_some_and(|seen| seen < self.changed);
        let is_first = self.record_first_copy(sent);
        if is_first && is_outdated { Err("the caller had seen other members") } else { Ok(()) }
    }

    /// Remembers a command, and returns whether it is certainly no repeat. A repeat gets the reply of its first copy,
    /// and a call with an idempotency key may be a repeat.
    fn record_first_copy(&mut self, sent: &Sent) -> bool {
        sent.idempotency.is_none() && self.executed.insert(sent.id)
    }
}
