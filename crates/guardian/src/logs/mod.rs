//! The logs of tries: all their output, in files, if the cluster stores only a part of it.
//!
//! The guardian writes them, and the node may read or remove them at any time. Each byte keeps its offset in its
//! stream. So a reader can continue in the tail, and finds each gap without a record of it.
//!
//! | module | does |
//! |---|---|
//! | [`spool`] | queues output for a second thread, with backpressure |
//! | [`store`] | writes it, within the bounds of a stream and of the machine |
//! | [`segment`] | encodes and decodes the files |

mod segment;
pub(crate) mod spool;
mod store;
#[cfg(test)]
mod tests;

use std::{
    collections::BTreeSet,
    fs::{self, DirEntry},
    io,
    path::{Path, PathBuf},
};

use capstan_base::ids::{JobId, RequestId, TryNo};

use crate::{
    forwarding::ignore_missing,
    output::Stream,
    protocol::{OutputPiece, OutputPlace},
};

/// The size of a page, with up to one piece more. Pages share a connection with the commands for the leader.
const PAGE_BYTES: usize = 128 * 1024;

/// The directory with the logs of a machine. Its first log creates it. All methods block.
#[derive(Debug, Clone)]
pub struct LogDirectory(PathBuf);

/// The try that a log belongs to.
pub type LogKey = (RequestId, JobId, TryNo);

impl LogDirectory {
    pub fn of(data: &Path) -> Self {
        Self(data.join("job-output"))
    }

    /// Reads a page of output after a place, with both streams in the order of their times. It is empty at the end,
    /// and if there is no such log.
    ///
    /// # Errors
    /// A file cannot be read.
    pub fn read(&self, key: LogKey, after: OutputPlace) -> io::Result<Vec<OutputPiece>> {
        let log = self.path_of(key);
        let mut pieces = segment::read(&log, Stream::Stdout, after.stdout, PAGE_BYTES)?;
        pieces.extend(segment::read(&log, Stream::Stderr, after.stderr, PAGE_BYTES)?);
        pieces.sort_by_key(|piece| piece.at);
        // Keep only one page. Beyond it, the order may be wrong: one stream may have older pieces that were not read.
        let mut page = Vec::new();
        let mut page_bytes = 0;
        for piece in pieces {
            if page_bytes >= PAGE_BYTES {
                break;
            }
            page_bytes += segment::stored_bytes(&piece);
            page.push(piece);
        }
        Ok(page)
    }

    /// Removes the logs of these requests, and returns the requests that still have one.
    ///
    /// # Errors
    /// The directory cannot be read, or a log cannot be removed.
    pub fn prune(&self, deleted: &BTreeSet<RequestId>) -> io::Result<BTreeSet<RequestId>> {
        let mut kept = BTreeSet::new();
        for log in entries(&self.0)? {
            // The directory of a log has the name `REQUEST-JOB-TRY`.
            let name = log.file_name();
            let Some((request, _)) = name.to_str().and_then(|name| name.split_once('-')) else { continue };
            let Ok(request) = request.parse::<RequestId>() else { continue };
            if deleted.contains(&request) {
                ignore_missing(fs::remove_dir_all(log.path()))?;
            } else {
                kept.insert(request);
            }
        }
        Ok(kept)
    }

    pub fn path(&self) -> &Path {
        &self.0
    }

    pub fn path_of(&self, key: LogKey) -> PathBuf {
        self.0.join(log_name(key))
    }
}

/// Whether more may follow the result of [`LogDirectory::read`].
pub fn is_full_page(pieces: &[OutputPiece]) -> bool {
    pieces.iter().map(segment::stored_bytes).sum::<usize>() >= PAGE_BYTES
}

fn log_name((request, job, try_no): LogKey) -> String {
    format!("{request}-{job}-{try_no}")
}

/// The try whose log has a directory of this name.
pub fn parse_log_name(name: &str) -> Option<LogKey> {
    let (request, rest) = name.split_once('-')?;
    let (job, try_no) = rest.rsplit_once('-')?;
    Some((request.parse().ok()?, job.parse().ok()?, TryNo(try_no.parse().ok()?)))
}

fn entries(directory: &Path) -> io::Result<Vec<DirEntry>> {
    ignore_missing(fs::read_dir(directory).and_then(Iterator::collect))
}
