//! The filters of `GET /api/v1/requests`, with Spin Cycle's error messages.

use std::collections::BTreeSet;

use capstan_model::requests::{
    archive::{ArchiveCursor, Filter, Page},
    request::RequestState,
};
use capstan_types::spin_cycle::{RequestFilter, State, UtcTime};

use crate::http::{
    error::InputError,
    query,
    quote::{excerpt, quoted},
    times::timestamp,
};

/// The most args. Each costs a lookup in an index at every step.
const ARGS_MAX: usize = 64;

/// The filter and the page in the query of `GET /api/v1/requests`.
#[derive(Debug)]
pub(crate) struct RequestQuery {
    /// `None` when no request can ever match.
    pub(crate) filter: Option<Filter>,
    pub(crate) page: Page,
}

/// Reads the filters. Unknown parameters are ignored, and so is `offset` without `limit`. Of a repeated
/// parameter the first counts, except for `state` and `arg`.
///
/// # Errors
/// [`InputError::Query`] for the first malformed one in the order state, arg, since, until, limit, offset,
/// after.
pub(crate) fn read(query: &str) -> Result<RequestQuery, InputError> {
    let all = |name| query::parameters(query).filter(move |(given, _)| given == name).map(|(_, value)| value);
    let given = |name| query::non_empty(query, name);

    let states = all("state").map(|name| state(&name)).collect::<Result<Vec<_>, _>>()?;
    let args = distinct(all("arg").map(|pair| arg(&pair)).collect::<Result<Vec<_>, _>>()?)?;
    let since = given("since").map(|text| parse_time("since", &text)).transpose()?;
    let until = given("until").map(|text| parse_time("until", &text)).transpose()?;
    let limit = given("limit").map(|text| count("limit", &text)).transpose()?;
    let offset = match limit {
        Some(_) => given("offset").map(|text| count("offset", &text)).transpose()?,
        None => None,
    };
    let after = given("after").map(|text| parse_cursor(&text)).transpose()?;
    let kind = given("type").map(Into::into);
    let user = given("user").map(Into::into);
    let wanted = RequestFilter { kind, user, states, args, since, until, ..RequestFilter::default() };
    Ok(RequestQuery { filter: to_model_filter(wanted), page: page(after, limit, offset) })
}

/// Converts a filter of the API to one of the model, without its paging. Returns `None` if no request can match,
/// because the filter names only states that the model does not have.
pub(crate) fn to_model_filter(wanted: RequestFilter) -> Option<Filter> {
    let known = wanted.states.iter().filter_map(|state| RequestState::from_name(state.name()));
    let mut states: Vec<_> = known.collect();
    states.sort_by_key(|state| state.number());
    states.dedup();
    let matches_nothing = states.is_empty() && !wanted.states.is_empty();
    if matches_nothing {
        return None;
    }
    Some(Filter {
        request_type: wanted.kind,
        user: wanted.user,
        states,
        args: wanted.args,
        since: wanted.since.map(timestamp),
        until: wanted.until.map(timestamp),
        projects: None,
    })
}

/// Removes repeated args.
///
/// # Errors
/// [`InputError::Query`] for too many.
pub(crate) fn distinct(args: Vec<(String, String)>) -> Result<Vec<(String, String)>, InputError> {
    let args: BTreeSet<_> = args.into_iter().collect();
    if args.len() > ARGS_MAX {
        return Err(refused("arg", format!("at most {ARGS_MAX} are allowed, not {}", args.len())));
    }
    Ok(args.into_iter().collect())
}

/// As in Spin Cycle, a limit of zero means no limit, and an offset needs a limit.
fn page(after: Option<ArchiveCursor>, limit: Option<u64>, offset: Option<u64>) -> Page {
    let count = |n: u64| usize::try_from(n).unwrap_or(usize::MAX);
    match limit {
        None | Some(0) => Page { after, ..Page::default() },
        Some(limit) => Page { after, offset: count(offset.unwrap_or(0)), limit: Some(count(limit)) },
    }
}

fn parse_cursor(text: &str) -> Result<ArchiveCursor, InputError> {
    text.parse().map_err(|error| {
        let shown = quoted(&excerpt(text));
        let header = capstan_types::NEXT_HEADER;
        refused("after", format!("{shown}: {error}, as the {header} of the page before has it"))
    })
}

