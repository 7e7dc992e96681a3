//! The names of a network, and the addresses that stand for them in one container.

use std::{
    collections::BTreeMap,
    fs,
    net::Ipv4Addr,
    sync::{
        Mutex, MutexGuard, PoisonError,
        atomic::{AtomicUsize, Ordering},
    },
};

use super::ADDRESS;
use crate::request::{Door, Membership, NetworkFile};

/// A /24 with the addresses of the names.
pub(super) const SUBNET: Ipv4Addr = Ipv4Addr::new(172, 17, 1, 0);
const ADDRESSES: usize = 254;

pub(super) struct Names {
    membership: Option<Membership>,
    /// The name of each address. A name keeps it, because programs cache addresses for ever.
    given: Mutex<Vec<String>>,
    calls: AtomicUsize,
}

impl Names {
    pub(super) fn new(membership: Option<Membership>) -> Self {
        Self { membership, given: Mutex::default(), calls: AtomicUsize::new(0) }
    }

    /// `None` unless the network has the name, which must be in lower case.
    pub(super) fn address_of(&self, name: &str) -> Option<Ipv4Addr> {
        if self.membership.as_ref()?.names.iter().any(|own| own.eq_ignore_ascii_case(name)) {
            return Some(ADDRESS);
        }
        let members = self.members();
        members.get(name)?;
        let mut given = self.given();
        let index = match given.iter().position(|given| given == name) {
            Some(index) => index,
            None if given.len() < ADDRESSES => {
                given.push(name.to_owned());
                given.len() - 1
            }
            None => {
                let index = given.iter().position(|given| !members.contains_key(given))?;
                name.clone_into(&mut given[index]);
                index
            }
        };
        Some(Ipv4Addr::from_bits(SUBNET.to_bits() + 1 + u32::try_from(index).ok()?))
    }

    /// The doors behind an address, each time with another one first. `None` if no name has the address.
    pub(super) fn doors_at(&self, address: Ipv4Addr) -> Option<Vec<Door>> {
        let index = address.to_bits().checked_sub(SUBNET.to_bits() + 1)?;
        let name = self.given().get(usize::try_from(index).ok()?)?.clone();
        let mut doors = self.members().remove(&name).unwrap_or_default();
        // A hash, because calls that alternate between two names would always get the same doors otherwise.
        let call = self.calls.fetch_add(1, Ordering::Relaxed).wrapping_mul(0x9e37_79b9) >> 16;
        let first = call.checked_rem(doors.len()).unwrap_or_default();
        doors.rotate_left(first);
        Some(doors)
    }

    /// Reads the file each time, so that no node has to tell this process about a change.
    fn members(&self) -> BTreeMap<String, Vec<Door>> {
        let json = self.membership.as_ref().and_then(|membership| fs::read(&membership.file).ok());
        let Some(NetworkFile::V1 { names }) = json.and_then(|json| serde_json::from_slice(&json).ok()) else {
            return BTreeMap::new();
        };
        names.into_iter().map(|(name, doors)| (name.to_ascii_lowercase(), doors)).collect()
    }

    fn given(&self) -> MutexGuard<'_, Vec<String>> {
        self.given.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn a_name_keeps_its_address_until_another_needs_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let door = |port| Door { address: Ipv4Addr::LOCALHOST.into(), port, ticket: [0; 16] };
        let write = |numbers: std::ops::Range<usize>| {
            let names = numbers.map(|number| (format!("N{number}"), vec![door(1), door(2)])).collect();
            fs::write(&file, serde_json::to_vec(&NetworkFile::V1 { names }).unwrap()).unwrap();
        };
        let names =
            Names::new(Some(Membership { file: file.path().into(), names: vec!["me".into()], door: None }));
        let last_byte =
            |number: usize| names.address_of(&format!("n{number}")).map(|address| address.octets()[3]);
        assert_eq!((names.address_of("me"), last_byte(0)), (Some(ADDRESS), None));
        write(0..ADDRESSES);
        assert!((0..ADDRESSES).map(last_byte).eq((1..=254).map(Some)));
        write(1..ADDRESSES + 1);
        assert_eq!([ADDRESSES, 7, 0].map(last_byte), [Some(1), Some(8), None]);

        let first_port = |_| names.doors_at(Ipv4Addr::new(172, 17, 1, 8)).unwrap()[0].port;
        assert_eq!((0..8).map(first_port).collect::<BTreeSet<_>>().len(), 2);
        assert_eq!([SUBNET, ADDRESS].map(|address| names.doors_at(address)), [None, None]);
    }
}
