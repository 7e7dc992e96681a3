//! The value of a secret is in no entry and no row; events are rows too. It is encrypted with the current key, a
//! rotation keeps it, and a process gets a value that its secret has had since the claim of its try. A worker
//! receives only the values that its own steps use.

use std::collections::{BTreeMap, BTreeSet};

use capstan_invariants::{claims::Claims, verdicts::judged};
use capstan_model::{
    certificates::CertificateEvent,
    machine::{encoding, event::Event, rows::RowChange},
    requests::event::WorkflowEvent,
    secrets::{Key, KeyId, SecretsEvent},
    sometimes,
};

use super::Invariant;
use crate::{
    ledger::Committed,
    oracle::Observation,
    processes::Process,
    secret_load::{has_planted, secret_of},
};

/// A value, and the log index from which on it counts. A deleted secret has none.
type Revision = (u64, Option<Vec<u8>>);

#[derive(Default)]
pub(crate) struct SecretsStaySecret {
    claims: Claims,
    /// All keys that any node has stored.
    keys: BTreeMap<KeyId, Key>,
    current: Option<KeyId>,
    /// The values of each secret, oldest first.
    values: BTreeMap<String, Vec<Revision>>,
    /// Each machine with the secrets of the steps that it has been given.
    used: BTreeSet<(u64, String)>,
}

impl Invariant for SecretsStaySecret {
    fn name(&self) -> &'static str {
        "a secret is stored only encrypted, with the current key, and reaches its processes unchanged"
    }

    fn observe(&mut self, observation: &Observation<'_>) -> Result<(), String> {
        match observation {
            Observation::KeysStored { keys } => {
                self.keys.extend(keys.iter().map(|key| (key.id(), key.clone())));
                Ok(())
            }
            Observation::Committed(committed) => {
                self.check_entry(committed).map_err(|found| format!("index {}: {found}", committed.index))
            }
            Observation::ProcessStarted { process } => self.check(process),
            Observation::SentToWorker { worker, bytes } if has_planted(bytes) => {
                self.check_sent(*worker, bytes)
            }
            _ => Ok(()),
        }
    }
}

impl SecretsStaySecret {
    /// Tracks the secrets and their users. Once the cluster has a key, fails if a command or a row contains the value
    /// of a secret in plain text.
    fn check_entry(&mut self, committed: &Committed) -> Result<(), String> {
        for event in &committed.events {
            match event {
                Event::Workflow(event) => self.note_use(committed.index, event),
                Event::Secrets(event) | Event::Certificate(CertificateEvent::Secret(event)) => {
                    self.change(committed.index, event)?;
                }
                _ => {}
            }
        }
        if self.current.is_none() {
            return Ok(());
        }
        for (command, _) in &committed.commands {
            if has_planted(&encoding::encode(command)) {
                return Err(format!("a value is in {command:?}"));
            }
        }
        let leaks_value = |row: &&RowChange| matches!(row, RowChange::Put { key, value } if has_planted(key) || has_planted(value));
        committed.rows.iter().find(leaks_value).map_or(Ok(()), |row| Err(format!("a value is in {row:?}")))
    }

    /// When a try starts, notes that its machine may receive the secrets of its step.
    fn note_use(&mut self, index: u64, event: &WorkflowEvent) {
        // Another invariant judges the claims.
        drop(self.claims.record(index, event));
        let WorkflowEvent::TryStarted { request, job, try_no, .. } = *event else { return };
        let claim = self.claims.of(&self.claims.name(request, job, try_no));
        let step = self.claims.policy(request).frame.as_ref().and_then(|frame| frame.step(job));
        if let Some((claim, step)) = claim.zip(step) {
            self.used
                .extend(step.environment.secrets.names().map(|name| (claim.owner.node.0, name.to_string())));
        }
    }

    /// Fails if the bytes sent to a worker contain a value of a secret that none of its steps uses.
    fn check_sent(&self, worker: u64, bytes: &[u8]) -> Result<(), String> {
        let is_sent = |value: &Vec<u8>| bytes.windows(value.len()).any(|part| part == value);
        for (name, values) in &self.values {
            if values.iter().filter_map(|(_, value)| value.as_ref()).any(is_sent) {
                sometimes!("a worker receives a secret");
                if !self.used.contains(&(worker, name.clone())) {
                    return Err(format!(
                        "node {worker} receives the secret {name}, which none of its steps uses"
                    ));
                }
            }
        }
        Ok(())
    }

    /// Tracks the current key and the values of each secret. Fails if the current key does not decrypt a stored secret,
    /// or if a rotation changes its value.
    fn change(&mut self, index: u64, event: &SecretsEvent) -> Result<(), String> {
        match event {
            SecretsEvent::KeysChanged(keys) => self.current = keys.current,
            SecretsEvent::Deleted { name } => {
                self.values.entry(name.to_string()).or_default().push((index, None));
            }
            SecretsEvent::Put { name, secret } | SecretsEvent::Resealed { name, secret } => {
                let has_current_key = self.current == Some(secret.key);
                let key = if has_current_key { self.keys.get(&secret.key) } else { None };
                let value = key.and_then(|key| key.open(name, secret));
                let values = self.values.entry(name.to_string()).or_default();
                let is_resealed = matches!(event, SecretsEvent::Resealed { .. });
                sometimes!("a secret is encrypted with a new key", is_resealed);
                judged();
                if value.is_none() {
                    let revision = secret.revision;
                    return Err(format!(
                        "the current key does not decrypt revision {revision} of secret {name}"
                    ));
                }
                if is_resealed && values.last().map(|(_, last)| last) != Some(&value) {
                    return Err(format!(
                        "secret {name} has another value after its encryption with a new key"
                    ));
                }
                values.push((index, value));
            }
        }
        Ok(())
    }

    /// Fails unless each secret of a process has a value that was current at some time since the claim of its try.
    fn check(&self, process: &Process) -> Result<(), String> {
        let key = process.key;
        let claim_index = self.claims.of(&(key.request, key.job, key.try_no)).map_or(0, |claim| claim.index);
        for (variable, given) in &process.given.secrets {
            sometimes!("a process gets a secret");
            let values = self.values.get(&secret_of(variable)).map_or(&[][..], Vec::as_slice);
            let at_claim = values.partition_point(|(index, _)| *index <= claim_index).saturating_sub(1);
            let since_claim = &values[at_claim..];
            judged();
            if since_claim.iter().all(|(_, value)| value.as_deref() != Some(given.as_bytes())) {
                return Err(format!(
                    "{process} has a wrong {variable}; it was claimed at index {claim_index}"
                ));
            }
        }
        Ok(())
    }
}