fn state(name: &str) -> Result<State, InputError> {
    name.parse().map_err(|_| refused("state", format!("{} is not a valid state name", quoted(name))))
}

fn arg(pair: &str) -> Result<(String, String), InputError> {
    match pair.split_once('=') {
        Some((name, value)) => Ok((name.to_owned(), value.to_owned())),
        None => Err(refused("arg", format!("'{pair}' does not match expected format key=value"))),
    }
}

fn parse_time(name: &str, text: &str) -> Result<UtcTime, InputError> {
    UtcTime::parse(text).ok_or_else(|| {
        let (rest, element) = go_time::first_mismatch(text);
        let [text, rest] = [text, rest].map(quoted);
        let layout = go_time::LAYOUT;
        let kind = "time.Time using RFC3339Nano format";
        let cause = format!("parsing time {text} as \"{layout}\": cannot parse {rest} as \"{element}\"");
        refused(name, format!("{text} cannot be parsed to {kind}: {cause}"))
    })
}

/// Parses a non-negative integer. The error imitates that of Go's `strconv.ParseUint`.
fn count(name: &str, text: &str) -> Result<u64, InputError> {
    let has_only_digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let parsed =
        if has_only_digits { text.parse().map_err(|_| "value out of range") } else { Err("invalid syntax") };
    parsed.map_err(|cause| {
        let text = quoted(text);
        refused(name, format!("{text} cannot be parsed to uint: strconv.ParseUint: parsing {text}: {cause}"))
    })
}

fn refused(name: &str, reason: String) -> InputError {
    InputError::Query { reason: format!("invalid '{name}' parameter: {reason}") }
}

/// Finds the text at which Go's `time.Parse` fails, for Spin Cycle's messages.
mod go_time {
    pub(crate) const LAYOUT: &str = "2006-01-02T15:04:05.999999999Z07:00";

    /// The layout up to the fraction. Digits stand for any digits.
    const ELEMENTS: [&str; 11] = ["2006", "-", "01", "-", "02", "T", "15", ":", "04", ":", "05"];

    /// Compares `text` with Go's time layout. Returns the rest of `text` from the first mismatch on, and the element of
    /// the layout that was expected there. If date and time match, the time zone is blamed.
    pub(crate) fn first_mismatch(text: &str) -> (&str, &'static str) {
        let mut rest = text;
        for element in ELEMENTS {
            match rest.get(..element.len()) {
                Some(given) if matches(given, element) => rest = &rest[element.len()..],
                _ => return (rest, element),
            }
        }
        let fraction =
            rest.strip_prefix('.').map(|rest| rest.trim_start_matches(|c: char| c.is_ascii_digit()));
        (fraction.unwrap_or(rest), "Z07:00")
    }

    /// Whether `given` has the shape of a layout element: a digit for each digit, and the same character elsewhere.
    fn matches(given: &str, element: &str) -> bool {
        given.bytes().zip(element.bytes()).all(|(byte, expected)| {
            if expected.is_ascii_digit() { byte.is_ascii_digit() } else { byte == expected }
        })
    }
}

#[cfg(test)]
mod tests {
    use capstan_model::time::Timestamp;

    use super::*;

    #[test]
    fn filters_are_read() {
        let query = "type=t&user=u&state=FAIL&state=STOPPED&arg=a%3Db%3Dc&since=2026-11-20T14:16:53.38Z&limit=2&offset=1&x=y\
            &after=7-9m4e2mr0ui3e8a215n4g";
        let RequestQuery { filter, page } = read(query).unwrap();
        let filter = filter.unwrap();
        assert_eq!((filter.request_type.as_deref(), filter.user.as_deref()), (Some("t"), Some("u")));
        assert_eq!(filter.states, [RequestState::Failed, RequestState::Stopped]);
        assert_eq!(filter.args, [("a".to_owned(), "b=c".to_owned())]);
        assert_eq!(filter.since, UtcTime::parse("2026-11-20T14:16:53.38Z").map(timestamp));
        assert_eq!(filter.until, None);
        assert_eq!((page.offset, page.limit), (1, Some(2)));
        assert_eq!(page.after.unwrap().to_string(), "7-9m4e2mr0ui3e8a215n4g");
    }

