//! Instances that the guardian has kept while their node restarted.

use std::{path::PathBuf, sync::Arc};

use capstan_guardian::protocol::instance::{InstanceId, KeptInstance};
use capstan_model::processes::lrp::actual::{ProxyPort, TunnelPort};
use serde::{Deserialize, Serialize};

use super::{PrivatePorts, TASKS};
use crate::work::instance::{driver::Crash, ports::PortMapping, stop::StopRules};

/// The first process in the network of its instance has at least this number; a download before it has a
/// lower one. With that process the guardian opens the network. So the number of the last process shows the
/// next incarnation of the node whether the guardian has the network.
pub(super) const FIRST_NUMBER_IN_NETWORK: u32 = 1 << 16;

/// An instance or a task that a driver can continue.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ResumableInstance {
    pub id: InstanceId,
    /// The name of its output below [`super::CellDirectories::outputs`].
    pub output: PathBuf,
    pub ports: Vec<PortMapping>,
    /// Whether its processes have their own network.
    pub own_network: bool,
    pub private: PrivatePorts,
    /// The number of its last process.
    pub last_number: u32,
    /// `None` for a task, and if release 0.3 or an earlier one has started it.
    pub stop_rules: Option<StopRules>,
    pub crash: Option<Crash>,
}

/// The note that the guardian keeps for the next incarnation of the node, which may run a newer binary. A
/// released variant never changes, and new ones go at the end.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) enum Note {
    V1 {
        output: PathBuf,
        ports: Vec<PortMapping>,
        own_network: bool,
    },
    #[serde(rename = "WithDoor")]
    WithTunnelPort {
        output: PathBuf,
        ports: Vec<PortMapping>,
        #[serde(rename = "door")]
        tunnel_port: u16,
        #[serde(rename = "ticket")]
        token: [u8; 16],
    },
    /// A container that has started with cluster version 7.
    Private {
        output: PathBuf,
        ports: Vec<PortMapping>,
        /// The port, the token and the secret.
        tunnel: Option<(u16, [u8; 16], [u8; 32])>,
        /// The port, the certificate and its key.
        proxy: Option<(u16, Vec<u8>, Vec<u8>)>,
        has_filter: bool,
    },
}

impl Note {
    /// Builds the oldest variant of the note that can hold these values, so that an older binary can still read it
    /// after a rollback.
    pub(super) fn new(
        output: PathBuf,
        ports: Vec<PortMapping>,
        own_network: bool,
        private: &PrivatePorts,
    ) -> Self {
        match private.tunnel {
            _ if *private == PrivatePorts::default() => Self::V1 { output, ports, own_network },
            Some(TunnelPort { port, token, secret: None }) => {
                Self::WithTunnelPort { output, ports, tunnel_port: port, token }
            }
            tunnel => Self::Private {
                output,
                ports,
                tunnel: tunnel.and_then(|tunnel| Some((tunnel.port, tunnel.token, tunnel.secret?))),
                proxy: private
                    .proxy
                    .as_ref()
                    .map(|proxy| (proxy.port, proxy.certificate.to_vec(), proxy.key.to_vec())),
                has_filter: private.has_filter,
            },
        }
    }

    /// Encodes the note, followed by the stop rules and the crash. Earlier releases ignore those trailing bytes, so
    /// a rollback keeps the instance.
    pub(super) fn to_bytes(&self, stop_rules: Option<StopRules>, crash: Option<&Crash>) -> Vec<u8> {
        let bytes = match (stop_rules.map(|StopRules { after, within }| (after, within)), crash) {
            (Some(rules), Some(crash)) => postcard::to_stdvec(&(self, rules, crash)),
            (Some(rules), None) => postcard::to_stdvec(&(self, rules)),
            (None, _) => postcard::to_stdvec(self),
        };
        bytes.expect("the name of an output is UTF-8")
    }
}

impl ResumableInstance {
    /// Decodes the note of an instance that the guardian has kept.
    ///
    /// `None` if no driver can continue the instance: a newer binary wrote its note, or it has a relay but
    /// its own processes had not begun. Then only the relay has its network, and no other process can enter
    /// it.
    pub fn read(kept: &KeptInstance) -> Option<Self> {
        let (note, rest) = postcard::take_from_bytes::<Note>(&kept.note).ok()?;

        // The stop rules and the crash are optional, and follow the note in this order.
        let mut stop_rules = None;
        let mut crash = None;
        if let Ok(((after, within), rest)) = postcard::take_from_bytes(rest) {
            stop_rules = Some(StopRules { after, within });
            crash = postcard::from_bytes(rest).ok();
        }

        let (output, ports, own_network, private) = match note {
            Note::V1 { output, ports, own_network } => (output, ports, own_network, PrivatePorts::default()),
            Note::WithTunnelPort { output, ports, tunnel_port: port, token } => {
                let tunnel = Some(TunnelPort { port, token, secret: None });
                (output, ports, false, PrivatePorts { tunnel, ..PrivatePorts::default() })
            }
            Note::Private { output, ports, tunnel, proxy, has_filter } => {
                let tunnel =
                    tunnel.map(|(port, token, secret)| TunnelPort { port, token, secret: Some(secret) });
                let proxy = proxy.map(|(port, certificate, key)| {
                    Arc::new(ProxyPort { port, certificate: certificate.into(), key: key.into() })
                });
                (output, ports, false, PrivatePorts { tunnel, proxy, has_filter })
            }
        };
        let instance = Self {
            id: kept.id,
            output,
            ports,
            own_network,
            private,
            last_number: kept.last_number,
            stop_rules,
            crash,
        };

        let has_relay = instance.own_network && !instance.ports.is_empty();
        let has_started_in_network = instance.last_number >= FIRST_NUMBER_IN_NETWORK;
        let can_continue = !has_relay || has_started_in_network;
        can_continue.then_some(instance)
    }

