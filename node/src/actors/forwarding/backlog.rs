//! The outputs of this machine that have unsent lines. All methods block.

use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    path::PathBuf,
    time::{Duration, Instant},
};

use capstan_guardian::{
    forwarding::{ActiveOutput, MARK_EVERY, SentPosition},
    logs::parse_log_name,
};
use capstan_model::{forwarding::OutputOrigin, time::Timestamp};
use prost::Message;

use super::{
    ForwardedFiles,
    pages::{self, LinesByOrigin, Page, Place},
};

/// A batch takes no further page from this size on. Collectors take 4 MiB by default.
const BATCH_BYTES: usize = 512 * 1024;
/// A batch takes no further page with this many origins.
const BATCH_ORIGINS: usize = 100;
/// After this time without output, an incomplete line of a try is sent as it is.
const PARTIAL_LINE_TIMEOUT: Duration = Duration::from_secs(2);
/// After this time without output, the writer is sure to mark its next line.
const IDLE_AFTER: Duration = MARK_EVERY.saturating_mul(5);

pub(super) struct Backlog {
    files: ForwardedFiles,
    period: Timestamp,
    outputs: BTreeMap<ActiveOutput, TrackedOutput>,
    /// The last output of the last batch. The next batch begins after it, so that a flood starves no other output.
    last_read: Option<ActiveOutput>,
}

struct TrackedOutput {
    directory: PathBuf,
    sent: Place,
    /// The end of its last page, and since when it has been that.
    end: Place,
    changed_at: Instant,
    /// Whether the collector had all of it at the last read.
    was_sent: bool,
    origins: BTreeSet<OutputOrigin>,
}

#[derive(Default)]
pub(super) struct Batch {
    pub(super) lines: LinesByOrigin,
    /// To commit once the collector has the lines.
    pub(super) advances: Vec<Advance>,
    pub(super) has_more: bool,
    /// The origins of the outputs that have become idle.
    pub(super) ended: BTreeSet<OutputOrigin>,
    /// Why an output was left out.
    pub(super) unreadable: Option<String>,
}

pub(super) struct Advance {
    output: ActiveOutput,
    to: Place,
    pub(super) gaps: u64,
}

impl Backlog {
    /// Turns forwarding on if it is off, and marks the `running` outputs as having unsent lines.
    pub(super) fn open(files: ForwardedFiles, now: Timestamp, running: &[ActiveOutput]) -> io::Result<Self> {
        let period = files.control.turn_on(now)?;
        for output in running {
            files.control.mark(output);
        }
        Ok(Self { files, period, outputs: BTreeMap::new(), last_read: None })
    }

    /// Reads the next page of each active output until the batch is full. Until [`Self::commit`], the next call reads
    /// the same lines again.
    pub(super) fn read(&mut self) -> io::Result<Batch> {
        let mut marked = self.files.control.marked()?;
        marked.sort();
        // Begin after the last output of the previous batch, so that a flood starves no other output.
        let resume_index = marked.partition_point(|output| Some(output) <= self.last_read.as_ref());
        marked.rotate_left(resume_index);

        let mut batch = Batch::default();
        let mut bytes = 0;
        for output in marked {
            if bytes >= BATCH_BYTES || batch.lines.len() >= BATCH_ORIGINS {
                batch.has_more = true;
                break;
            }
            let len_before = batch.lines.len();
            if let Err(error) = self.add_page(&output, &mut batch) {
                batch.unreadable =
                    Some(format!("{} cannot be read: {error}", self.directory_of(&output).display()));
            }
            let added = batch.lines[len_before..].iter().flat_map(|(_, records)| records);
            bytes += added.map(Message::encoded_len).sum::<usize>();
            self.last_read = Some(output);
        }
        Ok(batch)
    }

