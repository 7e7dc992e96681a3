//! Plans with a compose stack.

use super::{Plan, narrow};
use crate::{faults::Moment, stack_load::StackLoad};

pub(super) fn draw(seed: u64) -> Plan {
    Plan { stacks: StackLoad { clients: 1 + seed % 2 }, ..narrow::draw(seed, Moment::Stacks) }
}
