//! The matches of a search with the lines around them, as `grep -C` prints them.

use std::{collections::VecDeque, mem};

use capstan_types::cluster::{JobOutputLine, SearchContext};

/// Selects the context lines around the matches of a search.
#[derive(Debug, Default)]
pub(super) struct Excerpts {
    /// The number of lines on each side of a match.
    context: usize,
    /// The last lines that were not selected.
    before: VecDeque<JobOutputLine>,
    /// The number of lines that still follow the last match; `None` before the first.
    after: Option<usize>,
    has_skipped: bool,
}

impl Excerpts {
    pub(super) fn new(context: usize) -> Self {
        Self { context, ..Self::default() }
    }

    /// Notes that the next line does not follow the last one.
    pub(super) fn restart(&mut self) {
        *self = Self::new(self.context);
    }

    /// Processes the next line of a search, as `grep -C` does. Appends it to `selected` if it is a note, a match or
    /// context after a match. Otherwise buffers it as context for the next match.
    pub(super) fn take(
        &mut self,
        mut line: JobOutputLine,
        is_match: bool,
        selected: &mut Vec<JobOutputLine>,
    ) {
        // The next selected line may not be the rest of this one.
        line.is_partial = false;
        if line.is_note {
            self.restart();
            selected.push(line);
        } else if is_match {
            let has_skipped = mem::take(&mut self.has_skipped);
            let follows_a_match = self.after.is_some();
            if has_skipped && follows_a_match {
                let separator = JobOutputLine::new(line.stream, "--".to_owned());
                selected.push(JobOutputLine { context: Some(SearchContext::Separator), ..separator });
            }
            selected.extend(self.before.drain(..).chain([line]));
            self.after = Some(self.context);
        } else if self.context > 0 {
            line.context = Some(SearchContext::Near);
            if let Some(context_lines_left @ 1..) = self.after {
                self.after = Some(context_lines_left - 1);
                selected.push(line);
            } else {
                if self.before.len() == self.context {
                    self.before.pop_front();
                    self.has_skipped = true;
                }
                self.before.push_back(line);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use capstan_types::receptor::OutputStream::Stdout;

    use super::*;

    #[test]
    fn groups_merge_where_they_touch_and_end_at_a_gap() {
        // Capitals match, and `!` is a gap.
        let cases = [
            (0, "aBcD", "BD"),
            (1, "abCdeFghiJ", "bCdeFg--iJ"),
            (2, "ABcDefg", "ABcDef"),
            (1, "A!bc!D", "A!!D"),
        ];
        for (context, output, expected) in cases {
            let mut excerpts = Excerpts::new(context);
            let mut found = Vec::new();
            for text in output.chars() {
                let line = JobOutputLine { is_note: text == '!', ..JobOutputLine::new(Stdout, text.into()) };
                excerpts.take(line, text.is_uppercase(), &mut found);
            }
            assert_eq!(found.iter().map(|line| &*line.text).collect::<String>(), expected);
        }
    }
}
