//! Passes the lines of the access log to the forwarder. The log of a process is global, so this buffer is too.

use std::{
    io, mem,
    sync::{Mutex, MutexGuard},
};

use capstan_model::time::Timestamp;
use capstan_raft_store::ports::Clock;

use crate::os::clock::SystemClock;

/// Beyond it, lines are only counted, so that no API call waits for a disk.
const BUFFER_BYTES_MAX: usize = 8 * 1024 * 1024;

/// `None` while nobody collects the lines.
static BUFFER: Mutex<Option<Buffer>> = Mutex::new(None);

pub(crate) type AccessLine = (Timestamp, String);

#[derive(Default)]
struct Buffer {
    lines: Vec<AccessLine>,
    bytes: usize,
    overflow: u64,
}

/// Collects the lines until it is dropped.
pub(crate) struct AccessLines(());

/// Takes one line with each write.
pub(super) struct AccessWriter;

impl AccessLines {
    pub(crate) fn collect() -> Self {
        *buffer() = Some(Buffer::default());
        Self(())
    }

    /// The lines since the last call, and the number of those that did not fit.
    pub(crate) fn take(&self) -> (Vec<AccessLine>, u64) {
        let taken = buffer().as_mut().map(mem::take).unwrap_or_default();
        (taken.lines, taken.overflow)
    }
}

impl Drop for AccessLines {
    fn drop(&mut self) {
        *buffer() = None;
    }
}

impl io::Write for AccessWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match buffer().as_mut() {
            None => {}
            Some(buffer) if buffer.bytes + line.len() > BUFFER_BYTES_MAX => buffer.overflow += 1,
            Some(buffer) => {
                buffer.bytes += line.len();
                buffer.lines.push((SystemClock.wall(), String::from_utf8_lossy(line).trim_end().to_owned()));
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

fn buffer() -> MutexGuard<'static, Option<Buffer>> {
    BUFFER.lock().expect("no holder of this lock panics")
}
