//! The parameters of calls about endpoints: `?after=&wait=&max_stale=&format=`.

use std::time::Duration;

use crate::{
    context::output_query::number,
    http::{error::InputError, query},
};

/// The longest wait if the call has no parameter `wait`.
const WAIT: Duration = Duration::from_secs(60);
/// Longer waits count as this one.
const WAIT_MAX: Duration = Duration::from_secs(600);

/// The query parameters of an API call that lists or long-polls service endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct EndpointsQuery {
    /// The version that the caller has.
    pub(super) after: Option<u64>,
    /// The longest wait for the next version.
    pub(super) wait: Duration,
    /// The longest time without a leader that the caller accepts.
    pub(super) max_stale: Option<Duration>,
    pub(super) format: Format,
}

/// The format of a list of endpoints: Capstan's own, or that of Traefik or Prometheus.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Format {
    Own,
    Traefik,
    Prometheus,
}

impl EndpointsQuery {
    /// # Errors
    /// [`InputError::Query`].
    pub(super) fn of(query: &str) -> Result<Self, InputError> {
        let after = query::first(query, "after");
        let after = after.map(|text| number("after", &text, "the `index` of a response")).transpose()?;
        let format = match query::first(query, "format").as_deref() {
            None => Format::Own,
            Some("traefik") => Format::Traefik,
            Some("prometheus") => Format::Prometheus,
            Some(other) => return Err(query::refused("format", other, "is neither traefik nor prometheus")),
        };
        Ok(Self {
            after,
            wait: duration(query, "wait")?.unwrap_or(WAIT).min(WAIT_MAX),
            max_stale: duration(query, "max_stale")?,
            format,
        })
    }
}

fn duration(query: &str, name: &str) -> Result<Option<Duration>, InputError> {
    let parsed = query::parsed::<humantime::Duration>(query, name, "is not a duration such as 60s or 500ms")?;
    Ok(parsed.map(Into::into))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn waits_have_a_default_and_a_bound() {
        let of = |query| EndpointsQuery::of(query).unwrap();
        let after = None;
        let max_stale = None;
        let format = Format::Own;
        assert_eq!(of(""), EndpointsQuery { after, wait: WAIT, max_stale, format });
        let query = "after=90112&wait=1h&max_stale=5s&format=prometheus";
        let expected = EndpointsQuery {
            after: Some(90_112),
            wait: WAIT_MAX,
            max_stale: Some(Duration::from_secs(5)),
            format: Format::Prometheus,
        };
        assert_eq!(of(query), expected);
        assert_eq!(of("wait=250ms").wait, Duration::from_millis(250));
    }

    #[test]
    fn a_wrong_parameter_is_named_with_the_right_form() {
        let cases = [
            ("after=-1", "parameter after: \"-1\" is not the `index` of a response"),
            ("wait=60", "parameter wait: \"60\" is not a duration such as 60s or 500ms"),
            ("max_stale=", "parameter max_stale: \"\" is not a duration such as 60s or 500ms"),
            ("format=nginx", "parameter format: \"nginx\" is neither traefik nor prometheus"),
        ];
        for (query, message) in cases {
            assert_eq!(EndpointsQuery::of(query).unwrap_err().to_string(), message);
        }
    }
}