    /// Whether it is an instance that 0.3.0 has started, which may have its data in its own files.
    pub(crate) fn is_irreplaceable(&self) -> bool {
        self.stop_rules.is_none() && !self.output.starts_with(TASKS)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    const ID: InstanceId = InstanceId(5);

    fn note(own_network: bool, ports: Vec<PortMapping>) -> Note {
        Note::V1 { output: "web/3".into(), ports, own_network }
    }

    fn read(note: &Note, last_number: u32) -> Option<ResumableInstance> {
        ResumableInstance::read(&KeptInstance { id: ID, note: note.to_bytes(None, None), last_number })
    }

    /// Later programs read exactly these bytes.
    #[test]
    fn a_note_keeps_its_bytes() {
        let ports = vec![PortMapping { container: 8080, host: 61_001 }];
        let bytes = [&[0, 5][..], b"web/3", &[1, 0x90, 0x3f, 0xc9, 0xdc, 3, 1]].concat();
        assert_eq!(note(true, ports.clone()).to_bytes(None, None), bytes);
        let kept = ResumableInstance {
            id: ID,
            output: "web/3".into(),
            ports,
            own_network: true,
            private: PrivatePorts::default(),
            last_number: 70_000,
            stop_rules: None,
            crash: None,
        };
        assert_eq!(
            ResumableInstance::read(&KeptInstance { id: ID, note: bytes, last_number: 70_000 }),
            Some(kept)
        );

        let with_tunnel_port =
            Note::WithTunnelPort { output: "a".into(), ports: vec![], tunnel_port: 5, token: [7; 16] };
        assert_eq!(with_tunnel_port.to_bytes(None, None), [&[1, 1, b'a', 0, 5][..], &[7; 16]].concat());
        let tunnel = TunnelPort { port: 5, token: [7; 16], secret: None };
        let private = PrivatePorts { tunnel: Some(tunnel), ..PrivatePorts::default() };
        assert_eq!(Note::new("a".into(), vec![], false, &private), with_tunnel_port);
        assert_eq!(read(&with_tunnel_port, 1).unwrap().private, private);

        let private = PrivatePorts {
            tunnel: Some(TunnelPort { secret: Some([8; 32]), ..tunnel }),
            proxy: Some(Arc::new(ProxyPort { port: 6, certificate: "c".into(), key: "k".into() })),
            has_filter: true,
        };
        let with_tls = Note::new("a".into(), vec![], false, &private);
        let bytes = [&[2, 1, b'a', 0, 1, 5][..], &[7; 16], &[8; 32], &[1, 6, 1, b'c', 1, b'k', 1]].concat();
        assert_eq!(with_tls.to_bytes(None, None), bytes);
        assert_eq!(read(&with_tls, 1).unwrap().private, private);
    }

    #[test]
    fn stop_rules_and_a_crash_follow_the_note_that_earlier_releases_read() {
        let rules = StopRules { after: Duration::from_secs(20), within: Duration::from_secs(90) };
        let note = note(false, vec![]);
        let bytes = note.to_bytes(Some(rules), None);
        assert_eq!(bytes, [note.to_bytes(None, None), vec![20, 0, 90, 0]].concat());
        assert_eq!(postcard::from_bytes::<Note>(&bytes).unwrap(), note);
        let kept = ResumableInstance::read(&KeptInstance { id: ID, note: bytes, last_number: 1 }).unwrap();
        assert_eq!((kept.stop_rules, kept.crash), (Some(rules), None));

        let crash = Crash { count: 2, reason: Some("x".to_owned()) };
        let bytes = note.to_bytes(Some(rules), Some(&crash));
        assert_eq!(bytes, [note.to_bytes(Some(rules), None), vec![2, 1, 1, b'x']].concat());
        let kept = ResumableInstance::read(&KeptInstance { id: ID, note: bytes, last_number: 1 }).unwrap();
        assert_eq!((kept.stop_rules, kept.crash), (Some(rules), Some(crash)));
    }

    #[test]
    fn an_instance_without_a_way_into_its_network_is_not_continued() {
        let port = || vec![PortMapping { container: 1, host: 2 }];
        assert!(read(&note(true, port()), FIRST_NUMBER_IN_NETWORK - 1).is_none(), "only its relay is there");
        assert!(read(&note(true, port()), FIRST_NUMBER_IN_NETWORK).is_some());
        assert!(read(&note(true, vec![]), 1).is_some(), "it gets another network");
        assert!(read(&note(false, port()), 1).is_some());
        let later = KeptInstance { id: ID, note: vec![9, 9], last_number: 1 };
        assert_eq!(ResumableInstance::read(&later), None);
        assert_eq!(ResumableInstance::read(&KeptInstance { note: vec![], ..later }), None);
    }
}
