//! The address of the page of a request. It is the only state of the page, so a reload or a copied link shows
//! the same.

use std::{borrow::Cow, collections::BTreeSet, fmt};

use capstan_types::receptor::OutputStream;

use crate::pages::text::encoded;

/// The longest id in an address. Ids of jobs have four characters.
const ID_BYTES_MAX: usize = 32;

/// The views of a request.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub enum View {
    #[default]
    Timeline,
    Graph,
    /// The output of all jobs.
    Output,
    Events,
    /// The args and the spec.
    Spec,
    /// The jobs that a retry would keep and run.
    Retry,
}

/// The state of a request's page, as its URL encodes it after the path.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Address {
    pub view: View,
    /// The open groups; `None` leaves the choice to the page.
    pub open: Option<BTreeSet<String>>,
    /// The job whose output is open.
    pub job: Option<String>,
    /// The try of that job; `None` for its newest.
    pub try_no: Option<u32>,
    /// The stream of that try; `None` for both.
    pub stream: Option<OutputStream>,
    /// The pattern of a search in that try's whole output.
    pub grep: Option<String>,
    /// The number of lines on each side of its matches.
    pub context: Option<u32>,
    /// The group whose steps the page shows one after the other, in parts; an empty text stands for the whole
    /// request. `None` for the usual choice.
    pub within: Option<String>,
    /// The number of steps before such a part; in [`View::Output`], the number of newer tries.
    pub from: usize,
    /// The event before which the list of events begins.
    pub before: Option<String>,
    /// Parameters of other parts of the page, encoded. The links repeat them.
    pub others: String,
}

impl View {
    const ALL: [Self; 6] = [Self::Timeline, Self::Graph, Self::Output, Self::Events, Self::Spec, Self::Retry];

    fn name(self) -> &'static str {
        match self {
            Self::Timeline => "timeline",
            Self::Graph => "graph",
            Self::Output => "output",
            Self::Events => "events",
            Self::Spec => "spec",
            Self::Retry => "retry",
        }
    }

    /// Whether a job can be open in the view.
    fn has_jobs(self) -> bool {
        matches!(self, Self::Timeline | Self::Graph)
    }
}

