//! The progress of a wait: a bar on a terminal, and otherwise a line for each change.

use std::collections::BTreeSet;

use indicatif::ProgressBar;
use tokio::time::Instant;

use crate::{
    console::Console,
    failure::Failure,
    text::{bar::bar, escape, time::duration},
};

/// Shows the progress of a wait for an LRP.
pub(crate) struct Progress {
    bar: Option<ProgressBar>,
    started: Instant,
    /// The newest state in words; `None` before the first response.
    shown: Option<String>,
    is_unreachable: bool,
    noted: BTreeSet<String>,
}

/// The part of the work that is done, for the bar.
pub(crate) struct ProgressCount {
    pub(crate) count: u32,
    pub(crate) of: u32,
    /// The present activity, such as `starting`.
    pub(crate) doing: &'static str,
}

impl Progress {
    pub(crate) fn new(console: &Console) -> Self {
        Self {
            bar: bar(console, "instances"),
            started: Instant::now(),
            shown: None,
            is_unreachable: false,
            noted: BTreeSet::new(),
        }
    }

    /// The newest state in words.
    pub(crate) fn last_state(&self) -> &str {
        self.shown.as_deref().unwrap_or("no response")
    }

    /// Shows the progress in the bar. Without a bar, it prints a line whenever `state` changes.
    pub(crate) fn show(
        &mut self,
        state: String,
        done: &ProgressCount,
        console: &mut Console,
    ) -> Result<(), Failure> {
        self.is_unreachable = false;
        if let Some(bar) = &self.bar {
            bar.set_length(done.of.into());
            bar.set_position(done.count.into());
            bar.set_message(done.doing);
        } else if self.shown.as_ref() != Some(&state) {
            console.note(&format!("{}, {}", escape::line(&state), duration(self.started.elapsed())))?;
        }
        self.shown = Some(state);
        Ok(())
    }

    pub(crate) fn show_no_response(&mut self, console: &mut Console) -> Result<(), Failure> {
        if let Some(bar) = &self.bar {
            bar.set_message("no response");
        } else if !self.is_unreachable {
            console.note("no node responds; still waiting")?;
        }
        self.is_unreachable = true;
        Ok(())
    }

    /// Prints a line without disturbing the progress bar, unless the same line was printed before.
    pub(crate) fn note_once(&mut self, line: String, console: &mut Console) -> Result<(), Failure> {
        if self.noted.contains(&line) {
            return Ok(());
        }
        let shown = escape::line(&line);
        match &self.bar {
            Some(bar) => bar.suspend(|| console.note(&shown)),
            None => console.note(&shown),
        }?;
        self.noted.insert(line);
        Ok(())
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.iter().for_each(ProgressBar::finish_and_clear);
    }
}