    #[test]
    fn repeated_filters_count_once_and_args_are_limited() {
        let twice = "arg=a%3D1&state=FAIL&".repeat(1_000);
        let filter = read(&twice).unwrap().filter.unwrap();
        assert_eq!((filter.args.len(), filter.states.len()), (1, 1));
        let args = |count: usize| (0..count).map(|n| format!("arg=a{n}%3D1&")).collect::<String>();
        assert_eq!(read(&args(64)).unwrap().filter.unwrap().args.len(), 64);
        let refused = read(&args(65)).unwrap_err().to_string();
        assert_eq!(refused, "invalid 'arg' parameter: at most 64 are allowed, not 65");
    }

    #[test]
    fn an_offset_needs_a_limit() {
        let of = |query| {
            let page = read(query).unwrap().page;
            (page.offset, page.limit)
        };
        assert_eq!(of("offset=x"), (0, None), "without a limit it is not even read");
        assert_eq!(of("limit=0&offset=5"), (0, None));
        assert_eq!(of("limit=2&offset=5"), (5, Some(2)));
    }

    #[test]
    fn states_that_requests_never_have_match_nothing() {
        let of = |query| read(query).unwrap().filter.map(|filter| filter.states);
        assert_eq!(of("state=RESERVED&state=UNKNOWN"), None);
        assert_eq!(of("state=RESERVED&state=FAIL"), Some(vec![RequestState::Failed]));
        assert_eq!(of(""), Some(vec![]));
    }

    #[test]
    fn times_out_of_range_become_the_nearest() {
        let cases = [
            ("1969-12-31T23:59:59Z", 0),
            ("1970-01-01T00:00:01Z", 1_000_000_000),
            ("2600-01-01T00:00:00Z", u64::MAX),
        ];
        for (text, nanos) in cases {
            assert_eq!(timestamp(UtcTime::parse(text).unwrap()), Timestamp(nanos), "{text}");
        }
    }

    #[test]
    fn an_invalid_cursor_is_refused_with_its_format() {
        let refused = read("after=3").unwrap_err().to_string();
        let expected = "invalid 'after' parameter: \"3\": a place in a list is a whole number, a hyphen and a request id, as the \
            X-Capstan-Next of the page before has it";
        assert_eq!(refused, expected);
        assert!(read("limit=x&after=3").unwrap_err().to_string().contains("'limit'"), "it is read last");
    }

    #[test]
    fn refusals_are_upstreams() {
        let cases = [
            ("state=BOGUS", r#"invalid 'state' parameter: "BOGUS" is not a valid state name"#),
            (
                "state=COMPLETE,FAIL",
                r#"invalid 'state' parameter: "COMPLETE,FAIL" is not a valid state name"#,
            ),
            ("state=", r#"invalid 'state' parameter: "" is not a valid state name"#),
            ("arg=novalue", "invalid 'arg' parameter: 'novalue' does not match expected format key=value"),
            (
                "since=yesterday",
                concat!(
                    r#"invalid 'since' parameter: "yesterday" cannot be parsed to time.Time using RFC3339Nano format: "#,
                    r#"parsing time "yesterday" as "2006-01-02T15:04:05.999999999Z07:00": cannot parse "yesterday" as "2006""#
                ),
            ),
            (
                "until=2026-11-20T14:16:53",
                concat!(
                    r#"invalid 'until' parameter: "2026-11-20T14:16:53" cannot be parsed to time.Time using RFC3339Nano "#,
                    r#"format: parsing time "2026-11-20T14:16:53" as "2006-01-02T15:04:05.999999999Z07:00": "#,
                    r#"cannot parse "" as "Z07:00""#
                ),
            ),
            (
                "limit=-1",
                concat!(
                    r#"invalid 'limit' parameter: "-1" cannot be parsed to uint: "#,
                    r#"strconv.ParseUint: parsing "-1": invalid syntax"#
                ),
            ),
            (
                "limit=1&offset=99999999999999999999",
                concat!(
                    r#"invalid 'offset' parameter: "99999999999999999999" cannot be parsed to uint: "#,
                    r#"strconv.ParseUint: parsing "99999999999999999999": value out of range"#
                ),
            ),
            ("limit=x&since=y&arg=z&state=S", r#"invalid 'state' parameter: "S" is not a valid state name"#),
        ];
        for (query, message) in cases {
            assert_eq!(read(query).unwrap_err().to_string(), message, "{query}");
        }
    }
}
