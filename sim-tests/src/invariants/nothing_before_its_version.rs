//! The log has nothing that the version of the cluster does not allow. Otherwise older binaries could not
//! read it.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    cluster::settings::Setting,
    machine::{
        command::{DecodedCommand, StoredCommand},
        encoding,
        event::Event,
        rows::{RowChange, Table},
        schema::{Root, SCHEMA},
        versions::FIRST,
    },
};

use super::Invariant;
use crate::{ledger::Committed, oracle::Observation};

/// The settings of the first release, with their defaults.
const FIRST_SETTINGS: [(&str, &str); 8] = [
    ("archive_days", "30"),
    ("archive_requests_max", "1000000"),
    ("event_days", "7"),
    ("events_max", "1000000"),
    ("read_consistency", "linearizable"),
    ("idempotency_hours", "24"),
    ("variables_max", "1000000"),
    ("suspended_hours", "0"),
];

/// A cluster begins at the first version. Its version changes only in an entry without commands, and no
/// command or row is ahead of it. Settings keep their released defaults until a command changes them.
#[derive(Default)]
pub(crate) struct NothingBeforeItsVersion {
    /// The settings that were changed.
    changed: BTreeMap<&'static str, String>,
}

impl Invariant for NothingBeforeItsVersion {
    fn name(&self) -> &'static str {
        "the log has nothing that the version of the cluster does not allow"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        let Observation::Committed(committed) = observation else { return Ok(()) };
        self.judge(committed).map_err(|found| format!("index {}: {found}", committed.index))
    }
}

impl NothingBeforeItsVersion {
    /// Fails if an entry changes the version in a forbidden way, has a command or a row that binaries of that version
    /// cannot read, or changes the default of a released setting.
    fn judge(&mut self, committed: &Committed) -> Result<(), String> {
        let before = committed.before.version();
        let after = committed.after.version();
        let is_founded = committed.events.iter().any(|event| matches!(event, Event::ClusterFounded(_)));
        judged();
        if is_founded && after != FIRST {
            return Err(format!("the cluster is founded at version {after}"));
        }
        let is_raised_beside_commands = after > before && !committed.commands.is_empty();
        if after < before || is_raised_beside_commands {
            return Err(format!("version {before} becomes {after}"));
        }

        for (sent, (command, _)) in committed.sent.iter().zip(&committed.commands) {
            let stored = StoredCommand::from(DecodedCommand {
                author: sent.author.clone(),
                idempotency: sent.idempotency.clone(),
                command: command.clone(),
            });
            check(Root::StoredCommand, &encoding::encode(&stored), before)
                .map_err(|found| format!("{found}: {command:?}"))?;
        }

        for row in &committed.rows {
            let RowChange::Put { key, value } = row else { continue };
            let table = Table::of(key).ok_or_else(|| format!("{row:?} has no table"))?;
            check(Root::Row(table), value, after).map_err(|found| format!("{found}: a row of {table:?}"))?;
        }

        let mut must_compare_settings = is_founded || after > before;
        for event in &committed.events {
            if let Event::SettingChanged(setting) = event {
                self.changed.insert(setting.name(), setting.value());
                must_compare_settings = true;
            }
        }
        if must_compare_settings { self.compare_settings(committed) } else { Ok(()) }
    }

    /// Fails unless each setting of the first release has the value that a command last gave it, or else its default.
    fn compare_settings(&self, committed: &Committed) -> Result<(), String> {
        let settings = committed.after.settings.all();
        for (name, default) in FIRST_SETTINGS {
            let value = settings.iter().find(|setting| setting.name() == name).map(Setting::value);
            let expected = self.changed.get(name).map_or(default, String::as_str);
            if value.as_deref() != Some(expected) {
                return Err(format!("{name} is {value:?}, and not {expected}"));
            }
        }
        Ok(())
    }
}

