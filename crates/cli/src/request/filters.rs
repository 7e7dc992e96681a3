//! The filters of `request ls` and `request export`.

use capstan_client::{
    input::search::{parse_arg, parse_state},
    spin_cycle::{RequestFilter, State, UtcTime},
};

use crate::text::when::{self, When};

/// A request must match all filters.
#[derive(Debug, clap::Args)]
pub(super) struct Filters {
    /// Only requests with this name
    #[arg(long = "type", value_name = "NAME")]
    kind: Option<String>,
    /// Only requests in these states, separated by commas, such as RUNNING
    #[arg(long = "state", value_name = "STATE", value_delimiter = ',', value_parser = parse_state)]
    states: Vec<State>,
    /// Only requests of this user
    #[arg(long)]
    user: Option<String>,
    /// Only requests with this string for this arg; may be repeated, and all must match
    #[arg(long = "arg", value_name = "NAME=TEXT", value_parser = parse_arg)]
    args: Vec<(String, String)>,
    /// Only requests that ended after this time or have not ended: a day or a time in UTC
    /// ('2026-11-20 14:00'), yesterday, or an age (2h)
    #[arg(long, value_name = "WHEN", value_parser = when::parse)]
    since: Option<When>,
    /// Only requests created before this time, written as for --since
    #[arg(long, value_name = "WHEN", value_parser = when::parse)]
    until: Option<When>,
    /// Only requests after this cursor, which an earlier page printed
    #[arg(long, value_name = "CURSOR")]
    after: Option<String>,
}

impl Filters {
    /// Converts the flags to a filter. Relative times such as `--since 2h` count back from `now`.
    pub(super) fn at(self, now: UtcTime) -> RequestFilter {
        RequestFilter {
            kind: self.kind,
            user: self.user,
            states: self.states,
            args: self.args,
            since: self.since.map(|when| when.from(now)),
            until: self.until.map(|when| when.from(now)),
            after: self.after,
            ..RequestFilter::default()
        }
    }
}
