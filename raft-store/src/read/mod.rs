//! The path of a linearizable read: [`read_index`] gets a confirmed index, and the reader waits for a
//! [`view::View`] at that index.

pub(crate) mod read_index;
pub(crate) mod read_round;
pub mod view;
