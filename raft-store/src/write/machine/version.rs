//! Stops a program at a cluster version that it does not know.
//!
//! The store marks its rows with the cluster version, in a row that every program can read. A program reads
//! this row before it loads the others. A node that meets the entry of a newer version stops there, and marks
//! its rows too, so that its next start fails at once, with the same reason.

use std::io;

use capstan_model::machine::versions;

use crate::storage::{
    OpenError,
    engine::{Batch, Engine},
    rows::{self, RequiredVersion},
};

/// The cluster version of the rows, if it is newer than `known`.
pub(crate) fn find_unsupported(engine: &dyn Engine, known: u32) -> io::Result<Option<RequiredVersion>> {
    let raised = engine.get(rows::RAISED_KEY)?.map(|value| rows::decode_raised(&value)).transpose()?;
    Ok(raised.filter(|raised| raised.version > known))
}

/// Stores that the cluster was raised to a version above `known`, the newest one of this binary, so that the next start
/// fails at once. Returns the error with which the node stops.
pub(super) fn mark_unsupported(engine: &dyn Engine, raised: RequiredVersion, known: u32) -> io::Error {
    // A binary that knows only the first cluster version does not write the row.
    if known > versions::FIRST {
        let mut batch = Batch::default();
        batch.put(rows::RAISED_KEY, rows::encode_raised(&raised));
        if let Err(error) = engine.write(batch) {
            return error;
        }
    }
    io::Error::new(io::ErrorKind::InvalidData, OpenError::newer_version(raised, known))
}
