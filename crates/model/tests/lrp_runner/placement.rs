//! The commands of scripts about labels, workers and rebalancing.

use std::collections::BTreeMap;

use capstan_model::{
    auth::token::SecretHash,
    cluster::{
        labels::{Selector, SetLabels},
        members::{InvitationId, KeyHash},
        workers::{AdmitWorker, InviteWorkers, WorkerTerms, WorkersCommand},
    },
    ids::NodeId,
    machine::{command::Command as ModelCommand, versions},
    processes::lrp::{cell::Capacity, guid::Guid},
};

use super::{Runner, announce};
use crate::{common::joined, placement::rebalance_command};

/// `all` is the empty selector.
pub(super) fn selector(text: &str) -> Result<Selector, String> {
    if text == "all" {
        Ok(Selector::default())
    } else {
        text.parse::<Selector>().map_err(|error| error.to_string())
    }
}

impl Runner {
    pub(super) fn label(&mut self, node: NodeId, labels: &BTreeMap<String, String>) -> String {
        let values = labels.iter().filter(|(key, _)| *key != "reserved");
        let values = values
            .map(|(key, value)| (key.as_str().into(), (value != "none").then(|| value.as_str().into())));
        let is_reserved = labels.get("reserved").map(|value| value == "true");
        let set = SetLabels { node, name: None, is_reserved, values: values.collect() };
        self.apply(ModelCommand::Workers(WorkersCommand::SetLabels(Box::new(set))))
    }

    pub(super) fn worker(&mut self) -> String {
        let number = u8::try_from(self.replica.state.workers.len()).unwrap() + 100;
        let id = InvitationId([number; _]);
        let hash = SecretHash([number; 32]);
        let key = KeyHash([number; 32]);
        let invite = InviteWorkers { id, hash, lifetime_secs: 60, uses: 1, terms: WorkerTerms::default() };
        self.apply(ModelCommand::Workers(WorkersCommand::Invite(Box::new(invite))));
        let newest = versions::V4;
        let admit = AdmitWorker { invitation: id, hash, key, name: "worker".into(), newest };
        self.apply(ModelCommand::Workers(WorkersCommand::Admit(Box::new(admit))));
        let (node, _) = self.replica.state.workers.iter().last().unwrap();
        let joined = Box::new(joined(node.0, 1));
        let incarnation = joined.incarnation;
        self.apply(ModelCommand::Workers(WorkersCommand::Joined { joined, newest }));
        self.apply(announce(incarnation, "z1", Capacity { memory_mb: 1_000, disk_mb: 1_000, containers: 10 }))
    }

    pub(super) fn rebalance(&mut self, only: Option<&Guid>) -> String {
        let command = rebalance_command(&self.replica.state, only, || {
            self.drawn += 1;
            self.drawn + 99
        });
        command.map_or_else(|| "nothing to move\n".to_owned(), |command| self.lrp(command))
    }
}
