//! The selection and the format of lines in a query: `?try=&tail=&stream=&grep=&context=&follow&download`.

use bytes::Bytes;
use capstan_model::ids::TryNo;
use capstan_types::cluster::JobOutputLine;

use super::last::LastLines;
use crate::{
    context::output_query,
    http::{
        error::{ArchiveError, InputError},
        memory::{MemoryFull, Reservation},
        query, response,
    },
    ops::job_output::{filter::LineFilter, reader::ReadRange},
};

/// The query parameters of an API call that reads a job's output.
#[derive(Debug)]
pub(super) struct JobOutputQuery {
    /// `None` is the newest try, and with `follow` also the next ones.
    pub(super) try_no: Option<TryNo>,
    /// Whether to continue with new lines.
    pub(super) follow: bool,
    /// Whether to send a text file instead of JSON.
    pub(super) download: bool,
    pub(super) filter: LineFilter,
    tail: Option<(LastLines, Reservation)>,
}

impl JobOutputQuery {
    /// # Errors
    /// [`InputError::Query`].
    pub(super) fn of(query: &str, memory: Reservation) -> Result<Self, InputError> {
        let tail = output_query::tail(query)?.map(|tail| usize::try_from(tail).unwrap_or(usize::MAX));
        let wanted = Self {
            try_no: query::first(query, "try").map(|text| try_no(&text)).transpose()?,
            follow: output_query::follow(query)?,
            download: output_query::flag(query, "download")?,
            filter: LineFilter::of(query)?,
            tail: tail.map(|count| (LastLines::new(count), memory)),
        };
        // A text file has no place for heartbeats.
        if wanted.download && wanted.follow {
            return Err(query::refused("download", "true", "does not work with follow: remove one of them"));
        }
        Ok(wanted)
    }

    /// Returns the part of the output to read. A search reads all of it even with `tail`, which then counts only the
    /// lines that pass the filter.
    pub(super) fn read_range(&self) -> ReadRange {
        match &self.tail {
            Some((tail, _)) if !self.filter.is_search() => ReadRange::LastLines(tail.count),
            _ => ReadRange::Whole,
        }
    }

    /// Reserves the memory for a `tail` that waits for further pages.
    pub(super) fn reserve(&mut self) -> Result<(), MemoryFull> {
        self.tail.as_mut().map_or(Ok(()), |(tail, memory)| memory.resize(tail.expected_bytes()))
    }

    /// Filters and encodes lines. With `tail`, it buffers the last lines and returns nothing until the reader has
    /// caught up. It then returns the buffer, and passes later lines straight through.
    pub(super) async fn select(
        &mut self,
        lines: Vec<JobOutputLine>,
        has_caught_up: bool,
    ) -> Result<Bytes, ArchiveError> {
        let mut lines = self.filter.apply(lines).await?;
        if let Some((tail, _)) = &mut self.tail {
            tail.extend(lines);
            let is_complete = has_caught_up || self.filter.is_exhausted();
            let complete_tail = if is_complete { self.tail.take() } else { None };
            lines = complete_tail.map(|(tail, _)| tail.finish()).unwrap_or_default();
        }
        if self.download {
            let text: String = lines.iter().flat_map(|line| [line.text.as_str(), line.ending()]).collect();
            return Ok(text.into());
        }
        Ok(response::json_lines(&lines))
    }
}

fn try_no(text: &str) -> Result<TryNo, InputError> {
    let expected = "the number of a try, counted from 1";
    let number = output_query::number("try", text, expected)?;
    let number = u32::try_from(number).ok().filter(|number| *number > 0);
    number.map(TryNo).ok_or_else(|| output_query::refused("try", text, expected))
}

#[cfg(test)]
mod tests {
    use capstan_types::receptor::OutputStream::{Stderr, Stdout};

    use super::*;
    use crate::http::memory::{Account, Memory};

    fn of(query: &str) -> Result<JobOutputQuery, InputError> {
        JobOutputQuery::of(query, Memory::default().reservation(Account::Open))
    }

    #[tokio::test]
    async fn the_last_lines_of_a_stream_are_counted_once() {
        let all = [(Stdout, "a"), (Stderr, "b"), (Stdout, "c"), (Stderr, "d")];
        let all = all.map(|(stream, text)| JobOutputLine::new(stream, text.to_owned()));
        let mut wanted = of("try=2&stream=stderr&tail=3&download").unwrap();
        assert_eq!(wanted.try_no, Some(TryNo(2)));
        for (has_caught_up, expected) in [(false, ""), (true, "d\nb\nd\n"), (false, "b\nd\n")] {
            assert_eq!(wanted.select(all.to_vec(), has_caught_up).await.unwrap(), expected);
        }
    }

    #[test]
    fn a_try_is_a_number_from_1_on() {
        assert_eq!(of("").unwrap().try_no, None);
        for query in ["try=", "try=0", "try=-1", "try=+1", "try=x", "try=4294967296", "tail=x", "follow=1"] {
            assert!(matches!(of(query), Err(InputError::Query { .. })), "{query}");
        }
    }
}
