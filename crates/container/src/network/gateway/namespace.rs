//! The network namespace of the gateway. It ends with the launcher's last descriptor in it.

use std::{
    fs::{self, File},
    io,
    net::{Ipv4Addr, SocketAddr, TcpListener},
};

use nix::{
    sched::{CloneFlags, unshare},
    unistd::Pid,
};
use socket2::{Domain, Socket, Type};

use crate::{
    failure::{Context, with_remedy},
    network::{
        BACKLOG, MTU,
        inside::{MARK, NetworkNamespace, in_thread},
        rules::ip,
        tun,
    },
    tools,
};

/// Any port would do, because the namespace has no other.
const PORT: u16 = 1;
/// The kernel doubles it. The round trip to the container is so short that more would only hold data back at its end.
const RECEIVE_BUFFER_BYTES: usize = 256 * 1024;

/// A namespace inherits some values from the machine.
const SYSCTLS: [(&str, &str); 8] = [
    ("ip_forward", "1"),
    // The kernel would drop a SYN instead of forwarding it, if its ports are those of a connection in TIME_WAIT.
    ("ip_early_demux", "0"),
    // A SYN returns through the tun device, with the address of the container.
    ("conf/all/rp_filter", "0"),
    ("conf/default/rp_filter", "0"),
    ("conf/all/src_valid_mark", "0"),
    ("conf/default/src_valid_mark", "0"),
    // Errors come through it with the address of the gateway.
    ("conf/all/accept_local", "1"),
    // A guessed cookie would open a connection without a SYN.
    ("tcp_syncookies", "0"),
];

/// The launcher's ends of the gateway's namespace.
pub(in crate::network) struct GatewayDevices {
    /// Gets each SYN and each datagram of the container.
    pub(super) tun: File,
    /// Accepts the connections whose SYN was written to `tun`, whatever their destination is.
    pub(super) listener: TcpListener,
}

/// Creates the namespace, and gives the container an `eth0` that leads there.
pub(in crate::network) fn create(container: Pid, inside: &NetworkNamespace) -> io::Result<GatewayDevices> {
    in_thread(|| {
        unshare(CloneFlags::CLONE_NEWNET).cannot("create a network namespace")?;
        let nft = tools::command("nft")?.arg(rules()).spawn();
        for (name, value) in SYSCTLS {
            match fs::write(format!("/proc/sys/net/ipv4/{name}"), value) {
                // The kernel lacks the feature.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                written => written.cannot(format_args!("set net/ipv4/{name}"))?,
            }
        }
        let tun = tun::create("relay")?;
        let connected = ip(&routes(container, inside), "create the container's gateway");
        let redirected = tools::finish(nft, "set the rules of the container's gateway");
        let remedy = "load the kernel modules veth and nft_tproxy, or set cell.slirp4netns";
        connected.and(redirected).map_err(|error| with_remedy(error, remedy))?;
        Ok(GatewayDevices { tun, listener: listen().cannot("listen for the container's calls")? })
    })
}

/// Returns the `ip` commands that link the gateway to the container, route its traffic to the tun device `relay`, and
/// deliver marked packets locally.
fn routes(container: Pid, inside: &NetworkNamespace) -> [String; 8] {
    [
        "link set lo up".to_owned(),
        // If both ends had the same index, the kernel would take up to a second to notice that they are up.
        format!(
            "link add name inner index 100 mtu {MTU} up type veth peer name eth0 mtu {MTU} netns {container}"
        ),
        format!("address add {} dev inner", inside.range.gateway()),
        format!("route add {} dev inner", inside.address),
        format!("link set relay mtu {MTU} txqueuelen {BACKLOG} up"),
        "route add default dev relay".to_owned(),
        format!("rule add fwmark {MARK} lookup 100"),
        "route add local default dev lo table 100".to_owned(),
    ]
}

/// Returns the nftables rules that redirect TCP to the transparent listener. The container's SYNs and the relay's
/// resets are forwarded instead.
fn rules() -> String {
    format!(
        "table ip gateway {{
            chain calls {{
                type filter hook prerouting priority -150
                iifname inner tcp flags & (syn | ack) == syn accept
                tcp flags & rst == rst iifname relay accept
                meta l4proto tcp tproxy to 127.0.0.1:{PORT} meta mark set {MARK}
            }}
        }}"
    )
}

fn listen() -> io::Result<TcpListener> {
    let socket = Socket::new(Domain::IPV4, Type::STREAM, None)?;
    socket.set_ip_transparent_v4(true)?;
    socket.set_recv_buffer_size(RECEIVE_BUFFER_BYTES)?;
    socket.bind(&SocketAddr::from((Ipv4Addr::LOCALHOST, PORT)).into())?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}