    /// Moves the position of each output past the lines that the collector has received, in memory and on disk.
    pub(super) fn commit(&mut self, advances: Vec<Advance>) {
        for Advance { output, to: place, .. } in advances {
            let Some(tracked) = self.outputs.get_mut(&output) else { continue };
            tracked.sent = place;
            tracked.was_sent = tracked.end == place;
            // If the write fails, as on a full disk, forwarding continues from the position in memory.
            let position = SentPosition { period: self.period, place };
            if let Err(error) = position.write(&tracked.directory) {
                tracing::debug!(%error, directory = %tracked.directory.display(), "cannot store a position");
            }
        }
    }

    /// Adds the next page of an output to the batch. Stops tracking an output that is sent completely and has become
    /// idle.
    fn add_page(&mut self, output: &ActiveOutput, batch: &mut Batch) -> io::Result<()> {
        let mut tracked = match self.outputs.remove(output) {
            Some(tracked) => tracked,
            None => self.track(output)?,
        };
        let mut page = self.page(output, &tracked)?;
        let sent = tracked.sent;
        let is_unchanged = |page: &Page| page.end == sent && page.gaps == 0;
        if is_unchanged(&page) && tracked.changed_at.elapsed() >= IDLE_AFTER {
            // Read again after removing the mark, so that no line is missed. For a later line, the writer marks
            // the output as active again.
            self.files.control.unmark(output)?;
            page = self.page(output, &tracked)?;
            if is_unchanged(&page) {
                batch.ended.append(&mut tracked.origins);
                return Ok(());
            }
            self.files.control.mark(output);
        }

        if page.end != tracked.end {
            tracked.end = page.end;
            tracked.changed_at = Instant::now();
        }
        if page.next != tracked.sent || page.gaps > 0 {
            batch.advances.push(Advance { output: output.clone(), to: page.next, gaps: page.gaps });
        }
        tracked.was_sent = is_unchanged(&page);
        tracked.origins.extend(page.lines.iter().filter_map(|(origin, _)| origin.clone()));
        batch.has_more |= page.has_more;
        batch.lines.append(&mut page.lines);
        self.outputs.insert(output.clone(), tracked);
        Ok(())
    }

    /// Begins to track an output, from its stored position if that is of the current period of forwarding.
    fn track(&self, output: &ActiveOutput) -> io::Result<TrackedOutput> {
        let directory = self.directory_of(output);
        let stored = SentPosition::read(&directory)
            .filter(|position| position.period == self.period)
            .map(|position| position.place);
        let sent = match output {
            ActiveOutput::Lines { .. } => pages::first_place(&directory, stored, self.period)?,
            ActiveOutput::Try(_) => stored.unwrap_or_default(),
        };
        if stored.is_none() {
            // Without a stored position, the guardian counts older lines as unsent. That is the only harm if the
            // write fails.
            let _ = SentPosition { period: self.period, place: sent }.write(&directory);
        }
        Ok(TrackedOutput {
            directory,
            sent,
            end: sent,
            changed_at: Instant::now(),
            was_sent: false,
            origins: BTreeSet::new(),
        })
    }

    /// Reads the page of an output that follows its sent position.
    fn page(&self, output: &ActiveOutput, tracked: &TrackedOutput) -> io::Result<Page> {
        let empty_page = Page { next: tracked.sent, end: tracked.sent, ..Page::default() };
        match output {
            ActiveOutput::Lines { group, name } => {
                pages::of_lines(&tracked.directory, group, name, tracked.sent)
            }
            ActiveOutput::Try(_) if !tracked.directory.exists() => {
                // The log was deleted. That is a gap, unless the collector had all of it.
                Ok(Page { gaps: u64::from(!tracked.was_sent), ..empty_page })
            }
            ActiveOutput::Try(name) => {
                let Some(key) = parse_log_name(name) else { return Ok(empty_page) };
                let is_idle = tracked.changed_at.elapsed() >= PARTIAL_LINE_TIMEOUT;
                pages::of_try(&self.files.logs, key, tracked.sent, is_idle)
            }
        }
    }

    fn directory_of(&self, output: &ActiveOutput) -> PathBuf {
        match output {
            ActiveOutput::Lines { group, name } => self.files.outputs.join(group).join(name),
            ActiveOutput::Try(name) => self.files.logs.path().join(name),
        }
    }
}
