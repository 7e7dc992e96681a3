//! Sets up the loopback of a new network.

use std::{
    io,
    net::Ipv4Addr,
    os::fd::{AsRawFd, OwnedFd},
};

use nix::{
    libc,
    sys::socket::{AddressFamily, MsgFlags, SockFlag, SockProtocol, SockType, recv, send, socket},
};

/// The index of the loopback, the same in every network.
const LOOPBACK: u32 = 1;
/// The routing table for replies to relayed callers. Any number from 1 to 252 would do.
const REPLY_TABLE: u8 = 100;
/// From linux/fib_rules.h: the action of a rule that names a table, and the attribute with its source.
const FR_ACT_TO_TBL: u8 = 1;
const FRA_SRC: u16 = 2;
/// The length of a netlink header.
const HEADER_BYTES: usize = 16;

/// Raises the loopback of the calling thread's network, and adds `address` to 127.0.0.1 and ::1.
///
/// The relay connects from the address of its caller. So packets from these two IPv4 addresses to any other
/// address go back to the loopback. A new connection has no source yet, and still finds no route.
///
/// # Errors
/// The kernel refuses; only root may.
pub(super) fn raise(address: Ipv4Addr) -> io::Result<()> {
    let netlink =
        socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, SockProtocol::NetlinkRoute)?;
    send_and_await_ack(&netlink, &message(libc::RTM_NEWLINK, 0, &link_up()))?;
    let create = |kind, body: Vec<u8>| {
        send_and_await_ack(&netlink, &message(kind, libc::NLM_F_CREATE | libc::NLM_F_EXCL, &body))
    };
    create(libc::RTM_NEWADDR, loopback_address(address))?;
    create(libc::RTM_NEWROUTE, local_default_route())?;
    create(libc::RTM_NEWRULE, source_rule(address))?;
    create(libc::RTM_NEWRULE, source_rule(Ipv4Addr::LOCALHOST))
}

/// Sends a message and waits for its acknowledgement.
fn send_and_await_ack(netlink: &OwnedFd, message: &[u8]) -> io::Result<()> {
    send(netlink.as_raw_fd(), message, MsgFlags::empty())?;
    let mut response = [0; 1024];
    let length = recv(netlink.as_raw_fd(), &mut response, MsgFlags::empty())?;
    match error_in(&response[..length]) {
        Some(0) => Ok(()),
        Some(negated_errno) => Err(io::Error::from_raw_os_error(-negated_errno)),
        None => Err(io::Error::new(
            io::ErrorKind::InvalidData,
            "the response of the kernel is not an acknowledgement",
        )),
    }
}

/// Builds a netlink message that asks for an acknowledgement; see netlink(7).
fn message(kind: u16, flags: libc::c_int, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(HEADER_BYTES + body.len()).expect("messages are short");
    let flags = u16::try_from(libc::NLM_F_REQUEST | libc::NLM_F_ACK | flags).expect("they are bits of a u16");
    // Sequence number and port are zero: there is only one request at a time.
    let header = [&length.to_ne_bytes()[..], &kind.to_ne_bytes(), &flags.to_ne_bytes(), &[0; 8]];
    [&header.concat(), body].concat()
}

/// Builds the netlink message that brings the loopback interface up: an `ifinfomsg`; see rtnetlink(7).
fn link_up() -> Vec<u8> {
    let up = u32::try_from(libc::IFF_UP).expect("it is one bit").to_ne_bytes();
    // The fields are: family and type (unset), interface index, flags, and the mask of the flags to change.
    [[0; 4], LOOPBACK.to_ne_bytes(), up, up].concat()
}

/// Builds the netlink message that adds `address/32` to the loopback interface: an `ifaddrmsg` with two attributes.
fn loopback_address(address: Ipv4Addr) -> Vec<u8> {
    // The fields are: family, prefix length, flags, scope, and interface index.
    let subject = [[family(), 32, 0, libc::RT_SCOPE_UNIVERSE], LOOPBACK.to_ne_bytes()].concat();
    let octets = address.octets();
    [subject, attribute(libc::IFA_LOCAL, octets), attribute(libc::IFA_ADDRESS, octets)].concat()
}

/// Builds the netlink message for `ip route add local default dev lo table REPLY_TABLE`: an `rtmsg` with one
/// attribute.
fn local_default_route() -> Vec<u8> {
    // The fields are: family, both prefix lengths and TOS; table, protocol, scope and type; flags.
    let route =
        [[family(), 0, 0, 0], [REPLY_TABLE, libc::RTPROT_BOOT, libc::RT_SCOPE_HOST, libc::RTN_LOCAL], [0; 4]];
    [route.concat(), attribute(libc::RTA_OIF, LOOPBACK.to_ne_bytes())].concat()
}

/// `ip rule add from SOURCE lookup REPLY_TABLE`, a `fib_rule_hdr`.
fn source_rule(source: Ipv4Addr) -> Vec<u8> {
    let rule = [[family(), 0, 32, 0], [REPLY_TABLE, 0, 0, FR_ACT_TO_TBL], [0; 4]];
    [rule.concat(), attribute(FRA_SRC, source.octets())].concat()
}

fn family() -> u8 {
    u8::try_from(libc::AF_INET).expect("families are small")
}

fn attribute(kind: u16, value: [u8; 4]) -> Vec<u8> {
    [&8_u16.to_ne_bytes()[..], &kind.to_ne_bytes(), &value].concat()
}

/// Returns the code in a netlink `NLMSG_ERROR` response: a negative errno, or zero for an acknowledgement. Returns
/// `None` for any other response.
fn error_in(response: &[u8]) -> Option<i32> {
    let kind = u16::from_ne_bytes(response.get(4..6)?.try_into().ok()?);
    let is_error = i32::from(kind) == libc::NLMSG_ERROR;
    let error = response.get(HEADER_BYTES..HEADER_BYTES + 4)?.try_into().ok()?;
    is_error.then(|| i32::from_ne_bytes(error))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_answer_is_an_error_or_an_acknowledgement() {
        let answer = |kind: i32, error: i32| message(u16::try_from(kind).unwrap(), 0, &error.to_ne_bytes());
        assert_eq!(error_in(&answer(libc::NLMSG_ERROR, 0)), Some(0));
        assert_eq!(error_in(&answer(libc::NLMSG_ERROR, -libc::EPERM)), Some(-libc::EPERM));
        assert_eq!(error_in(&answer(libc::NLMSG_DONE, 0)), None);
        assert_eq!(error_in(&answer(libc::NLMSG_ERROR, 0)[..HEADER_BYTES]), None, "cut short");
    }
}
