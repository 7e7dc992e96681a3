//! The devices, routes and nft rules in the network namespace of a container.

use std::{
    collections::{BTreeMap, BTreeSet},
    io::{self, Write},
    net::Ipv4Addr,
    process::{Child, Stdio},
};

use super::{
    MTU, RESOLVER, bridge,
    inside::{MARK, NetworkNamespace, Sockets, TUN},
    routes::PeerId,
};
use crate::{request::Launch, tools};

pub(crate) const SYSCTLS: [(&str, &str); 6] = [
    // Accepted connections and resets get the mark of their caller.
    ("net.ipv4.tcp_fwmark_accept", "1"),
    ("net.ipv4.fwmark_reflect", "1"),
    // A reply may take another device than its request.
    ("net.ipv4.conf.all.rp_filter", "0"),
    ("net.ipv4.conf.default.rp_filter", "0"),
    // As in Docker, each user may listen on port 80, and ping.
    ("net.ipv4.ip_unprivileged_port_start", "0"),
    ("net.ipv4.ping_group_range", "0 65535"),
];

/// Resets take no bridge, because the caller's launcher may offer a refused call to another instance.
const RESET_MARK: u32 = 2;

/// The routes and nft rules that change with the members of the networks.
#[derive(Default)]
pub(super) struct Rules {
    /// The other addresses of the cell's range lead to the tunnels.
    pub(super) paths: BTreeMap<Ipv4Addr, Path>,
    /// New connections to these go to [`Sockets::calls`].
    pub(super) relayed: BTreeSet<Ipv4Addr>,
}

/// The route to another container: a tunnel or a bridge.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Path {
    Tunnel,
    /// With the number of the network.
    Bridge(usize, PeerId),
}

impl Rules {
    /// Applies the difference between these rules and `wanted` with `ip` and `nft`. After an error `self` is unchanged,
    /// so the next call repeats all changes.
    pub(super) fn change_to(&mut self, wanted: Self, inside: &NetworkNamespace) -> io::Result<()> {
        let own = inside.address;
        let mut lines = Vec::new();
        // `replace` comes first, because `delete` would fail if an earlier attempt has deleted the route.
        for address in self.paths.keys().filter(|address| !wanted.paths.contains_key(address)) {
            lines.push(format!("route replace {address} dev {TUN}\nroute delete {address}"));
        }

        let changed = wanted.paths.iter().filter(|(address, path)| self.paths.get(address) != Some(path));
        for (address, path) in changed {
            let mut device = TUN.to_owned();
            if let Path::Bridge(number, id) = path {
                device = bridge::device(*number);
                lines.push(format!("neighbor replace {address} lladdr {} dev {device}", bridge::mac(*id)));
            }
            lines.push(format!("route replace {address} dev {device} src {own}"));
        }

        if wanted.relayed != self.relayed {
            let added = wanted
                .relayed
                .iter()
                .map(|address| format!("add element ip capstan relayed {{ {address} }}"));
            let script = format!("flush set ip capstan relayed\n{}", Vec::from_iter(added).join("\n"));
            inside.run(|| {
                tools::finish(tools::command("nft")?.arg(script).spawn(), "change the container's rules")
            })?;
        }
        if !lines.is_empty() {
            inside.run(move || ip(&lines, "change the container's routes"))?;
        }
        *self = wanted;
        Ok(())
    }
}

/// Starts nft to install the container's fixed rules. Does not wait, because nft is slow and can run beside the other
/// programs.
pub(super) fn start_nft(launch: &Launch, inside: &NetworkNamespace, sockets: &Sockets) -> io::Result<Child> {
    let udp = sockets.dns_udp.local_addr()?;
    let tcp = sockets.dns_tcp.local_addr()?;
    let calls = sockets.calls.local_addr()?;
    // The gateway has a filter that the container cannot change. slirp4netns has only these rules.
    let egress_rule = if !launch.egress.uses_slirp {
        ""
    } else if launch.extras.internal {
        "ct direction original oifname eth0 reject"
    } else if launch.link_local {
        ""
    } else {
        "ip daddr 169.254.0.0/16 ct direction original oifname != lo reject"
    };
    let rules = format!(
        r#"table ip capstan {{
            set relayed {{ type ipv4_addr; }}
            chain names {{
                type nat hook output priority -100
                ip daddr {RESOLVER} udp dport 53 dnat to {udp}
                ip daddr {RESOLVER} tcp dport 53 dnat to {tcp}
                ip daddr @relayed meta l4proto tcp dnat to {calls}
            }}
            # A member may know this container by the address of a name, or of an earlier instance.
            chain members {{
                type nat hook prerouting priority -100
                iifname "peers*" dnat to {own}
            }}
            chain replies {{
                type route hook output priority -150
                meta l4proto udp meta mark {MARK} ct mark set {MARK}
                meta l4proto udp ct mark {MARK} meta mark set {MARK}
                tcp flags & rst == rst oifname "peers*" meta mark set {RESET_MARK}
                {egress_rule}
            }}
        }}"#,
        own = inside.address,
    );
    inside.run(|| tools::command("nft")?.arg(rules).spawn())
}

/// Brings the container's devices up, and sets its address and fixed routes. All devices must exist. Only `eth0` has
/// the address, so that programs find it in any of the usual ways.
pub(super) fn set_routes(inside: &NetworkNamespace, is_member: bool, bridges: usize) -> io::Result<()> {
    let own = inside.address;
    let range = inside.range.0;
    let gateway = inside.range.gateway();
    let mut lines = vec![
        "link set lo up".to_owned(),
        format!("link set eth0 mtu {MTU} up"),
        format!("address add {own}/{} dev eth0 noprefixroute", range.prefix_len()),
        format!("route add {gateway} dev eth0"),
        format!("route add default via {gateway}"),
        // Marked packets are delivered locally, whatever their destination.
        format!("rule add fwmark {MARK} lookup 100"),
        "route add local default dev lo table 100".to_owned(),
    ];
    if is_member {
        lines.push(format!("link set {TUN} mtu {MTU} txqueuelen 4096 up"));
        lines.push(format!("route add {range} dev {TUN} src {own}"));
        // Resets always take the tunnels, and never a bridge.
        lines.push(format!("rule add fwmark {RESET_MARK} lookup 101\nroute add default dev {TUN} table 101"));
    }
    lines.extend((0..bridges).map(|number| format!("link set {} arp off up", bridge::device(number))));
    inside.run(move || ip(&lines, "set the container's routes"))
}

/// Runs commands of `ip` in the network namespace of this thread.
pub(super) fn ip(lines: &[String], attempt: &str) -> io::Result<()> {
    let mut child = tools::command("ip")?.args(["-force", "-batch", "-"]).stdin(Stdio::piped()).spawn()?;
    child.stdin.take().expect("it is piped").write_all((lines.join("\n") + "\n").as_bytes())?;
    tools::finish(Ok(child), attempt)
}
