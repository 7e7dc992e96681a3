//! The variables of an instance's processes. If two variables have the same name, the later one counts.

use std::net::{IpAddr, Ipv4Addr};

use capstan_model::processes::lrp::action::EnvVar;
use serde_json::json;

use super::ports::PortMapping;

/// The inputs for the environment variables that all processes of an instance or task share.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Environment {
    /// `None` for a task.
    pub identity: Option<Identity>,
    /// From the definition.
    pub env: Vec<EnvVar>,
    /// The address of the cell, for callers of the instance.
    pub address: IpAddr,
    /// In the order of the definition.
    pub ports: Vec<PortMapping>,
    /// The address of the processes in their own network, where they listen on the ports of the definition.
    /// `None` if they use the network of the machine, and listen on host ports.
    pub inside: Option<Ipv4Addr>,
}

/// The guid and index of an instance, for its environment variables.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Identity {
    pub guid: String,
    pub index: u32,
}

impl Environment {
    /// Returns the environment variables of a process, including those of its action in `own`. The network variables
    /// come last, so that no definition can override them. Among them, `CAPSTAN_PORT_<container port>` names the port
    /// to listen on: the host port, or the container port if the instance has its own network. Diego does not have
    /// it. `PORT` names the first such port, unless the definition sets it.
    pub fn of_process(&self, own: &[EnvVar]) -> Vec<(String, String)> {
        let mut variables = self.identity.as_ref().map(Identity::variables).unwrap_or_default();
        variables.extend(self.ports.first().map(|first| ("PORT".to_owned(), self.listen_port(first))));
        variables.extend(self.env.iter().map(pair));
        variables.extend(self.in_container(own));
        variables
    }

    /// The variables in `own` and those of the network, for a process that inherits the rest from its container.
    pub fn in_container(&self, own: &[EnvVar]) -> Vec<(String, String)> {
        own.iter().map(pair).chain(self.network()).collect()
    }

    /// With the address that a container has got in its networks, if any.
    pub fn with_inside(&self, address: Option<Ipv4Addr>) -> Self {
        Self { inside: address.or(self.inside), ..self.clone() }
    }

    fn listen_port(&self, port: &PortMapping) -> String {
        let has_own_network = self.inside.is_some();
        let number = if has_own_network { port.container } else { port.host };
        number.to_string()
    }

    /// Returns Diego's `CF_INSTANCE_*` variables for the addresses and ports, and a `CAPSTAN_PORT_*` for each port.
    fn network(&self) -> Vec<(String, String)> {
        let first = self.ports.first();
        let socket_address = match (first, self.address) {
            (None, _) => String::new(),
            (Some(first), IpAddr::V4(address)) => format!("{address}:{}", first.host),
            (Some(first), IpAddr::V6(address)) => format!("[{address}]:{}", first.host),
        };
        let ports: Vec<String> = self.ports.iter().map(as_json).collect();
        let internal = self.inside.map_or(self.address, IpAddr::from);
        let mut variables = vec![
            ("CF_INSTANCE_IP".to_owned(), self.address.to_string()),
            ("CF_INSTANCE_INTERNAL_IP".to_owned(), internal.to_string()),
            ("CF_INSTANCE_PORT".to_owned(), first.map(|first| first.host.to_string()).unwrap_or_default()),
            ("CF_INSTANCE_ADDR".to_owned(), socket_address),
            ("CF_INSTANCE_PORTS".to_owned(), format!("[{}]", ports.join(","))),
        ];
        let port_variable =
            |port: &PortMapping| (format!("CAPSTAN_PORT_{}", port.container), self.listen_port(port));
        variables.extend(self.ports.iter().map(port_variable));
        variables
    }
}

impl Identity {
    fn variables(&self) -> Vec<(String, String)> {
        let index = self.index.to_string();
        let values = [
            ("INSTANCE_GUID", &self.guid),
            ("INSTANCE_INDEX", &index),
            ("CF_INSTANCE_GUID", &self.guid),
            ("CF_INSTANCE_INDEX", &index),
        ];
        values.map(|(name, value)| (name.to_owned(), value.clone())).to_vec()
    }
}

