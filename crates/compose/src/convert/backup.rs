//! `x-capstan.backup` of a named volume: how backups take it.

use std::{sync::Arc, time::Duration};

use capstan_client::cluster::{BackupCommand, BackupMethod, BackupPolicy};
use capstan_model::{backups::method::check_policy, requests::spec::Wait};

use super::Converter;
use crate::{
    finding::KeyResult,
    load::{Node, Value},
};

const KEYS: [&str; 7] = ["method", "every", "pause_max", "service", "user", "path", "command"];
const METHODS: [BackupMethod; 4] =
    [BackupMethod::Pause, BackupMethod::Command, BackupMethod::Live, BackupMethod::Off];

impl Converter<'_> {
    /// Reads `x-capstan.backup` from the declaration of a volume. Returns an empty policy if the key is missing.
    pub(super) fn backup_policy(&self, declared: &Node) -> KeyResult<BackupPolicy> {
        let mut policy = BackupPolicy::default();
        let Some(node) = declared.get("x-capstan").and_then(|own| own.get("backup")) else {
            return Ok(policy);
        };
        policy.declared = true;
        if matches!(node.value, Value::Mapping(_)) {
            self.reject_other_keys(node, &KEYS)?;
            policy.command = self.backup_command(node)?;
            let implied = policy.command.as_ref().map(|_| BackupMethod::Command);
            policy.method = node.get("method").map(method).transpose()?.or(implied);
            policy.every_seconds = node.get("every").map(duration).transpose()?.map(|every| every.as_secs());
            let pause_max = node.get("pause_max").map(duration).transpose()?;
            policy.pause_ms = pause_max.map(|pause| pause.as_millis().try_into().unwrap_or(u64::MAX));
        } else {
            policy.method = Some(method(node)?);
        }
        check_policy(&policy).map_err(|refusal| node.at.error(refusal.to_string(), "correct the value"))?;
        Ok(policy)
    }

    /// Reads the backup command from `x-capstan.backup`. Returns `None` if none of its four keys is set.
    fn backup_command(&self, node: &Node) -> KeyResult<Option<BackupCommand>> {
        if ["service", "user", "path", "command"].iter().all(|key| node.get(key).is_none()) {
            return Ok(None);
        }
        let service = node.required("service")?;
        let declaration = self.root.get("services").and_then(|services| services.entry(service.text().ok()?));
        if declaration.is_none() {
            return Err(service.must_be("a service of this file"));
        }
        let mut command = BackupCommand::default();
        command.process_guid = format!("{}-{}", self.name, service.text()?);
        command.user = node.get("user").map(Node::string).transpose()?;
        command.path = node.required("path")?.string()?;
        command.command = self.command(node.required("command")?)?;
        Ok(Some(command))
    }
}

fn method(node: &Node) -> KeyResult<BackupMethod> {
    let name = node.text()?;
    METHODS.into_iter().find(|method| method.name() == name).ok_or_else(|| node.must_be("pause, live or off"))
}

fn duration(node: &Node) -> KeyResult<Duration> {
    let wait = Wait::try_from(Arc::<str>::from(node.text()?));
    wait.map(|wait| wait.duration()).map_err(|_| node.must_be("a duration such as 1m30s"))
}
