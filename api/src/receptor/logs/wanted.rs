//! The selection of lines in a query: `?since=&tail=&stream=&version=&follow`.

use crate::{
    context::{
        output_query,
        ports::{OutputFrom, OutputStream},
    },
    http::error::InputError,
};

/// The query parameters of an API call that reads the output of an instance.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct LogQuery {
    pub(super) from: OutputFrom,
    pub(super) stream: Option<OutputStream>,
    /// Only lines of the last instance that ran this version.
    pub(super) version: Option<u32>,
    /// Whether to continue with new lines.
    pub(super) follow: bool,
}

impl LogQuery {
    /// Reads the parameters. Of a repeated one the first counts.
    ///
    /// # Errors
    /// [`InputError::Query`].
    pub(super) fn of(query: &str) -> Result<Self, InputError> {
        Ok(Self {
            from: OutputFrom::Lines { since: output_query::since(query)?, tail: output_query::tail(query)? },
            stream: output_query::stream(query)?,
            version: output_query::version(query)?,
            follow: output_query::follow(query)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::time::Timestamp;

    use super::*;

    #[test]
    fn lines_are_chosen_by_time_number_and_stream() {
        let all = OutputFrom::Lines { since: None, tail: None };
        let cases = [
            ("", all, None, false),
            ("follow", all, None, true),
            ("follow=true&stream=stderr", all, Some(OutputStream::Stderr), true),
            ("follow=false&tail=0", OutputFrom::Lines { since: None, tail: Some(0) }, None, false),
            (
                "since=1970-01-01T00:00:02.5%2B00:00&stream=stdout",
                OutputFrom::Lines { since: Some(Timestamp(2_500_000_000)), tail: None },
                Some(OutputStream::Stdout),
                false,
            ),
            (
                "since=1960-01-01T00:00:00Z",
                OutputFrom::Lines { since: Some(Timestamp(0)), tail: None },
                None,
                false,
            ),
        ];
        for (query, from, stream, follow) in cases {
            let version = None;
            assert_eq!(LogQuery::of(query).unwrap(), LogQuery { from, stream, version, follow }, "{query}");
        }
        assert_eq!(LogQuery::of("version=8").unwrap().version, Some(8));
        let wrong = ["since=yesterday", "since=", "tail=-1", "tail=+1", "tail=", "stream=out", "follow=1"];
        for query in wrong.into_iter().chain(["version=", "version=v8", "version=4294967296"]) {
            assert!(matches!(LogQuery::of(query), Err(InputError::Query { .. })), "{query}");
        }
    }
}
