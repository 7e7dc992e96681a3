//! The separation between instances and the machine on a cell, and the limits that the cell enforces.

use std::sync::Arc;

use derive_more::Display;
use serde::{Deserialize, Serialize};

/// The network isolation and resource limits that a cell (a node that runs instances) announces. Operators can read it;
/// auctions ignore it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Isolation {
    /// Whether each instance and task has a network of its own. Otherwise all use the machine's.
    pub own_network: bool,
    /// Limits that instances and tasks may exceed on this cell.
    pub unlimited: Vec<Unlimited>,
}

/// A resource that a cell cannot limit, and the reason.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unlimited {
    pub limit: Limit,
    /// For the operator.
    pub reason: Arc<str>,
}

/// A resource that a cell can limit. New variants go at the end.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, Display)]
#[display("{}", self.name())]
pub enum Limit {
    Memory,
    Cpu,
}

impl Limit {
    pub fn name(self) -> &'static str {
        match self {
            Self::Memory => "memory",
            Self::Cpu => "cpu",
        }
    }
}
