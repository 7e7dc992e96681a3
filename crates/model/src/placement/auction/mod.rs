//! The auction: assigns waiting work to cells, in batches, by a pure plan.
//!
//! The leader takes an [`Auction`] of State and a batch of [`mod@work`], and proposes the result of
//! [`plan()`]; apply checks it again. The same state and batch give the same plan. The goals, in this order:
//! the same number of instances of an LRP in each zone, few of them on one cell, an even use of the cells.
//! Labels, pins and fixed ports are [`Constraints`] before all goals. Running work is never moved to make room,
//! only by a [`rebalance()`].

mod bid;
mod cells;
mod constraints;
mod drain;
pub mod explain;
pub mod parts;
pub mod plan;
mod pool;
mod propose;
mod rebalance;
mod score;
pub mod work;

pub use self::{
    bid::{Bidder, CellAvailability, Resource},
    cells::{Auction, CapacityChanges},
    constraints::{Constraints, PerCell, Pin},
    drain::after_drain,
    explain::{CellRating, Reason, explain},
    plan::{AuctionResult, plan},
    propose::commands,
    rebalance::{Move, rebalance},
    work::{AuctionWork, Item},
};
