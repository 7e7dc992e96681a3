//! Sessions: they remember the replies to each live incarnation, so that a command is executed only once.
//!
//! A session holds the lowest unsettled number and the replies above it. A repeated command gets its reply
//! again and changes nothing. A command below the window, or of an ended session, may have been executed and
//! forgotten, so it is refused and never executed.
//!
//! State and one row hold all replies of an entry together, since they are also settled at about the same
//! time.

use std::{collections::BTreeMap, ops::Range, sync::Arc};

use imbl::OrdMap;
use serde::{Deserialize, Serialize};

use crate::{
    ids::{CommandId, Incarnation, NodeId},
    machine::{
        command::SettledMark,
        rejection::Rejection,
        reply::Reply,
        rows::{self, Key, KeyReader, LoadError, RowSink, Table},
    },
};

/// The size of a session's window, counted from the lowest unsettled number. Every replica remembers at most
/// twice as many replies to a node: the replies of an entry, and all later ones, stay until the whole entry
/// is settled.
pub const UNSETTLED_MAX: u64 = 4_096;

/// What the deduplication session of a proposer knows about one of its commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum SessionReply {
    /// The session has ended or never existed, or the command is settled. Whether it was executed is unknown.
    Over,
    /// It was executed, with this reply.
    Reply(Reply),
    /// It has not been executed.
    Open,
}

/// The deduplication window of one incarnation (one start of a node): the replies to its unsettled commands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    incarnation: Incarnation,
    /// Every number below is settled.
    lowest: u64,
    /// No command with a higher number was executed.
    newest: u64,
    /// By log index: the replies to the commands of that entry. Some of them may be settled.
    replies: OrdMap<u64, Arc<[NumberedReply]>>,
    /// The replies of the entry that is being applied; empty between entries.
    open: Vec<NumberedReply>,
}

/// A reply and the number of its command.
pub(super) type NumberedReply = (u64, Reply);

/// The row of a session. Its replies have rows of their own, one for each entry.
#[derive(Serialize, Deserialize)]
pub(super) struct SessionRow {
    incarnation: Incarnation,
    lowest: u64,
}

/// All live sessions. A node has at most one.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Sessions {
    by_node: OrdMap<NodeId, Session>,
}

impl Session {
    pub fn incarnation(&self) -> Incarnation {
        self.incarnation
    }

    /// The lowest unsettled number.
    pub fn lowest(&self) -> u64 {
        self.lowest
    }

    /// The numbers that a command may have.
    pub fn window(&self) -> Range<u64> {
        self.lowest..self.lowest.saturating_add(UNSETTLED_MAX)
    }

    /// The unsettled replies by number.
    pub fn replies(&self) -> BTreeMap<u64, &Reply> {
        let unsettled = self.remembered().filter(|(seq, _)| *seq >= self.lowest);
        unsettled.map(|(seq, reply)| (*seq, reply)).collect()
    }

    fn new(incarnation: Incarnation, lowest: u64) -> Self {
        let newest = lowest.saturating_sub(1);
        Self { incarnation, lowest, newest, replies: OrdMap::new(), open: vec![] }
    }

    fn remembered(&self) -> impl Iterator<Item = &NumberedReply> {
        self.replies.values().flat_map(|replies| replies.iter()).chain(&self.open)
    }

    /// Returns the reply to the command with the number `seq`, if it was executed and is not settled yet. Nearly
    /// every command has a higher number than all before it, so only repeats and reordered commands need the search.
    fn find(&self, seq: u64) -> Option<&Reply> {
        mutant!("session-repeats-executed", return None);
        if seq > self.newest {
            return None;
        }
        self.remembered().find(|(number, _)| *number == seq).map(|(_, reply)| reply)
    }

    /// Whether every number below this one is settled already.
    fn has_settled(&self, below: u64) -> bool {
        mutant!("settled-taken-back", return false);
        self.lowest >= below
    }

    fn row(&self) -> SessionRow {
        SessionRow { incarnation: self.incarnation, lowest: self.lowest }
    }
}

impl Sessions {
    /// The session of exactly this incarnation, if it is live.
    pub fn of(&self, incarnation: Incarnation) -> Option<&Session> {
        self.by_node.get(&incarnation.node).filter(|session| session.incarnation == incarnation)
    }

    /// By node.
    pub fn iter(&self) -> impl Iterator<Item = &Session> {
        self.by_node.values()
    }

    /// Looks up a command in the session of its proposer. Commands with a number below `lowest` are settled, so their
    /// replies are gone.
    pub fn reply(&self, id: &CommandId) -> SessionReply {
        match self.of(id.incarnation) {
            Some(session) if id.seq >= session.lowest => {
                session.find(id.seq).map_or(SessionReply::Open, |reply| SessionReply::Reply(reply.clone()))
            }
            _ => SessionReply::Over,
        }
    }

