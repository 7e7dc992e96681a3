//! The log has nothing that the version of the cluster does not allow. Otherwise older binaries could not
//! read it.

use std::collections::BTreeMap;

use capstan_invariants::verdicts::judged;
use capstan_model::{
    auth::AuthCommand,
    certificates::CertificateCommand,
    cluster::settings::Setting,
    machine::{
        command::Command,
        event::Event,
        rows::{RowChange, Table},
        versions::{FIRST, MEMBERS, UPDATES, V4, V5, V6},
    },
    processes::{lrp::command::LrpCommand, volumes::VolumeCommand},
    requests::triggers::TriggerCommand,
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

/// The tables that came with a later version. Programs that know only earlier ones would not write the same
/// rows.
const LATER_TABLES: &[(Table, u32)] = &[
    (Table::TokenOrigin, MEMBERS),
    (Table::Try, MEMBERS),
    (Table::LrpVersion, UPDATES),
    (Table::Rollout, UPDATES),
    (Table::Restart, UPDATES),
    (Table::Child, V4),
    (Table::Secret, V4),
    (Table::SecretKeys, V4),
    (Table::Triggers, V4),
    (Table::Trigger, V4),
    (Table::PendingTrigger, V4),
    (Table::Volume, V4),
    (Table::Worker, V4),
    (Table::HighestWorker, V4),
    (Table::Labels, V4),
    (Table::Host, V4),
    (Table::Blob, V5),
    (Table::Image, V5),
    (Table::Ingress, V5),
    (Table::Certificate, V5),
    (Table::Compose, V6),
    (Table::StrandedLrp, V6),
    (Table::Incident, V6),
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
    fn judge(&mut self, committed: &Committed) -> Result<(), String> {
        let (before, after) = (committed.before.version(), committed.after.version());
        let is_founded = committed.events.iter().any(|event| matches!(event, Event::ClusterFounded(_)));
        judged();
        if is_founded && after != FIRST {
            return Err(format!("the cluster is founded at version {after}"));
        }
        if after < before || after > before && !committed.commands.is_empty() {
            return Err(format!("version {before} becomes {after}"));
        }
        if let Some((command, _)) = committed.commands.iter().find(|(command, _)| since(command) > before) {
            return Err(format!("at version {before} there is {command:?}"));
        }
        if let Some(row) = committed.rows.iter().find(|row| is_ahead(row, after)) {
            return Err(format!("at version {after} there is {row:?}"));
        }
        let mut are_settings_due = is_founded || after > before;
        for event in &committed.events {
            if let Event::SettingChanged(setting) = event {
                self.changed.insert(setting.name(), setting.value());
                are_settings_due = true;
            }
        }
        if are_settings_due { self.compare_settings(committed) } else { Ok(()) }
    }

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

/// Whether only later versions write this row.
fn is_ahead(row: &RowChange, version: u32) -> bool {
    let (key, value) = match row {
        RowChange::Put { key, value } => (key, value.first()),
        RowChange::Delete { key } => (key, None),
    };
    let is_of = |table: Table| key.first() == Some(&(table as u8));
    // The second form of a record names the version of its LRP.
    let is_second_form = is_of(Table::ActualLrp) && value == Some(&1);
    let is_tagged = value == Some(&0x7f);
    is_second_form && version < UPDATES
        || is_tagged && version < V4
        || LATER_TABLES.iter().any(|(table, since)| is_of(*table) && version < *since)
}

/// The version from which on a command is allowed. The product has its own list, so that a mistake in one of
/// them shows.
fn since(command: &Command) -> u32 {
    match command {
        Command::Members(_)
        | Command::Release
        | Command::Auth(AuthCommand::CreateCode(_) | AuthCommand::OpenSession(_)) => MEMBERS,
        Command::PutCompose(_)
        | Command::Lrp(LrpCommand::Healed { .. } | LrpCommand::Prepared { .. })
        | Command::Trigger(TriggerCommand::NoteIncident { .. }) => V6,
        Command::SetSetting(setting) if setting.name() == "instance_volume_minutes" => V6,
        Command::SetSetting(setting)
            if matches!(setting.name(), "artifact_days" | "blob_quota_mb" | "unused_image_minutes") =>
        {
            V5
        }
        Command::SetSetting(setting) if FIRST_SETTINGS.iter().all(|(name, _)| *name != setting.name()) => {
            MEMBERS
        }
        Command::Lrp(
            LrpCommand::Apply(_)
            | LrpCommand::RestartAll(_)
            | LrpCommand::Promote(_)
            | LrpCommand::Revert { .. }
            | LrpCommand::CellAway { .. }
            | LrpCommand::AnnounceKept { .. },
        ) => UPDATES,
        Command::Auth(AuthCommand::SetIssuers(_) | AuthCommand::Exchange(_)) => V5,
        Command::ReportBudget { .. } | Command::StartChild(_) | Command::Secrets(_) | Command::Trigger(_) => {
            V4
        }
        Command::Certificates(command) => match &**command {
            CertificateCommand::Reschedule { .. } => V6,
            CertificateCommand::Fail { retry_after, .. } if !retry_after.is_zero() => V6,
            _ => V5,
        },
        Command::Auth(AuthCommand::ChangeProject(_) | AuthCommand::RecordDenial(_)) => V5,
        Command::Volume(VolumeCommand::BeginTransfer { .. } | VolumeCommand::AdvanceTransfer { .. }) => V5,
        Command::Auth(AuthCommand::RecordExec(_)) | Command::Volume(_) => V4,
        Command::PlaceParts(placements) if placements.iter().any(|placement| placement.overtakes) => V5,
        Command::Workers(_) | Command::PlaceParts(_) | Command::FailUnmatched(_) => V4,
        Command::Blobs(_) => V5,
        Command::Lrp(LrpCommand::Rebalance { .. }) => V4,
        Command::Lrp(LrpCommand::Attach { .. })
        | Command::AcceptTry(_)
        | Command::Adoption(_)
        | Command::SetImpaired { .. } => V5,
        _ => FIRST,
    }
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use capstan_model::{
        auth::{
            sign_in::CreateCode,
            token::{SecretHash, TokenId},
        },
        cluster::{
            Cluster,
            members::{InvitationId, MembersCommand},
        },
        ids::{ClusterId, Incarnation, NodeId},
        machine::{reply::CommandOutput, state::State},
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
        let commands = commands.into_iter().map(|command| (command, Ok(CommandOutput::Done))).collect();
        let (index, term, sent) = (1, 1, vec![]);
        let committed = Committed {
            index,
            term,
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
    fn a_row_waits_for_its_version() {
        let writes = |version: u32, table: Table| {
            let row = RowChange::Put { key: Bytes::copy_from_slice(&[table as u8, 1]), value: Bytes::new() };
            holds_with(version, version, vec![], vec![], vec![row])
        };
        assert!(!writes(1, Table::Try) && !writes(1, Table::TokenOrigin));
        assert!(writes(1, Table::JobLog) && writes(2, Table::Try) && writes(2, Table::TokenOrigin));
        assert!(!writes(2, Table::Rollout) && writes(3, Table::Rollout));
    }
}