/// Fails unless the binaries of this version can read a value.
fn check(root: Root, bytes: &[u8], version: u32) -> Result<(), String> {
    match SCHEMA.requirement(root, bytes) {
        Ok(requirement) if requirement.version > version => {
            Err(format!("at version {version}, {requirement}"))
        }
        Ok(_) => Ok(()),
        Err(mismatch) => Err(mismatch.to_string()),
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use capstan_invariants::Sent;
    use capstan_model::{
        auth::{
            AuthCommand,
            sign_in::CreateCode,
            token::{SecretHash, TokenId},
        },
        cluster::{
            Cluster,
            members::{InvitationId, MembersCommand},
        },
        ids::{ClusterId, CommandId, Incarnation, NodeId},
        machine::{command::Command, reply::CommandOutput, state::State},
        processes::lrp::command::LrpCommand,
        time::Timestamp,
    };

    use super::*;

    /// The state of a cluster at this version; 0 before the bootstrap.
    fn at(version: u32) -> State {
        let mut state = State::default();
        if version > 0 {
            state.cluster = Some(Cluster { id: ClusterId(1), version, founded_at: Timestamp::ZERO });
        }
        state
    }

    /// Whether an entry of these commands and events may lead from one version to another.
    fn holds(from: u32, to: u32, commands: Vec<Command>, events: Vec<Event>) -> bool {
        holds_with(from, to, commands, events, vec![])
    }

    fn holds_with(
        from: u32,
        to: u32,
        commands: Vec<Command>,
        events: Vec<Event>,
        rows: Vec<RowChange>,
    ) -> bool {
        let id = CommandId { incarnation: Incarnation { node: NodeId(1), boot: 1, nonce: 1 }, seq: 1 };
        let sent = vec![Sent { id, idempotency: None, author: None }; commands.len()];
        let commands = commands.into_iter().map(|command| (command, Ok(CommandOutput::Done))).collect();
        let committed = Committed {
            index: 1,
            term: 1,
            sent,
            commands,
            events,
            rows,
            before: at(from),
            after: at(to),
            follows_brake: false,
        };
        NothingBeforeItsVersion::default().observe(&Observation::Committed(&committed)).is_ok()
    }

    #[test]
    fn a_cluster_begins_at_the_first_version_and_rises_alone() {
        let founded = |version| vec![Event::ClusterFounded(at(version).cluster.expect("it is founded"))];
        assert!(holds(0, 1, vec![], founded(1)) && !holds(0, 2, vec![], founded(2)));
        assert!(holds(1, 2, vec![], vec![]) && !holds(2, 1, vec![], vec![]));
        assert!(!holds(1, 2, vec![Command::TakeOver], vec![]), "a raise has an entry of its own");
    }

    #[test]
    fn a_command_and_a_setting_wait_for_their_version() {
        let withdraw = || Command::Members(MembersCommand::Withdraw { id: InvitationId([1; 8]) });
        assert!(!holds(1, 1, vec![withdraw()], vec![]) && holds(2, 2, vec![withdraw()], vec![]));
        let set = |name, value| Command::SetSetting(Setting::parse(name, value).expect("a legal value"));
        assert!(!holds(1, 1, vec![set("voters", "3")], vec![]));
        assert!(holds(1, 1, vec![set("event_days", "8")], vec![]));
        let id = |number| TokenId([number; 8]);
        let code = || CreateCode { id: id(2), by: id(1), hash: SecretHash([0; 32]) };
        let code = || Command::Auth(AuthCommand::CreateCode(Box::new(code())));
        assert!(!holds(1, 1, vec![code()], vec![]) && holds(2, 2, vec![code()], vec![]));
        let incarnation = Incarnation { node: NodeId(1), boot: 1, nonce: 1 };
        let away = || Command::Lrp(LrpCommand::CellAway { incarnation });
        assert!(!holds(2, 2, vec![away()], vec![]) && holds(3, 3, vec![away()], vec![]));
    }

    #[test]
    fn a_row_waits_for_the_version_of_its_table_and_of_its_fields() {
        let writes = |version: u32, table: Table, value: &[u8]| {
            let key = Bytes::copy_from_slice(&[table as u8]);
            let row = RowChange::Put { key, value: Bytes::copy_from_slice(value) };
            holds_with(version, version, vec![], vec![], vec![row])
        };
        let node = [0, 9];
        assert!(!writes(3, Table::HighestWorker, &node) && writes(4, Table::HighestWorker, &node));
        assert!(!writes(4, Table::HighestWorker, &[0, 9, 9]), "the schema has another type");
        // {"V1": {"cascades": {}}}
        let head = b"\x7f\x81\xa2V1\x81\xa8cascades\x80";
        assert!(!writes(4, Table::Triggers, head) && writes(5, Table::Triggers, head));
    }
}
