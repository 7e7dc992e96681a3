//! `capstan event ls`.

use capstan_client::{
    Client, EventQuery, ReadOptions,
    cluster::{ALL_EVENT_KINDS, PastEvent},
    spin_cycle::UtcTime,
    words::events::Sentence,
};
use clap::builder::PossibleValuesParser;

use crate::{
    console::Console,
    failure::Failure,
    machines::NamedNode,
    options::{CallOptions, Output},
    period,
    text::{
        table::{Cell, Table},
        time,
        when::{self, When},
    },
};

#[derive(Debug, clap::Args)]
pub struct Ls {
    /// Only events since this time: a day or a time in UTC ('2026-11-20 14:00'), yesterday, or an age (2h)
    #[arg(long, value_name = "WHEN", value_parser = when::parse)]
    since: Option<When>,
    /// Only events before this time, written as for --since
    #[arg(long, value_name = "WHEN", value_parser = when::parse, conflicts_with = "around")]
    until: Option<When>,
    /// Events before and after this time, written as for --since
    #[arg(long, value_name = "WHEN", value_parser = when::parse, conflicts_with = "before")]
    around: Option<When>,
    /// Only events of these kinds, separated by commas
    #[arg(long, value_delimiter = ',', value_parser = PossibleValuesParser::new(ALL_EVENT_KINDS))]
    kind: Vec<String>,
    /// Only events of the request with this id, and of its jobs
    #[arg(long, value_name = "ID")]
    request: Option<String>,
    /// Only events of this LRP, and of its instances
    #[arg(long, value_name = "NAME")]
    process: Option<String>,
    /// Only events of this node, and of work that it gets, runs or loses
    #[arg(long, value_name = "NODE")]
    node: Option<String>,
    /// Only events before the one with this id
    #[arg(long, value_name = "ID")]
    before: Option<String>,
    /// Maximum number of events
    #[arg(
        long,
        default_value_t = 50,
        value_name = "COUNT",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    limit: u64,
}

/// The most events in one page of the server.
const PAGE_MAX: u64 = 1_000;

/// Prints up to `--limit` past events that match the filters, newest first, which may take several pages.
pub(super) async fn run(ls: Ls, options: &CallOptions, console: &mut Console) -> Result<(), Failure> {
    let now = (console.now)();
    let client = options.client()?;
    let Ls { since, until, around, kind: kinds, request, process, node, before, limit } = ls;
    let until = period::end(since, until, now)?;
    let node = match node {
        Some(node) => Some(NamedNode::resolve(&client, &node).await?.id),
        None => None,
    };
    let since = since.map(|when| when.from(now));
    let at = around.map(|when| when.from(now));
    // The API has no `until`, so start before the first event from that time on.
    let before = match until {
        Some(until) if before.is_none() => first_event_from(&client, until).await?,
        _ => before,
    };

    let page_limit = |events_left: u64| Some(events_left.min(PAGE_MAX));
    let mut query = EventQuery {
        kinds,
        request,
        process,
        node,
        since,
        before,
        at,
        limit: page_limit(limit),
        after: None,
    };
    let mut listing = client.past_events(&query, ReadOptions::default()).await?;
    loop {
        let events_left = limit.saturating_sub(listing.events.len() as u64);
        // `--around` reads only one page, because the next one would have only older events.
        if events_left == 0 || at.is_some() {
            break;
        }
        let Some(next) = listing.next.clone() else { break };
        query.before = Some(next);
        query.limit = page_limit(events_left);
        let page = client.past_events(&query, ReadOptions::default()).await?;
        listing.events.extend(page.events);
        listing.next = page.next;
    }
    listing.events.retain(|event| until.is_none_or(|until| !is_at_or_after(event, until)));

    match options.output {
        Output::Json => console.json(&listing)?,
        Output::Table if listing.events.is_empty() => console.note_dim("no events")?,
        Output::Table => {
            console.line(table(&listing.events, now).render(console))?;
            if let Some(next) = listing.next {
                console.note(&format!("next: for older events use --before {next}"))?;
            }
        }
    }
    Ok(())
}

/// The id of the first event at or after a time.
async fn first_event_from(client: &Client, time: UtcTime) -> Result<Option<String>, Failure> {
    let query = EventQuery { at: Some(time), limit: Some(2), ..EventQuery::default() };
    let around = client.past_events(&query, ReadOptions::default()).await?.events;
    // The page has the newest event first, so the last match is the earliest one.
    Ok(around.into_iter().rfind(|event| is_at_or_after(event, time)).map(|event| event.id))
}

/// Whether the event happened at or after `time`.
fn is_at_or_after(event: &PastEvent, time: UtcTime) -> bool {
    Sentence::of_past(event).at.is_some_and(|at| at >= time)
}

fn table(events: &[PastEvent], now: UtcTime) -> Table {
    let mut table = Table::new(&["ID", "WHEN", "EVENT", "BY"]);
    for event in events {
        let sentence = Sentence::of_past(event);
        table.row([
            Cell::text(&event.id),
            Cell::maybe(sentence.at.map(|at| time::when(at, now))),
            Cell::text(sentence),
            Cell::maybe(event.by.as_ref()),
        ]);
    }
    table
}