    /// Checks whether a command may be executed. If not, `Err` holds the reply to send instead: the first reply to a
    /// repeated command, or a rejection because the session is over or full.
    pub(crate) fn admit(&self, id: &CommandId) -> Result<(), Reply> {
        match self.reply(id) {
            SessionReply::Over => {
                sometimes!("a command comes after its session ended or has settled it");
                Err(Err(Rejection::SessionOver { incarnation: id.incarnation }))
            }
            SessionReply::Reply(reply) => {
                sometimes!("a repeated command gets its first reply");
                Err(reply)
            }
            SessionReply::Open => {
                let session = self.of(id.incarnation).expect("an open command has a session");
                if session.window().contains(&id.seq) {
                    return Ok(());
                }
                let incarnation = id.incarnation;
                Err(Err(Rejection::SessionFull { incarnation, unsettled_max: UNSETTLED_MAX }))
            }
        }
    }

    /// Remembers the reply of an accepted command. [`Self::close_entry`] writes it with those of the whole
    /// entry.
    pub(crate) fn remember(&mut self, id: &CommandId, reply: &Reply) {
        // The session is gone if the command has removed the node that proposed it.
        let Some(session) = self.by_node.get_mut(&id.incarnation.node) else { return };
        session.newest = session.newest.max(id.seq);
        session.open.push((id.seq, reply.clone()));
    }

    /// Writes the replies to the commands of the entry at `index`.
    pub(crate) fn close_entry(&mut self, index: u64, sink: &mut RowSink) {
        let nodes_with_replies = self.by_node.iter().filter(|(_, session)| !session.open.is_empty());
        let nodes_with_replies: Vec<NodeId> = nodes_with_replies.map(|(node, _)| *node).collect();
        for node in nodes_with_replies {
            let session = self.by_node.get_mut(&node).expect("the session was found above");
            let replies = Arc::from(std::mem::take(&mut session.open));
            write_replies(node, index, &replies, sink);
            session.replies.insert(index, replies);
        }
    }

    /// Forgets settled replies. An unknown incarnation is ignored: its session has ended, or has not begun.
    pub(crate) fn settle(&mut self, settled: SettledMark, sink: &mut RowSink) {
        let node = settled.incarnation.node;
        if self.of(settled.incarnation).is_none_or(|session| session.has_settled(settled.below)) {
            return;
        }
        let session = self.by_node.get_mut(&node).expect("the session was found above");
        let before = session.row();
        session.lowest = settled.below;
        session.newest = session.newest.max(settled.below - 1);
        sink.replace(&session_key(node), Some(&before), Some(&session.row()));

        // The replies of a log entry share a row, which stays until all of them are settled.
        while let Some((index, replies)) = session.replies.get_min()
            && replies.iter().all(|(seq, _)| *seq < settled.below)
        {
            let index = *index;
            let replies = session.replies.remove(&index).expect("the oldest replies are there");
            sink.replace(&replies_key(node, index), Some(&replies), None);
        }
    }

    pub(crate) fn evolve_opened(&mut self, incarnation: Incarnation, sink: &mut RowSink) {
        let session = Session::new(incarnation, 1);
        sink.replace(&session_key(incarnation.node), None, Some(&session.row()));
        let before = self.by_node.insert(incarnation.node, session);
        assert!(before.is_none(), "the session before has ended");
    }

    pub(crate) fn evolve_ended(&mut self, incarnation: Incarnation, sink: &mut RowSink) {
        let node = incarnation.node;
        let session = self.by_node.remove(&node).expect("only a live session ends");
        sink.replace(&session_key(node), Some(&session.row()), None);
        for (index, replies) in &session.replies {
            sink.replace(&replies_key(node, *index), Some(replies), None);
        }
    }

    pub(crate) fn load_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let node = NodeId(KeyReader::only_u64(key)?);
        let SessionRow { incarnation, lowest } = rows::decode(key, value)?;
        self.by_node.insert(node, Session::new(incarnation, lowest));
        Ok(())
    }

    /// Loads the replies of one log entry into the session of their node, which must be loaded already.
    pub(crate) fn load_replies_row(&mut self, key: &[u8], value: &[u8]) -> Result<(), LoadError> {
        let mut parts = KeyReader::new(key);
        let node = NodeId(parts.u64()?);
        let index = parts.u64()?;
        parts.end()?;
        let session = self.by_node.get_mut(&node).ok_or_else(|| LoadError::Contradiction {
            reason: format!("replies to commands of node {node}, which has no session, in entry {index}"),
        })?;
        let replies: Arc<[NumberedReply]> = rows::decode(key, value)?;
        let newest = replies.iter().map(|(seq, _)| *seq).max();
        session.replies.insert(index, replies);
        mutant!("session-newest-not-loaded", return Ok(()));
        session.newest = session.newest.max(newest.unwrap_or(0));
        Ok(())
    }

    /// Writes every row of the sessions as if it were new.
    pub(crate) fn dump(&self, sink: &mut RowSink) {
        for (node, session) in &self.by_node {
            sink.replace(&session_key(*node), None, Some(&session.row()));
            for (index, replies) in &session.replies {
                sink.replace(&replies_key(*node, *index), None, Some(replies));
            }
        }
    }
}

fn write_replies(node: NodeId, index: u64, replies: &Arc<[NumberedReply]>, sink: &mut RowSink) {
    mutant!("session-replies-not-stored", return);
    sink.replace(&replies_key(node, index), None, Some(replies));
}

fn session_key(node: NodeId) -> Key {
    Key::new(Table::Session).u64(node.0)
}

fn replies_key(node: NodeId, index: u64) -> Key {
    Key::new(Table::SessionReplies).u64(node.0).u64(index)
}