impl Address {
    /// Parses the decoded parameters of a query. Ignores unknown parameters and invalid values.
    pub fn read<'a>(parameters: impl Iterator<Item = (Cow<'a, str>, Cow<'a, str>)>) -> Self {
        let mut address = Self::default();
        for (name, value) in parameters {
            let value = &*value;
            let id = || is_id(value).then(|| value.to_owned());
            match &*name {
                "view" => {
                    let named = View::ALL.into_iter().find(|view| view.name() == value);
                    address.view = named.unwrap_or_default();
                }
                "open" => {
                    let ids = value.split(',').filter(|id| is_id(id));
                    address.open = Some(ids.map(str::to_owned).collect());
                }
                "job" => address.job = id(),
                "try" => address.try_no = value.parse().ok(),
                "stream" => {
                    let streams = [OutputStream::Stdout, OutputStream::Stderr];
                    address.stream = streams.into_iter().find(|stream| stream.name() == value);
                }
                "grep" => address.grep = (!value.is_empty()).then(|| value.to_owned()),
                "context" => address.context = value.parse().ok(),
                "in" if value.is_empty() => address.within = Some(String::new()),
                "in" => address.within = id(),
                "from" => address.from = value.parse().unwrap_or(0),
                "before" => address.before = id(),
                _ => {}
            }
        }
        address
    }

    /// The job whose panel the page has.
    pub fn shown_job(&self) -> Option<&str> {
        if self.view.has_jobs() { self.job.as_deref() } else { None }
    }

    /// Another view of the request.
    pub(super) fn to_view(&self, view: View) -> Self {
        Self { view, within: None, from: 0, before: None, ..self.clone() }
    }

    /// The same page with this job open, or the timeline if the view has no jobs.
    pub(super) fn to_job(&self, job: &str) -> Self {
        let page = if self.view.has_jobs() { self.clone() } else { self.to_view(View::Timeline) };
        Self { job: Some(job.to_owned()), try_no: None, stream: None, grep: None, ..page }
    }

    /// The same page without an open job.
    pub(super) fn without_job(&self) -> Self {
        Self { job: None, try_no: None, stream: None, grep: None, ..self.clone() }
    }

    /// The usual choice of steps, without an open job.
    pub(super) fn to_start(&self) -> Self {
        Self { view: self.view, others: self.others.clone(), ..Self::default() }
    }

    /// Returns the address of the page that lists the steps of `group`, from the position `from` on.
    pub(super) fn to_steps(&self, group: &str, from: usize) -> Self {
        let view = self.view;
        let others = self.others.clone();
        Self { view, within: Some(group.to_owned()), from, others, ..Self::default() }
    }

    /// The parameters of its query, decoded, without [`Self::others`].
    pub(super) fn parameters(&self) -> impl Iterator<Item = (&'static str, String)> + use<> {
        let all = [
            ("view", (self.view != View::default()).then(|| self.view.name().to_owned())),
            (
                "open",
                self.open.as_ref().map(|open| Vec::from_iter(open.iter().map(String::as_str)).join(",")),
            ),
            ("job", self.job.clone()),
            ("try", self.try_no.map(|try_no| try_no.to_string())),
            ("stream", self.stream.map(|stream| stream.name().to_owned())),
            ("grep", self.grep.clone()),
            ("context", self.grep.as_ref().and(self.context).map(|lines| lines.to_string())),
            ("in", self.within.clone()),
            ("from", (self.from > 0).then(|| self.from.to_string())),
            ("before", self.before.clone()),
        ];
        all.into_iter().filter_map(|(name, value)| Some((name, value?)))
    }
}

/// A link from the page to itself.
impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut separator = "?";
        for (name, value) in self.parameters() {
            // Only the pattern is free text. The other values are names, ids and numbers, which need no encoding.
            let value = if name == "grep" { encoded(&value) } else { value };
            write!(f, "{separator}{name}={value}")?;
            separator = "&";
        }
        // Without the question mark, a link would keep the present parameters.
        if separator == "?" || !self.others.is_empty() {
            write!(f, "{separator}{}", self.others)
        } else {
            Ok(())
        }
    }
}

/// Whether a string can be the id of a job, a group or an event. Links need not encode it.
fn is_id(text: &str) -> bool {
    (1..=ID_BYTES_MAX).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"-.".contains(&b))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn read(query: &str) -> Address {
        let pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        Address::read(pairs.map(|(name, value)| (name.into(), value.into())))
    }

    #[test]
    fn a_link_leads_to_the_same_address() {
        for link in [
            "?",
            "?view=graph",
            "?open=",
            "?open=aB3x,c0De&job=izp2&try=3&stream=stderr&grep=error&context=3",
            "?in=&from=50",
            "?in=aB3x&from=100",
            "?view=events&before=4698-2",
        ] {
            assert_eq!(read(link.trim_start_matches('?')).to_string(), link);
        }
    }

    #[test]
    fn a_job_opens_where_the_page_shows_it() {
        for (query, link) in [
            ("view=graph&job=aB3x&try=2", "?view=graph&job=izp2"),
            ("in=aB3x&from=50", "?job=izp2&in=aB3x&from=50"),
            ("view=output&from=20", "?job=izp2"),
        ] {
            assert_eq!(read(query).to_job("izp2").to_string(), link);
        }
    }

    #[test]
    fn values_of_no_link_count_as_absent() {
        for query in ["view=nope", "job=", "job=a%26", "job=<b>", "try=x", "stream=both", "from=-1", "x=1"] {
            assert_eq!(read(query), Address::default(), "{query}");
        }
        assert_eq!(read("open=aB3x,<b>,,").to_string(), "?open=aB3x");
    }
}
