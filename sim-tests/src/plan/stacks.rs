//! Plans with compose stacks.

use super::{Plan, narrow};
use crate::{data_load::DataLoad, faults::Moment, stack_load::StackLoad};

pub(super) fn draw(seed: u64) -> Plan {
    Plan { stacks: StackLoad { clients: 1 + seed % 2 }, ..narrow::draw(seed, Moment::Stacks) }
}

pub(super) fn with_backups(seed: u64) -> Plan {
    Plan { data: DataLoad { clients: 1 + seed % 2 }, ..narrow::draw(seed, Moment::Stacks) }
}