fn pair(variable: &EnvVar) -> (String, String) {
    (variable.name.to_string(), variable.value.to_string())
}

fn as_json(port: &PortMapping) -> String {
    json!({ "external": port.host, "internal": port.container }).to_string()
}

#[cfg(test)]
mod tests {
    use std::net::Ipv6Addr;

    use super::*;
    use crate::work::instance::network::ADDRESS;

    fn variable(name: &str, value: &str) -> EnvVar {
        EnvVar { name: name.into(), value: value.into() }
    }

    fn instance() -> Environment {
        Environment {
            identity: Some(Identity { guid: "some-guid".into(), index: 2 }),
            env: vec![variable("A", "desired"), variable("INSTANCE_INDEX", "mine")],
            address: Ipv4Addr::new(10, 0, 0, 7).into(),
            ports: vec![
                PortMapping { container: 8080, host: 60_413 },
                PortMapping { container: 22, host: 60_414 },
            ],
            inside: None,
        }
    }

    #[test]
    fn later_variables_count() {
        let variables = instance().of_process(&[variable("A", "own"), variable("CF_INSTANCE_IP", "faked")]);
        let listed: Vec<String> = variables.iter().map(|(name, value)| format!("{name}={value}")).collect();
        assert_eq!(
            listed,
            [
                "INSTANCE_GUID=some-guid",
                "INSTANCE_INDEX=2",
                "CF_INSTANCE_GUID=some-guid",
                "CF_INSTANCE_INDEX=2",
                "PORT=60413",
                "A=desired",
                "INSTANCE_INDEX=mine",
                "A=own",
                "CF_INSTANCE_IP=faked",
                "CF_INSTANCE_IP=10.0.0.7",
                "CF_INSTANCE_INTERNAL_IP=10.0.0.7",
                "CF_INSTANCE_PORT=60413",
                "CF_INSTANCE_ADDR=10.0.0.7:60413",
                r#"CF_INSTANCE_PORTS=[{"external":60413,"internal":8080},{"external":60414,"internal":22}]"#,
                "CAPSTAN_PORT_8080=60413",
                "CAPSTAN_PORT_22=60414",
            ]
        );
    }

    #[test]
    fn in_a_network_of_its_own_a_process_listens_on_its_own_ports() {
        let variables = Environment { inside: Some(ADDRESS), ..instance() }.of_process(&[]);
        let value =
            |wanted: &str| variables.iter().find(|(name, _)| name == wanted).map(|(_, value)| &**value);
        assert_eq!([value("CAPSTAN_PORT_8080"), value("PORT")], [Some("8080"); 2]);
        assert_eq!(value("CF_INSTANCE_PORT"), Some("60413"), "for callers");
        assert_eq!(value("CF_INSTANCE_ADDR"), Some("10.0.0.7:60413"));
        assert_eq!(value("CF_INSTANCE_INTERNAL_IP"), Some("169.254.64.1"), "for the instance itself");
    }

    #[test]
    fn a_task_has_no_identity_and_may_have_no_ports() {
        let task = Environment {
            identity: None,
            env: vec![],
            address: Ipv6Addr::LOCALHOST.into(),
            ports: vec![],
            inside: None,
        };
        let listed = task.of_process(&[]);
        let texts: Vec<_> = listed.iter().map(|(name, value)| (&**name, &**value)).collect();
        assert_eq!(
            texts,
            [
                ("CF_INSTANCE_IP", "::1"),
                ("CF_INSTANCE_INTERNAL_IP", "::1"),
                ("CF_INSTANCE_PORT", ""),
                ("CF_INSTANCE_ADDR", ""),
                ("CF_INSTANCE_PORTS", "[]")
            ]
        );
    }
}
