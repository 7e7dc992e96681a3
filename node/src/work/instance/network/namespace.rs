//! A network namespace without a name.

use std::{
    fs::File,
    io,
    os::fd::{AsFd, AsRawFd},
    path::PathBuf,
    process, thread,
};

use nix::sched::{CloneFlags, unshare};

use super::{ADDRESS, loopback};

/// A network that has only a loopback. It lasts as long as this value, or a process or a socket in it.
#[derive(Debug)]
pub struct Namespace(File);

impl Namespace {
    /// Makes a network, without moving the caller into it. Blocks for some milliseconds.
    ///
    /// # Errors
    /// The kernel refuses: this process is not root, or there are too many networks.
    pub fn make() -> io::Result<Self> {
        // A new thread enters the namespace and ends there. So no thread has to switch back, which could fail.
        let made = thread::Builder::new().name("network".to_owned()).spawn(|| {
            unshare(CloneFlags::CLONE_NEWNET)?;
            loopback::raise(ADDRESS)?;
            File::open("/proc/thread-self/ns/net")
        })?;
        made.join().expect("making a network does not panic").map(Self)
    }

    /// The path for other processes of this machine, valid as long as this value exists.
    pub fn path(&self) -> PathBuf {
        path_of(&self.0)
    }
}

/// The path of an open file for other processes of this machine, valid as long as it is open here.
pub(crate) fn path_of(file: &impl AsFd) -> PathBuf {
    PathBuf::from(format!("/proc/{}/fd/{}", process::id(), file.as_fd().as_raw_fd()))
}

#[cfg(test)]
mod tests {
    use std::{
        fs,
        net::{Ipv4Addr, Ipv6Addr, TcpListener, TcpStream},
    };

    use capstan_guardian::network::enter;
    use nix::ifaddrs::getifaddrs;

    use super::*;

    fn network_of_this_thread() -> PathBuf {
        fs::read_link("/proc/thread-self/ns/net").unwrap()
    }

    /// Connects as Diego's health check does: to the first IPv4 address of all interfaces that is not
    /// loopback.
    fn check_as_diego() {
        let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).unwrap();
        let mut addresses = getifaddrs().unwrap().filter_map(|interface| {
            let address = interface.address?.as_sockaddr_in()?.ip();
            (!address.is_loopback()).then_some(address)
        });
        let found = addresses.next().expect("there is one");
        assert_eq!((found, addresses.next()), (ADDRESS, None));
        TcpStream::connect((found, listener.local_addr().unwrap().port())).unwrap();
    }

    #[test]
    #[ignore = "needs root"]
    fn a_network_is_apart_and_its_loopback_works() {
        if !capstan_testing::require(capstan_testing::Right::Namespaces) {
            return;
        }
        let outside = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).unwrap();
        let before = network_of_this_thread();
        let network = Namespace::make().unwrap();
        assert_eq!(network_of_this_thread(), before, "the caller stays in its network");
        let path = network.path();
        let inside = thread::spawn(move || {
            enter(&path).unwrap();
            let taken_outside = outside.local_addr().unwrap();
            assert!(TcpStream::connect(taken_outside).is_err(), "this network has no such listener");
            TcpListener::bind(taken_outside).unwrap();
            let v6 = TcpListener::bind((Ipv6Addr::LOCALHOST, 0)).unwrap();
            TcpStream::connect(v6.local_addr().unwrap()).unwrap();
            check_as_diego();
            network_of_this_thread()
        });
        assert_ne!(inside.join().unwrap(), before);
        let path = network.path();
        drop(network);
        assert!(enter(&path).is_err(), "the network ends with its last user");
    }
}
