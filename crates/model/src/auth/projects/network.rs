//! Changes the network settings of a project.

use capstan_base::network_policy::MappedPorts;
use serde::{Deserialize, Serialize};

use super::{Project, Projects};
use crate::{
    auth::policy::invalid,
    ingress::tcp::{self, TCP_PORTS_MAX},
    machine::{rejection::Rejection, state::State},
    processes::lrp::egress::check_short_rules,
};

/// The ceiling that allows all calls, and so is none.
const EVERYWHERE: &str = "0.0.0.0/0";

/// New values for the fields of a [`Project`]. `None` keeps one.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct NetworkChange {
    pub egress: Option<Vec<String>>,
    pub enforces_diego_fields: Option<bool>,
    pub mapped_ports: Option<MappedPorts>,
    pub tcp_ports: Option<Vec<u16>>,
}

impl Project {
    /// Whether it limits the calls of its containers beyond the settings of the cluster.
    pub fn has_network_rules(&self) -> bool {
        self.egress.is_some() || self.enforces_diego_fields || self.mapped_ports == MappedPorts::Closed
    }
}

impl NetworkChange {
    /// Validates the new network settings, and stores them in `project`. A TCP port must not belong to any of `others`.
    pub(super) fn apply(&self, project: &mut Project, others: &Projects) -> Result<(), Rejection> {
        if let Some(rules) = &self.egress {
            check_short_rules(rules).map_err(|error| invalid("a rule of the project", &error.to_string()))?;
            // A single rule that allows all addresses removes the limit.
            project.egress = (*rules != [EVERYWHERE]).then(|| rules.clone());
        }
        if let Some(ports) = &self.tcp_ports {
            if ports.len() > TCP_PORTS_MAX {
                return Err(Rejection::too_many("TCP ports of a project", TCP_PORTS_MAX));
            }
            if ports.contains(&0) {
                return Err(invalid("TCP port 0", "write a port from 1 to 65535"));
            }
            let conflict = ports.iter().find_map(|port| Some((port, others.with_tcp_port(*port)?)));
            if let Some((port, other)) = conflict {
                return Err(invalid(
                    &format!("TCP port {port}"),
                    &format!("remove it from project {other} first"),
                ));
            }
            project.tcp_ports = ports.iter().copied().collect();
        }
        project.enforces_diego_fields = self.enforces_diego_fields.unwrap_or(project.enforces_diego_fields);
        project.mapped_ports = self.mapped_ports.unwrap_or(project.mapped_ports);
        Ok(())
    }

    /// Describes each changed setting as `name=value`, for the audit log.
    pub(super) fn describe(&self) -> impl Iterator<Item = String> {
        let ports = |ports: &Vec<u16>| Vec::from_iter(ports.iter().map(u16::to_string)).join(",");
        let words = [
            self.egress.as_ref().map(|rules| format!("egress={:.1000}", rules.join(","))),
            self.enforces_diego_fields.map(|is_on| format!("enforce_diego_fields={is_on}")),
            self.mapped_ports.map(|mode| format!("mapped_ports={mode}")),
            self.tcp_ports.as_ref().map(|all| format!("tcp_ports={}", ports(all))),
        ];
        words.into_iter().flatten()
    }
}

/// Refuses to take a TCP port from the LRP that serves it, because its callers might reach another LRP next.
pub(super) fn check_routes(state: &State, after: &Projects) -> Result<(), Rejection> {
    let Some((guid, port)) = tcp::ports_lost_under(state, after).next() else { return Ok(()) };
    let reason =
        format!("the LRP {guid} would lose its route on the TCP port {port}; remove that route first");
    Err(invalid("the list of TCP ports", &reason))
}
