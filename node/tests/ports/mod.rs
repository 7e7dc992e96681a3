//! Free ports for nodes and instances.

use std::{
    fs::File,
    net::{Ipv4Addr, SocketAddr, TcpListener},
    ops::RangeInclusive,
    process,
    sync::{
        OnceLock,
        atomic::{AtomicU16, Ordering},
    },
};

/// Below the ports that the kernel gives to outgoing connections. Otherwise one could take a port while its
/// node restarts.
const FIRST: u16 = 20_000;
/// The number of ports that a test program reserves, so that no other one can take them while a node
/// restarts: those of its nodes, and then a range for the instances on each node.
const SLICE: u16 = OF_NODES + 3 * OF_INSTANCES;
const SLICES: u16 = 80;
const OF_NODES: u16 = 60;
const OF_INSTANCES: u16 = 30;

static TAKEN: AtomicU16 = AtomicU16::new(0);

/// The first port that is reserved for this test program. The lock of a file reserves them.
fn slice() -> u16 {
    static OWN: OnceLock<(u16, File)> = OnceLock::new();
    let begin = u16::try_from(process::id() % u32::from(SLICES)).expect("below the number of slices");
    let (first, _) = OWN.get_or_init(|| {
        let own = (0..SLICES).find_map(|more| {
            let number = (begin + more) % SLICES;
            let path = std::env::temp_dir().join(format!("capstan-test-ports-{number}"));
            // Another user may own the file.
            let file = File::create_new(&path).or_else(|_| File::open(&path)).ok()?;
            file.try_lock().is_ok().then_some((FIRST + number * SLICE, file))
        });
        own.expect("fewer test programs run than there are slices")
    });
    *first
}

/// A free address on loopback. Each call returns another one.
pub(crate) fn free_address() -> SocketAddr {
    for _ in 0..OF_NODES {
        let port = slice() + TAKEN.fetch_add(1, Ordering::Relaxed) % OF_NODES;
        let address = SocketAddr::from((Ipv4Addr::LOCALHOST, port));
        if TcpListener::bind(address).is_ok() {
            return address;
        }
    }
    panic!("no free port from {} on", slice());
}

/// The ports for the instances on a node. Nodes 4 and up share those of 1 to 3. Test programs must not share them: an instance binds its
/// port a little after the node has found it free.
pub(crate) fn of_instances(node: u64) -> RangeInclusive<u16> {
    let before = u16::try_from((node - 1) % 3).expect("below three") * OF_INSTANCES;
    let first = slice() + OF_NODES + before;
    first..=first + OF_INSTANCES - 1
}
