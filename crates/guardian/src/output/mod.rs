//! The output of instances: lines in files, which are bounded in number, size and age.
//!
//! The instances of one index of an LRP on this cell write to the same files, one after the other. So the
//! output of a crashed instance stays beside that of its successor. The guardian writes the files, and the
//! node may read them at any time.

mod lines;
mod reader;
mod record;
mod segments;
mod writer;

pub use self::{
    lines::{LINE_BYTES_MAX, Lines},
    reader::{Cursor, Page, Query, exists, find, find_where, read_from, valid_cursor},
    record::{OutputRecord, Stream},
    segments::{Bounds, UNSENT_SEGMENTS_MAX, remove_old},
    writer::Writer,
};
