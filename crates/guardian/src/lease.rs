//! The lease of a node, which lets it run jobs.

use crate::clock::BootTime;

/// The permission to run jobs. It is unlimited until the node sets an end, and never becomes shorter.
#[derive(Debug, Default)]
pub struct Lease {
    until: Option<BootTime>,
}

impl Lease {
    /// Extends the lease. An earlier end than the known one has no effect.
    pub fn extend(&mut self, until: BootTime) {
        self.until = self.until.max(Some(until));
    }

    pub fn permits(&self, now: BootTime) -> bool {
        self.until.is_none_or(|until| now < until)
    }

    /// The end, if the lease is limited.
    pub fn ends_at(&self) -> Option<BootTime> {
        self.until
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lease_is_unlimited_until_one_is_set_and_never_shortened() {
        let mut lease = Lease::default();
        assert!(lease.permits(BootTime(u64::MAX)));
        lease.extend(BootTime(10));
        assert!(lease.permits(BootTime(9)));
        assert!(!lease.permits(BootTime(10)));
        lease.extend(BootTime(5));
        assert!(lease.permits(BootTime(9)));
        lease.extend(BootTime(20));
        assert!(lease.permits(BootTime(19)));
        assert_eq!(lease.ends_at(), Some(BootTime(20)));
    }
}
