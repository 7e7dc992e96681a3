//! The selection of lines in a query: `?try=&tail=&stream=&follow`.

use capstan_model::ids::TryNo;
use capstan_types::{cluster::JobOutputLine, receptor::OutputStream};

use crate::{
    context::output_query,
    http::{error::InputError, query},
    ops::job_output::{keep_last, reader::APPEARS_LATER},
};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct JobOutputQuery {
    /// `None` is the newest try, and with `follow` also the next ones.
    pub(crate) try_no: Option<TryNo>,
    /// Whether to continue with new lines.
    pub(crate) follow: bool,
    stream: Option<OutputStream>,
    tail: Option<usize>,
}

impl JobOutputQuery {
    /// # Errors
    /// [`InputError::Query`].
    pub(crate) fn of(query: &str) -> Result<Self, InputError> {
        let tail = output_query::tail(query)?.map(|tail| usize::try_from(tail).unwrap_or(usize::MAX));
        Ok(Self {
            try_no: query::first(query, "try").map(|text| try_no(&text)).transpose()?,
            follow: output_query::follow(query)?,
            stream: output_query::stream(query)?.map(OutputStream::from),
            tail,
        })
    }

    /// Removes the lines that the caller does not want. `tail` counts for the first selection only.
    pub(crate) fn select(&mut self, lines: &mut Vec<JobOutputLine>) {
        if let Some(stream) = self.stream {
            lines.retain(|line| line.stream == stream || line.text == APPEARS_LATER);
        }
        if let Some(tail) = self.tail.take() {
            keep_last(lines, tail);
        }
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
    use super::*;

    fn line(stream: OutputStream, text: &str) -> JobOutputLine {
        JobOutputLine { at: None, stream, text: text.to_owned() }
    }

    #[test]
    fn the_last_lines_of_a_stream_are_counted_once() {
        use OutputStream::{Stderr, Stdout};
        let all = [line(Stdout, "a"), line(Stderr, "b"), line(Stdout, "c"), line(Stderr, "d")];
        let mut wanted = JobOutputQuery::of("try=2&stream=stderr&tail=1&follow").unwrap();
        assert_eq!((wanted.try_no, wanted.follow), (Some(TryNo(2)), true));
        for expected in [&["d"][..], &["b", "d"]] {
            let mut lines = all.to_vec();
            wanted.select(&mut lines);
            assert_eq!(lines.iter().map(|line| &*line.text).collect::<Vec<_>>(), expected);
        }
    }

    #[test]
    fn a_try_is_a_number_from_1_on() {
        assert_eq!(JobOutputQuery::of("").unwrap().try_no, None);
        for query in ["try=", "try=0", "try=-1", "try=+1", "try=x", "try=4294967296", "tail=x", "follow=1"] {
            assert!(matches!(JobOutputQuery::of(query), Err(InputError::Query { .. })), "{query}");
        }
    }
}
